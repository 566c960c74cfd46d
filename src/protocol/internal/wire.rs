//! Gives tests access to the encodings of log commands, client requests and peer messages.

use crate::store::command::Condition;
use crate::store::operation::Command;
use crate::store::request::{At, Consistency, Request, Response};
use crate::store::txn::Attach;
use crate::wire::client_request::ClientRequest;
use crate::wire::error::Failure;
use crate::wire::log::command;
use crate::wire::rpc;
use crate::wire::show::answer::CommandResult;
use crate::wire::words::line::parse_args;
use crate::wire::words::verb::Format;
use bytes::Bytes;
use std::time::Duration;

impl ClientRequest {
    /// Creates an unconditional put without a lease or a request id.
    pub fn put(key: Bytes, value: Bytes) -> ClientRequest {
        ClientRequest::put_if(key, value, Condition::Always)
    }

    /// Creates a conditional put without a lease or a request id.
    pub fn put_if(key: Bytes, value: Bytes, condition: Condition) -> ClientRequest {
        Request::Put { key, value, condition, lease: Attach::None }.into()
    }

    /// Creates a read of the key's latest value.
    pub fn get(key: Bytes, consistency: Consistency) -> ClientRequest {
        Request::Get { key, consistency, at: At::Newest }.into()
    }

    /// Sets the request id.
    pub fn with_id(self, request_id: Option<String>) -> ClientRequest {
        ClientRequest { request_id, ..self }
    }
}

/// Encodes the command as the value of a log slot, without a deadline.
pub fn encode_command(command: &Command) -> Bytes {
    command::encode_command(command, None)
}

/// Appends the body of a request frame to `out`.
pub fn encode_request(id: u64, timeout: Duration, request: &ClientRequest, out: &mut Vec<u8>) {
    rpc::encode_framed(id, timeout, request, out);
}

/// Checks that `paxos` accepts these arguments.
pub fn check_words(args: &[Vec<u8>]) -> Result<(), Failure> {
    parse_args(args).map(drop)
}

/// Returns the output that the `paxos` command prints for this response.
pub fn render_response(request: Request, response: Response, format: Format) -> Bytes {
    CommandResult::of(request, response, false).render(format)
}

/// Returns the output of `paxos leader`.
pub fn render_leader(name: &str, id: u64, format: Format) -> Bytes {
    CommandResult::Leader { name: name.to_owned(), id }.render(format)
}

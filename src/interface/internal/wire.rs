//! Gives tests access to the encodings of client requests and their results.

use crate::command::show::answer::CommandResult;
use crate::command::words::line::parse_args;
use crate::command::words::verb::Format;
use crate::wire::client_request::ClientRequest;
use crate::wire::error::Failure;
use crate::wire::rpc;
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::request::{At, Consistency, Request, Response};
use paxos_ssh_core::store::txn::Attach;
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

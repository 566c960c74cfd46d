//! Exposes the private parsers of untrusted input to the fuzz checks in `fuzz/checks`.
//!
//! The functions are `#[inline]` so that they are compiled only into the binaries that call them.

use crate::sidecar::key_routes::Headers;
use crate::sidecar::key_routes::{Parts, read_delete, read_get, read_list, read_put};
use crate::sidecar::target::{self, Resource};
use bytes::Bytes;
use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::codec::{command, marks};
use paxos_ssh_core::store::operation::Command;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::command::words::line::{
    ParsedCommand, parse_args, parse_batch_entry, parse_command_line,
};
use paxos_ssh_interface::command::words::request::TIMEOUT_DEFAULT;
use paxos_ssh_interface::command::words::verb::{Format, Verb};
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc::{self, RequestFrame};
use paxos_ssh_interface::wire::rpc_size;
use std::time::Duration;

/// Re-encodes a decoded command. Only the newer log formats store the `requester` field. If that
/// field is set, this function passes a dummy timeout, which makes the encoder use those formats.
#[inline]
pub fn encode_command(command: &Command) -> Bytes {
    command::encode_command(command, command.requester.as_ref().map(|_| Duration::ZERO))
}

/// A batch of lease renewals.
#[derive(Debug, PartialEq, Eq)]
pub struct Renewal(paxos_ssh_core::store::leases::Renewal);

impl Renewal {
    /// Decodes a log command. Returns `None` if the command is not a valid batch of renewals.
    #[inline]
    pub fn decode(input: &[u8]) -> Option<Renewal> {
        marks::decode_renewal(input).map(Renewal)
    }

    /// Encodes the batch as a log command.
    #[inline]
    pub fn encode(&self) -> Bytes {
        marks::encode_renewal(&self.0, Duration::ZERO)
    }
}

/// Decodes a request frame into its id, timeout and request. Also runs the server's limit checks,
/// only to verify that they do not panic.
#[inline]
pub fn decode_request(body: &Bytes) -> Result<(u64, Duration, ClientRequest), DecodeError> {
    let _too_many_parts = rpc_size::refusal(body);
    let RequestFrame { id, timeout, client_request: asked, .. } = rpc::decode_framed(body)?;
    let _beyond_a_limit = asked.check();
    Ok((id, timeout, asked))
}

/// Appends the body of a response frame to `out`, encoded for a client of the current version.
#[inline]
pub fn encode_response(id: u64, response: Result<&Response, &Failure>, out: &mut Vec<u8>) {
    rpc::encode_response(id, response, out);
}

/// A valid `paxos` command.
#[derive(Debug)]
pub struct CommandLine(ParsedCommand);

impl CommandLine {
    /// Parses a whole command line. An error includes the output format in which to print it.
    #[inline]
    pub fn parse(line: &[u8]) -> Result<CommandLine, (Failure, Format)> {
        parse_command_line(line).map(CommandLine)
    }

    /// Parses the arguments after `paxos`.
    #[inline]
    pub fn parse_arguments(arguments: &[Vec<u8>]) -> Result<CommandLine, Failure> {
        parse_args(arguments).map(CommandLine)
    }

    /// Parses a line of a batch. Returns `None` for an empty line or a comment.
    #[inline]
    pub fn parse_in_batch(line: &[u8]) -> Option<Result<CommandLine, Failure>> {
        Some(parse_batch_entry(line, TIMEOUT_DEFAULT)?.1.map(CommandLine))
    }

    /// Returns the command line that would be forwarded to a node. Returns `None` for a command
    /// that takes several requests, such as a lock or a watch. Such a command is never forwarded:
    /// it runs in the process that parsed it.
    #[inline]
    pub fn forwarded(&self) -> Option<Vec<u8>> {
        (!matches!(self.0.verb, Verb::Recipe(..))).then(|| self.0.to_line())
    }

    /// Returns a canonical description of the command, so that parsed commands can be compared. If
    /// a command can be forwarded to a node, all equivalent ways of writing it have the same
    /// description.
    #[inline]
    pub fn meaning(&self) -> String {
        let ParsedCommand { verb, timeout, format } = &self.0;
        let verb = match verb {
            Verb::Data(it) => format!("{:?}", (&it.client_request, it.raw, it.reads_stdin())),
            Verb::Top(options, _) => format!("{options:?}"),
            other => format!("{other:?}"),
        };
        format!("{verb}, {timeout:?}, {format:?}")
    }
}

/// Parses the path of an HTTP request to a sidecar.
#[inline]
pub fn http_resource(path: &str) -> Result<Resource, Failure> {
    target::resource(path)
}

/// Parses the same HTTP request four times: as a get, a put, a delete and a list. Returns each
/// parsed request with its timeout.
#[inline]
pub fn http_requests(
    key: &Bytes,
    query: &str,
    headers: Headers<'_>,
) -> [Result<(ClientRequest, Duration), Failure>; 4] {
    [read_get, read_put, read_delete, read_list].map(|read| {
        let key = key.clone();
        let body = Bytes::new();
        let call = read(Parts { key, body, query, headers, timeout: TIMEOUT_DEFAULT })?;
        Ok((call.request, call.timeout))
    })
}

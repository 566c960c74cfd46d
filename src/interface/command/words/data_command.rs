//! A parsed request about keys or leases, together with its original command-line arguments.
//!
//! The arguments are needed to forward the command to a node. They are also needed for a command
//! such as `put KEY -`, which is parsed again once its value has been read from standard input.

use super::data;
use super::grammar::Sorted;
use super::keys::REQUEST_ID;
use super::operands::{Arguments, large_value, operand, parse_id};
use super::recipe::RequestOrRecipe;
use super::txn::{TXN_TEXT_BYTES_MAX, check_last_line, text_too_large};
use crate::files::encoding::line_feed;
use crate::wire::client_request::{ClientRequest, Detail, Kind, Request, Scan};
use crate::wire::error::Failure;
use bytes::Bytes;
use paxos_ssh_core::store::command::LARGE_VALUE_BYTES_MAX;

/// The operand that means "read the value from standard input".
pub(super) const STDIN: &[u8] = b"-";

/// A data request, and the arguments that it was parsed from.
#[derive(Debug)]
pub struct DataCommand {
    pub client_request: ClientRequest,
    /// Whether to print the value without a trailing newline.
    pub raw: bool,
    /// The original arguments, separated into subcommand, flags and operands.
    pub(super) sorted: Sorted,
    /// Whether the value still has to be read from standard input.
    reads_stdin: bool,
}

impl DataCommand {
    pub(super) fn new(
        request: Request,
        sorted: Sorted,
        reads_stdin: bool,
    ) -> Result<Self, Failure> {
        let id = sorted.value("--request-id").map(|word| parse_id(word, "--request-id"));
        let client_request = ClientRequest { request_id: id.transpose()?, ..request.into() };
        Ok(DataCommand { client_request, raw: sorted.has("--raw"), sorted, reads_stdin })
    }

    fn kind(&self) -> Kind {
        self.client_request.request.properties().kind
    }

    /// Returns the operand that may be read from standard input, if the subcommand has one.
    fn value_mut(&mut self) -> Option<&mut Vec<u8>> {
        let input = data::verb(self.kind()).input?;
        self.sorted.operands.get_mut(input.operand)
    }

    /// Returns the request id of a write, and first adds the one from `generate` if the user gave
    /// none. Returns `None` for a read, and for a subcommand that takes no request id.
    pub fn ensure_request_id(&mut self, generate: impl FnOnce() -> String) -> Option<&str> {
        let flag = self.sorted.verb?.flags.iter().find(|flag| flag.long == REQUEST_ID.long)?;
        if !self.client_request.writes() {
            return None;
        }
        Some(self.client_request.request_id.get_or_insert_with(|| {
            let id = generate();
            self.sorted.flags.push((flag, id.clone().into_bytes()));
            id
        }))
    }

    pub fn reads_stdin(&self) -> bool {
        self.reads_stdin
    }

    /// Returns whether the command prints a value that must be escaped for a terminal.
    pub fn prints_value(&self) -> bool {
        self.kind() == Kind::Get && !self.raw
    }

    /// Returns whether the input consists of lines, as opposed to being a value.
    pub fn reads_lines(&self) -> bool {
        self.kind() == Kind::Txn
    }

    /// Returns the maximum size of standard input for this request.
    pub fn stdin_bytes_max(&self) -> usize {
        if self.kind() == Kind::Txn { TXN_TEXT_BYTES_MAX } else { LARGE_VALUE_BYTES_MAX }
    }

    /// Returns the options of a `list` request, whose output can be arbitrarily long. Returns
    /// `None` for `list --count` and for all other requests.
    pub fn listing(&self) -> Option<&Scan> {
        let Request::List(scan) = &self.client_request.request else { return None };
        (scan.detail != Detail::Count).then_some(scan)
    }

    /// Sets the value that was read from standard input, and parses the request again. The caller
    /// may stop reading once the input exceeds `stdin_bytes_max`, because such a value is rejected.
    pub fn set_value(&mut self, value: Vec<u8>) -> Result<(), Failure> {
        if value.len() > self.stdin_bytes_max() {
            let too_large = if self.kind() == Kind::Txn { text_too_large } else { large_value };
            return Err(too_large(&format!("at least {}", value.len())));
        }
        if let Some(operand) = self.value_mut() {
            *operand = value;
        }
        let args = Arguments::from_cli(&self.sorted);
        if let RequestOrRecipe::Request(request) = (data::verb(self.kind()).parse)(&args)? {
            self.client_request.request = request;
        }
        if let Request::Txn { txn, .. } = &self.client_request.request {
            check_last_line(operand(&self.sorted, 0), txn)?;
        }
        self.reads_stdin = false;
        Ok(())
    }

    /// Prepares the command for forwarding to a node. Returns the value if the caller must send it
    /// on standard input, and replaces its argument with `-`. Returns `None` if the value can stay
    /// an argument.
    ///
    /// Standard input is needed if `fits` returns false for the value. It is also needed for the
    /// literal value `-`, because the node would take that argument as an instruction to read
    /// standard input.
    pub fn take_value(&mut self, fits: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        let reads_lines = self.reads_lines();
        let value = self.value_mut().filter(|value| **value == STDIN || !fits(value))?;
        // The text is complete, but the node can tell that only from a line end.
        let ending = line_feed(value);
        if reads_lines && !value.ends_with(ending) {
            value.extend_from_slice(ending);
        }
        Some(std::mem::replace(value, STDIN.to_vec()).into())
    }
}

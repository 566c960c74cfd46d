//! A request about keys together with its words, whose value may still come from standard input.

use super::data;
use super::grammar::Sorted;
use super::operands::{Arguments, large_value, parse_id};
use super::recipe::Meaning;
use super::txn::{TXN_TEXT_BYTES_MAX, text_too_large};
use crate::store::command::LARGE_VALUE_BYTES_MAX;
use crate::wire::client_request::{ClientRequest, Detail, Kind, Request, Scan};
use crate::wire::error::Failure;
use bytes::Bytes;

/// The operand that stands for standard input.
pub(super) const STDIN: &[u8] = b"-";

/// A request about keys, and the words that it was made of.
#[derive(Debug)]
pub(crate) struct DataWords {
    pub(crate) asked: ClientRequest,
    /// A value is shown without a newline.
    pub(crate) raw: bool,
    pub(super) sorted: Sorted,
    /// The value is still to be read from standard input.
    reads_stdin: bool,
}

impl DataWords {
    pub(super) fn new(
        request: Request,
        sorted: Sorted,
        reads_stdin: bool,
    ) -> Result<Self, Failure> {
        let id = sorted.value("--request-id").map(|word| parse_id(word, "--request-id"));
        let asked = ClientRequest { request, request_id: id.transpose()? };
        Ok(DataWords { asked, raw: sorted.has("--raw"), sorted, reads_stdin })
    }

    fn kind(&self) -> Kind {
        self.asked.request.facts().kind
    }

    fn value_mut(&mut self) -> Option<&mut Vec<u8>> {
        let input = data::verb(self.kind()).input?;
        self.sorted.operands.get_mut(input.operand)
    }

    pub(crate) fn reads_stdin(&self) -> bool {
        self.reads_stdin
    }

    /// The most that standard input may hold.
    pub(crate) fn stdin_bytes_max(&self) -> usize {
        if self.kind() == Kind::Txn { TXN_TEXT_BYTES_MAX } else { LARGE_VALUE_BYTES_MAX }
    }

    /// The list that it prints, which may have any length.
    pub(crate) fn listing(&self) -> Option<&Scan> {
        let Request::List(scan) = &self.asked.request else { return None };
        (scan.detail != Detail::Count).then_some(scan)
    }

    /// This is what standard input held, or its beginning if that is too long already.
    pub(crate) fn set_value(&mut self, value: Vec<u8>) -> Result<(), Failure> {
        if value.len() > self.stdin_bytes_max() {
            let too_large = if self.kind() == Kind::Txn { text_too_large } else { large_value };
            return Err(too_large(&format!("at least {}", value.len())));
        }
        if let Some(operand) = self.value_mut() {
            *operand = value;
        }
        let given = Arguments::of_words(&self.sorted);
        if let Meaning::Request(request) = (data::verb(self.kind()).parse)(&given)? {
            self.asked.request = request;
        }
        self.reads_stdin = false;
        Ok(())
    }

    /// Takes the value out of the words, to be sent as standard input, unless it `fits` there.
    pub(crate) fn take_value(&mut self, fits: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        let value = self.value_mut().filter(|value| **value == STDIN || !fits(value))?;
        Some(std::mem::replace(value, STDIN.to_vec()).into())
    }
}

//! The messages with which a node measures its incoming bandwidth from a peer. The node requests a
//! number of padding bytes, and times the response.

use paxos_ssh_core::codec::{DecodeError, encode, split};

const WHAT: &str = "link test";

const VERSION: u8 = 1;

/// The kind byte, which must be unique among all peer messages.
pub(super) const KIND: u8 = 102;

/// The most padding that a node may request. The node's clock has a resolution of 10 ms, so the
/// highest measurable rate is 1 MiB per 10 ms, or about 100 MB/s.
pub const TEST_BYTES_MAX: usize = 1 << 20;

/// A request for padding, or the response that carries the padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TestTransfer {
    /// Matches a response to its request.
    pub id: u64,
    pub bytes: usize,
    pub is_response: bool,
}

impl TestTransfer {
    fn padding(self) -> usize {
        if self.is_response { self.bytes } else { 0 }
    }
}

pub(super) fn encode_test(it: TestTransfer, out: &mut Vec<u8>) {
    encode(VERSION, KIND, &(it.id, it.bytes, it.is_response), out);
    out.resize(out.len() + it.padding(), 0);
}

pub(super) fn decode_test(input: &[u8]) -> Result<TestTransfer, DecodeError> {
    let (_, mut rest) = split(WHAT, VERSION, input)?;
    let fields = rmp_serde::from_read(&mut rest).ok();
    fields
        .map(|(id, bytes, is_response)| TestTransfer { id, bytes, is_response })
        .filter(|it| it.bytes <= TEST_BYTES_MAX && it.padding() == rest.len())
        .ok_or_else(|| DecodeError::invalid(WHAT, "its size is missing, too large or wrong"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_test_keeps_its_layout() {
        let layouts: [(bool, &[u8]); 2] =
            [(false, b"\x01\x66\x93\x07\x03\xc2"), (true, b"\x01\x66\x93\x07\x03\xc3\0\0\0")];
        for (is_response, layout) in layouts {
            let transfer = TestTransfer { id: 7, bytes: 3, is_response };
            let mut out = Vec::new();
            encode_test(transfer, &mut out);
            assert_eq!(out, layout);
            assert_eq!(decode_test(layout), Ok(transfer));
        }
    }
}

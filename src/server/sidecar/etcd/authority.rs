//! Accepts HTTP/2 requests whose `:authority` header is not a valid host name.
//!
//! Early releases of etcd's Go client 3.5 send `#initially=[…]` as the authority, and other gRPC
//! libraries send the path of a Unix socket. etcd ignores the header, but the h2 crate resets the
//! stream. This filter therefore replaces every character of the authority with `x` before h2 sees
//! it.
//!
//! HTTP/2 compresses headers with HPACK. A header is sent either as a *literal* string, or as an
//! index into a table of earlier headers. Only literals have to be rewritten, because an index
//! refers to a literal that was already rewritten.
//!
//! The replacement must be as long as the original. Client and server each compute the table's size
//! from the lengths of its entries, and must get the same result (RFC 7541 §4.1).

use bytes::{Buf, BufMut, BytesMut};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// The HTTP/2 connection preface, followed by constants of the frame layout (RFC 9113 §3.4, §4.1,
/// §6.2).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The largest frame that the server accepts.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The index of `:authority` in the HPACK static table.
const AUTHORITY: usize = 1;

/// Element `i` is the number of HPACK Huffman codes that are `i + 1` bits long (RFC 7541 Appendix
/// B). The code is *canonical*: codes of the same length are consecutive numbers. These counts are
/// therefore enough to find where each code ends in a string.
const CODES_BY_LENGTH: [u64; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 4,
];

/// Returns the length that the Huffman-coded string `coded` has after decoding.
fn huffman_length(coded: &[u8]) -> usize {
    // Count the symbols without decoding them. Suppose that `n` bits of the current symbol have
    // been read. `beyond` is then the value of those bits minus the smallest `n`-bit code. If
    // `beyond` is less than the number of `n`-bit codes, the bits form a complete code. Otherwise
    // they are the start of a longer code.
    let mut symbols = 0;
    let mut bits = 0;
    let mut beyond = 0;
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1)) {
        beyond = 2 * beyond + u64::from(bit);
        match beyond.checked_sub(CODES_BY_LENGTH[bits]) {
            Some(rest) => {
                bits += 1;
                beyond = rest;
            }
            None => {
                symbols += 1;
                bits = 0;
                beyond = 0;
            }
        }
    }
    symbols
}

/// Decodes an HPACK integer with a prefix of `bits` bits (RFC 7541 §5.1).
fn number(block: &mut &[u8], bits: u32) -> Option<usize> {
    let prefix_max = (1 << bits) - 1;
    let mut number = usize::from(block.try_get_u8().ok()?) & prefix_max;
    if number < prefix_max {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = usize::from(block.try_get_u8().ok()?);
        number += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Reads an HPACK string. Returns its undecoded bytes, and whether they are Huffman-coded.
fn string<'a>(block: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let is_coded = *block.first()? >= 0x80;
    let length = number(block, 7)?;
    Some((block.split_off(..length)?, is_coded))
}

/// Returns a copy of a HEADERS frame with the authority replaced, or `None` if the frame has no
/// literal authority.
fn overwritten(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[4];
    let pad_length_bytes = if flags & PADDED != 0 { 1 } else { 0 };
    let priority_bytes = if flags & PRIORITY != 0 { 5 } else { 0 };
    let mut block = frame.get(HEAD_BYTES + pad_length_bytes + priority_bytes..)?;
    loop {
        // The first byte gives the kind of field (RFC 7541 §6). In order: an index, a literal that
        // is added to the table, a table size update, and any other literal.
        let (bits, is_literal) = match *block.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let name = number(&mut block, bits)?;
        if !is_literal {
            continue;
        }
        // Index 0 means that the header's name follows as a string.
        let is_authority =
            name == AUTHORITY || (name == 0 && string(&mut block)?.0 == b":authority");
        let mut out =
            if is_authority { frame[..frame.len() - block.len()].to_vec() } else { vec![] };
        let (value, is_coded) = string(&mut block)?;
        if is_authority {
            let length = if is_coded { huffman_length(value) } else { value.len() };
            // Write the length as an HPACK integer with a 7-bit prefix, without the Huffman flag.
            match length.checked_sub(0x7f) {
                None => out.push(length as u8),
                Some(rest) => out.extend([0x7f, rest as u8 | 0x80, u8::try_from(rest >> 7).ok()?]),
            }
            out.put_bytes(b'x', length);
            out.extend_from_slice(block);
            // A frame starts with the 24-bit length of its payload.
            let payload_length = (out.len() - HEAD_BYTES) as u32;
            out[..3].copy_from_slice(&payload_length.to_be_bytes()[1..]);
            return Some(out);
        }
    }
}

/// A reader that replaces the authorities in an HTTP/2 client's input. Other protocols pass through
/// unchanged.
pub(super) struct AnyAuthority<R> {
    reader: R,
    /// Whether the first bytes have been compared with the HTTP/2 preface.
    has_begun: bool,
    /// How many more bytes to forward without parsing: the rest of the current frame, or
    /// `usize::MAX` if the client does not use HTTP/2.
    passing: usize,
    input: BytesMut,
    output: BytesMut,
}

impl<R> AnyAuthority<R> {
    pub(super) fn new(reader: R) -> AnyAuthority<R> {
        AnyAuthority {
            reader,
            has_begun: false,
            passing: 0,
            input: BytesMut::new(),
            output: BytesMut::new(),
        }
    }

    /// Filters as much of `input` into `output` as possible. An incomplete HEADERS frame stays in
    /// `input`.
    fn advance(&mut self) {
        while !self.input.is_empty() {
            if self.passing > 0 {
                let count = self.passing.min(self.input.len());
                self.output.unsplit(self.input.split_to(count));
                self.passing -= count;
            } else if !self.has_begun {
                if self.input.len() < PREFACE.len() && PREFACE.starts_with(&self.input) {
                    return;
                }
                let is_http2 = self.input.starts_with(PREFACE);
                self.has_begun = true;
                self.passing = if is_http2 { PREFACE.len() } else { usize::MAX };
            } else {
                let Some(mut head) = self.input.get(..HEAD_BYTES) else { return };
                let length = head.get_uint(3) as usize;
                // `get_uint` has consumed the length, so `head` now starts with the frame's type.
                if head[0] == HEADERS && length <= FRAME_BYTES_MAX {
                    let Some(frame) = self.input.get(..HEAD_BYTES + length) else { return };
                    if let Some(frame) = overwritten(frame) {
                        self.output.extend_from_slice(&frame);
                        self.input.advance(HEAD_BYTES + length);
                        continue;
                    }
                }
                self.passing = HEAD_BYTES + length;
            }
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AnyAuthority<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.output.is_empty() {
            // Use the caller's buffer as scratch space for the read.
            let before = out.filled().len();
            ready!(Pin::new(&mut self.reader).poll_read(context, out))?;
            if out.filled().len() == before {
                return Poll::Ready(Ok(()));
            }
            self.input.extend_from_slice(&out.filled()[before..]);
            out.set_filled(before);
            self.advance();
        }
        let count = self.output.len().min(out.remaining());
        out.put_slice(&self.output.split_to(count));
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, 4, 0, 0, 0, 1], payload].concat()
    }

    fn passed(bytes: &[u8], step: usize) -> Vec<u8> {
        let mut filter = AnyAuthority::new(());
        for chunk in bytes.chunks(step) {
            filter.input.extend_from_slice(chunk);
            filter.advance();
        }
        [filter.output, filter.input].concat()
    }

    #[test]
    fn only_the_authority_changes_however_the_input_is_cut() {
        // The first request of RFC 7541 C.4.1: `www.example.com`, Huffman-coded.
        let coded = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        let stream = |first: &[u8], second: &[u8]| {
            [PREFACE, &frame(HEADERS, first), &frame(0, coded), &frame(HEADERS, second)].concat()
        };
        let sent = stream(coded, b"\x04\x01/\x40\x0a:authority\x04/a/b\x82");
        let seen = stream(
            b"\x82\x86\x84\x41\x0fxxxxxxxxxxxxxxx",
            b"\x04\x01/\x40\x0a:authority\x04xxxx\x82",
        );
        (1..=sent.len()).for_each(|step| assert_eq!(passed(&sent, step), seen));
        assert_eq!(passed(&sent[1..], 1), sent[1..]);
    }

    proptest! {
        #[test]
        fn any_block_of_headers_gives_a_whole_frame(
            start in prop::sample::select(&[0x41, 0x01, 0x00, 0x82][..]),
            rest in prop::collection::vec(any::<u8>(), 0..250),
        ) {
            if let Some(frame) = overwritten(&frame(HEADERS, &[&[start], &rest[..]].concat())) {
                prop_assert_eq!((&frame[..]).get_uint(3) as usize, frame.len() - HEAD_BYTES);
            }
        }
    }
}

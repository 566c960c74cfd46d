//! Cuts the input of a batch into lines, and long lines off.

use crate::files::encoding::Decoder;
use crate::wire::words::request::LINE_BYTES_MAX;

/// Of a line that is too long this much is kept: enough for its ID.
const HEAD_BYTES: usize = 256;

/// A line of input.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InputLine {
    /// From 1.
    pub(super) number: u64,
    /// Without the line feed; the beginning only, if it was too long.
    pub(super) bytes: Vec<u8>,
    pub(super) is_cut: bool,
    /// Whether the input shows that it is text. Otherwise a line may hold any bytes, as it could in
    /// the first release.
    pub(super) is_text: bool,
}

#[derive(Default)]
pub(super) struct Lines {
    decoder: Decoder,
    buffer: Vec<u8>,
    /// Bytes at the front of the buffer that belong to lines already given.
    given: usize,
    /// The next line feed, or else the end of the buffer; no byte is looked at twice.
    searched: usize,
    /// The middle of the next line was thrown away.
    is_cut: bool,
    number: u64,
    pub(super) has_ended: bool,
}

impl Lines {
    pub(super) fn new(raw: bool) -> Lines {
        let decoder = if raw { Decoder::of_bytes() } else { Decoder::default() };
        Lines { decoder, ..Lines::default() }
    }

    /// Bytes that are not given out yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.buffer.len() - self.given
    }

    pub(super) fn has_line(&self) -> bool {
        self.searched < self.buffer.len()
    }

    pub(super) fn push(&mut self, piece: &[u8]) {
        self.drop_given();
        self.decoder.push(piece, &mut self.buffer);
        self.search();
    }

    /// A last line without a line feed counts.
    pub(super) fn end(&mut self) {
        self.decoder.end(&mut self.buffer);
        if self.waiting_bytes() > 0 && !self.buffer.ends_with(b"\n") {
            self.buffer.push(b'\n');
        }
        self.has_ended = true;
        self.search();
    }

    /// Frees the memory of a long line.
    pub(super) fn shrink(&mut self) {
        self.drop_given();
        self.buffer.shrink_to_fit();
    }

    fn drop_given(&mut self) {
        self.buffer.drain(..self.given);
        self.searched -= std::mem::take(&mut self.given);
    }

    fn search(&mut self) {
        let rest = &self.buffer[self.searched..];
        self.searched += memchr::memchr(b'\n', rest).unwrap_or(rest.len());
        self.is_cut |= self.searched - self.given > LINE_BYTES_MAX;
        if self.is_cut {
            self.buffer.drain(self.given + HEAD_BYTES..self.searched);
            self.searched = self.given + HEAD_BYTES;
        }
    }

    pub(super) fn next(&mut self) -> Option<InputLine> {
        let bytes = self.has_line().then(|| self.buffer[self.given..self.searched].to_vec())?;
        let (is_cut, is_text) = (std::mem::take(&mut self.is_cut), self.decoder.is_text());
        self.number += 1;
        self.searched += 1;
        self.given = self.searched;
        self.search();
        Some(InputLine { number: self.number, bytes, is_cut, is_text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_however_their_input_is_split() {
        let (most, cut) = (LINE_BYTES_MAX, (HEAD_BYTES, true));
        let lengths = [3, 0, most, most + 1, 5, most + 99_999];
        let input = lengths.map(|length| vec![b'x'; length]).join(&b'\n');
        for piece_bytes in [1000, most, input.len()] {
            let (mut lines, mut got) = (Lines::new(false), Vec::new());
            for piece in input.chunks(piece_bytes) {
                lines.push(piece);
                got.extend(std::iter::from_fn(|| lines.next()));
                assert!(lines.waiting_bytes() <= most);
            }
            lines.end();
            got.extend(std::iter::from_fn(|| lines.next()));
            let got: Vec<_> = got.iter().map(|line| (line.bytes.len(), line.is_cut)).collect();
            assert_eq!(got, [(3, false), (0, false), (most, false), cut, (5, false), cut]);
        }
    }
}

//! Splits the input of `paxos batch` into lines, and truncates lines that exceed the length limit.

use super::line_ends::LineEnds;
use paxos_ssh_interface::command::words::request::LINE_BYTES_MAX;
use paxos_ssh_interface::files::encoding::Decoder;

/// How many bytes of an overlong line are kept. A line may begin with an ID that the client chose.
/// The kept bytes include that ID, so that the error response can quote it.
const HEAD_BYTES: usize = 256;

/// A line of input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InputLine {
    /// The line number, starting at 1.
    pub(super) number: u64,
    /// The line without its line feed. For an overlong line (`is_truncated`), only the beginning.
    pub(super) bytes: Vec<u8>,
    pub(super) is_truncated: bool,
    /// Whether the input starts with a byte-order mark. If so, its lines are checked for encoding
    /// errors. Otherwise a line may contain any bytes.
    pub(super) is_text: bool,
    /// Whether the input ended without this line's line feed, so that it may have been cut off.
    pub(super) is_unterminated: bool,
    /// Whether a quoted argument continues on further lines.
    pub(super) has_quoted_feeds: bool,
}

#[derive(Default)]
pub(crate) struct Lines {
    decoder: Decoder,
    ends: LineEnds,
    buffer: Vec<u8>,
    /// The number of bytes at the start of `buffer` that belong to lines already returned.
    consumed: usize,
    /// The offset of the next line feed, or the length of `buffer` if there is none. Searching
    /// resumes here, so no byte is scanned twice.
    searched: usize,
    /// Whether the next line is overlong and has been truncated.
    is_truncated: bool,
    number: u64,
    /// Whether `end` has added the line feed of the last line.
    is_unterminated: bool,
    pub(crate) has_ended: bool,
}

impl Lines {
    /// Creates a splitter that returns an overlong line as soon as it exceeds the limit, because
    /// that line may be endless. It is the last line.
    pub(crate) fn new(raw: bool) -> Lines {
        let decoder = if raw { Decoder::of_bytes() } else { Decoder::default() };
        Lines { decoder, ..Lines::default() }
    }

    /// Returns the number of buffered bytes that have not been returned as lines yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.buffer.len() - self.consumed
    }

    pub(super) fn has_line(&self) -> bool {
        self.searched < self.buffer.len()
    }

    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.drop_consumed();
        self.decoder.push(chunk, &mut self.buffer);
        self.search();
    }

    /// Marks the end of input. This completes a final line that has no line feed.
    pub(crate) fn end(&mut self) {
        self.decoder.end(&mut self.buffer);
        self.has_ended = true;
        self.search();
    }

    /// Shrinks the buffer after a long line.
    pub(crate) fn shrink(&mut self) {
        self.drop_consumed();
        self.buffer.shrink_to_fit();
    }

    fn drop_consumed(&mut self) {
        self.buffer.drain(..self.consumed);
        self.searched -= std::mem::take(&mut self.consumed);
    }

    fn search(&mut self) {
        let rest = &self.buffer[self.searched..];
        self.searched += self.ends.find(rest).unwrap_or(rest.len());
        if self.has_ended && !self.has_line() && self.waiting_bytes() > 0 {
            self.ends.close_quote();
            self.buffer.push(b'\n');
            self.is_unterminated = true;
        }
        self.is_truncated |= self.searched - self.consumed > LINE_BYTES_MAX;
        // Discard all of an overlong line except its beginning.
        if self.is_truncated {
            self.searched = self.consumed + HEAD_BYTES;
            self.buffer.truncate(self.searched);
            self.buffer.push(b'\n');
            self.ends.close_quote();
            self.has_ended = true;
        }
    }

    pub(crate) fn next(&mut self) -> Option<InputLine> {
        let bytes = self.has_line().then(|| self.buffer[self.consumed..self.searched].to_vec())?;
        let is_truncated = std::mem::take(&mut self.is_truncated);
        let is_text = self.decoder.is_text();
        let number = self.number + 1;
        let quoted_feeds = self.ends.restart();
        self.number = number + quoted_feeds;
        self.searched += 1;
        self.consumed = self.searched;
        let is_unterminated = self.is_unterminated;
        self.search();
        let has_quoted_feeds = quoted_feeds > 0;
        Some(InputLine { number, bytes, is_truncated, is_text, is_unterminated, has_quoted_feeds })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_however_their_input_is_split() {
        let most = LINE_BYTES_MAX;
        let cut = (HEAD_BYTES, true);
        let lengths = [3, 0, most, most + 1, 5];
        let input = lengths.map(|length| vec![b'x'; length]).join(&b'\n');
        for chunk_bytes in [1000, most, input.len()] {
            let mut lines = Lines::new(false);
            let mut got = Vec::new();
            for chunk in input.chunks(chunk_bytes) {
                lines.push(chunk);
                got.extend(std::iter::from_fn(|| lines.next()));
                assert!(lines.waiting_bytes() <= most);
                if lines.has_ended {
                    break;
                }
            }
            let got: Vec<_> =
                got.iter().map(|line| (line.bytes.len(), line.is_truncated)).collect();
            assert_eq!(got, [(3, false), (0, false), (most, false), cut]);
        }
    }
}

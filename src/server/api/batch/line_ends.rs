//! Finds the end of a request in the input of `paxos batch`.
//!
//! A request ends at a line feed, unless that is inside single quotes. Python's `shlex.quote`
//! leaves line breaks as they are, and the lines of such a value must not run as requests. The
//! rules for quotes are those of `wire::words::split`.

use paxos_ssh_interface::command::words::operands::BOM;

/// Where the scanner is within a request.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    LineStart,
    /// Outside quotes.
    Open,
    /// After an unquoted letter or digit. A quote there is taken for an apostrophe, as in `it's`.
    Letter,
    /// After an unquoted `$`.
    Dollar,
    /// Inside single quotes, which may span lines.
    Single,
    /// Inside a quote that cannot span lines. The field is the byte that closes the quote.
    Until(u8),
    /// In a comment.
    Ignored,
}

/// Scans the input once, in chunks of any size.
#[derive(Debug, Default)]
pub(super) struct LineEnds {
    state: State,
    is_escaped: bool,
    /// The quoted line feeds in the current request.
    quoted_feeds: u64,
}

impl LineEnds {
    /// Returns the position of the line feed that ends the request, or else consumes `bytes`.
    pub(super) fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        // Fast path: if no single quote precedes the next line feed, that line feed is the end.
        if self.state != State::Single
            && let Some(at) = memchr::memchr2(b'\n', b'\'', bytes)
            && bytes[at] == b'\n'
        {
            return Some(at);
        }
        for (at, &byte) in bytes.iter().enumerate() {
            match byte {
                b'\n' if self.state == State::Single => self.quoted_feeds += 1,
                b'\n' => return Some(at),
                _ => self.advance(byte),
            }
        }
        None
    }

    fn advance(&mut self, byte: u8) {
        if std::mem::take(&mut self.is_escaped) {
            return;
        }
        self.state = match (self.state, byte) {
            (State::Single, b'\'') => State::Open,
            (State::Single | State::Ignored, _) => self.state,
            (State::Until(end), _) if byte == end => State::Open,
            (State::Until(_), b'\\') => {
                self.is_escaped = true;
                self.state
            }
            (State::Until(_), _) => self.state,
            (_, b'\\') => {
                self.is_escaped = true;
                State::Open
            }
            (State::LineStart, b'#') => State::Ignored,
            (State::LineStart, _) if byte.is_ascii_whitespace() || BOM.contains(&byte) => {
                self.state
            }
            (State::Dollar | State::Letter, b'\'') => State::Until(b'\''),
            (_, b'\'') => State::Single,
            (_, b'"') => State::Until(b'"'),
            (_, b'$') => State::Dollar,
            _ if byte.is_ascii_alphanumeric() => State::Letter,
            _ => State::Open,
        };
    }

    /// Ends any quote that is open at the end of the input.
    pub(super) fn close_quote(&mut self) {
        self.state = State::Ignored;
    }

    /// Prepares for the next request, and returns how many quoted line feeds the last request had.
    pub(super) fn restart(&mut self) -> u64 {
        std::mem::take(self).quoted_feeds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_quotes_span_lines() {
        for request in [
            "put k 'a\ndelete b\n'",
            "put k 'it'\"'\"'s\nb'",
            "put k 'it'\\''s\nb'",
            "put k --if-value='a\nb' v",
            "put k 'a\\' 'b\nc'",
            "put app/'a b' 'x\ndelete k\n'",
            "put k app/'x\ndelete k\n'",
            "put k it's",
            "put k it\\'s",
            "put k \\'",
            "put k \"it 's\"",
            "put k \"a\\\" '\"",
            "put k \"open",
            "put k $'it\\' '",
            " # a 'comment",
            "put k \\",
        ] {
            let input = format!("{request}\nget 'k'\n");
            assert_eq!(
                LineEnds::default().find(input.as_bytes()),
                Some(request.len()),
                "{request}"
            );
            let mut ends = LineEnds::default();
            let end = input.bytes().position(|byte| ends.find(&[byte]).is_some());
            assert_eq!(end, Some(request.len()), "{request}");
            assert_eq!(ends.restart(), request.matches('\n').count() as u64);
        }
    }
}

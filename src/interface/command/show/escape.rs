//! Escapes arbitrary bytes for display in a terminal. An escaped key fits on one line and contains
//! no control characters. Two different keys never have the same escaped form.
//!
//! Escaping applies to control characters, invalid UTF-8, and invisible or confusable characters
//! such as non-breaking and zero-width spaces. The escape sequences are `\n`, `\t`, `\r`, `\\` and
//! hexadecimal bytes such as `\xE9`, so a shell's `printf '%b'` restores the original bytes.

use std::fmt::Write;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// Escapes a key or a name. Combining accents are escaped too. Otherwise, `e` followed by a
/// combining accent would look the same as `é`, although they are different keys.
pub fn visible(bytes: &[u8]) -> String {
    shown(bytes, is_printable)
}

/// Reverses [`visible`]. Returns `None` if `shown` is not the escaped form of a UTF-8 string.
pub fn from_visible(shown: &str) -> Option<String> {
    let mut bytes = Vec::new();
    let mut rest = shown;
    while let Some((plain, escaped)) = rest.split_once('\\') {
        let (byte, length) = match escaped.bytes().next()? {
            b'n' => (b'\n', 1),
            b'r' => (b'\r', 1),
            b't' => (b'\t', 1),
            b'\\' => (b'\\', 1),
            b'x' => (u8::from_str_radix(escaped.get(1..3)?, 16).ok()?, 3),
            _ => return None,
        };
        bytes.extend(plain.bytes().chain([byte]));
        rest = &escaped[length..];
    }
    bytes.extend(rest.bytes());
    String::from_utf8(bytes).ok().filter(|text| visible(text.as_bytes()) == shown)
}

/// Escapes a value. Unlike `visible`, this keeps combining accents and vowel signs, so that text in
/// languages such as Hindi and Thai stays readable.
pub fn visible_value(bytes: &[u8]) -> String {
    shown(bytes, |character| is_printable(character) || is_combining_mark(character))
}

/// Escapes and truncates user input so that it can be quoted in a message.
pub fn printable(word: &[u8]) -> String {
    // This is enough to recognise the input, and keeps the message on one line.
    const CHARS_MAX: usize = 40;
    let lengths = word.utf8_chunks().flat_map(|chunk| {
        let bad = (!chunk.invalid().is_empty()).then_some(chunk.invalid().len());
        chunk.valid().chars().map(char::len_utf8).chain(bad)
    });
    let end: usize = lengths.take(CHARS_MAX).sum();
    let more = if end < word.len() { "…" } else { "" };
    visible(&word[..end]) + more
}

/// Escapes the text of a message, which may have several lines.
pub fn harmless(text: &str) -> String {
    without_control(text, &['\n', '\t'])
}

/// Escapes control characters other than line feeds and tabs, and invalid UTF-8, so that a value
/// cannot control the terminal that shows it.
pub fn for_terminal(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        shown += &harmless(chunk.valid());
        escape(chunk.invalid(), &mut shown);
    }
    shown
}

/// Escapes the text of a message that must stay on one line.
pub fn one_line(text: &str) -> String {
    without_control(text, &[])
}

fn without_control(text: &str, kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !kept.contains(&character) {
            escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut shown)
        } else {
            shown.push(character)
        }
    }
    shown
}

/// Escapes `bytes`, except for the characters that `shows` accepts.
fn shown(bytes: &[u8], shows: impl Fn(char) -> bool) -> String {
    let trimmed = bytes.trim_ascii();
    let leading_bytes = bytes.len() - bytes.trim_ascii_start().len();
    let mut shown = String::with_capacity(bytes.len());
    // Leading and trailing whitespace would be invisible, so it is escaped.
    escape(&bytes[..leading_bytes], &mut shown);
    for chunk in trimmed.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character != '\\' && shows(character) {
                shown.push(character)
            } else {
                escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut shown)
            }
        }
        escape(chunk.invalid(), &mut shown);
    }
    escape(&bytes[leading_bytes + trimmed.len()..], &mut shown);
    shown
}

fn escape(bytes: &[u8], shown: &mut String) {
    for byte in bytes {
        match byte {
            b'\\' => shown.push_str("\\\\"),
            b'\n' => shown.push_str("\\n"),
            b'\r' => shown.push_str("\\r"),
            b'\t' => shown.push_str("\\t"),
            byte => _ = write!(shown, "\\x{byte:02X}"),
        }
    }
}

fn is_printable(character: char) -> bool {
    // `escape_debug` yields a single character only if the character is printable by itself.
    matches!(character, ' '..='~') || character.escape_debug().len() == 1
}

fn is_combining_mark(character: char) -> bool {
    character.general_category_group() == GeneralCategoryGroup::Mark
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Unescapes as `printf '%b'` does.
    fn unescape(shown: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut rest = shown.as_bytes();
        while let [first, tail @ ..] = rest {
            let (byte, used) = match (first, tail) {
                (b'\\', [b'n', ..]) => (b'\n', 2),
                (b'\\', [b'r', ..]) => (b'\r', 2),
                (b'\\', [b't', ..]) => (b'\t', 2),
                (b'\\', [b'\\', ..]) => (b'\\', 2),
                (b'\\', [b'x', a, b, ..]) => {
                    let digits = [*a, *b];
                    let digits = std::str::from_utf8(&digits).unwrap();
                    (u8::from_str_radix(digits, 16).unwrap(), 4)
                }
                (other, _) => (*other, 1),
            };
            bytes.push(byte);
            rest = &rest[used..];
        }
        bytes
    }

    #[test]
    fn similar_looking_keys_are_shown_differently() {
        let keys: [&[u8]; 12] = [
            b"C:\\new",
            b"C:\new",
            b"caf\xE9",
            b"caf\xE8",
            "café".as_bytes(),
            "cafe\u{301}".as_bytes(),
            b"a b",
            "a\u{a0}b".as_bytes(),
            b"a",
            b"a ",
            "a\u{200b}".as_bytes(),
            b"a\x1b[2J",
        ];
        let shown: Vec<String> = keys.iter().map(|key| visible(key)).collect();
        let expected = [
            "C:\\\\new",
            "C:\\new",
            "caf\\xE9",
            "caf\\xE8",
            "café",
            "cafe\\xCC\\x81",
            "a b",
            "a\\xC2\\xA0b",
            "a",
            "a\\x20",
            "a\\xE2\\x80\\x8B",
            "a\\x1B[2J",
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn values_keep_the_marks_of_their_script() {
        let greetings = "नमस्ते, สวัสดี 'a' \"b\"";
        assert_eq!(visible_value(greetings.as_bytes()), greetings);
        assert_eq!(visible_value("a\u{a0}b\n".as_bytes()), "a\\xC2\\xA0b\\n");
        assert_eq!(harmless("two\nlines\u{1b}[31m"), "two\nlines\\x1B[31m");
    }

    #[test]
    fn a_long_word_is_cut() {
        assert_eq!(printable("ä".repeat(41).as_bytes()), "ä".repeat(40) + "…");
        assert_eq!(printable("ä".repeat(40).as_bytes()), "ä".repeat(40));
        assert!(printable(&[0xFF; 50]).ends_with("\\xFF…"));
    }

    proptest! {
        #[test]
        fn the_bytes_come_back(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            for shown in [visible(&bytes), visible_value(&bytes)] {
                prop_assert!(!shown.contains(char::is_control));
                prop_assert_eq!(unescape(&shown), bytes.clone());
            }
        }

        #[test]
        fn text_comes_back(text in ".{0,20}") {
            prop_assert_eq!(unescape(&visible(text.as_bytes())), text.as_bytes());
            prop_assert_eq!(from_visible(&visible(text.as_bytes())), Some(text.clone()));
        }
    }
}

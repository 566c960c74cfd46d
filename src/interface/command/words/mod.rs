//! Parses `paxos` commands. This file splits a command line into words, and joins words into a
//! command line, using POSIX shell quoting. The submodules interpret the words.
//!
//! `ssh node paxos put k v` reaches a node as a single string, and so does each line of a batch.
//! Only quoting is interpreted. Variables, wildcards, `;`, `|` and `#` are ordinary characters,
//! because the command is never passed to a shell.
//!
//! A custom splitter is used for three reasons. It works on bytes rather than UTF-8, so keys and
//! values can hold any data. It does not treat a key that starts with `#` as a comment, which would
//! silently truncate the request. And it refuses a word that was evidently not quoted for it, such
//! as `{"a":1}` or `C:\data`, where a shell would silently remove characters.

pub mod coordination;
pub mod data;
pub mod data_command;
pub mod grammar;
pub mod help;
mod history;
pub(crate) mod json;
mod keys;
pub mod line;
#[cfg(test)]
mod line_tests;
pub mod logs;
pub mod member_words;
pub mod operands;
mod other_tools;
pub mod recipe;
mod register;
pub mod request;
pub mod spelling;
mod tenants;
pub mod top;
pub mod txn;
mod txn_json;
mod usage;
pub mod verb;

use thiserror::Error;

/// An error in splitting a command line into words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum WordsError {
    /// A quote was opened and never closed.
    #[error("the quote {0} is never closed")]
    Unclosed(char),
    /// The line ends in a backslash that escapes nothing.
    #[error("the line ends in a backslash that escapes nothing")]
    Backslash,
    /// The line contains a carriage return without a line feed. In a file with CR-only line
    /// endings, treating it as a space would merge several requests into one.
    #[error("it contains a carriage return without a line feed")]
    Return,
    /// A word has both quoted and unquoted text, as in `{"a":1}`.
    #[error("an argument mixes quotes with unquoted text, and would lose its quotes")]
    Mixed,
    /// An unquoted backslash precedes a character that needs no escaping, as in `C:\data` or
    /// `example\.com`.
    #[error("an argument has an unquoted backslash before {0}, and would lose that backslash")]
    NeedlessEscape(char),
    /// An escape sequence in `$'…'` stands for NUL, at which bash would silently end the string, or
    /// for an invalid character.
    #[error("an escape sequence in $'...' stands for NUL or for an invalid character")]
    InvalidEscape,
}

impl WordsError {
    /// Returns the advice for an error in a command line.
    fn hint_for_command(self) -> &'static str {
        match self {
            WordsError::InvalidEscape => PIPE_THE_VALUE,
            _ => {
                "your shell removes one level of quotes, and the node removes another; pass the \
                 value on standard input instead, as in: ssh NODE paxos put KEY - < FILE"
            }
        }
    }

    /// Returns the advice for an error in a line of a batch or a transaction.
    fn hint_for_line(self) -> &'static str {
        match self {
            WordsError::Return => "save the file with Unix or Windows line endings",
            WordsError::Unclosed(_) | WordsError::Backslash => {
                "close the quote, or escape the character with a backslash; a line break \
                 can be written as in $'a\\nb'"
            }
            WordsError::Mixed | WordsError::NeedlessEscape(_) => {
                "enclose the whole argument in single quotes, as in: put KEY '{\"a\":1}'"
            }
            WordsError::InvalidEscape => PIPE_THE_VALUE,
        }
    }
}

const PIPE_THE_VALUE: &str = "pipe the value into: put KEY -";

/// Splits a command line into words at spaces, tabs, line feeds and carriage returns.
///
/// Within single quotes, every byte is literal. Within double quotes, a backslash escapes only a
/// double quote, a backslash, a dollar sign or a backtick. `$'…'` is decoded as in bash. Outside
/// quotes, a backslash escapes any character except a letter, a digit or one of `._/-+:@`.
///
/// A word that has quotes may have no unquoted text, except for a leading `--flag=`. An escaped
/// character does not count as unquoted text, so `'it'\''s'` is valid.
///
/// # Errors
/// Returns [`WordsError`] if the line breaks these rules.
pub fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, WordsError> {
    split_words(line, true, usize::MAX)
}

/// Removes the whitespace around a line of a file, but keeps a final space that may be escaped.
fn trim_line(line: &[u8]) -> &[u8] {
    let line = line.trim_ascii_start();
    let trimmed = line.trim_ascii_end();
    match line.get(trimmed.len()) {
        Some(b' ' | b'\t') if trimmed.ends_with(b"\\") => &line[..=trimmed.len()],
        _ => trimmed,
    }
}

/// The maximum number of words that a node parses in one command, far above any real command. It
/// bounds memory use, because even a short word occupies at least 50 bytes.
const WORDS_MAX: usize = 16 * 1024;

/// Splits `line` into words, stopping early once there are more than `most`. An unquoted carriage
/// return separates words if `allows_cr` is set, and is an error otherwise.
fn split_words(line: &[u8], allows_cr: bool, most: usize) -> Result<Vec<Vec<u8>>, WordsError> {
    let mut words = Vec::new();
    let mut flags_ended = false;
    let mut bytes = line;
    while let [byte, rest @ ..] = bytes
        && words.len() <= most
    {
        match byte {
            b'\r' if !allows_cr => return Err(WordsError::Return),
            b' ' | b'\t' | b'\n' | b'\r' => bytes = rest,
            _ => {
                let word = next_word(&mut bytes, flags_ended)?;
                flags_ended |= word == b"--";
                words.push(word);
            }
        }
    }
    Ok(words)
}

/// Reads the word at the start of `bytes`, and advances `bytes` past it.
fn next_word(bytes: &mut &[u8], flags_ended: bool) -> Result<Vec<u8>, WordsError> {
    let mut word = Vec::new();
    let mut has_quotes = false;
    let mut has_unquoted_text = false;
    loop {
        match *bytes {
            [] | [b' ' | b'\t' | b'\n' | b'\r', ..] => break,
            [b'\'', rest @ ..] => {
                *bytes = rest;
                single_quoted(bytes, &mut word)?;
                has_quotes = true;
            }
            [b'"', rest @ ..] => {
                *bytes = rest;
                double_quoted(bytes, &mut word)?;
                has_quotes = true;
            }
            [b'$', b'\'', rest @ ..] => {
                *bytes = rest;
                dollar_quoted(bytes, &mut word)?;
                has_quotes = true;
            }
            [b'\\', rest @ ..] => {
                *bytes = rest;
                word.push(escaped(bytes)?);
            }
            from @ [_, rest @ ..] => {
                // Copy all bytes up to the next whitespace, quote or backslash at once. The pattern
                // below also stops at a few ordinary bytes, such as `#`. That is harmless, because
                // the next iteration copies them.
                let length = rest.iter().position(|byte| matches!(byte, 0..=b'\'' | b'\\'));
                let (text, after) = from.split_at(1 + length.unwrap_or(rest.len()));
                has_unquoted_text |= flags_ended || !word.is_empty() || !is_flag_name(text);
                word.extend_from_slice(text);
                *bytes = after;
            }
        }
    }
    if has_quotes && has_unquoted_text { Err(WordsError::Mixed) } else { Ok(word) }
}

/// Returns whether `text` has the form `--flag=`.
fn is_flag_name(text: &[u8]) -> bool {
    let [b'-', b'-', name @ .., b'='] = text else { return false };
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
}

/// The punctuation that no quoting function escapes. A backslash before it was meant as data.
const NEVER_ESCAPED: &str = "._/-+:@";

/// Reads the byte that follows an unquoted backslash.
fn escaped(bytes: &mut &[u8]) -> Result<u8, WordsError> {
    let start = &bytes[..bytes.len().min(4)];
    match start.utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next()) {
        Some(character) if character.is_alphanumeric() || NEVER_ESCAPED.contains(character) => {
            Err(WordsError::NeedlessEscape(character))
        }
        _ => bytes.split_off_first().copied().ok_or(WordsError::Backslash),
    }
}

fn single_quoted(bytes: &mut &[u8], word: &mut Vec<u8>) -> Result<(), WordsError> {
    let end = memchr::memchr(b'\'', bytes).ok_or(WordsError::Unclosed('\''))?;
    word.extend_from_slice(&bytes[..end]);
    *bytes = &bytes[end + 1..];
    Ok(())
}

fn double_quoted(bytes: &mut &[u8], word: &mut Vec<u8>) -> Result<(), WordsError> {
    while let Some(&byte) = bytes.split_off_first() {
        match byte {
            b'"' => return Ok(()),
            b'\\' => match bytes.split_off_first().copied() {
                Some(escaped @ (b'"' | b'\\' | b'$' | b'`')) => word.push(escaped),
                Some(other) => word.extend([b'\\', other]),
                None => break,
            },
            other => word.push(other),
        }
    }
    Err(WordsError::Unclosed('"'))
}

/// Reads the rest of a `$'…'` string. `printf %q` writes this form for control characters.
fn dollar_quoted(bytes: &mut &[u8], word: &mut Vec<u8>) -> Result<(), WordsError> {
    while let Some(&byte) = bytes.split_off_first() {
        match byte {
            b'\'' => return Ok(()),
            b'\\' => escape_sequence(bytes, word)?,
            other => word.push(other),
        }
    }
    Err(WordsError::Unclosed('\''))
}

/// Decodes the sequence that follows a backslash in `$'…'`.
fn escape_sequence(bytes: &mut &[u8], word: &mut Vec<u8>) -> Result<(), WordsError> {
    let sequence = *bytes;
    let letter = *bytes.split_off_first().ok_or(WordsError::Unclosed('\''))?;
    let code = match (letter, *bytes) {
        (b'a', _) => 0x07,
        (b'b', _) => 0x08,
        (b't', _) => 0x09,
        (b'n', _) => 0x0A,
        (b'v', _) => 0x0B,
        (b'f', _) => 0x0C,
        (b'r', _) => 0x0D,
        (b'e' | b'E', _) => 0x1B,
        (b'\\' | b'\'' | b'"' | b'?', _) => u32::from(letter),
        (b'0'..=b'7', _) => {
            *bytes = sequence;
            digits(bytes, 8, 3) & 0xFF
        }
        (b'x', [digit, ..]) if digit.is_ascii_hexdigit() => digits(bytes, 16, 2),
        (b'u', [digit, ..]) if digit.is_ascii_hexdigit() => digits(bytes, 16, 4),
        (b'U', [digit, ..]) if digit.is_ascii_hexdigit() => digits(bytes, 16, 8),
        // A control character, such as `\cA`. A backslash after the `\c` is doubled.
        (b'c', [key @ b'\\', b'\\', rest @ ..] | [key, rest @ ..]) if *key != b'\'' => {
            *bytes = rest;
            if *key == b'?' { 0x7F } else { u32::from(key & 0x1F) }
        }
        _ => {
            word.extend([b'\\', letter]);
            return Ok(());
        }
    };
    match char::from_u32(code) {
        None | Some('\0') => return Err(WordsError::InvalidEscape),
        Some(character) if matches!(letter, b'u' | b'U') => {
            word.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        Some(_) => word.push(code as u8),
    }
    Ok(())
}

/// Reads a number of at most `most` digits.
fn digits(bytes: &mut &[u8], radix: u32, most: usize) -> u32 {
    let digits = bytes.iter().take(most).map_while(|byte| char::from(*byte).to_digit(radix));
    let (count, number) = digits.fold((0, 0), |(count, sum), it| (count + 1, sum * radix + it));
    *bytes = &bytes[count..];
    number
}

/// Joins words into a command line, as the inverse of [`split`]. A word is single-quoted unless it
/// consists only of safe characters.
pub fn join<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut line = Vec::new();
    for (index, word) in words.into_iter().enumerate() {
        if index > 0 {
            line.push(b' ');
        }
        quote(word, &mut line);
    }
    line
}

/// Like [`join`], for a command that a message suggests. A word with control characters or invalid
/// UTF-8 is written as `$'…'`, so that the command can be copied from a terminal.
pub fn join_for_hint<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> String {
    let quoted = |word: &[u8]| match String::from_utf8(join([word])) {
        Ok(text) if !text.contains(char::is_control) => text,
        _ => format!("$'{}'", word.escape_ascii()),
    };
    Vec::from_iter(words.into_iter().map(quoted)).join(" ")
}

fn quote(word: &[u8], line: &mut Vec<u8>) {
    let harmless = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_=/,.+:@%".contains(byte);
    if !word.is_empty() && word.iter().all(harmless) {
        line.extend_from_slice(word);
        return;
    }
    line.push(b'\'');
    for &byte in word {
        match byte {
            b'\'' => line.extend_from_slice(b"'\\''"),
            other => line.push(other),
        }
    }
    line.push(b'\'');
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn words(line: &str) -> Result<Vec<String>, WordsError> {
        let text = |word: Vec<u8>| String::from_utf8(word).unwrap();
        split(line.as_bytes()).map(|words| words.into_iter().map(text).collect())
    }

    /// Splits a line of a batch or a transaction.
    fn split_line(line: &[u8]) -> Result<Vec<Vec<u8>>, WordsError> {
        split_words(trim_line(line), false, usize::MAX)
    }

    #[test]
    fn quotes_follow_the_shell() {
        assert_eq!(words("put  k\tv\r\n").unwrap(), ["put", "k", "v"]);
        assert_eq!(
            words(r#"a 'b c' "d \"e\" \n" f\ g"#).unwrap(),
            ["a", "b c", "d \"e\" \\n", "f g"]
        );
        assert_eq!(words("''").unwrap(), [""]);
        assert_eq!(words(r#"'it'\''s' 'it'"'"'s' it\'s"#).unwrap(), ["it's"; 3]);
        assert_eq!(words(r#"--note='a b' --id=\''a'"#).unwrap(), ["--note=a b", "--id='a"]);
        assert_eq!(words(" \n ").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn a_word_that_would_lose_quotes_or_a_backslash_is_refused() {
        for line in [
            r#"{"a":1}"#,
            r#"["a"]"#,
            r#""a"b"#,
            "a''",
            "a='b'",
            "IFS=$'\\n'",
            r#"$"a""#,
            r#"--if-value={"a":1}"#,
            "--flag=a'b'",
            "-- --flag='a'",
        ] {
            assert_eq!(words(line), Err(WordsError::Mixed), "{line}");
        }
        for (line, character) in [(r"C:\data", 'd'), (r"'a'\1", '1'), (r"C:\Übung", 'Ü')] {
            assert_eq!(words(line), Err(WordsError::NeedlessEscape(character)), "{line}");
        }
        for character in "._/-+:@".chars() {
            let line = format!("a\\{character}b");
            assert_eq!(words(&line), Err(WordsError::NeedlessEscape(character)), "{line}");
            assert_eq!(words(&format!("'{line}'")).unwrap(), [line]);
        }
    }

    #[test]
    fn dollar_quotes_are_decoded_as_in_bash() {
        let cases: [(&str, &[u8]); 7] = [
            (r#"$'\a\b\t\n\v\f\r\e\E\\\'\"\?'"#, b"\x07\x08\t\n\x0B\x0C\r\x1B\x1B\\'\"?"),
            (r"$'\1\0123\377\501'", b"\x01\n3\xFFA"),
            (r"$'\x9\x414\xff'", b"\tA4\xFF"),
            (r"$'\ue9\u20ac1\U0001F600'", "é€1😀".as_bytes()),
            (r"$'\ca\cZ\c?\c\\'", b"\x01\x1A\x7F\x1C"),
            (r"$'\d\x\u\8\c'", br"\d\x\u\8\c"),
            (r"'a'$'\n''b'", b"a\nb"),
        ];
        for (line, expected) in cases {
            assert_eq!(split(line.as_bytes()).unwrap(), [expected], "{line}");
        }
        for line in [r"$'a\0b'", r"$'\x00'", r"$'\c@'", r"$'\ud800'", r"$'\UFFFFFFFF'"] {
            assert_eq!(words(line), Err(WordsError::InvalidEscape), "{line}");
        }
        assert_eq!(words(r"$'a\'"), Err(WordsError::Unclosed('\'')));
    }

    #[test]
    fn an_escaped_space_at_the_end_of_a_line_is_kept() {
        assert_eq!(split_line(b"a\\  \r").unwrap(), [b"a "]);
        assert_eq!(split_line(b"a\\\\ ").unwrap(), [b"a\\"]);
        assert_eq!(split_line(b"a\\\r"), Err(WordsError::Backslash));
    }

    #[test]
    fn what_means_something_to_a_shell_only_is_left_alone() {
        assert_eq!(words("put #k $v;|*`~").unwrap(), ["put", "#k", "$v;|*`~"]);
    }

    #[test]
    fn a_carriage_return_parts_words_of_a_command_and_not_of_a_line() {
        assert_eq!(words("put k\rv\r").unwrap(), ["put", "k", "v"]);
        assert_eq!(split_line(b"put a 1\rput b 2"), Err(WordsError::Return));
        assert_eq!(split_line(b"get 'a\rb'\r").unwrap(), [&b"get"[..], b"a\rb"]);
    }

    #[test]
    fn what_has_no_end_is_an_error() {
        assert_eq!(words("a 'b"), Err(WordsError::Unclosed('\'')));
        assert_eq!(words("a \"b\\"), Err(WordsError::Unclosed('"')));
        assert_eq!(words("a \\"), Err(WordsError::Backslash));
    }

    proptest! {
        #[test]
        fn join_then_split_gives_the_same_words(
            words in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..12), 0..6),
        ) {
            let line = join(words.iter().map(Vec::as_slice));
            prop_assert_eq!(split(&line).unwrap(), words);
        }

        #[test]
        fn a_hint_has_the_same_words_and_no_control_characters(
            words in proptest::collection::vec(proptest::collection::vec(1..=u8::MAX, 0..6), 0..4),
        ) {
            let line = join_for_hint(words.iter().map(Vec::as_slice));
            prop_assert!(!line.contains(char::is_control));
            prop_assert_eq!(split(line.as_bytes()).unwrap(), words);
        }

        #[test]
        fn no_line_makes_it_panic(line in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _words = split(&line);
        }
    }
}

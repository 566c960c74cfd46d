//! Parses `paxos` commands. This file splits a command line into words, and joins words into a
//! command line, using POSIX shell quoting. The submodules interpret the words.
//!
//! `ssh node paxos put k v` reaches a node as a single string, and so does each line of a batch.
//! Only quoting is interpreted. Variables, wildcards, `;`, `|` and `#` are ordinary characters,
//! because the command is never passed to a shell.
//!
//! A custom splitter is used for two reasons. It works on bytes rather than UTF-8, so keys and
//! values can hold any data. And it does not treat a key that starts with `#` as a comment, which
//! would silently truncate the request.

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
}

/// Splits a command line into words at spaces, tabs, line feeds and carriage returns.
///
/// Within single quotes, every byte is literal. Within double quotes, a backslash escapes only a
/// double quote, a backslash, a dollar sign or a backtick. Outside quotes, it escapes any byte.
///
/// # Errors
/// Returns [`WordsError`] for an unclosed quote or a trailing backslash.
pub fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, WordsError> {
    split_words(line, true, usize::MAX)
}

/// Like [`split`], but for one line of a file, where a carriage return does not separate words.
///
/// # Errors
/// Fails like `split`, and with [`WordsError::Return`] for an unquoted carriage return mid-line.
pub fn split_line(line: &[u8]) -> Result<Vec<Vec<u8>>, WordsError> {
    split_words(line.trim_ascii_end(), false, usize::MAX)
}

/// The maximum number of words that a node parses in one command, far above any real command. It
/// bounds memory use, because even a short word occupies at least 50 bytes.
const WORDS_MAX: usize = 16 * 1024;

/// Splits `line` into words, stopping early once there are more than `most`. An unquoted carriage
/// return separates words if `allows_cr` is set, and is an error otherwise.
fn split_words(line: &[u8], allows_cr: bool, most: usize) -> Result<Vec<Vec<u8>>, WordsError> {
    let mut words = Vec::new();
    // The word being read, or `None` between words. `Some` with no bytes is the empty word that
    // `''` produces.
    let mut word: Option<Vec<u8>> = None;
    let mut bytes = line;
    while let from @ [byte, rest @ ..] = bytes {
        bytes = rest;
        match byte {
            b'\r' if !allows_cr => return Err(WordsError::Return),
            b' ' | b'\t' | b'\n' | b'\r' if words.len() > most => break,
            b' ' | b'\t' | b'\n' | b'\r' => words.extend(word.take()),
            b'\'' => single_quoted(&mut bytes, word.get_or_insert_default())?,
            b'"' => double_quoted(&mut bytes, word.get_or_insert_default())?,
            b'\\' => {
                let escaped = *bytes.split_off_first().ok_or(WordsError::Backslash)?;
                word.get_or_insert_default().push(escaped);
            }
            _ => {
                // Copy all bytes up to the next whitespace, quote or backslash at once. The pattern
                // below also stops at a few ordinary bytes, such as `#`. That is harmless, because
                // the next iteration copies them.
                let plain = rest.iter().position(|byte| matches!(byte, 0..=b'\'' | b'\\'));
                let plain = 1 + plain.unwrap_or(rest.len());
                word.get_or_insert_default().extend_from_slice(&from[..plain]);
                bytes = &from[plain..];
            }
        }
    }
    words.extend(word);
    Ok(words)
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

    #[test]
    fn quotes_follow_the_shell() {
        assert_eq!(words("put  k\tv\r\n").unwrap(), ["put", "k", "v"]);
        assert_eq!(
            words(r#"a 'b c' "d \"e\" \n" f\ g"#).unwrap(),
            ["a", "b c", "d \"e\" \\n", "f g"]
        );
        assert_eq!(words("''").unwrap(), [""]);
        assert_eq!(words("a''b\"\"").unwrap(), ["ab"]);
        assert_eq!(words(" \n ").unwrap(), Vec::<String>::new());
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
        fn no_line_makes_it_panic(line in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _words = split(&line);
        }
    }
}

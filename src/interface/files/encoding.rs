//! Converts text files to UTF-8.
//!
//! A file is read as UTF-8 unless it starts with the byte-order mark of UTF-16, which Windows tools
//! often write. Any byte-order mark is removed from the text. Other encodings are rejected, and
//! never guessed.

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::borrow::Cow;
use std::io;
use std::path::Path;
use thiserror::Error;

/// The length of the longest byte-order mark.
const MARK_BYTES_MAX: usize = 3;

/// What a [`Decoder`] outputs for invalid UTF-16. This byte never occurs in UTF-8, so [`check`]
/// rejects the line that contains it.
const INVALID_BYTE: u8 = 0xFF;

/// Why some bytes are not text in a supported encoding. Lines and columns are counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TextError {
    #[error("line {line} is not UTF-8: byte {column} of the line is 0x{byte:02X}")]
    NotUtf8 { line: u64, column: usize, byte: u8 },
    #[error("the text starts with the byte-order mark of UTF-16, but is not valid UTF-16")]
    NotUtf16,
    #[error("the text has NUL bytes, so it is probably UTF-16 without a byte-order mark")]
    Nul,
}

/// Decodes a stream that starts with a byte-order mark, one chunk at a time. A stream without a
/// mark is passed through unchanged.
#[derive(Default)]
pub struct Decoder {
    state: State,
    /// The first bytes, while they are too few to tell whether they are a mark.
    head: Vec<u8>,
}

#[derive(Default)]
enum State {
    #[default]
    Start,
    Unmarked,
    Utf8,
    Utf16(encoding_rs::Decoder),
}

impl Decoder {
    /// Creates a decoder that passes all bytes through unchanged, including a mark.
    pub fn of_bytes() -> Decoder {
        Decoder { state: State::Unmarked, head: Vec::new() }
    }

    /// Returns whether the stream began with a byte-order mark.
    pub fn is_text(&self) -> bool {
        matches!(self.state, State::Utf8 | State::Utf16(_))
    }

    /// Decodes the next chunk, and appends the result to `out`.
    pub fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        self.decode(chunk, false, out);
    }

    /// Appends any buffered bytes to `out` at the end of the stream.
    pub fn end(&mut self, out: &mut Vec<u8>) {
        self.decode(&[], true, out);
    }

    fn decode(&mut self, mut chunk: &[u8], is_last: bool, out: &mut Vec<u8>) {
        match &mut self.state {
            State::Unmarked | State::Utf8 => out.extend_from_slice(chunk),
            State::Utf16(decoder) => loop {
                let mut buffer = [0; 4096];
                let (result, read, written) =
                    decoder.decode_to_utf8_without_replacement(chunk, &mut buffer, is_last);
                out.extend_from_slice(&buffer[..written]);
                chunk = &chunk[read..];
                match result {
                    DecoderResult::InputEmpty => return,
                    DecoderResult::OutputFull => {}
                    DecoderResult::Malformed(..) => out.push(INVALID_BYTE),
                }
            },
            State::Start => {
                self.head.extend_from_slice(chunk);
                if self.head.len() < MARK_BYTES_MAX && !is_last {
                    return;
                }
                let head = std::mem::take(&mut self.head);
                let mark = Encoding::for_bom(&head);
                self.state = match mark {
                    None => State::Unmarked,
                    Some((encoding, _)) if encoding == UTF_8 => State::Utf8,
                    Some((encoding, _)) => {
                        State::Utf16(encoding.new_decoder_without_bom_handling())
                    }
                };
                self.decode(&head[mark.map_or(0, |(_, length)| length)..], is_last, out);
            }
        }
    }
}

/// Checks that `text` is UTF-8. Line numbers in the error are counted from `first_line`.
///
/// # Errors
/// Returns the position of the first invalid byte.
pub fn check(text: &[u8], first_line: u64) -> Result<&str, TextError> {
    std::str::from_utf8(text).map_err(|error| {
        let before = &text[..error.valid_up_to()];
        let line_start = before.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        TextError::NotUtf8 {
            line: first_line + before.iter().filter(|&&byte| byte == b'\n').count() as u64,
            column: before.len() - line_start + 1,
            byte: text[before.len()],
        }
    })
}

/// Checks the start of a command, whose values may contain any bytes but whose first word is ASCII.
///
/// # Errors
/// Fails if the first character has a NUL byte, as it has in UTF-16.
pub fn check_start(command: &[u8]) -> Result<(), TextError> {
    if command.iter().take(2).any(|byte| *byte == 0) { Err(TextError::Nul) } else { Ok(()) }
}

/// Returns a line feed in the encoding of the text that starts with `head`.
pub fn line_feed(head: &[u8]) -> &'static [u8] {
    match Encoding::for_bom(head) {
        Some((encoding, _)) if encoding == UTF_16LE => b"\n\0",
        Some((encoding, _)) if encoding == UTF_16BE => b"\0\n",
        _ => b"\n",
    }
}

/// Decodes a whole file, replacing each invalid sequence with U+FFFD. This lets the caller tolerate
/// invalid bytes in the file's comments: it can parse the text first, and then reject any parsed
/// value that contains U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

/// Decodes a whole file.
///
/// # Errors
/// Fails if the encoding is not supported.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if text.contains('\0') {
        Err(TextError::Nul)
    } else if !has_errors {
        Ok(text.into_owned())
    } else if encoding == UTF_8 {
        check(bytes, 1).map(str::to_owned)
    } else {
        Err(TextError::NotUtf16)
    }
}

/// Decodes input that starts with a byte-order mark. Returns any other input unchanged, because it
/// may contain binary data.
///
/// # Errors
/// Fails if the input does not match its mark, or if [`check_start`] rejects it.
pub fn decode_if_marked(bytes: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
    match Encoding::for_bom(bytes) {
        Some(_) => Ok(decode(bytes)?.into_bytes().into()),
        None => check_start(bytes).map(|()| bytes.into()),
    }
}

/// Decodes a password or token file, and trims surrounding whitespace. Unlike `decode`, this
/// function accepts text in a legacy code page, and returns its bytes unconverted. An error message
/// never contains the secret.
pub fn decode_secret(bytes: &[u8]) -> io::Result<Vec<u8>> {
    match decode_if_marked(bytes).as_deref().map(<[u8]>::trim_ascii) {
        Ok([]) => Err(io::Error::other("it is empty")),
        Ok(secret) if !secret.contains(&0) => Ok(secret.to_vec()),
        _ => Err(io::Error::other(
            "it is neither UTF-8 nor UTF-16 with a byte-order mark; save it as UTF-8",
        )),
    }
}

/// Reads and decodes a text file. Use this instead of [`std::fs::read_to_string`] for files that
/// users edit.
///
/// # Errors
/// Fails if the file is unreadable, too large, or in an unsupported encoding.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    let invalid = |error: TextError| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{error}; save the file as UTF-8"))
    };
    decode(&super::bounded::read_text(path)?).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "put stadt Köln\r\nput herz 🫀\n";

    fn utf16(text: &str, big_endian: bool) -> Vec<u8> {
        let bytes = |unit: u16| if big_endian { unit.to_be_bytes() } else { unit.to_le_bytes() };
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_supported_encoding_decodes_to_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        let files = [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, false),
            utf16(&marked, true),
        ];
        for file in files {
            assert_eq!(decode(&file).as_deref(), Ok(TEXT), "{file:02X?}");
            assert_eq!(decode_lossy(&file), TEXT, "{file:02X?}");
            assert_eq!(decode_secret(&file).unwrap(), TEXT.trim().as_bytes(), "{file:02X?}");
            // The result does not depend on how the input is split.
            for size in 1..5 {
                let mut decoder = Decoder::default();
                let mut text = Vec::new();
                file.chunks(size).for_each(|chunk| decoder.push(chunk, &mut text));
                decoder.end(&mut text);
                assert_eq!(text, TEXT.as_bytes(), "{size} of {file:02X?}");
            }
        }
        for short in ["", "\n", "a", "\u{feff}"] {
            assert_eq!(decode(short.as_bytes()).unwrap(), short.trim_start_matches('\u{feff}'));
        }
    }

    #[test]
    fn utf_16_without_a_mark_is_refused_with_the_cause() {
        for file in [utf16(TEXT, false), utf16(TEXT, true)] {
            assert_eq!(decode(&file), Err(TextError::Nul));
            assert_eq!(decode_if_marked(&file), Err(TextError::Nul));
            assert!(decode_secret(&file).unwrap_err().to_string().contains("byte-order mark"));
        }
    }

    #[test]
    fn a_stream_keeps_the_lines_after_invalid_utf_16() {
        let half = [utf16("\u{feff}a", false), vec![0x00, 0xD8], utf16("\nb\n", false), vec![b'c']];
        let mut decoder = Decoder::default();
        let mut text = Vec::new();
        decoder.push(&half.concat(), &mut text);
        decoder.end(&mut text);
        assert_eq!(text, b"a\xFF\nb\n\xFF");
    }

    #[test]
    fn a_secret_that_could_never_match_is_refused() {
        let files: [&[u8]; 4] =
            [b"\xFF\xFE", b"\xFF\xFE\r\0\n\0", b"\xFF\xFEa\0b", b"\xFF\xFE\0\0a\0\0\0"];
        for file in files {
            assert!(decode_secret(file).is_err(), "{file:02X?}");
        }
    }

    #[test]
    fn a_code_page_is_refused_with_its_position() {
        let error = decode(b"put a 1\nput stadt K\xF6ln\n").unwrap_err();
        assert_eq!(error, TextError::NotUtf8 { line: 2, column: 12, byte: 0xF6 });
        let shown = "line 2 is not UTF-8: byte 12 of the line is 0xF6";
        assert_eq!(error.to_string(), shown);
        let half = [&b"\xFF\xFE"[..], &utf16("a\n", false), b"\x00\xD8"].concat();
        assert_eq!(decode(&half), Err(TextError::NotUtf16));
        assert!(decode(b"\xFF\xFEa\0b").is_err(), "cut in the middle of a character");
        assert_eq!(decode_lossy(b"a: Z\xFCrich\n"), "a: Z\u{fffd}rich\n");
    }

    #[test]
    fn a_file_in_a_code_page_is_named_as_such() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"caf\xE9").unwrap();
        let error = read_to_string(file.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(error.to_string().ends_with("0xE9; save the file as UTF-8"), "{error}");
    }
}

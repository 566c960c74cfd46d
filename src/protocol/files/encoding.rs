//! Converts text files to UTF-8. The input may be UTF-8 or UTF-16. UTF-16 is supported because
//! Windows tools often write it.
//!
//! If the file starts with a byte-order mark (BOM), the BOM determines the encoding and is removed.
//! Without a BOM, a file is taken as UTF-16 if one of its first two bytes is zero. An ASCII
//! character has a zero byte in UTF-16, but not in UTF-8.
//!
//! Legacy code pages such as Windows-1252 are rejected, because there is no way to tell which code
//! page a file uses. The error shows the number of the first invalid line.

use std::io;
use std::path::Path;
use thiserror::Error;

/// The byte that the decoder outputs for an invalid UTF-16 sequence. This byte never occurs in
/// valid UTF-8, so `check` later rejects the line that contains it.
const INVALID_BYTE: u8 = 0xFF;

/// Each byte-order mark, and the encoding that it announces.
const BOMS: [(&[u8], TextEncoding); 3] = [
    (b"\xEF\xBB\xBF", TextEncoding::Utf8),
    (b"\xFF\xFE", TextEncoding::Utf16 { big_endian: false }),
    (b"\xFE\xFF", TextEncoding::Utf16 { big_endian: true }),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextEncoding {
    /// Too few bytes have been read to detect the encoding.
    Unknown,
    Utf8,
    Utf16 {
        big_endian: bool,
    },
}

/// The position and value of the first byte that is not valid UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("line {line} is not UTF-8: byte {column} of the line is 0x{byte:02X}")]
pub struct NotUtf8 {
    /// The line number, counted from 1.
    pub line: u64,
    /// The column in bytes, counted from 1.
    pub column: usize,
    /// The invalid byte.
    pub byte: u8,
}

/// Converts a stream of text to UTF-8, one chunk at a time. Input in an unsupported encoding is
/// passed through unchanged; use [`check`] to detect it.
#[derive(Debug)]
pub struct Decoder {
    /// Whether the stream began with a BOM or was detected as UTF-16.
    is_text: bool,
    form: TextEncoding,
    /// Bytes of an incomplete character.
    buffered: Vec<u8>,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder { is_text: false, form: TextEncoding::Unknown, buffered: Vec::new() }
    }
}

impl Decoder {
    /// Creates a decoder that passes all bytes through unchanged.
    pub fn of_bytes() -> Decoder {
        Decoder { is_text: false, form: TextEncoding::Utf8, buffered: Vec::new() }
    }

    /// Returns whether the stream is known to be text, because it has a BOM or is UTF-16.
    pub fn is_text(&self) -> bool {
        self.is_text
    }

    /// Decodes the next chunk, and appends all complete characters to `out`.
    pub fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        if self.form == TextEncoding::Utf8 {
            return out.extend_from_slice(chunk);
        }
        self.buffered.extend_from_slice(chunk);
        self.flush(false, out);
    }

    /// Flushes any buffered bytes to `out` at the end of the stream.
    pub fn end(&mut self, out: &mut Vec<u8>) {
        self.flush(true, out);
    }

    fn flush(&mut self, ended: bool, out: &mut Vec<u8>) {
        if self.form == TextEncoding::Unknown {
            let Some((form, mark)) = recognise(&self.buffered, ended) else { return };
            self.is_text = mark > 0 || form != TextEncoding::Utf8;
            self.form = form;
            self.buffered.drain(..mark);
        }
        match self.form {
            TextEncoding::Utf16 { big_endian } => {
                let taken = from_utf16(&self.buffered, big_endian, ended, out);
                self.buffered.drain(..taken);
            }
            TextEncoding::Unknown | TextEncoding::Utf8 => out.append(&mut self.buffered),
        }
    }
}

/// Detects the encoding from the first bytes of a text. Returns the encoding and the length of the
/// BOM, or `None` if more bytes are needed.
fn recognise(head: &[u8], ended: bool) -> Option<(TextEncoding, usize)> {
    if let Some((mark, form)) = BOMS.iter().find(|(mark, _)| head.starts_with(mark)) {
        return Some((*form, mark.len()));
    }
    let may_be_mark = BOMS.iter().any(|(mark, _)| mark.starts_with(head));
    if !ended && (head.len() < 2 || may_be_mark) {
        return None;
    }
    let form = match head {
        [0, 1..=255, ..] => TextEncoding::Utf16 { big_endian: true },
        [1..=255, 0, ..] => TextEncoding::Utf16 { big_endian: false },
        _ => TextEncoding::Utf8,
    };
    Some((form, 0))
}

/// Converts UTF-16 to UTF-8 and appends it to `out`. Returns the number of input bytes consumed.
fn from_utf16(bytes: &[u8], big_endian: bool, ended: bool, out: &mut Vec<u8>) -> usize {
    let unit = |pair: &[u8]| {
        if big_endian {
            u16::from_be_bytes([pair[0], pair[1]])
        } else {
            u16::from_le_bytes([pair[0], pair[1]])
        }
    };
    let mut units: Vec<u16> = bytes.chunks_exact(2).map(unit).collect();
    // Hold back a trailing high surrogate until its low surrogate arrives.
    if !ended && units.last().is_some_and(|last| (0xD800..0xDC00).contains(last)) {
        units.pop();
    }
    for character in char::decode_utf16(units.iter().copied()) {
        match character {
            Ok(character) => {
                out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
            Err(_half) => out.push(INVALID_BYTE),
        }
    }
    if ended && bytes.len() % 2 == 1 {
        out.push(INVALID_BYTE);
        return bytes.len();
    }
    units.len() * 2
}

/// Checks that `text` is UTF-8. Line numbers in the error are counted from `first_line`.
///
/// # Errors
/// Returns the position of the first invalid byte.
pub fn check(text: &[u8], first_line: u64) -> Result<&str, NotUtf8> {
    std::str::from_utf8(text).map_err(|error| {
        let before = &text[..error.valid_up_to()];
        let line_start = before.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        NotUtf8 {
            line: first_line + before.iter().filter(|&&byte| byte == b'\n').count() as u64,
            column: before.len() - line_start + 1,
            byte: text[before.len()],
        }
    })
}

/// Decodes a whole file, replacing each invalid sequence with U+FFFD. This lets the caller tolerate
/// invalid bytes in the file's comments: it can parse the text first, and then reject any parsed
/// value that contains U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&to_utf8(bytes)).into_owned()
}

/// Decodes a password or token file, and trims surrounding whitespace. Unlike `decode`, this
/// function accepts text in a legacy code page, and returns its bytes unconverted. An error message
/// never contains the secret.
pub fn decode_secret(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let text = to_utf8(bytes);
    let is_utf16 = matches!(recognise(bytes, true), Some((TextEncoding::Utf16 { .. }, _)));
    // A zero byte indicates UTF-32, or UTF-16 that could not be recognised.
    if text.contains(&0) || (is_utf16 && text.contains(&INVALID_BYTE)) {
        return Err(io::Error::other("it is neither UTF-8 nor UTF-16 text; save it as UTF-8"));
    }
    match text.trim_ascii() {
        [] => Err(io::Error::other("it is empty")),
        secret => Ok(secret.to_vec()),
    }
}

fn to_utf8(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len());
    let mut decoder = Decoder::default();
    decoder.push(bytes, &mut text);
    decoder.end(&mut text);
    text
}

/// Decodes a whole file.
///
/// # Errors
/// Returns the position of the first invalid byte if the encoding is not supported.
pub fn decode(bytes: &[u8]) -> Result<String, NotUtf8> {
    check(&to_utf8(bytes), 1).map(str::to_owned)
}

/// Reads and decodes a text file. Use this instead of [`std::fs::read_to_string`] for files that
/// users edit.
///
/// # Errors
/// Fails if the file is unreadable, too large, or in an unsupported encoding. An encoding error
/// includes the line number.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    let invalid = |error: NotUtf8| {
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
            utf16(TEXT, false),
            utf16(TEXT, true),
        ];
        for file in files {
            assert_eq!(decode(&file).as_deref(), Ok(TEXT), "{file:02X?}");
            assert_eq!(decode_lossy(&file), TEXT, "{file:02X?}");
            assert_eq!(decode_secret(&file).unwrap(), TEXT.trim().as_bytes(), "{file:02X?}");
            // The result does not depend on how the input is split.
            for size in 1..5 {
                let (mut decoder, mut text) = (Decoder::default(), Vec::new());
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
        assert_eq!(error, NotUtf8 { line: 2, column: 12, byte: 0xF6 });
        let shown = "line 2 is not UTF-8: byte 12 of the line is 0xF6";
        assert_eq!(error.to_string(), shown);
        let half = [&b"\xFF\xFE"[..], &utf16("a\n", false), b"\x00\xD8"].concat();
        assert_eq!(decode(&half).unwrap_err().line, 2);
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

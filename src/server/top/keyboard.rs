//! Decodes terminal input into key presses.

/// Escape sequences longer than this are discarded. Real keys send much shorter sequences.
const SEQUENCE_BYTES_MAX: usize = 32;

const ESCAPE: u8 = 0x1b;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Key {
    /// An ASCII character, or one byte of a multi-byte character.
    Byte(u8),
    Escape,
    Up,
    Down,
    Left,
    Right,
    PageUp,
    PageDown,
    Home,
    End,
}

#[derive(Debug, Default)]
pub(super) struct Keyboard {
    /// The bytes of an incomplete escape sequence.
    sequence: Vec<u8>,
}

impl Keyboard {
    /// Decodes one chunk of input. An ESC byte at the end of the chunk is treated as the Escape
    /// key.
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Vec<Key> {
        let mut keys = Vec::new();
        for &byte in bytes {
            // ESC starts a sequence only if `[` or `O` follows. Otherwise it was the Escape key.
            if self.sequence == [ESCAPE] && !matches!(byte, b'[' | b'O') {
                self.sequence.clear();
                keys.push(Key::Escape);
            }
            match (self.sequence.len(), byte) {
                (_, ESCAPE) => self.sequence = vec![ESCAPE],
                // A control character aborts an escape sequence, so that Ctrl-C always works.
                (0, _) | (_, ..b' ') => {
                    self.sequence.clear();
                    keys.push(Key::Byte(byte));
                }
                // ECMA-48, 5.4: these bytes end a control sequence.
                (2.., 0x40..=0x7e) => {
                    keys.extend(named(&self.sequence[2..], byte));
                    self.sequence.clear();
                }
                (SEQUENCE_BYTES_MAX.., _) => self.sequence.clear(),
                _ => self.sequence.push(byte),
            }
        }
        if self.sequence == [ESCAPE] {
            self.sequence.clear();
            keys.push(Key::Escape);
        }
        keys
    }
}

/// Maps an escape sequence to a key. Supports xterm's sequences, plus the Home and End sequences of
/// the Linux console and rxvt.
fn named(parameters: &[u8], last: u8) -> Option<Key> {
    Some(match (parameters, last) {
        (_, b'A') => Key::Up,
        (_, b'B') => Key::Down,
        (_, b'C') => Key::Right,
        // `Z` is Shift-Tab, which selects the previous tab, as the left arrow does.
        (_, b'D' | b'Z') => Key::Left,
        (_, b'H') | (b"1" | b"7", b'~') => Key::Home,
        (_, b'F') | (b"4" | b"8", b'~') => Key::End,
        (b"5", b'~') => Key::PageUp,
        (b"6", b'~') => Key::PageDown,
        _ => return None,
    })
}

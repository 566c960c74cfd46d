//! Removes private keys from text that is printed or stored, such as errors, journals and the
//! output of subprocesses.
//!
//! No part of a key may remain, even if the text was truncated or the key was encoded.

use std::borrow::Cow;

/// The placeholder for removed text.
pub const REDACTED: &str = "[redacted]";

/// The common suffix of the `BEGIN` and `END` lines of a PEM private key.
const PEM_MARK: &str = "PRIVATE KEY-----";

/// Base64 strings that indicate a private key. The first is how the body of every OpenSSH private
/// key starts. The second is the encoding of `-----BEGIN`, and appears when a whole PEM file has
/// been base64-encoded.
const ENCODED_MARKS: [&str; 2] = ["b3BlbnNzaC1rZXktdjE", "LS0tLS1CRUdJTi"];

/// A run of at least this many base64 characters is treated as part of a key, rather than as an
/// ordinary word. For comparison, each line of a key file has 64 or 70 characters.
const ENCODED_CHARS_MIN: usize = 40;

/// Redacts all private keys in `text`. Text that contains no key marker is returned unchanged.
pub fn without_private_keys(text: &str) -> Cow<'_, str> {
    // An editor or a chat program may have changed the dashes of the `BEGIN` and `END` lines.
    let has_label =
        text.contains("PRIVATE KEY") && (text.contains("BEGIN") || text.contains("END"));
    if !has_label && !text.contains(PEM_MARK) && !ENCODED_MARKS.iter().any(|it| text.contains(it)) {
        return Cow::Borrowed(text);
    }

    let mut kept = String::new();
    let mut rest = text;
    let mut is_after_begin = false;
    while let Some((before, after)) = rest.split_once(PEM_MARK) {
        // `label` is the text between the opening dashes and `PEM_MARK`, such as `BEGIN OPENSSH `.
        let (before, label) = before.rsplit_once("-----").unwrap_or((before, ""));
        // The text before an `END` line is the key itself, so it is dropped.
        if !label.starts_with("END") {
            push_text(&mut kept, before, is_after_begin);
        }
        if !kept.ends_with(REDACTED) {
            kept.push_str(REDACTED);
        }
        is_after_begin = !label.starts_with("END");
        rest = after;
    }
    push_text(&mut kept, rest, is_after_begin);
    Cow::Owned(without_encoded(&kept, is_fragment))
}

/// Returns whether a short run of base64 characters looks like a piece of a key that was wrapped or
/// split. It does if it has a capital letter after its first character, but is not all capitals.
/// For example, `b3BlbnNz` matches, but `Error` and `BEGIN` do not.
fn is_fragment(run: &str) -> bool {
    run.chars().skip(1).any(|c| c.is_ascii_uppercase()) && !run.chars().all(char::is_uppercase)
}

/// Appends `text` to `kept`. If `is_after_begin`, `text` starts with a key that was cut off before
/// its `END` line, and that key's lines are redacted.
///
/// The last line of such a key can be as short as an ordinary word. It is therefore recognised by
/// its position: it follows the `BEGIN` line or a full-length line.
fn push_text(kept: &mut String, text: &str, is_after_begin: bool) {
    if !is_after_begin {
        kept.push_str(text);
        return;
    }
    let mut expects_key_line = true;
    for chunk in text.split_inclusive(|c| !is_base64(c)) {
        // In a quoted string, the letter of an escape such as `\n` is not part of the next line.
        let is_escape = kept.ends_with('\\') && chunk.starts_with(['n', 'r', 't']);
        let (escape, chunk) = if is_escape { chunk.split_at(1) } else { ("", chunk) };
        let run = chunk.trim_end_matches(|c| !is_base64(c));
        kept.push_str(escape);
        if !run.is_empty() {
            let is_full_line = run.len() >= ENCODED_CHARS_MIN;
            kept.push_str(if is_full_line || expects_key_line { REDACTED } else { run });
            expects_key_line = is_full_line;
        }
        kept.push_str(&chunk[run.len()..]);
        // After a closing quote or a colon, the surrounding message continues.
        expects_key_line &= !chunk.ends_with(['"', '\'', ':']);
    }
}

fn is_base64(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=')
}

/// Redacts all long runs of base64 characters, and any shorter run for which `is_secret` is true.
pub fn without_encoded(text: &str, is_secret: impl Fn(&str) -> bool) -> String {
    let mut kept = String::with_capacity(text.len());
    for chunk in text.split_inclusive(|c| !is_base64(c)) {
        let run = chunk.trim_end_matches(|c| !is_base64(c));
        let is_dropped = run.len() >= ENCODED_CHARS_MIN || is_secret(run);
        kept.push_str(if is_dropped { REDACTED } else { run });
        kept.push_str(&chunk[run.len()..]);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "QyNTUxOQAAACDx3kTfW0pLq8ZrVb7YcN2sHjU5mAe9GdKo4XiB6vRtCwAAAJgk1Pz9JNT8";

    #[test]
    fn a_private_key_is_taken_out_also_if_it_is_cut_or_escaped() {
        let mark = |word: &str| format!("-----{word} OPENSSH {PEM_MARK}");
        let begin = mark("BEGIN");
        let end = mark("END");
        let table = [
            (format!("bad {begin}\n{LINE}\nAQID\n{end}\nhere"), "bad [redacted]\nhere"),
            (format!("\"{begin}\\n{LINE}\\n{end}\\n\""), "\"[redacted]\\n\""),
            (format!("{}\n{end}: no", &LINE[60..]), "[redacted]: no"),
            (format!("at {begin}\n{LINE}"), "at [redacted]\n[redacted]"),
            (format!("data: LS0tLS1CRUdJTi{LINE}, ü"), "data: [redacted], ü"),
        ];
        for (text, expected) in table {
            assert_eq!(without_private_keys(&text), expected);
        }
    }

    #[test]
    fn the_short_last_line_of_a_truncated_key_is_redacted() {
        let begin = format!("-----BEGIN OPENSSH {PEM_MARK}");
        // In the expected text, `#` stands for the placeholder.
        let table = [
            (format!("{begin}\n{LINE}\nAQID"), "#\n#\n#"),
            (format!("{begin}\nAQID"), "#\n#"),
            (
                format!("{begin}\r\n  {LINE}\r\n  AQ==\r\nssh failed"),
                "#\r\n  #\r\n  #\r\nssh failed",
            ),
            (format!("\"{begin}\\r\\n{LINE}\\r\\nAQID\" is bad"), "\"#\\r\\n#\\r\\n#\" is bad"),
            (format!("{begin} {LINE} AQID…"), "# # #…"),
            (format!("{begin}\n{LINE}\nAQID\n-----END OPEN"), "#\n#\n#\n-----END OPEN"),
            (format!("{begin}\n{LINE}\nAQID\n{begin}\nBAUG"), "#\n#\n#\n#\n#"),
            (format!("{begin}\n{LINE}: no such file"), "#\n#: no such file"),
        ];
        for (text, expected) in table {
            assert_eq!(without_private_keys(&text), expected.replace('#', REDACTED));
        }
    }

    #[test]
    fn a_public_key_stays() {
        let text = format!("ssh-ed25519 {LINE} is revoked");
        assert_eq!(without_private_keys(&text), text);
    }

    #[test]
    fn no_piece_of_a_mangled_key_remains() {
        for dashes in ["-----", "----", "–––", ""] {
            for (width, separator) in [(70, "\n"), (35, " "), (14, "\n> "), (10, ", ")] {
                let pieces = LINE.as_bytes().chunks(width).map(|it| str::from_utf8(it).unwrap());
                let pieces = Vec::from_iter(pieces);
                let text = format!("{dashes}BEGIN PRIVATE KEY{dashes} {}", pieces.join(separator));
                let kept = without_private_keys(&text);
                assert!(pieces.iter().all(|piece| !kept.contains(piece)), "{kept}");
            }
        }
    }
}

//! Converts the JSON that Python writes into JSON that `serde_json` accepts.
//!
//! Python writes `NaN`, `Infinity`, integers of any size, and half of a surrogate pair for a byte
//! that is not UTF-8. Any variable of any host can contain these. For example, Ansible reads the
//! commit ID `1234e567` in an INI file as infinity. They are replaced with text that is an error
//! only in a variable that we use (see [`super::values::unusable`]).

/// The string that replaces a number that is not finite as an `f64`.
pub(super) const NOT_FINITE: &str = "$NOT_FINITE$";

/// The length of an escape such as `\u00e9`.
const ESCAPE_BYTES: usize = 6;

/// Returns `text` with the values replaced that only Python accepts. Invalid JSON stays invalid.
pub(super) fn to_standard(text: &str) -> String {
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
    let mut standard = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find(|c| c == '"' || is_in_word(c)) {
        standard.push_str(&rest[..start]);
        rest = &rest[start..];
        if let Some(string) = rest.strip_prefix('"') {
            standard.push('"');
            rest = copy_string(string, &mut standard);
            continue;
        }
        let word;
        (word, rest) = rest.split_at(rest.find(|c| !is_in_word(c)).unwrap_or(rest.len()));
        if word.parse().is_ok_and(|number: f64| !number.is_finite()) {
            standard.extend(["\"", NOT_FINITE, "\""]);
        } else {
            standard.push_str(word);
        }
    }
    standard + rest
}

/// Copies a string up to and including its closing quote, and returns the text after it.
fn copy_string<'a>(mut rest: &'a str, standard: &mut String) -> &'a str {
    while let Some(start) = rest.find(['"', '\\']) {
        standard.push_str(&rest[..start]);
        rest = &rest[start..];
        if let Some(after) = rest.strip_prefix('"') {
            standard.push('"');
            return after;
        }
        let next = rest.get(ESCAPE_BYTES..).and_then(code_unit);
        let length = match (code_unit(rest), next) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 2 * ESCAPE_BYTES,
            (Some(0xd800..=0xdfff), _) => {
                standard.push(char::REPLACEMENT_CHARACTER);
                rest = &rest[ESCAPE_BYTES..];
                continue;
            }
            // The backslash and the character after it.
            _ => rest.chars().take(2).map(char::len_utf8).sum(),
        };
        standard.push_str(&rest[..length]);
        rest = &rest[length..];
    }
    standard.push_str(rest);
    ""
}

/// Returns the UTF-16 code unit of the `\u` escape at the start of `text`.
fn code_unit(text: &str) -> Option<u16> {
    u16::from_str_radix(text.get(..ESCAPE_BYTES)?.strip_prefix("\\u")?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_serde_json_rejects_is_replaced() {
        let huge = "9".repeat(400);
        let python = format!(r#"[NaN,-Infinity, {huge}, "\udc80\ud83d\ud83d\ude00"]"#);
        let parsed: Vec<String> = serde_json::from_str(&to_standard(&python)).unwrap();
        assert_eq!(parsed, [NOT_FINITE, NOT_FINITE, NOT_FINITE, "\u{fffd}\u{fffd}😀"]);
    }

    /// Tries every sequence of up to five of these parts, valid or not.
    #[test]
    fn valid_json_is_unchanged_and_no_text_causes_a_panic() {
        let parts = ["\"", "\\", "\\ud83d", "\\ude00", "udc80", "NaN", "é", "-1e+5", "null", ""];
        let mut valid = 0;
        for number in 0..parts.len().pow(5) {
            let part = |position| parts[number / parts.len().pow(position) % parts.len()];
            let text = String::from_iter((0..5).map(part));
            let standard = to_standard(&text);
            if serde_json::from_str::<serde_json::Value>(&text).is_ok() {
                assert_eq!(standard, text);
                valid += 1;
            }
        }
        assert!(valid > 100, "{valid}");
    }
}

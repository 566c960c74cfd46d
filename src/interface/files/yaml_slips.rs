//! Diagnoses two YAML mistakes that the parser's own errors do not explain: a non-ASCII space,
//! which is invisible in an editor, and a key that needs quotes.

/// Looks for the cause of a parse error at `line`: first in that line and its neighbours, then in
/// the indentation of earlier lines. Returns the mistake's line number and an explanation.
pub fn find(text: &str, line: u64) -> Option<(u64, String)> {
    let first_near = line.saturating_sub(1).max(1);
    let lines = || text.split('\n').map(without_comment).zip(1..);
    let near = lines().skip_while(|(_, number)| *number < first_near).take(3);
    let nearby_mistake =
        near.filter_map(|(line, number)| Some((number, diagnose_line(line)?))).next();
    let indent = |line: &str| line[..line.len() - line.trim_start().len()].to_owned();
    nearby_mistake.or_else(|| {
        let earlier = lines().take_while(|(_, number)| *number < first_near);
        let diagnose_indent = |(line, number)| Some((number, special_space(&indent(line))?));
        earlier.filter_map(diagnose_indent).last()
    })
}

/// Strips the comment from a line, so that unusual whitespace in a comment is not reported.
fn without_comment(line: &str) -> &str {
    if line.trim_start().starts_with('#') {
        ""
    } else {
        line.split(" #").next().unwrap_or_default()
    }
}

fn diagnose_line(line: &str) -> Option<String> {
    special_space(line).or_else(|| line.split(['{', ',']).find_map(unquoted_key))
}

/// Detects an unquoted `%GROUP` or `*` key. Users write these keys to grant permissions to a Unix
/// group or to all accounts, but YAML does not allow an unquoted key to start with `%` or `*`.
fn unquoted_key(entry: &str) -> Option<String> {
    let (key, value) = entry.trim_start().split_once(':')?;
    let is_key = value.chars().next().is_none_or(char::is_whitespace);
    let key = key.trim_end();
    (is_key && (key == "*" || key.starts_with('%')))
        .then(|| format!("the key {key} needs quotes; write \"{key}\""))
}

fn special_space(text: &str) -> Option<String> {
    let space = text.chars().find(|c| c.is_whitespace() && !c.is_ascii())?;
    let code = u32::from(space);
    Some(format!("the line has a special whitespace character (U+{code:04X}); use a plain space"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_is_found_near_the_line_and_not_in_comments() {
        let has = |text: &str, line: u64, at: u64, part: &str| {
            let (line, message) = find(text, line).unwrap();
            assert!(line == at && message.contains(part), "{line}: {message}");
        };
        has("a: 1\nb:\u{a0}2\n", 1, 2, "U+00A0");
        has("a:\n  %ops: admin\n", 2, 2, "write \"%ops\"");
        has("a: {b: read, *: none}\n", 1, 1, "write \"*\"");
        assert_eq!(find("%TAG ! tag:x\n\"%ops\": a,%h:%p\n", 1), None);
        has("a:\n\u{2003}b:\n\n\n\n  c: 1\n", 6, 2, "U+2003");
        assert_eq!(find("# a\u{a0}b\nc: 1 # d\u{a0}e\nf:\n", 2), None);
    }
}

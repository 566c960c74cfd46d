//! The text of an ssh_config: how OpenSSH quotes, splits and expands it.
//!
//! The code that writes such a file and the code that reads one use these functions, so what is
//! written is what is read. The rules are OpenSSH's own (`argv_split` and `percent_expand` in its
//! sources):
//!
//! * Blanks separate arguments; quotes keep them together. A backslash escapes a quote, a backslash
//!   and, outside of quotes, a blank. `#` at the start of an argument begins a comment.
//! * `%` and a letter is a token, and `%%` is a percent sign. `${NAME}` is an environment variable,
//!   and nothing escapes it.
//! * The command of a `ProxyCommand` is the rest of its line. Its tokens are expanded, wherever
//!   they stand and whatever quotes are around them, and then the user's shell runs it.

use crate::advice::Advise;
use std::fmt;

/// The name that stands for any node of the cluster in an ssh_config that `paxos-ctl` writes.
pub const ANY_NODE: &str = "any";

/// Text that an ssh_config cannot hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {text:?} cannot be written into an ssh_config, because it contains {part}; {next}")]
pub struct Unwritable {
    /// What the text is, such as "the path".
    what: &'static str,
    text: String,
    part: &'static str,
    /// What to do.
    next: &'static str,
}

impl Advise for Unwritable {
    fn hint(&self) -> String {
        self.next.into()
    }
}

/// What a text in an ssh_config is, for messages: its name, and how to change it.
#[derive(Debug, Clone, Copy)]
pub struct Subject {
    /// Such as "the path".
    pub what: &'static str,
    /// Such as "move the keys".
    pub next: &'static str,
}

impl Subject {
    fn refuse(self, text: &str, part: &'static str) -> Unwritable {
        Unwritable { what: self.what, text: text.to_owned(), part, next: self.next }
    }

    /// A path, as one argument in quotes.
    ///
    /// # Errors
    /// When OpenSSH would read another path.
    pub fn path(self, path: &str) -> Result<String, Unwritable> {
        if path.contains("${") {
            let part = "\"${\", which ssh replaces with an environment variable";
            return Err(self.refuse(path, part));
        }
        Ok(quoted(&self.without_tokens(path)?))
    }

    /// A name or address, as one argument.
    ///
    /// # Errors
    /// When no line can hold it.
    pub fn word(self, text: &str) -> Result<String, Unwritable> {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-._:%/@".contains(c);
        let text = self.without_tokens(text)?;
        Ok(if !text.is_empty() && text.chars().all(plain) { text } else { quoted(&text) })
    }

    /// The command of a `ProxyCommand`. Its words are expanded by `ssh`, and then taken apart by a
    /// shell.
    ///
    /// # Errors
    /// When no line can hold one of the words.
    pub fn command(self, words: &[String]) -> Result<String, Unwritable> {
        let quoted = words.iter().map(|word| {
            self.check(word)?;
            Ok(shell_quoted(word))
        });
        Ok(quoted.collect::<Result<Vec<_>, _>>()?.join(" "))
    }

    fn without_tokens(self, text: &str) -> Result<String, Unwritable> {
        self.check(text)?;
        Ok(escape_tokens(text))
    }

    fn check(self, text: &str) -> Result<(), Unwritable> {
        if text.contains(char::is_control) {
            Err(self.refuse(text, "a line end or another control character"))
        } else {
            Ok(())
        }
    }
}

/// The same text where tokens are expanded.
pub fn escape_tokens(text: &str) -> String {
    text.replace('%', "%%")
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// As a shell takes it. `ssh` looks at the quotes as well and refuses a line whose quotes do not
/// match by its own rules, so a backslash never stands in single quotes.
fn shell_quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._:%/@=+,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    if !word.contains('\\') {
        return shell_words::quote(word).into_owned();
    }
    let escaped = |c: char| match c {
        '\\' | '"' | '$' | '`' => format!("\\{c}"),
        c => c.to_string(),
    };
    format!("\"{}\"", word.chars().map(escaped).collect::<String>())
}

/// Keyword in lower case, and the rest of the line; none for blank lines and comments.
pub fn split_line(line: &str) -> Option<(String, &str)> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return None;
    }
    let between = |c: char| c.is_whitespace() || c == '=';
    let (keyword, rest) = match line.strip_prefix('"').and_then(|line| line.split_once('"')) {
        Some(quoted) => quoted,
        None => line.split_at(line.find(between).unwrap_or(line.len())),
    };
    Some((keyword.to_ascii_lowercase(), rest.trim_start_matches(between)))
}

/// The quotes of a line do not match.
#[derive(Debug, PartialEq, Eq)]
pub struct Unbalanced;

impl fmt::Display for Unbalanced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("its quotes do not match")
    }
}

/// The arguments of a line.
///
/// # Errors
/// When a quote has no end.
pub fn arguments(rest: &str) -> Result<Vec<String>, Unbalanced> {
    let mut arguments = Vec::new();
    let mut chars = rest.chars().peekable();
    loop {
        while chars.next_if(|c| matches!(c, ' ' | '\t')).is_some() {}
        if chars.peek().is_none_or(|c| *c == '#') {
            return Ok(arguments);
        }
        let (mut argument, mut quote) = (String::new(), None);
        while let Some(c) = chars.next() {
            match c {
                '\\' => {
                    let escaped = |next: &char| {
                        matches!(next, '\'' | '"' | '\\') || (quote.is_none() && *next == ' ')
                    };
                    argument.push(chars.next_if(escaped).unwrap_or('\\'));
                }
                ' ' | '\t' if quote.is_none() => break,
                '"' | '\'' if quote.is_none() => quote = Some(c),
                c if quote == Some(c) => quote = None,
                c => argument.push(c),
            }
        }
        if quote.is_some() {
            return Err(Unbalanced);
        }
        arguments.push(argument);
    }
}

/// Fills in what `token` knows. What it does not know stays: `ssh` refuses the file for it.
pub fn expand_tokens(text: &str, token: impl Fn(char) -> Option<String>) -> String {
    let mut expanded = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, chars.clone().next()) {
            ('%', Some('%')) => expanded.push('%'),
            ('%', Some(letter)) => match token(letter) {
                Some(value) => expanded.push_str(&value),
                None => expanded.extend(['%', letter]),
            },
            (c, _) => {
                expanded.push(c);
                continue;
            }
        }
        chars.next();
    }
    expanded
}

/// Fills in environment variables written as `${NAME}`.
///
/// # Errors
/// The name of one that has no value, or that has no end.
pub fn expand_variables(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) = after.split_once('}').ok_or_else(|| after.to_owned())?;
        expanded.push_str(before);
        expanded.push_str(&variable(name).ok_or_else(|| name.to_owned())?);
        rest = after;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Whether one of the patterns matches the name, and none that begins with `!` does.
pub(crate) fn is_chosen(patterns: &[impl AsRef<str>], name: &str) -> bool {
    let patterns = || patterns.iter().map(AsRef::<str>::as_ref);
    patterns().any(|pattern| matches_host(pattern, name))
        && !patterns().filter_map(|it| it.strip_prefix('!')).any(|it| matches_host(it, name))
}

/// `*` stands for any text, and `?` for one character.
fn matches_host(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.as_bytes(), name.as_bytes());
    let mut after_star: Option<(&[u8], &[u8])> = None;
    loop {
        match (pattern, name, after_star) {
            ([], [], _) => return true,
            ([b'*', rest @ ..], _, _) => (pattern, after_star) = (rest, Some((rest, name))),
            ([wanted, rest @ ..], [found, more @ ..], _) if wanted == found || *wanted == b'?' => {
                (pattern, name) = (rest, more);
            }
            (_, _, Some((rest, [_, more @ ..]))) => {
                (pattern, name, after_star) = (rest, more, Some((rest, more)));
            }
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: Subject = Subject { what: "the path", next: "move it" };

    /// What OpenSSH would make of the text in a file.
    fn read(text: &str) -> String {
        let (_, rest) = split_line(text).unwrap();
        let [argument] = &arguments(rest).unwrap()[..] else { panic!("{text}") };
        expand_variables(&expand_tokens(argument, |_| None), |_| None).unwrap()
    }

    #[test]
    fn what_is_written_is_read() {
        for path in [
            "/keys/id",
            "/100% done/%h/%%",
            "/it's/a \"b\"/\\",
            "/a\\'b\\\"c\\\\",
            "/$HOME/$",
            "/# no comment",
            "/ü ",
        ] {
            let line = format!("IdentityFile {}", PATH.path(path).unwrap());
            assert_eq!(read(&line), path, "{line}");
            let line = format!("HostName={}", PATH.word(path).unwrap());
            assert_eq!(read(&line), path, "{line}");
        }
        assert_eq!(PATH.word("fe80::1%eth0").unwrap(), "fe80::1%%eth0");
        for path in ["/a\nHost *", "/a\u{1b}[2J", "/a\0", "/${HOME}/x"] {
            let error = PATH.path(path).unwrap_err().to_string();
            assert!(error.starts_with("the path \"") && error.ends_with("; move it"), "{error}");
        }
    }

    #[test]
    fn a_command_comes_out_of_a_shell_as_it_was() {
        let words = ["a b", "it's", "\"", "\\", "C:\\'x", "$HOME `date`", "100%%", ""];
        let words = words.map(str::to_owned);
        let command = PATH.command(&words).unwrap();
        assert_eq!(shell_words::split(&command).unwrap(), words);
        assert!(arguments(&command).is_ok(), "ssh would refuse {command}");
        assert!(PATH.command(&["a\nb".to_owned()]).is_err());
    }

    #[test]
    fn lines_are_taken_apart_as_by_openssh() {
        let split = |line| split_line(line).map(|(keyword, rest)| (keyword, arguments(rest)));
        let words = |words: &[&str]| Ok(words.iter().map(|word| (*word).to_owned()).collect());
        for (line, keyword, wanted) in [
            ("  Port 22 # ssh", "port", words(&["22"])),
            ("IdentityFile=\"a b\"", "identityfile", words(&["a b"])),
            ("\"Match\" host any", "match", words(&["host", "any"])),
            ("X 'a \"b' c\\ d e\\f#g", "x", words(&["a \"b", "c d", "e\\f#g"])),
            ("X a\"b c\"d", "x", words(&["ab cd"])),
            ("X \"a", "x", Err(Unbalanced)),
        ] {
            assert_eq!(split(line), Some((keyword.to_owned(), wanted)), "{line}");
        }
        assert_eq!(split("# Port 22").or(split("  ")), None);
    }

    #[test]
    fn tokens_and_variables_are_filled_in() {
        let token = |letter| (letter == 'h').then(|| "%h".to_owned());
        assert_eq!(expand_tokens("%h%%h%x% %", token), "%h%h%x% %");
        let variable = |name: &str| (name == "A").then(|| "${A}".to_owned());
        assert_eq!(expand_variables("$A${A}-", variable).unwrap(), "$A${A}-");
        assert_eq!(expand_variables("${B}", variable), Err("B".to_owned()));
    }
}

//! Quotes, splits and expands the text of an ssh_config file as OpenSSH does.
//!
//! Both the writer and the parser of these files use this module, so values round-trip. The rules
//! come from `argv_split` and `percent_expand` in the OpenSSH sources:
//!
//! * Whitespace separates arguments, except inside quotes. A backslash escapes a quote, a backslash
//!   and, outside of quotes, a space. `#` at the start of an argument begins a comment.
//! * `%` followed by a letter is a token, and `%%` is a percent sign. `${NAME}` is an environment
//!   variable, and cannot be escaped.
//! * A `ProxyCommand` extends to the end of its line. Its tokens are expanded, even inside quotes,
//!   and the user's shell then runs the result.

use crate::advice::Advise;
use std::fmt;

/// The host alias that means "any node of the cluster" in an ssh_config written by `paxos-ctl`.
pub const ANY_NODE: &str = "any";

/// The error for a value that cannot be represented in an ssh_config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {text:?} cannot be written into an ssh_config, because it contains {part}; {next}")]
pub struct Unwritable {
    /// What the text is, such as "the path".
    what: &'static str,
    text: String,
    /// Describes the part of `text` that cannot be written.
    part: &'static str,
    /// A hint on how to fix the problem.
    next: &'static str,
}

impl Advise for Unwritable {
    fn hint(&self) -> String {
        self.next.into()
    }
}

/// Describes an ssh_config value for use in error messages.
#[derive(Debug, Clone, Copy)]
pub struct Subject {
    /// What the value is, such as "the path".
    pub what: &'static str,
    /// A hint on how to change the value, such as "move the keys".
    pub next: &'static str,
}

impl Subject {
    fn refuse(self, text: &str, part: &'static str) -> Unwritable {
        Unwritable { what: self.what, text: text.to_owned(), part, next: self.next }
    }

    /// Formats a path as a single quoted argument.
    ///
    /// # Errors
    /// Fails if the path contains `${` or a control character, because OpenSSH would read a
    /// different path.
    pub fn path(self, path: &str) -> Result<String, Unwritable> {
        if path.contains("${") {
            let part = "\"${\", which ssh replaces with an environment variable";
            return Err(self.refuse(path, part));
        }
        Ok(quoted(&self.without_tokens(path)?))
    }

    /// Formats a name or address as a single argument.
    ///
    /// # Errors
    /// Fails if the text contains a control character.
    pub fn word(self, text: &str) -> Result<String, Unwritable> {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-._:%/@".contains(c);
        let text = self.without_tokens(text)?;
        Ok(if !text.is_empty() && text.chars().all(plain) { text } else { quoted(&text) })
    }

    /// Formats an argument list as the value of a `ProxyCommand`. `ssh` expands the tokens in the
    /// value, and a shell then splits it into arguments.
    ///
    /// # Errors
    /// Fails if an argument contains a control character.
    pub fn command(self, args: &[String]) -> Result<String, Unwritable> {
        let quoted = args.iter().map(|word| {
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
            Err(self.refuse(text, "a newline or another control character"))
        } else {
            Ok(())
        }
    }
}

/// Escapes `%` so that token expansion yields the original text.
pub fn escape_tokens(text: &str) -> String {
    text.replace('%', "%%")
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Quotes an argument of a `ProxyCommand` for the shell.
///
/// An argument that contains a backslash gets double quotes instead of single quotes. The reason is
/// that `ssh` parses the line before the shell does, and treats a backslash as an escape even
/// inside single quotes. It would therefore reject `'a\'` as an unclosed quote.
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

/// Splits a line into its lower-cased keyword and the remainder. Returns `None` for blank lines and
/// comments.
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
        f.write_str("it has unbalanced quotes")
    }
}

/// Splits the text after a keyword into arguments.
///
/// # Errors
/// Fails if a quote is not closed.
pub fn arguments(rest: &str) -> Result<Vec<String>, Unbalanced> {
    let mut arguments = Vec::new();
    let mut chars = rest.chars().peekable();
    loop {
        while chars.next_if(|c| matches!(c, ' ' | '\t')).is_some() {}
        if chars.peek().is_none_or(|c| *c == '#') {
            return Ok(arguments);
        }
        let mut argument = String::new();
        let mut quote = None;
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

/// Replaces each `%` token with the value that `token` returns for its letter. Unknown tokens are
/// left in place, although `ssh` itself would reject the file.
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

/// Expands environment variables written as `${NAME}`.
///
/// # Errors
/// Returns the variable's name if it is not set or lacks the closing brace.
pub fn expand_variables(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) = after.split_once('}').ok_or_else(|| after.to_owned())?;
        expanded.push_str(before);
        expanded.push_str(&variable(name).ok_or_else(|| name.to_owned())?);
        rest = after;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Returns whether `name` matches at least one pattern and no negated (`!`) pattern.
pub fn matches_patterns(patterns: &[impl AsRef<str>], name: &str) -> bool {
    let patterns = || patterns.iter().map(AsRef::<str>::as_ref);
    patterns().any(|pattern| matches_host(pattern, name))
        && !patterns().filter_map(|it| it.strip_prefix('!')).any(|it| matches_host(it, name))
}

/// Matches `name` against a pattern in which `*` matches any text and `?` matches one character.
fn matches_host(pattern: &str, name: &str) -> bool {
    wildmatch::WildMatch::new(pattern).matches(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: Subject = Subject { what: "the path", next: "move it" };

    /// Parses a line as OpenSSH would, and returns its only argument.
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

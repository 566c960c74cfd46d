//! Expands the wildcards `*`, `?` and `[…]` in a path, as glob(3) does.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// The limit on the paths that one component of a pattern may match.
const MATCHES_MAX: usize = 4096;

/// The limit on the length of a pattern, which is also Linux's limit for a path.
const PATTERN_BYTES_MAX: usize = 4096;

/// One element of a pattern for a file name.
#[derive(PartialEq)]
enum Token {
    Literal(char),
    /// `*`, which matches any text.
    Star,
    /// `?` or `[…]`, which matches one character.
    Set {
        ranges: Vec<RangeInclusive<char>>,
        is_negated: bool,
    },
}

/// Returns the paths under `base` that match `pattern`, in lexical order. A path need not exist if
/// its last component has no wildcard. Each directory that is listed is added to `listed`.
pub(super) fn expand(
    base: PathBuf,
    pattern: &str,
    listed: &mut BTreeSet<PathBuf>,
) -> Result<Vec<PathBuf>, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("it is longer than {PATTERN_BYTES_MAX} bytes"));
    }
    let mut paths = vec![base];
    for component in pattern.split('/').filter(|component| !component.is_empty()) {
        let tokens = tokens(component);
        if let Some(name) = literal(&tokens) {
            paths.iter_mut().for_each(|path| path.push(&name));
            continue;
        }
        for directory in std::mem::take(&mut paths) {
            // Like glob(3), skip whatever cannot be listed.
            let entries = directory.read_dir().into_iter().flatten().flatten();
            let found = entries.filter(|it| matches(&tokens, &it.file_name().to_string_lossy()));
            paths.extend(found.take(MATCHES_MAX + 1).map(|entry| entry.path()));
            if paths.len() > MATCHES_MAX {
                return Err(format!("it matches more than {MATCHES_MAX} paths"));
            }
            listed.insert(directory);
        }
    }
    paths.sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    Ok(paths)
}

fn tokens(pattern: &str) -> Vec<Token> {
    let chars: Vec<char> = pattern.chars().collect();
    let mut rest = &chars[..];
    let mut tokens = Vec::new();
    loop {
        let (token, after) = match rest {
            [] => return tokens,
            ['*', after @ ..] => (Token::Star, after),
            ['?', after @ ..] => (Token::Set { ranges: Vec::new(), is_negated: true }, after),
            ['[', after @ ..] => set(after).unwrap_or((Token::Literal('['), after)),
            ['\\', char, after @ ..] | [char, after @ ..] => (Token::Literal(*char), after),
        };
        tokens.push(token);
        rest = after;
    }
}

/// Parses the text after a `[`. Returns the set and the remaining text, or `None` without a `]`.
fn set(text: &[char]) -> Option<(Token, &[char])> {
    let is_negated = text.first() == Some(&'!');
    let mut rest = if is_negated { &text[1..] } else { text };
    let mut ranges = Vec::new();
    loop {
        let (range, after) = match rest {
            [] => return None,
            [']', after @ ..] if !ranges.is_empty() => {
                return Some((Token::Set { ranges, is_negated }, after));
            }
            [first, '-', last, after @ ..] if *last != ']' => (*first..=*last, after),
            [char, after @ ..] => (*char..=*char, after),
        };
        ranges.push(range);
        rest = after;
    }
}

/// Returns the only name that `tokens` match, or `None` if they contain a wildcard.
fn literal(tokens: &[Token]) -> Option<String> {
    let char = |token: &Token| match token {
        Token::Literal(char) => Some(*char),
        Token::Star | Token::Set { .. } => None,
    };
    tokens.iter().map(char).collect()
}

fn matches(tokens: &[Token], name: &str) -> bool {
    // No wildcard matches the dot at the start of a hidden file's name.
    if name.starts_with('.') && tokens.first() != Some(&Token::Literal('.')) {
        return false;
    }
    let name: Vec<char> = name.chars().collect();
    // The lengths of the prefixes of `name` that the tokens so far can match, in ascending order.
    let mut lengths = vec![0];
    for token in tokens {
        let Some(&shortest) = lengths.first() else { return false };
        let accepts = |next: &char| match token {
            Token::Literal(char) => char == next,
            Token::Set { ranges, is_negated } => {
                ranges.iter().any(|range| range.contains(next)) != *is_negated
            }
            Token::Star => true,
        };
        if *token == Token::Star {
            lengths = (shortest..=name.len()).collect();
        } else {
            lengths.retain(|length| name.get(*length).is_some_and(accepts));
            lengths.iter_mut().for_each(|length| *length += 1);
        }
    }
    lengths.last() == Some(&name.len())
}

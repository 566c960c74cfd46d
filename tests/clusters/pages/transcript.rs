//! Extracts the commands of a page, and compares their output with what the page shows.
//!
//! Every line of an `sh` block is a command whose output is not shown. In a `console` block, a
//! command starts with `$ ` and is followed by its output, in which `...` stands for any lines.

const OMITTED: &str = "...";

/// A command on a page, and the output lines that the page shows for it.
pub struct Step<'a> {
    pub command: &'a str,
    pub output: Vec<&'a str>,
}

/// Returns the commands of a Markdown page, in order.
pub fn steps(page: &str) -> Vec<Step<'_>> {
    let (mut language, mut steps) = ("", Vec::<Step>::new());
    for line in page.lines() {
        match (line.strip_prefix("```"), language, line.strip_prefix("$ ")) {
            // A fence either opens a block and names its language, or closes the block.
            (Some(next), ..) => language = next,
            (_, "sh", _) => steps.push(Step { command: line, output: vec![OMITTED] }),
            (_, "console", Some(command)) => steps.push(Step { command, output: Vec::new() }),
            (_, "console", None) => steps.last_mut().unwrap().output.push(line),
            _ => {}
        }
    }
    steps
}

/// Whether the lines that a command printed are those that the page shows.
pub fn matches(expected: &[&str], actual: &[&str]) -> bool {
    match (expected, actual) {
        ([OMITTED, rest @ ..], _) => {
            (0..=actual.len()).any(|skipped| matches(rest, &actual[skipped..]))
        }
        ([line, expected @ ..], [other, actual @ ..]) => {
            normalise(line) == normalise(other) && matches(expected, actual)
        }
        _ => expected.is_empty() && actual.is_empty(),
    }
}

/// Splits a line into tokens, and removes what varies between runs: column widths and key
/// fingerprints. In a line that mentions a node (such as `node1` or `p2`), it also ignores numbers,
/// plurals and which node leads. In other lines, numbers such as revisions must be exact.
fn normalise(line: &str) -> Vec<String> {
    let is_about_node = line.split([' ', ',', ':']).any(|token| {
        let name = token.strip_suffix(char::is_numeric);
        name.is_some_and(|name| ["node", "p", "a", "l"].contains(&name))
    });
    let normalise_token = |token: &str| match token {
        _ if token.starts_with("SHA256:") => "SHA256:".to_owned(),
        _ if !is_about_node => token.to_owned(),
        "follower" => "leader".to_owned(),
        "slots" | "votes" => token.trim_end_matches('s').to_owned(),
        _ => token.replace(char::is_numeric, "").replace("..", ""),
    };
    let tokens = line.split([' ', '\t', ',']).filter(|token| !token.is_empty());
    let mut tokens: Vec<String> = tokens.map(normalise_token).collect();
    // Without their numbers, the nodes of a list are equal. Merge them: the length of such a list
    // varies, because a write does not wait for the slowest acceptor.
    tokens.dedup();
    tokens
}

#[test]
fn only_what_varies_between_runs_may_differ() {
    let page = "```console\n$ c\nrevision 1\n...\nleader node3, healthy\n```\n";
    let accepts = |text: &str| matches(&steps(page)[0].output, &text.lines().collect::<Vec<_>>());
    assert!(accepts("revision 1\nleader node3, healthy"));
    assert!(accepts("revision 1\nother\nlines\nleader  node1, healthy"));
    assert!(!accepts("revision 2\nleader node3, healthy"));
    assert!(!accepts("revision 1\nleader node3, degraded"));
    assert!(!accepts("revision 1\nleader node3, healthy\nwarning"));
    assert!(!accepts("revision 1"));
}

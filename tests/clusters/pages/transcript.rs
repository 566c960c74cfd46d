//! Extracts the commands of a page, and compares their output with what the page shows.
//!
//! Every line of an `sh` block is a command whose output is not shown. In a `console` block, a
//! command starts with `$ ` and is followed by its output, in which `...` stands for any lines.

const OMITTED: &str = "...";

pub struct Step<'a> {
    pub command: &'a str,
    pub output: Vec<&'a str>,
}

pub fn steps(page: &str) -> Vec<Step<'_>> {
    let (mut language, mut steps) = ("", Vec::<Step>::new());
    for line in page.lines() {
        match (line.strip_prefix("```"), language, line.strip_prefix("$ ")) {
            (Some(next), ..) => language = next,
            (_, "sh", _) => steps.push(Step { command: line, output: vec![OMITTED] }),
            (_, "console", Some(command)) => steps.push(Step { command, output: Vec::new() }),
            (_, "console", None) => steps.last_mut().expect("a command").output.push(line),
            _ => {}
        }
    }
    steps
}

/// Whether the lines that a command printed are those that the page shows.
pub fn matches(shown: &[&str], printed: &[&str]) -> bool {
    match (shown, printed) {
        ([OMITTED, rest @ ..], _) => (0..=printed.len()).any(|at| matches(rest, &printed[at..])),
        ([line, shown @ ..], [other, printed @ ..]) => {
            stable_words(line) == stable_words(other) && matches(shown, printed)
        }
        _ => shown.is_empty() && printed.is_empty(),
    }
}

/// A line without what varies between runs: column widths, fingerprints and, in a line about a
/// node, its numbers and whether it leads. Other numbers, such as revisions, must be exact.
fn stable_words(line: &str) -> Vec<String> {
    let is_about_node = line.split([' ', ',', ':']).any(|word| {
        let name = word.strip_suffix(char::is_numeric);
        name.is_some_and(|name| ["node", "p", "a", "l"].contains(&name))
    });
    let stable = |word: &str| match word {
        _ if word.starts_with("SHA256:") => "SHA256:".to_owned(),
        _ if !is_about_node => word.to_owned(),
        "follower" => "leader".to_owned(),
        "slots" | "votes" => word.trim_end_matches('s').to_owned(),
        _ => word.replace(char::is_numeric, "").replace("..", ""),
    };
    let words = line.split([' ', '\t', ',']).filter(|word| !word.is_empty());
    let mut words: Vec<String> = words.map(stable).collect();
    // A list of nodes may be shorter, because a write does not wait for the slowest acceptor.
    words.dedup();
    words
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

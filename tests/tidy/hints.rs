//! Checks that messages suggest commands through `src/protocol/advice`. A command in a plain string
//! would lack the flags that the user passed.

use super::source::Source;
use super::{QUOTES_COMMANDS, Violation, WITHOUT_HINTS};

/// The command reference, whose tables have a row for each command.
const REFERENCE: &str = include_str!("../../docs/reference/cli.md");

/// Returns the offsets of `paxos` and `paxos-ctl` commands in `text`.
fn commands(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices("paxos").map(|(at, _)| at).filter(|at| {
        let mut words = text[*at..].splitn(3, |c: char| !c.is_ascii_lowercase() && c != '-');
        let length = words.by_ref().take(2).map(|word| word.len() + 1).sum::<usize>() - 1;
        let Some(name) = text[*at..].get(..length).filter(|name| name.contains(' ')) else {
            return false;
        };
        let is_row = |end: char| REFERENCE.contains(&format!("\n| `{name}{end}"));
        !name.contains(" -") && (is_row(' ') || is_row('`'))
    })
}

pub fn plain_commands(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files {
        let Some((_, path)) = file.path.strip_prefix("src/").and_then(|it| it.split_once('/'))
        else {
            continue;
        };
        let is_among = |starts: &[&str]| starts.iter().any(|start| path.starts_with(start));
        if is_among(WITHOUT_HINTS) {
            continue;
        }
        for (i, token) in file.tokens.iter().enumerate().filter(|(_, token)| !token.test) {
            let is_help = i > 1 && file.is(i - 2, "details");
            let text: String = token.literal.split("\\\n").map(str::trim_start).collect();
            let is_plain = |at: usize| {
                let before = &text[..at];
                let is_first = matches!(before, "\"" | "b\"");
                let is_request = is_first && text[at..].starts_with("paxos ");
                let is_quoted = !is_first && before.ends_with(['"', '`']);
                // Exempt commands that already specify the cluster, and comments in generated
                // files.
                let is_whole = before.contains("ssh") || text.contains("INVENTORY");
                let is_exempt = is_request || is_whole || before.contains("# ");
                !(is_exempt || (is_quoted && is_among(QUOTES_COMMANDS)))
            };
            if !is_help && commands(&text).any(is_plain) {
                let what =
                    "a command in plain text; src/protocol/advice/mod.rs says how to write it";
                violations.push(Violation::new(file, token.line, what.to_owned()));
            }
        }
    }
    violations
}

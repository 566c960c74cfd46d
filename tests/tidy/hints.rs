//! Checks that messages suggest commands through `src/interface/advice`, which adds the flags that
//! the user passed. A command in a plain string would lack those flags, and fail when it is pasted.

use crate::project::project_files;
use crate::source::Source;
use crate::{
    EXEMPT_FROM_HINTS, MAY_QUOTE_COMMANDS, Violation, assert_no_violations, violation_lines,
};

/// The command reference, whose tables have a row for each command.
const REFERENCE: &str = include_str!("../../docs/reference/cli.md");

/// Returns the offsets of `paxos` and `paxos-ctl` commands in `text`. The program's name counts as
/// a command only if the next word is a subcommand that the reference lists.
fn commands(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices("paxos").map(|(offset, _)| offset).filter(|offset| {
        // Take the first two words, such as `paxos-ctl deploy`.
        let mut words = text[*offset..].splitn(3, |c: char| !c.is_ascii_lowercase() && c != '-');
        let length = words.by_ref().take(2).map(|word| word.len() + 1).sum::<usize>() - 1;
        let Some(name) = text[*offset..].get(..length).filter(|name| name.contains(' ')) else {
            return false;
        };
        let is_row = |end: char| REFERENCE.contains(&format!("\n| `{name}{end}"));
        !name.contains(" -") && (is_row(' ') || is_row('`'))
    })
}

/// Finds string literals in `src/` that contain a command, and are not exempt.
fn plain_commands(files: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in files {
        let Some((_, path)) = file.path.strip_prefix("src/").and_then(|path| path.split_once('/'))
        else {
            continue;
        };
        let starts_with_any = |starts: &[&str]| starts.iter().any(|start| path.starts_with(start));
        if starts_with_any(EXEMPT_FROM_HINTS) {
            continue;
        }
        for (i, token) in file.tokens.iter().enumerate().filter(|(_, token)| !token.is_test) {
            // Help texts are the arguments of `details(…)`.
            let is_help = i > 1 && file.is(i - 2, "details");
            // Join the lines of a string that is continued with a backslash.
            let text: String = token.literal.split("\\\n").map(str::trim_start).collect();
            let is_plain = |offset: usize| {
                let before = &text[..offset];
                let starts_string = matches!(before, "\"" | "b\"");
                // A string that starts with `paxos ` is a request to a node, and not a message.
                let is_request = starts_string && text[offset..].starts_with("paxos ");
                let is_quoted = !starts_string && before.ends_with(['"', '`']);
                // Exempt commands that already specify the cluster, and comments in generated
                // files.
                let selects_cluster = before.contains("ssh") || text.contains("INVENTORY");
                let is_exempt = is_request || selects_cluster || before.contains("# ");
                !(is_exempt || (is_quoted && starts_with_any(MAY_QUOTE_COMMANDS)))
            };
            if !is_help && commands(&text).any(is_plain) {
                let message =
                    "a command in plain text; see src/interface/advice/mod.rs for how to write it";
                violations.push(Violation::new(file, token.line, message.to_owned()));
            }
        }
    }
    violations
}

#[test]
fn hints_have_no_commands_in_plain_text() {
    assert_no_violations(&plain_commands(project_files()));
}

#[test]
fn a_command_in_plain_text_is_detected() {
    let text = r#"f("see paxos-ctl \
        status");
        f("see `paxos status`");
        f("another paxos-ctl runs", "paxos get k", ctl_hint!("see {}", "status"));"#;
    assert_eq!(violation_lines(plain_commands, "src/controller/x.rs", text), [1, 3]);
    // A node may quote commands, so line 3 is allowed there.
    assert_eq!(violation_lines(plain_commands, "src/server/node/x.rs", text), [1]);
}

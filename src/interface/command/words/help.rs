//! The help text of `paxos`. It is generated from the same command definitions (`grammar`) that the
//! parser uses, so it lists exactly the commands and flags that the parser accepts.

use super::grammar::{COMMON_FLAGS, FlagSpec, VerbSpec, forms, verb};
use std::fmt::Write;

const INTRODUCTION: &str = "\
paxos is the client of a coordination service that runs over SSH: a replicated
key-value store with locks, leases, watches and transactions. To deploy and
operate a cluster, use paxos-ctl.

Usage:
  ssh NODE paxos COMMAND [ARGUMENTS]
  paxos [-F SSH_CONFIG] COMMAND [ARGUMENTS]

Examples:
  paxos status
  paxos put greeting hello
  paxos get greeting
  echo '{\"a\": 1}' | paxos put config -
  paxos watch --prefix services/
  paxos lock nightly -- ./backup
";

/// The commands, grouped by task. Each command is in exactly one group.
const GROUPS: &[(&str, &[&str])] = &[
    ("Read and write keys", &["put", "get", "delete", "list", "txn", "batch"]),
    ("Coordinate processes", &["lock", "elect", "register", "watch", "lease"]),
    ("Review and undo changes", &["history", "undo", "compact"]),
    ("Back up and copy data", &["snapshot", "export", "import"]),
    (
        "Monitor the cluster",
        &["status", "health", "top", "usage", "users", "metrics", "logs", "trace"],
    ),
    ("Administer the cluster", &["members", "leader", "config"]),
    ("Get help", &["help"]),
    ("Advanced", &["trust", "version"]),
];

/// The flags that only the authors of client libraries need, each with its command.
const ADVANCED_FLAGS: &[(&str, &str)] =
    &[("lease", "--id"), ("lease", "--lock"), ("lease", "--holders"), ("lease", "--value")];

const CLOSING: &str = "\
\"paxos help COMMAND\" shows the details of a command.

Arguments that start with - are flags, except after --. Over ssh, your shell and
the node each remove quotes, so pass a value on standard input: put KEY - < FILE.

Exit status: 0 success, 1 internal error, 2 degraded (status), 3 not found or
condition failed, 64 invalid usage or too large, 65 damaged data, 69 no quorum
(not applied), 74 outcome unknown (possibly applied), 75 busy,
77 permission denied, 78 invalid settings, 130 interrupted.
";

/// Returns the top-level help: an introduction, and a one-line summary of each command.
pub fn overview() -> String {
    overview_with("")
}

/// Returns the top-level help, with `sections` inserted after the list of commands.
pub fn overview_with(sections: &str) -> String {
    let mut text = String::from(INTRODUCTION);
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{heading}:");
        for spec in names.iter().filter_map(|name| verb(name.as_bytes())) {
            line(&mut text, spec.name, spec.summary);
        }
    }
    text.push_str(sections);
    text.push_str("\nFlags of every command:\n");
    flags(&mut text, COMMON_FLAGS);
    text.push('\n');
    text.push_str(CLOSING);
    text
}

/// Returns the help of one command.
pub fn about(spec: &VerbSpec) -> String {
    let mut text = format!("{}: {}\n\n", spec.name, spec.summary);
    for form in forms(spec) {
        // Insert `[FLAGS]` before any `--` or shell redirection, which end the command's arguments.
        let end = [" -- ", " <", " >"].iter().filter_map(|mark| form.find(mark)).min();
        let (arguments, rest) = form.split_at(end.unwrap_or(form.len()));
        let flags = if spec.flags.is_empty() { "" } else { " [FLAGS]" };
        let _ = writeln!(text, "  {arguments}{flags}{rest}");
    }
    if !spec.details.is_empty() {
        let _ = write!(text, "\n{}\n", spec.details);
    }
    let (advanced, ordinary): (Vec<&FlagSpec>, Vec<&FlagSpec>) =
        spec.flags.iter().partition(|flag| ADVANCED_FLAGS.contains(&(spec.name, flag.long)));
    for (heading, specs) in [("Flags", ordinary), ("Advanced flags", advanced)] {
        if !specs.is_empty() {
            let _ = writeln!(text, "\n{heading}:");
            flags(&mut text, specs);
        }
    }
    text.push_str("\nFlags of every command:\n");
    flags(&mut text, COMMON_FLAGS);
    text
}

/// Returns the message for an SSH client that requests an interactive shell.
pub fn no_shell() -> &'static str {
    "There is no shell here. Give a command: ssh NODE paxos status\n\
     All commands: ssh NODE paxos help\n"
}

fn flags<'a>(text: &mut String, specs: impl IntoIterator<Item = &'a FlagSpec>) {
    for spec in specs {
        let short = spec.short.map(|short| format!("{short}, ")).unwrap_or_default();
        let value = spec.value.map(|value| format!(" {value}")).unwrap_or_default();
        let name = format!("{short}{}{value}", spec.long);
        line(text, &name, spec.summary);
    }
}

/// Appends a name and its summary in two columns. A name that is too long gets its own line.
fn line(text: &mut String, name: &str, summary: &str) {
    const NAME_WIDTH: usize = 20;
    let _ = if name.len() <= NAME_WIDTH {
        writeln!(text, "  {name:NAME_WIDTH$}  {summary}")
    } else {
        writeln!(text, "  {name}\n  {:NAME_WIDTH$}  {summary}", "")
    };
}

#[cfg(test)]
mod tests {
    use super::super::grammar::{VERBS, sort};
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        let mut all: Vec<&str> = VERBS.iter().map(|spec| spec.name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn a_flag_takes_effect_where_the_usage_line_shows_it() {
        for spec in VERBS.iter().filter(|spec| !spec.flags.is_empty()) {
            let help = about(spec);
            let usages: Vec<&str> = help.lines().filter(|line| line.contains("[FLAGS]")).collect();
            assert_eq!(usages.len(), spec.forms.len(), "{help}");
            for usage in usages {
                let typed = usage.replace("[FLAGS]", "--help");
                let arguments = typed.split_whitespace().skip_while(|word| *word != spec.name);
                let sorted = sort(&arguments.map(Vec::from).collect::<Vec<_>>());
                assert!(sorted.is_ok_and(|sorted| sorted.has("--help")), "{usage}");
            }
        }
    }
}

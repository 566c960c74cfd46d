//! Groups the commands in `paxos-ctl --help` by task. clap lists all subcommands under a single
//! heading, so the groups are written into the help template.

use clap::Command;

/// The heading and the commands of each group. Each command is in exactly one group.
const GROUPS: &[(&str, &[&str])] = &[
    ("Deploy a cluster", &["init", "check", "plan", "deploy", "k8s", "scale", "resume", "destroy"]),
    ("Monitor and test it", &["status", "top", "logs", "audit", "verify", "bench"]),
    ("Manage keys and access", &["keys", "ssh-config"]),
    ("Control nodes", &["start", "stop", "restart", "kill", "upgrade", "rollback", "exec"]),
    ("Back up and recover", &["backup", "restore", "recover"]),
    ("Set up your shell", &["completions"]),
];

/// Replaces the flat list of commands in the help of `program` with the groups.
pub(super) fn with_grouped_commands(program: Command) -> Command {
    let width = program.get_subcommands().map(|command| command.get_name().len()).max();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template.push_str(&format!("\n{heading}:\n"));
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            // Show each description only up to its first semicolon. The details after it, such as
            // exit codes, appear in the command's own help.
            let summary = about.split(';').next().unwrap_or_default();
            let name = command.get_name();
            let width = width.unwrap_or_default();
            template.push_str(&format!("  {name:width$}  {summary}\n"));
        }
    }
    template.push_str("\nOptions:\n{options}\n\n");
    template.push_str("\"{name} help COMMAND\" shows the details of a command.\n");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::grammar;

    #[test]
    fn the_help_lists_every_command_once() {
        let program = grammar();
        let help = with_grouped_commands(grammar()).render_help().to_string();
        for name in program.get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(grouped, program.get_subcommands().count());
        assert!(help.contains("\nDeploy a cluster:\n  init ") && help.contains("--inventory"));
    }
}

//! Suggests the correct command when a user gives `paxos-ctl` a subcommand or a flag that belongs
//! to `paxos` or to another tool.

use clap::error::{ContextKind, ContextValue, ErrorKind};

type Hint = fn() -> String;

/// Subcommands that `paxos-ctl` does not have. Each entry lists related subcommands, and the hint
/// to show for any of them.
const VERBS: &[(&[&str], Hint)] = &[
    (&["up", "apply", "create", "install", "launch", "playbook", "run"], || {
        ctl_hint!("use {}", "deploy INVENTORY")
    }),
    (&["down", "halt", "shutdown"], || ctl_hint!("use {}", "stop INVENTORY")),
    (&["health", "info", "list", "ls", "members", "nodes", "ps", "show"], || {
        ctl_hint!("use {}", "status INVENTORY")
    }),
    (&["delete", "purge", "remove", "rm", "teardown", "uninstall"], || {
        ctl_hint!("use {}", "destroy INVENTORY")
    }),
    (&["shell", "ssh"], || ctl_hint!("use {}", "exec INVENTORY -- COMMAND")),
    (&["rotate"], || ctl_hint!("use {} or {}", "keys rotate --ca ROLE", "keys rotate --node NODE")),
    (&["issue"], || ctl_hint!("use {}", "keys issue NAME --role ROLE")),
    (&["revoke"], || ctl_hint!("use {}", "keys revoke NAME")),
    (&["renew"], || ctl_hint!("use {}", "keys renew")),
    (&["ping"], || ctl_hint!("use {}", "check INVENTORY")),
    (&["snapshot"], || ctl_hint!("use {} or {}", "backup FILE", "restore FILE")),
    (&["version"], || ctl_hint!("use {}", "--version")),
    (&["batch", "get", "leader", "metrics", "put", "set", "trace"], || {
        "that command belongs to paxos: ssh -F SSH_CONFIG NODE paxos help".to_owned()
    }),
];

/// Flags of Ansible, and what takes their place.
const FLAGS: &[(&[&str], &str)] = &[
    (&["-e", "--extra-vars"], "set variables in the inventory, under all: vars:"),
    (&["-u", "--user"], "set ansible_user in the inventory"),
    (&["-b", "--become"], "set ansible_become: true in the inventory"),
    (&["-k", "-K", "--ask-pass", "--ask-become-pass"], "use an SSH key, and passwordless sudo"),
    (&["--private-key", "--key-file"], "set ansible_ssh_private_key_file in the inventory"),
    (&["--ask-vault-pass", "--vault-password-file"], "keep the paxos_* variables unencrypted"),
];

/// Returns a hint if `error`, which occurred in `command`, comes from the habits of another tool,
/// or from a `keys rotate` that does not say what to rotate.
pub(crate) fn hint(error: &clap::Error, command: &clap::Command) -> Option<String> {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let name = command.get_name();
    let flag = argument.as_str();
    if let Some((_, hint)) = FLAGS.iter().find(|(flags, _)| flags.contains(&flag)) {
        return Some((*hint).to_owned());
    } else if matches!(flag, "-C" | "-D" | "--check" | "--diff") {
        return Some(ctl_hint!("to see the changes without making them, use {}", "plan INVENTORY"));
    } else if flag.starts_with("--output ") && name == "backup" {
        return Some(ctl_hint!(
            "-o selects the format; the file is an argument: {}",
            "backup FILE"
        ));
    } else if flag.starts_with("--output ") {
        return Some("use -o table or -o json".to_owned());
    } else if name == "rotate" && flag.contains("--ca ") {
        return Some(ctl_hint!(
            "say what to replace: {} for a CA (host, peer, operator or root), or {} for a \
             node's key",
            "keys rotate --ca ROLE",
            "keys rotate --node NODE"
        ));
    }
    if error.kind() != ErrorKind::InvalidSubcommand || name != "paxos-ctl" {
        return None;
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let row = VERBS.iter().find(|(words, _)| words.contains(&word.to_lowercase().as_str()));
    row.map(|(_, hint)| hint())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl;

    fn hint_of(words: &[&str]) -> Option<String> {
        let words = std::iter::once(&"paxos-ctl").chain(words);
        hint(&ctl::grammar().try_get_matches_from(words).unwrap_err(), &ctl::grammar())
    }

    #[test]
    fn commands_of_other_tools_get_a_hint_and_typos_are_left_to_clap() {
        assert!(hint_of(&["up"]).unwrap().contains("deploy"));
        assert!(hint_of(&["get", "k"]).unwrap().contains("paxos help"));
        assert!(hint_of(&["deploy", "-e", "a=b"]).unwrap().contains("in the inventory"));
        assert_eq!(hint_of(&["deply"]), None);
        assert_eq!(hint_of(&["deploy", "--now"]), None);
    }

    #[test]
    fn no_foreign_command_is_also_one_of_ours() {
        for word in VERBS.iter().flat_map(|(words, _)| words.iter()) {
            assert!(ctl::grammar().find_subcommand(word).is_none(), "{word}");
        }
    }
}

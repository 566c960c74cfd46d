//! Suggests the correct command when a user gives `paxos-ctl` a subcommand that belongs to `paxos`
//! or to another tool.

use clap::error::{ContextKind, ContextValue, ErrorKind};

type Hint = fn() -> String;

/// Subcommands that `paxos-ctl` does not have. Each entry lists related subcommands, and the hint
/// to show for any of them.
const VERBS: &[(&[&str], Hint)] = &[
    (&["up", "apply", "create", "install", "launch", "run"], || {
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
    (&["version"], || ctl_hint!("use {}", "--version")),
    (&["batch", "get", "leader", "metrics", "put", "set", "trace"], || {
        "that command belongs to paxos: ssh -F SSH_CONFIG NODE paxos help".to_owned()
    }),
];

/// Returns a hint if `error` is about a subcommand that belongs to another tool or to `keys`, or
/// about a `keys rotate` that does not say what to rotate.
pub(crate) fn hint(error: &clap::Error) -> Option<String> {
    if let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg)
        && missing.iter().any(|argument| argument.starts_with("<--ca "))
    {
        return Some(ctl_hint!(
            "say what to replace: {} for a CA (host, peer, operator or root), or {} for a \
             node's key",
            "keys rotate --ca ROLE",
            "keys rotate --node NODE"
        ));
    }
    if error.kind() != ErrorKind::InvalidSubcommand {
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
    use crate::cli::ctl;

    fn hint_of(words: &[&str]) -> Option<String> {
        let words = std::iter::once(&"paxos-ctl").chain(words);
        hint(&ctl::grammar().try_get_matches_from(words).unwrap_err())
    }

    #[test]
    fn commands_of_other_tools_get_a_hint_and_typos_are_left_to_clap() {
        assert!(hint_of(&["up"]).unwrap().contains("deploy"));
        assert!(hint_of(&["get", "k"]).unwrap().contains("paxos help"));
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

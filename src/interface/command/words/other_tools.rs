//! Hints for mistyped commands. This module recognises the commands and flags of etcdctl, consul,
//! zkCli, redis-cli and the shell, and suggests the `paxos` equivalent. It also detects lookalike
//! characters, such as curly quotes, that come from word processors and web pages.

type Hint = fn() -> String;

/// The commands of other tools, in lower case, each with a hint on what to type instead.
const VERBS: &[(&[&str], Hint)] = &[
    (&["set", "create", "write", "store", "save", "update", "setnx"], || {
        paxos_hint!("use {}", "put KEY VALUE")
    }),
    (&["rm", "del", "remove", "unset", "rmr", "deleteall"], || paxos_hint!("use {}", "delete KEY")),
    (&["cat", "read", "show", "fetch"], || paxos_hint!("use {}", "get KEY")),
    (&["ls", "ls2", "dir", "scan", "range", "find"], || {
        paxos_hint!("use {}; add --keys-only to omit the values", "list PREFIX")
    }),
    (&["keys"], || {
        paxos_hint!("use {}; ", "list --keys-only")
            + &ctl_hint!("for SSH keys see {}", "keys --help")
    }),
    (&["kv"], || {
        paxos_hint!("leave out kv, as in: {}, {}, {}", "get KEY", "put KEY VALUE", "list PREFIX")
    }),
    (&["stat", "stats"], || {
        paxos_hint!("use {} for a key's revisions, or {}", "get KEY -o json", "status")
    }),
    (&["unlock", "release"], || {
        paxos_hint!(
            "a lock is released when its command exits; to take it from its holder, find the \
             holder's lease with {}, and run {}",
            "lock NAME --show",
            "lease revoke ID"
        )
    }),
    (&["member", "peers", "nodes"], || paxos_hint!("use {}", "members")),
    (&["endpoint", "info", "operator", "ping", "ruok"], || {
        paxos_hint!("use {} or {}", "status", "health")
    }),
    (&["move-leader", "transfer-leader"], || paxos_hint!("use {}", "leader transfer NODE")),
    (&["monitor", "log", "tail"], || paxos_hint!("use {}", "logs --follow")),
    (&["dump", "backup"], || paxos_hint!("use {}, or {}", "export PREFIX", "snapshot save > FILE")),
    (&["load"], || {
        paxos_hint!(
            "use {}, or {} with lines such as: put KEY VALUE",
            "import < FILE",
            "batch < FILE"
        )
    }),
    (&["multi", "transaction"], || paxos_hint!("use {}; \"{}\" shows how", "txn", "help txn")),
    (&["addwatch", "subscribe"], || {
        paxos_hint!("use {}, or {}", "watch KEY", "watch --prefix PREFIX")
    }),
    (&["acl", "addauth", "auth", "getacl", "login", "role", "setacl", "user"], || {
        ctl_hint!("permissions are set when a key is issued: {}", "keys issue NAME --role ROLE")
    }),
    (&["add", "force-leave", "join", "leave", "reconfig", "scale"], || {
        paxos_hint!("use {}, or remove; \"{}\" shows how", "members add", "help members")
    }),
    (&["compaction"], || {
        paxos_hint!("use {}; nodes also compact automatically", "compact REVISION")
    }),
    (&["defrag", "alarm"], || paxos_hint!("this maintenance is not needed; see {}", "status")),
    (&["sync"], || paxos_hint!("leave it out: {} reads the newest value on every node", "get KEY")),
    (&["close", "connect", "exit", "quit"], || {
        paxos_hint!(
            "there is no interactive shell; run each command separately, as in: {}",
            "get KEY"
        )
    }),
    (&["sidecar"], || {
        "a sidecar runs beside its application: paxos sidecar --ssh-config SSH_CONFIG".to_owned()
    }),
    (&["node"], || "\"paxos node\" starts a node; run it directly on the node's host".to_owned()),
    (
        &["deploy", "destroy", "init", "kill", "restart", "start", "stop", "upgrade", "verify"],
        || ctl_hint!("clusters are operated with paxos-ctl; see {}", "--help"),
    ),
];

/// Returns a hint if `name` is a command of another tool.
pub(crate) fn verb(name: &str) -> Option<String> {
    let row = VERBS.iter().find(|(names, _)| names.contains(&name));
    row.map(|(_, hint)| hint())
}

/// Returns a hint if `verb word` is a command of another tool.
pub(crate) fn subcommand(verb: &str, word: &str) -> Option<String> {
    Some(match (verb, word) {
        ("snapshot", "restore") => {
            ctl_hint!("a backup is restored into a new cluster: {}", "restore FILE INVENTORY")
        }
        ("snapshot", "status") => paxos_hint!("use {}", "snapshot info FILE"),
        ("lease", "keep-alive") => paxos_hint!("use {}", "lease renew ID --keep"),
        ("lease", "timetolive") => paxos_hint!("use {}", "lease show ID"),
        ("config", "set") => {
            ctl_hint!("set it under paxos_settings in the inventory, then run {}", "deploy")
        }
        ("members", "list") => paxos_hint!("use {}", "members"),
        _ => return None,
    })
}

/// Returns a hint if `name`, which includes its leading dashes, is a flag of another tool.
pub(crate) fn flag(verb: Option<&str>, name: &str) -> Option<String> {
    // `COMMAND` stands for a missing subcommand, both in the patterns and in the hints.
    let verb = verb.unwrap_or("COMMAND");
    let hint = match (verb, name.trim_start_matches('-')) {
        ("list", "prefix") => "pass the prefix as an argument, as in: list PREFIX",
        ("list", "recurse" | "recursive" | "R" | "r") => "leave it out: list is always recursive",
        (
            "get",
            "prefix" | "recurse" | "recursive" | "R" | "r" | "from-key" | "keys" | "keys-only"
            | "limit",
        ) => {
            return Some(paxos_hint!("get reads one key; to read several, use: {}", "list PREFIX"));
        }
        ("delete" | "watch", "recurse" | "recursive" | "R" | "r" | "rf" | "from-key") => {
            return Some(paxos_hint!("use {}", "{verb} --prefix PREFIX"));
        }
        ("get" | "list", "rev") => "use --revision R",
        ("watch", "rev") => "use --from-revision R",
        ("lease", "ttl") => return Some(paxos_hint!("use {}", "lease grant DURATION")),
        ("watch", "prev-kv") => "use --prev",
        ("get" | "list", "count-only") => {
            return Some(paxos_hint!("use {}", "list PREFIX --count"));
        }
        ("get", "print-value-only") => "leave it out: get prints only the value",
        ("put" | "delete", "cas" | "modify-index") => {
            return Some(paxos_hint!(
                "use --if-revision N; {} shows the revision",
                "get KEY -o json"
            ));
        }
        // The flags of flock.
        ("lock" | "elect", "n" | "nb" | "nonblock" | "nonblocking" | "xn" | "nx" | "en") => {
            "to try the lock only once, use --wait 0s; for a semaphore, use --holders N"
        }
        ("lock" | "elect", flag) if is_flock_wait(flag) => {
            "to limit the wait for the lock, use --wait, as in: --wait 5s"
        }
        ("lock", "x" | "e" | "exclusive") => "leave it out: a lock is exclusive by default",
        ("lock", "s" | "shared") => "there are no shared locks; for a semaphore, use --holders N",
        ("lock" | "elect", "c" | "command") => "put the command last, as in: -- sh -c 'COMMAND'",
        (_, "endpoints" | "endpoint" | "http-addr" | "server") => {
            return Some(format!(
                "specify nodes before the command: paxos -F SSH_CONFIG --to NODE {verb}"
            ));
        }
        (_, "cacert" | "cert" | "key" | "user" | "password" | "insecure-skip-tls-verify") => {
            return Some(format!("clients log in with an SSH key: paxos -F SSH_CONFIG {verb}"));
        }
        (_, "write-out" | "w") => "use -o json or -o table",
        (_, "command-timeout" | "dial-timeout") => "use --timeout 5s",
        (_, "yes" | "y") => "leave it out: paxos never prompts for confirmation",
        (_, "version" | "V") | ("COMMAND", "v") => return Some(paxos_hint!("use {}", "version")),
        ("status" | "health" | "members", "watch") => {
            return Some(paxos_hint!("for a live view, use {}", "top"));
        }
        ("get" | "list", "watch") => return Some(paxos_hint!("use {}", "watch KEY")),
        ("lock" | "elect", _) if !name.starts_with("--") => {
            return Some(paxos_hint!(
                "put the command and its flags after --, as in: {}",
                "lock NAME -- ls -l"
            ));
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// Returns whether `flag`, without its dash, is flock's `-w` or has the form `-w5`.
fn is_flock_wait(flag: &str) -> bool {
    let is_number = |text: &str| text.chars().all(|it| it.is_ascii_digit() || it == '.');
    flag.strip_prefix('w').is_some_and(is_number)
}

/// Returns a hint if an argument contains an invisible character, or a Unicode lookalike of a
/// space, a quote or a dash.
pub(crate) fn lookalike_hint<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> Option<String> {
    let texts = words.into_iter().filter_map(|word| std::str::from_utf8(word).ok());
    let (found, plain) = texts.flat_map(str::chars).find_map(|found| {
        let plain = match found {
            '\u{a0}' | '\u{2002}'..='\u{200a}' | '\u{202f}' | '\u{3000}' => "a plain space",
            '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "\"",
            '\u{2018}'..='\u{201b}' => "'",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "- or --",
            '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => "nothing",
            _ => return None,
        };
        Some((found, plain))
    })?;
    let code = u32::from(found);
    Some(format!("found the character U+{code:04X} instead of {plain}; retype it"))
}

#[cfg(test)]
mod tests {
    use super::super::grammar;
    use super::*;

    #[test]
    fn no_word_is_in_two_rows_or_a_verb_of_ours() {
        let mut seen = std::collections::BTreeSet::new();
        for name in VERBS.iter().flat_map(|(names, _)| names.iter()) {
            assert!(seen.insert(name), "{name} stands twice");
            assert!(grammar::verb(name.as_bytes()).is_none(), "{name}");
            assert_eq!(**name, name.to_lowercase());
        }
    }

    #[test]
    fn signs_of_a_word_processor_are_named() {
        let hint = |word: &str| lookalike_hint([word.as_bytes()]).unwrap_or_default();
        assert!(hint("put\u{a0}k").starts_with("found the character U+00A0 instead of a plain"));
        assert!(hint("“two").contains("U+201C"));
        assert!(hint("–-limit").contains("- or --"));
        assert_eq!(hint("Köln"), "");
    }
}

//! The grammar of the `paxos` command: the table of subcommands (*verbs*), and the first parsing
//! pass, which separates ("sorts") the arguments into verb, flags and operands. `help.rs` generates
//! the help from this table, and `line.rs` turns the sorted arguments into a typed command.
//!
//! The parser does not use clap, for two reasons:
//!
//! * The parser also runs inside a node, on untrusted input, where it must never exit the process
//!   or print anything.
//! * The parser's errors include specific hints, for example that the user's quotes were lost on
//!   the way through ssh.

use super::usage::{self, Reader, check_operands, check_selectors, missing_value};
use super::{data, other_tools};
use crate::command::show::escape::printable;
use crate::command::show::redact::{REDACTED, without_encoded};
use crate::wire::error::Failure;
use paxos_ssh_core::store::request::Kind;

/// The definition of a flag.
#[derive(Debug, PartialEq, Eq)]
pub struct FlagSpec {
    /// The long name, including the two dashes.
    pub long: &'static str,
    /// The optional short name, including the dash.
    pub short: Option<&'static str>,
    /// The placeholder for the flag's value in help text, or `None` if the flag takes no value.
    pub value: Option<&'static str>,
    /// A one-line description.
    pub summary: &'static str,
}

/// The definition of a subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerbSpec {
    /// The subcommand's name.
    pub name: &'static str,
    /// The usage lines, without the leading `paxos VERB`.
    pub forms: &'static [&'static str],
    /// A one-line description.
    pub summary: &'static str,
    /// The flags that this subcommand accepts in addition to [`COMMON_FLAGS`].
    pub flags: &'static [FlagSpec],
    /// The minimum and maximum number of operands.
    pub operands: (usize, usize),
    /// Additional help text, which may be empty.
    pub details: &'static str,
}

impl FlagSpec {
    /// Returns whether the flag's value is the user's data, which may be empty or look like a flag.
    pub(super) fn takes_data(&self) -> bool {
        matches!(self.value, Some("VALUE" | "TEXT"))
    }
}

pub(super) const fn switch(long: &'static str, summary: &'static str) -> FlagSpec {
    FlagSpec { long, short: None, value: None, summary }
}

pub(super) const fn option(
    long: &'static str,
    value: &'static str,
    summary: &'static str,
) -> FlagSpec {
    FlagSpec { long, short: None, value: Some(value), summary }
}

pub(super) const CONSISTENCY: FlagSpec = option(
    "--consistency",
    "local|linearizable",
    "local reads this node's copy, which may be stale (default: linearizable)",
);

/// The flags that every verb accepts. They may appear before or after the verb.
pub const COMMON_FLAGS: &[FlagSpec] = &[
    FlagSpec {
        long: "--timeout",
        short: None,
        value: Some("DURATION"),
        summary: "timeout per request, such as 5s, 500ms or plain seconds (default: 5s)",
    },
    FlagSpec {
        long: "--output",
        short: Some("-o"),
        value: Some("FORMAT"),
        summary: "output format: table (the default) or json",
    },
    switch("--json", "the same as -o json"),
    FlagSpec {
        long: "--help",
        short: Some("-h"),
        value: None,
        summary: "show help for this command",
    },
];

/// Every verb, in the order of the command reference.
pub const VERBS: &[VerbSpec] = &{
    // This concatenates `FIRST_VERBS`, the data verbs and `LAST_VERBS` at compile time.
    const LAST_FROM: usize = FIRST_VERBS.len() + Kind::ALL.len();
    let mut verbs = [FIRST_VERBS[0]; LAST_FROM + LAST_VERBS.len()];
    let mut at = 0;
    while at < verbs.len() {
        verbs[at] = if at < FIRST_VERBS.len() {
            FIRST_VERBS[at]
        } else if at < LAST_FROM {
            data::verb(Kind::ALL[at - FIRST_VERBS.len()]).spec
        } else {
            LAST_VERBS[at - LAST_FROM]
        };
        at += 1;
    }
    verbs
};

/// The verbs at the start of `VERBS`. They are followed by the *data verbs*, such as `get` and
/// `put`, which `data.rs` defines.
const FIRST_VERBS: &[VerbSpec] = &[
    VerbSpec {
        name: "status",
        forms: &[""],
        summary: "show the cluster's health as this node sees it, and what to do next",
        flags: &[],
        operands: (0, 0),
        details: "Uses only the node's local state, so it works without a quorum.\n\
                  Exit status: 0 healthy, 2 degraded, 69 no quorum.",
    },
    VerbSpec {
        name: "top",
        forms: &["[PREFIX]"],
        summary: "show a live view of health, members, load, protocol, keys and locks",
        flags: &[
            option(
                "--tab",
                "TAB",
                "initial tab: overview (the default), protocol, keys, locks or users",
            ),
            option("--key", "KEY", "open this key and its value in the keys tab"),
            switch("--no-color", "disable colours, like the variable NO_COLOR"),
        ],
        operands: (0, 1),
        details: "Over ssh, request a terminal: ssh -t NODE paxos top. Without a terminal, top\n\
                  prints one frame, or that frame's data with -o json. It works without a quorum.\n\
                  Press ? for keyboard shortcuts and q to quit.\n\
                  The protocol tab requires the admin permission. The keys and locks tabs show\n\
                  only entries under PREFIX that you may read.",
    },
    VerbSpec {
        name: "health",
        forms: &[""],
        summary: "print healthy, degraded or no_quorum",
        flags: &[
            switch("--live", "check that the process works; if not, a restart may help"),
            switch("--ready", "check that this node is serving requests"),
            switch("--startup", "check that this node has read its log"),
        ],
        operands: (0, 0),
        details: "Exit status: 0 if requests are served, even when degraded; 69 without a quorum.\n\
                  With a flag, prints one line per check, and exits with 0 if all checks pass and\n\
                  69 otherwise.",
    },
    VerbSpec {
        name: "members",
        forms: &[
            "",
            "add NODE --id N --address HOST:PORT",
            "promote NODE --to ROLE",
            "demote NODE --to ROLE",
            "remove NODE",
            "replace NODE",
            "accept-log NODE",
            "address NODE HOST:PORT",
            "quorums --phase1 N --phase2 N",
        ],
        summary: "list or change the members, their roles and their addresses",
        flags: &[
            option("--id", "N", "with add: a node id that has never been used"),
            option("--address", "HOST:PORT", "with add: the address that other nodes connect to"),
            option(
                "--to",
                "ROLE",
                "a list of roles (learner, acceptor, proposer), all, or client (no role)",
            ),
            option("--phase1", "N", "with quorums: acceptors needed to elect a leader"),
            option("--phase2", "N", "with quorums: acceptors needed for a write"),
        ],
        operands: (0, 3),
        details: "Changes require the admin permission, and are made one at a time. The command\n\
                  returns once the change is in effect, and is safe to retry.\n\
                  promote adds roles, and demote keeps only the given roles. A new node starts as\n\
                  a client: promote it to learner and, when it has caught up, to acceptor and\n\
                  proposer. replace lets an acceptor that has lost its log vote again.\n\
                  Majority quorums adjust to the number of acceptors; custom sizes do not.\n\
                  accept-log lets a node vote whose copied data directory cannot be checked with\n\
                  the other acceptors. Writes that were acknowledged after the copy was made may\n\
                  be lost. It runs at that node, and needs no quorum.",
    },
];

/// The verbs that are listed after the data verbs.
const LAST_VERBS: &[VerbSpec] = &[
    super::tenants::USAGE,
    super::tenants::USERS,
    VerbSpec {
        name: "batch",
        forms: &["< FILE"],
        summary: "run one request per input line, and print each response as JSON",
        flags: &[
            option("--window", "N", "run up to N requests at once (default: 1)"),
            switch("--raw", "read the input as raw bytes, even after a byte-order mark"),
        ],
        operands: (0, 0),
        details: "Each line of standard input is a command, optionally preceded by @ID:\n\
                  @7 put k 'two words'\n\
                  Blank lines and lines that start with # are skipped. Responses are printed in\n\
                  input order, each with an \"id\" (the ID, or the line number). Concurrent\n\
                  requests may take effect in any order.\n\
                  Input that starts with a byte-order mark is decoded as text. Other input may\n\
                  contain any bytes.\n\
                  A last line without a line end may have been cut off, so it removes nothing,\n\
                  unless the local command reads a regular file.\n\
                  Exit status 0 if every line got a whole response, even one with an error.\n\
                  A line with invalid quotes, encoding or line endings ends the batch with 64, \
                  and\nso does one that is too long. A delayed write ends it with 74.",
    },
    VerbSpec {
        name: "leader",
        forms: &["", "transfer [NODE]", "resign"],
        summary: "show the leader, or transfer leadership",
        flags: &[],
        operands: (0, 2),
        details: "transfer and resign require the admin permission. Without NODE, the best-placed\n\
                  node is chosen. If you specify NODE, it stays leader until the next election.",
    },
    VerbSpec {
        name: "metrics",
        forms: &[""],
        summary: "print this node's metrics for Prometheus",
        flags: &[option(
            "--format",
            "openmetrics|prometheus",
            "text format; use prometheus for node_exporter files (default: openmetrics)",
        )],
        operands: (0, 0),
        details: "",
    },
    VerbSpec {
        name: "logs",
        forms: &[""],
        summary: "show this node's recent log messages or protocol events",
        flags: &[
            option("--lines", "N", "show the last N lines (default: 100)"),
            switch("--protocol", "show protocol events (messages and decisions) instead"),
            option("--grep", "TEXT", "show only lines that contain TEXT, ignoring case"),
            FlagSpec {
                long: "--follow",
                short: Some("-f"),
                value: None,
                summary: "follow new lines until Ctrl-C",
            },
            option("--node", "NAME", "show the log of the node NAME"),
        ],
        operands: (0, 0),
        details: "Requires the admin permission. Protocol events are not read from a file: the\n\
                  node keeps the latest 32768 in memory. With -o json, each event is one line. A\n\
                  node sends a promise or a vote only once it is on disk. Times are in UTC, by\n\
                  the node's clock.",
    },
    VerbSpec {
        name: "trace",
        forms: &["SLOT", "--key KEY"],
        summary: "show a write's proposer and votes, and when each node learned it",
        flags: &[option("--key", "KEY", "trace the slot that holds the latest write of this key")],
        operands: (0, 1),
        details: "A slot is a position in the replicated log. The node collects the protocol\n\
                  events of that slot from all members, and sorts them by the members' clocks.\n\
                  Needs the admin permission. --key also needs a quorum, and a node that is a\n\
                  learner. Exit status 3 if the key does not exist, or if the events are no\n\
                  longer in memory.",
    },
    VerbSpec {
        name: "config",
        forms: &["show", "explain KEY", "check FILE", "diff", "reload"],
        summary: "show, explain, check, compare or reload this node's settings",
        flags: &[],
        operands: (0, 2),
        details: "show lists the current values, their sources, and changes that need a restart.\n\
                  diff compares the settings file with the current values, and exits with 2 if\n\
                  they differ.\n\
                  reload applies the whole file or nothing, and requires the admin permission.\n\
                  check validates a local file. explain and check work without a node.\n\
                  Exit status 78 if the file is invalid.",
    },
    VerbSpec {
        name: "snapshot",
        forms: &["info [FILE]", "save > FILE", "save FILE", "save FOLDER/ --keep N", "confirm"],
        summary: "back up all data, or check a backup",
        flags: &[
            CONSISTENCY,
            option("--keep", "N", "with save FOLDER/: delete all but the latest N backups"),
        ],
        operands: (1, 2),
        details: "save requires the backup permission and a node that stores data. --timeout does\n\
                  not apply, and writes continue during the backup. With FILE or FOLDER/, the\n\
                  backup is saved on this machine, verified and confirmed.\n\
                  confirm records the time of a backup for the metrics.\n\
                  info describes the node's latest snapshot. With FILE, it verifies a local\n\
                  backup, which may be compressed, and exits with 65 if the backup is damaged.\n\
                  A backup contains no credentials. Use paxos-ctl restore to create a new cluster\n\
                  from it.",
    },
    VerbSpec {
        name: "version",
        forms: &["", "raise N"],
        summary: "show the binary's version, or raise the cluster version by one",
        flags: &[],
        operands: (0, 2),
        details: "raise requires the admin permission and cannot be undone. Nodes that do not\n\
                  support the new version will exit. paxos-ctl upgrade --raise first checks that\n\
                  all members support it.",
    },
    VerbSpec {
        name: "trust",
        forms: &["", "publish"],
        summary: "show the active trust bundle, or publish it to the cluster",
        flags: &[],
        operands: (0, 1),
        details: "The bundle lists the trusted CAs and the revocations, and is signed with the\n\
                  root key. publish writes it to the cluster's log, and requires the admin\n\
                  permission. Every node loads the bundle if it is newer than its own and has a\n\
                  valid signature. paxos-ctl publishes it after every change of credentials.",
    },
    VerbSpec {
        name: "help",
        forms: &["[COMMAND]"],
        summary: "list the commands, or show help for one command",
        flags: &[],
        operands: (0, 1),
        details: "",
    },
];

/// Looks up a verb by name, ignoring case. The customary `--version` and `-V` mean `version`.
pub fn verb(name: &[u8]) -> Option<&'static VerbSpec> {
    let name = if is_version_flag(name) { b"version" } else { name };
    VERBS.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Looks up a verb that the user typed.
///
/// # Errors
/// Returns a `usage` error for an unknown verb, with a suggestion if possible.
pub fn named(name: &[u8]) -> Result<&'static VerbSpec, Failure> {
    verb(name).ok_or_else(|| unknown_verb(name))
}

fn is_version_flag(word: &[u8]) -> bool {
    matches!(word, b"--version" | b"-V")
}

/// Arguments that have been separated into verb, flags and operands, but not yet interpreted.
#[derive(Debug, PartialEq, Eq)]
pub struct Sorted {
    /// The verb, or `None` if there were only flags.
    pub verb: Option<&'static VerbSpec>,
    /// The flags in command-line order, each with its value. No flag appears twice.
    pub flags: Vec<(&'static FlagSpec, Vec<u8>)>,
    /// The positional arguments after the verb.
    pub operands: Vec<Vec<u8>>,
}

impl Sorted {
    /// Returns whether the flag was given.
    #[inline]
    pub fn has(&self, long: &str) -> bool {
        self.value(long).is_some()
    }

    /// Returns the flag's value if the flag was given. A flag without a value yields an empty
    /// slice.
    #[inline]
    pub fn value(&self, long: &str) -> Option<&[u8]> {
        self.flags.iter().find(|(spec, _)| spec.long == long).map(|(_, value)| value.as_slice())
    }
}

/// Separates the arguments after `paxos` into verb, flags and operands.
///
/// # Errors
/// Returns a `usage` error for an unknown verb or flag, a repeated flag, a missing or unexpected
/// flag value, or a wrong number of operands.
pub fn sort(args: &[Vec<u8>]) -> Result<Sorted, Failure> {
    sort_for(Reader::LocalCommand, args)
}

pub(super) fn sort_for(reader: Reader, words: &[Vec<u8>]) -> Result<Sorted, Failure> {
    let mut sorted = Sorted { verb: None, flags: Vec::new(), operands: Vec::new() };
    let mut remaining = words.iter();
    // The number of operands before `--`, once that has been read.
    let mut before_dashes = None;
    while let Some(word) = remaining.next() {
        // `--version` looks like a flag, but stands for the verb `version`.
        let is_verb = sorted.verb.is_none() && is_version_flag(word);
        let is_flag = before_dashes.is_none() && !is_verb && word.len() > 1 && word[0] == b'-';
        if is_flag && word == b"--" {
            before_dashes = Some(sorted.operands.len());
        } else if is_flag {
            let (spec, attached) = find_flag(sorted.verb, word)?;
            let value = flag_value(spec, attached, &mut remaining)?;
            if attached.is_none() {
                check_not_a_flag(sorted.verb, spec, &value)?;
            }
            if sorted.has(spec.long) {
                return Err(Failure::usage(
                    format!("{} is given twice", spec.long),
                    "give it once",
                ));
            }
            sorted.flags.push((spec, value));
        } else if let Some(spec) = sorted.verb {
            // A program that the verb runs, as in `lock NAME -- PROGRAM`, must follow `--`.
            let is_program = usage::own_operands(spec) == Some(sorted.operands.len());
            if is_program && before_dashes.is_none() && !sorted.has("--help") {
                let word_index = words.len() - remaining.len() - 1;
                return Err(usage::missing_dashes(spec, words, word_index));
            }
            sorted.operands.push(word.clone());
        } else {
            sorted.verb = Some(named(word)?);
        }
    }

    check_selectors(&sorted, before_dashes == Some(0))?;
    if let Some(spec) = sorted.verb
        && !sorted.has("--help")
    {
        // ssh joins its arguments with spaces, so `--prefix ''` reaches the node as just
        // `--prefix`. Treat the missing operand as the empty string.
        let is_prefix_switch =
            |(flag, _): &(&FlagSpec, _)| flag.long == "--prefix" && flag.value.is_none();
        let is_empty_prefix =
            sorted.operands.is_empty() && sorted.flags.iter().any(is_prefix_switch);
        if is_empty_prefix {
            sorted.operands.push(Vec::new());
        }
        check_operands(spec, &sorted.operands)?;
        if let Some(before) = before_dashes {
            usage::check_dashes(reader, words, &sorted, before)?;
        }
    }
    Ok(sorted)
}

/// Returns whether the arguments request JSON output. This works even if the arguments are invalid,
/// so that the parse error can be reported as JSON.
pub fn asks_for_json(args: &[Vec<u8>]) -> bool {
    let flags = || args.iter().map(Vec::as_slice).take_while(|word| *word != b"--");
    let pairs = flags().zip(flags().skip(1));
    flags().any(|word| matches!(word, b"--json" | b"-ojson" | b"-o=json" | b"--output=json"))
        || pairs
            .into_iter()
            .any(|(flag, value)| matches!(flag, b"-o" | b"--output") && value == b"json")
}

/// Looks up the flag in `word`. Also returns an attached value, as in `--output=json` or `-ojson`.
fn find_flag<'w>(
    verb: Option<&'static VerbSpec>,
    word: &'w [u8],
) -> Result<(&'static FlagSpec, Option<&'w [u8]>), Failure> {
    let known = || verb.map_or(&[][..], |verb| verb.flags).iter().chain(COMMON_FLAGS);
    let (name, value) = match word.iter().position(|&byte| byte == b'=') {
        Some(at) => (&word[..at], Some(&word[at + 1..])),
        None => (word, None),
    };
    for spec in known() {
        let short = spec.short.map(str::as_bytes);
        if spec.long.as_bytes() == name || short == Some(name) {
            return Ok((spec, value));
        }
        // The value may follow a short flag directly, as in `-ojson`.
        if let (Some(short), Some(_)) = (short, spec.value)
            && let Some(rest) = word.strip_prefix(short)
        {
            return Ok((spec, Some(rest)));
        }
    }

    let of = verb.map_or(String::new(), |verb| format!(" for `{}`", verb.name));
    let name = printable(name);
    let misplaced = misplaced_flag(verb, &name);
    let hint = misplaced
        .or_else(|| other_tools::flag(verb.map(|it| it.name), &name))
        .unwrap_or_else(|| {
            let flags = Vec::from_iter(known().map(|spec| spec.long));
            let bare = flags.iter().map(|flag| flag.trim_start_matches('-'));
            let all = format!("the flags are {}", flags.join(", "));
            match name.strip_prefix("--").map(|name| nearest(&name.to_lowercase(), bare)) {
                Some(Some(near)) => format!("did you mean --{near}? Otherwise, {all}"),
                Some(None) => all,
                None => format!(
                    "use -- before a key or value that starts with -, as in: put -- KEY -1; {all}"
                ),
            }
        });
    Err(Failure::usage(format!("unknown flag {name}{of}"), hint))
}

/// Returns a hint if `name` is a connection flag, which only the local `paxos` command has.
fn misplaced_flag(verb: Option<&'static VerbSpec>, name: &str) -> Option<String> {
    if name == "--to" && verb.is_some_and(|verb| verb.name == "leader") {
        return Some(paxos_hint!("name the next leader without --to: {}", "leader transfer NODE"));
    }
    if name.starts_with("-F") || matches!(name, "--to" | "--socket") {
        let verb = verb.map_or("COMMAND", |verb| verb.name);
        return Some(format!(
            "-F, --to and --socket are flags of the local paxos command, as in: \
             paxos -F SSH_CONFIG --to NODE {verb}"
        ));
    }
    None
}

fn flag_value<'w>(
    spec: &'static FlagSpec,
    attached: Option<&[u8]>,
    args: &mut impl Iterator<Item = &'w Vec<u8>>,
) -> Result<Vec<u8>, Failure> {
    match (spec.value, attached) {
        (None, None) => Ok(Vec::new()),
        (None, Some(_)) => Err(Failure::usage(
            format!("{} takes no value", spec.long),
            "leave out = and the value",
        )),
        (Some(_), Some(value)) => Ok(value.to_vec()),
        (Some(name), None) => args.next().cloned().ok_or_else(|| missing_value(spec.long, name)),
    }
}

/// Refuses a value that is itself a flag. This happens in `--flag $UNSET --other`, where the shell
/// removes the unset variable.
fn check_not_a_flag(
    verb: Option<&'static VerbSpec>,
    flag: &FlagSpec,
    value: &[u8],
) -> Result<(), Failure> {
    let Some(name) = flag.value else { return Ok(()) };
    let mut known = verb.map_or(&[][..], |verb| verb.flags).iter().chain(COMMON_FLAGS);
    let matches_value = |spec: &FlagSpec| {
        spec.short.into_iter().chain([spec.long]).any(|spelling| spelling.as_bytes() == value)
    };
    let is_missing = !flag.takes_data() && (value == b"--" || known.any(matches_value));
    if is_missing { Err(missing_value(flag.long, name)) } else { Ok(()) }
}

/// Returns the verb's usage lines as complete commands.
pub fn forms(spec: &VerbSpec) -> Vec<String> {
    let verb = spec.name;
    let line = |operands: &&str| paxos_hint!("{}", "{verb} {operands}").trim_end().to_owned();
    spec.forms.iter().map(line).collect()
}

fn unknown_verb(word: &[u8]) -> Failure {
    // If a private key is piped into `batch`, each of its lines is an unknown command.
    let is_encoded = |text: &&str| without_encoded(text, |_| false) != *text;
    let name = match str::from_utf8(word).ok().filter(is_encoded) {
        Some(_) => REDACTED.to_owned(),
        None => printable(word),
    };
    let plain = name.to_ascii_lowercase();
    let list = paxos_hint!("\"{}\" lists the commands", "help");
    let known = other_tools::verb(&plain).or_else(|| other_tools::lookalike_hint([word]));
    let hint = known.unwrap_or_else(|| match nearest(&plain, VERBS.iter().map(|spec| spec.name)) {
        Some(near) => format!("did you mean {near}? {list}"),
        None => list,
    });
    Failure::usage(format!("unknown command \"{name}\""), hint)
}

/// Returns the candidate that is most similar to `word`, or `None` if none is similar enough.
pub fn nearest<'c>(word: &str, candidates: impl Iterator<Item = &'c str>) -> Option<&'c str> {
    // 0.75 tolerates one typo in a four-letter word, but does not match unrelated verbs.
    const SIMILARITY_MIN: f64 = 0.75;
    // A word with more characters than this cannot be a typo of any candidate, and would be
    // expensive to compare.
    const WORD_CHARS_MAX: usize = 32;
    if word.chars().count() > WORD_CHARS_MAX {
        return None;
    }
    candidates
        .map(|candidate| (strsim::jaro_winkler(word, candidate), candidate))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate)
}

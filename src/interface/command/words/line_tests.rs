//! Tests of the `paxos` command parser: valid commands, the error messages for invalid commands,
//! and the absence of panics on arbitrary input.

use super::line::{ParsedCommand, parse_args, parse_batch_entry, parse_command_line};
use super::request::TIMEOUT_DEFAULT;
use super::verb::{Consistency, Format, MetricsFormat, SnapshotCommand, Verb};
use crate::command::show::probe::Probe;
use crate::command::words::logs::LogQuery;
use crate::command::words::{self, grammar};
use crate::wire::client_request::{ClientRequest, Detail, Request, Scan};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::store::command::Condition;
use proptest::prelude::*;
use std::time::Duration;

fn parse(line: &str) -> Result<ParsedCommand, Failure> {
    parse_args(&words::split(line.as_bytes()).unwrap())
}

fn verb(line: &str) -> Verb {
    parse(line).unwrap_or_else(|failure| panic!("{line}: {failure:?}")).verb
}

/// Returns the request of a data command, and whether `--raw` was given.
fn data(verb: Verb) -> (ClientRequest, bool) {
    let Verb::Data(words) = verb else { panic!("{verb:?} is not about keys") };
    (words.client_request, words.raw)
}

fn put(key: &'static str, value: &'static str, condition: Condition) -> (ClientRequest, bool) {
    (ClientRequest::put_if(key.into(), value.into(), condition), false)
}

/// Compares the parsed meaning of two commands, ignoring how their arguments were written.
impl PartialEq for Verb {
    fn eq(&self, other: &Verb) -> bool {
        let meaning = |verb: &Verb| match verb {
            Verb::Data(words) => {
                format!("{:?}", (&words.client_request, words.raw, words.reads_stdin()))
            }
            Verb::Recipe(recipe, _) => format!("{recipe:?}"),
            other => format!("{other:?}"),
        };
        meaning(self) == meaning(other)
    }
}

impl PartialEq for ParsedCommand {
    fn eq(&self, other: &ParsedCommand) -> bool {
        (&self.verb, self.timeout, self.format) == (&other.verb, other.timeout, other.format)
    }
}

#[test]
fn verbs_without_operands() {
    assert_eq!(verb("status"), Verb::Status);
    assert_eq!(verb("health"), Verb::Health);
    for probe in Probe::ALL {
        assert_eq!(verb(&format!("health {}", probe.flag())), Verb::Probe(probe));
    }
    assert_eq!(parse("health --live --ready").unwrap_err().code, Code::Usage);
    assert_eq!(verb("members"), Verb::Members);
    assert_eq!(verb("metrics"), Verb::Metrics(MetricsFormat::OpenMetrics));
    assert_eq!(verb("metrics --format prometheus"), Verb::Metrics(MetricsFormat::Prometheus));
    assert_eq!(verb("version"), Verb::Version);
    assert_eq!(verb("leader"), Verb::Leader);
    assert_eq!(verb("leader resign"), Verb::Transfer { to: None });
    assert_eq!(verb("leader transfer"), Verb::Transfer { to: None });
    assert_eq!(verb("leader transfer node2"), Verb::Transfer { to: Some("node2".into()) });
    assert_eq!(verb("logs"), Verb::Logs(LogQuery::default()));
    let grep = Some("Accept".to_owned());
    let protocol = true;
    let follow = true;
    let node = Some("a1".to_owned());
    assert_eq!(
        verb("logs -f --protocol --grep Accept --lines 32768 --node a1"),
        Verb::Logs(LogQuery { lines: 32_768, protocol, grep, follow, node })
    );
    assert!(verb("logs --follow").ignores_timeout() && !verb("logs").ignores_timeout());
    assert_eq!(verb("trace 8"), Verb::Trace { slot: 8 });
    for line in ["logs --lines 32769", "logs --grep ''", "trace", "trace 0", "trace -1", "trace x"]
    {
        assert_eq!(parse(line).unwrap_err().code, Code::Usage, "{line}");
    }
    assert_eq!(verb("logs --lines 7"), Verb::Logs(LogQuery { lines: 7, ..LogQuery::default() }));
    assert_eq!(verb("batch"), Verb::Batch { window: 1, raw: false });
    assert_eq!(verb("batch --window=64"), Verb::Batch { window: 64, raw: false });
    assert_eq!(verb("batch --raw"), Verb::Batch { window: 1, raw: true });
    assert_eq!(verb("help"), Verb::Help(None));
    assert_eq!(verb("help put"), Verb::Help(grammar::verb(b"put")));
    assert_eq!(verb("put --help"), Verb::Help(grammar::verb(b"put")));
    assert_eq!(verb("-h"), Verb::Help(None));
}

#[test]
fn changes_of_the_members() {
    let name = || "node4".to_owned();
    let none = RoleSet::default();
    let learner = RoleSet { learner: true, ..none };
    let voter = RoleSet { acceptor: true, ..learner };
    let address = || "h:7022".to_owned();
    for (line, change) in [
        (
            "add node4 --id 4 --address h:7022",
            MemberChange::Add { name: name(), id: NodeId(4), address: address() },
        ),
        ("promote node4 --to all", MemberChange::Promote { name: name(), to: RoleSet::ALL }),
        ("promote node4 --to=learner,acceptor", MemberChange::Promote { name: name(), to: voter }),
        ("demote node4 --to client", MemberChange::Demote { name: name(), to: none }),
        ("demote node4 --to learner", MemberChange::Demote { name: name(), to: learner }),
        ("remove node4", MemberChange::Remove { name: name() }),
        ("replace node4", MemberChange::Replace { name: name() }),
        ("address node4 h:7022", MemberChange::Address { name: name(), address: address() }),
        ("quorums --phase1 3 --phase2 1", MemberChange::Quorums { phase1: 3, phase2: 1 }),
    ] {
        let request = parse(&format!("members {line}")).unwrap();
        assert_eq!(request.verb, Verb::ChangeMembers(change), "{line}");
        assert!(request.verb.is_write() && request.verb.is_retryable());
        assert_eq!(parse_command_line(&request.to_line()), Ok(request), "{line}");
    }
    for (line, message) in [
        ("add node4 --address h:1", "--id is missing"),
        ("add node4 --id 4 --address h", "invalid address"),
        ("add Node4 --id 4 --address h:1", "invalid node name"),
        ("promote node4 --to client", "invalid role"),
        ("promote node4", "--to is missing"),
        ("remove node4 --to all", "--to cannot be used"),
        ("--id 4", "--id cannot be used"),
        ("quorums --phase1 0 --phase2 1", "invalid number"),
        ("leave node4", "unexpected argument"),
        ("remove", "wrong number of arguments"),
        ("address node4", "wrong number of arguments"),
    ] {
        let failure = parse(&format!("members {line}")).unwrap_err();
        assert!(failure.message.contains(message), "{line}: {}", failure.message);
        assert_eq!(failure.code, Code::Usage, "{line}");
    }
}

#[test]
fn snapshots_are_saved_and_looked_at() {
    let save = |consistency| Verb::Snapshot(SnapshotCommand::Save { consistency });
    for (line, verb) in [
        ("snapshot info", Verb::Snapshot(SnapshotCommand::Newest)),
        ("snapshot info -- -f", Verb::Snapshot(SnapshotCommand::Check { file: "-f".into() })),
        ("snapshot save", save(Consistency::Linearizable)),
        ("snapshot save --consistency local", save(Consistency::Local)),
    ] {
        let request = parse(line).unwrap();
        assert_eq!(request.verb, verb, "{line}");
        assert!(request.verb.is_retryable() && !request.verb.is_write());
        assert_eq!(parse_command_line(&request.to_line()), Ok(request), "{line}");
    }
    assert!(matches!(verb("snapshot save f"), Verb::Snapshot(SnapshotCommand::SaveTo(_))));
    assert!(verb("snapshot save").ignores_timeout() && !verb("snapshot info").ignores_timeout());
    for line in
        ["snapshot", "snapshot save f g", "snapshot load", "snapshot info --consistency local"]
    {
        assert_eq!(parse(line).unwrap_err().code, Code::Usage, "{line}");
    }
}

#[test]
fn put_in_all_its_forms() {
    assert_eq!(data(verb("put k v")), put("k", "v", Condition::Always));
    assert_eq!(data(verb("put k ''")), put("k", "", Condition::Always));
    assert_eq!(data(verb("put --if-absent k v")), put("k", "v", Condition::Absent));
    let same = Condition::Value(Bytes::from_static(b"a=b"));
    assert_eq!(data(verb("put k v --if-value=a=b")), put("k", "v", same.clone()));
    assert_eq!(data(verb("put k v --if-value a=b")), put("k", "v", same));
    assert_eq!(data(verb("put k v --if-revision 9")), put("k", "v", Condition::Revision(9)));
    assert_eq!(data(verb("put k v --if-revision 0")), put("k", "v", Condition::Absent));
    assert_eq!(data(verb("put -- --k -v")), put("--k", "-v", Condition::Always));
    assert!(verb("put k -").reads_stdin() && !verb("put k v").reads_stdin());
    assert!(!verb("put k v").is_retryable());
    assert!(verb("put k v --request-id a-1").is_retryable());
}

#[test]
fn reads() {
    let key = Bytes::from_static(b"k");
    let get = |raw, consistency| (ClientRequest::get(key.clone(), consistency), raw);
    assert_eq!(data(verb("get k")), get(false, Consistency::Linearizable));
    assert_eq!(data(verb("get --raw k --consistency local")), get(true, Consistency::Local));
    assert_eq!(
        data(verb("get k --consistency linearizable")),
        get(false, Consistency::Linearizable)
    );
    assert_eq!(data(verb("list")).0, Request::List(Scan::default()).into());
    let scan = Scan {
        prefix: Bytes::from_static(b"/a"),
        after: Some(Bytes::from_static(b"/a/b")),
        limit: Some(3),
        detail: Detail::Keys,
        consistency: Consistency::Local,
        ..Scan::default()
    };
    let list = verb("list /a --limit 3 --keys-only --after /a/b --consistency=local");
    assert_eq!(data(list).0, Request::List(scan).into());
}

#[test]
fn common_flags_stand_before_or_after_the_verb() {
    assert_eq!(parse("status").unwrap().timeout, TIMEOUT_DEFAULT);
    assert_eq!(parse("--timeout 2 status").unwrap().timeout, Duration::from_secs(2));
    assert_eq!(parse("status --timeout=250ms").unwrap().timeout, Duration::from_millis(250));
    assert_eq!(parse("status --timeout 0.5").unwrap().timeout, Duration::from_millis(500));
    assert_eq!(parse("status --timeout 1m30s").unwrap().timeout, Duration::from_secs(90));
    assert_eq!(parse("status").unwrap().format, None);
    for line in ["status -o json", "-ojson status", "status --output=json", "--json status"] {
        assert_eq!(parse(line).unwrap().format, Some(Format::Json), "{line}");
    }
    assert_eq!(parse("status -o table").unwrap().format, Some(Format::Table));
}

/// Checks the exact message and hint of each parse error.
#[test]
fn refusals() {
    let cases = [
        ("", "no command specified", "\"paxos help\" lists the commands"),
        (
            "stauts",
            "unknown command \"stauts\"",
            "did you mean status? \"paxos help\" lists the commands",
        ),
        ("xyzzy", "unknown command \"xyzzy\"", "\"paxos help\" lists the commands"),
        (
            "node --config f",
            "unknown command \"node\"",
            "\"paxos node\" starts a node; run it directly on the node's host",
        ),
        ("put", "missing arguments for `put`", "usage:\n  paxos put KEY VALUE\n  paxos put KEY -"),
        ("get", "missing argument for `get`", "usage: paxos get KEY"),
        (
            "put k two words",
            "unexpected argument \"words\" for `put`",
            "usage:\n  paxos put KEY VALUE\n  paxos put KEY -\n\
             quote an argument that has spaces, and \
             quote it twice for ssh, as in \"'two words'\", or pipe the value \
             into: put KEY -",
        ),
        (
            "get a b c",
            "2 unexpected arguments for `get`, starting with \"b\"",
            "usage: paxos get KEY\nto read several keys, use paxos list PREFIX; quote an argument \
             that has spaces, and quote it twice for ssh",
        ),
        ("put '' v", "the key is empty", "a key must have at least one byte"),
        (
            "get k --revison",
            "unknown flag --revison for `get`",
            "did you mean --revision? Otherwise, the flags are --raw, --revision, --consistency, \
             --min-revision, --timeout, --output, --json, --help",
        ),
        (
            "list --prefix a",
            "unknown flag --prefix for `list`",
            "pass the prefix as an argument, as in: list PREFIX",
        ),
        (
            "get k --to node1 -F F",
            "unknown flag --to for `get`",
            "-F, --to and --socket are flags of the local paxos command, as in: \
             paxos -F SSH_CONFIG --to NODE get",
        ),
        (
            "get k -F F",
            "unknown flag -F for `get`",
            "-F, --to and --socket are flags of the local paxos command, as in: \
             paxos -F SSH_CONFIG --to NODE get",
        ),
        (
            "status -1",
            "unknown flag -1 for `status`",
            "use -- before a key or value that starts with -, as in: put -- KEY -1; the flags are \
             --timeout, --output, --json, --help",
        ),
        ("get k --raw=1", "--raw takes no value", "leave out = and the value"),
        (
            "get k --consistency",
            "missing value for --consistency",
            "usage: --consistency local|linearizable",
        ),
        (
            "get k --consistency eventual",
            "invalid consistency \"eventual\"",
            "use --consistency linearizable (the default) or --consistency local",
        ),
        ("get k --raw --raw", "--raw is given twice", "give it once"),
        (
            "put k v --if-absent --if-revision 3",
            "more than one condition is given",
            "use one of --if-absent, --if-value and --if-revision",
        ),
        (
            "put k v --if-revision +3",
            "invalid number \"+3\" for --if-revision",
            "use a whole number of at least 0",
        ),
        (
            "batch --window 0",
            "invalid number \"0\" for --window",
            "use a whole number from 1 to 1024",
        ),
        (
            "status --timeout soon",
            "invalid timeout \"soon\"",
            "use 5s, 500ms, 1m30s or plain seconds; it must be above zero and at most 1h",
        ),
        (
            "status --timeout 0",
            "invalid timeout \"0\"",
            "use 5s, 500ms, 1m30s or plain seconds; it must be above zero and at most 1h",
        ),
        ("status -o xml", "invalid output format \"xml\"", "use -o table or -o json"),
        ("status -o table --json", "-o table and --json contradict each other", "give one of them"),
        (
            "put k v --request-id 'a b'",
            "invalid id \"a b\" (--request-id)",
            "use 1 to 128 printable characters without spaces",
        ),
        (
            "leader steal",
            "unexpected argument \"steal\" for `leader`",
            "usage:\n  paxos leader\n  paxos leader transfer [NODE]\n  paxos leader resign",
        ),
        (
            "lease grant",
            "wrong number of arguments for `lease grant`",
            "usage: paxos lease grant DURATION",
        ),
        (
            "QyNTUxOQAAACDx3kTfW0pLq8ZrVb7YcN2sHjU5mAe9GdKo4XiB6vRtCwAAAJgk1Pz9JNT8",
            "unknown command \"[redacted]\"",
            "\"paxos help\" lists the commands",
        ),
        ("help nothing", "unknown command \"nothing\"", "\"paxos help\" lists the commands"),
    ];
    for (line, message, hint) in cases {
        let failure = parse(line).expect_err(line);
        assert_eq!((failure.message.as_str(), failure.hint.as_str()), (message, hint), "{line}");
        assert_eq!(failure.code, Code::Usage, "{line}");
    }
}

/// If a user types a command of etcdctl, consul, zkCli, redis-cli or the shell, the error's hint
/// shows the equivalent `paxos` command.
#[test]
fn words_of_other_tools_are_answered_with_ours() {
    for (line, hint) in [
        ("set k v", "paxos put KEY VALUE"),
        ("SET k v", "paxos put KEY VALUE"),
        ("create /k v", "paxos put KEY VALUE"),
        ("rm k", "paxos delete KEY"),
        ("del k --prefix", "paxos delete KEY"),
        ("ls /", "paxos list PREFIX"),
        ("kv get k", "paxos get KEY"),
        ("member list", "paxos members"),
        ("endpoint health", "paxos health"),
        ("get k --prefix", "paxos list PREFIX"),
        ("get -recurse k", "paxos list PREFIX"),
        ("delete k -recurse", "paxos delete --prefix PREFIX"),
        ("watch k --rev 3", "--from-revision R"),
        ("lock m ls -l", "after --"),
        ("lock -n m ls", "--wait 0s"),
        ("lock --nonblock m ls", "--wait 0s"),
        ("lock -w 5 m ls", "--wait 5s"),
        ("lock m -w5 -- ls", "--wait 5s"),
        ("get k --endpoints h:1", "paxos -F SSH_CONFIG --to NODE get"),
        ("get k -w json", "-o json"),
        ("get k --version", "paxos version"),
        ("put k v --yes", "never prompts"),
        ("delpoy", "\"paxos help\" lists the commands"),
    ] {
        let failure = parse(line).unwrap_err();
        assert!(failure.hint.contains(hint), "{line}: {}", failure.hint);
        assert_eq!(failure.code, Code::Usage, "{line}");
    }
    for line in ["--version", "-V", "--timeout 2s --version", "VERSION"] {
        assert_eq!(verb(line), Verb::Version, "{line}");
    }
    assert_eq!(verb("GET k"), verb("get k"), "capital letters");
}

#[test]
fn lookalike_characters_are_named() {
    for (line, sign) in [
        ("put\u{a0}k v", "U+00A0"),
        ("put k “two words”", "U+201C"),
        ("list a –-limit 3", "U+2013"),
        ("\u{200b}get k", "U+200B"),
    ] {
        let failure = parse(line).unwrap_err();
        assert!(failure.hint.contains(sign), "{line}: {}", failure.hint);
    }
}

#[test]
fn input_over_a_limit_is_too_large() {
    let key = "k".repeat(4097);
    let failure = parse(&format!("get {key}")).unwrap_err();
    assert_eq!((failure.code, failure.code.exit()), (Code::TooLarge, 64));
    assert_eq!(failure.message, "the key has 4097 bytes, more than 4096");
    assert!(parse(&format!("get {}", &key[1..])).is_ok());

    let value = "v".repeat((1536 << 10) + 1);
    let failure = parse(&format!("put k {value}")).unwrap_err();
    assert_eq!(failure.code, Code::TooLarge);
    assert_eq!(failure.message, "the value has 1572865 bytes, more than 1572864");
    assert!(parse(&format!("put k {}", &value[1..])).is_ok());
}

#[test]
fn a_command_starts_with_paxos() {
    assert_eq!(parse_command_line(b"paxos status").unwrap().verb, Verb::Status);
    assert_eq!(parse_command_line(b"/usr/local/bin/paxos status").unwrap().verb, Verb::Status);
    let (failure, format) = parse_command_line(b"scp -t /tmp").unwrap_err();
    assert_eq!(failure.message, "\"scp\": command not found");
    assert_eq!(format, Format::Table);
    assert_eq!(parse_command_line(b"").unwrap_err().0.message, "the command is empty");
    let (failure, format) = parse_command_line(b"paxos put k 'v --json").unwrap_err();
    assert_eq!(failure.message, "cannot parse the command: the quote ' is never closed");
    assert_eq!(format, Format::Table);
}

#[test]
fn an_error_about_the_words_comes_in_the_format_they_ask_for() {
    for line in
        ["paxos -o json putt", "paxos putt --json", "paxos get --output=json", "paxos get -ojson"]
    {
        assert_eq!(parse_command_line(line.as_bytes()).unwrap_err().1, Format::Json, "{line}");
    }
    for line in ["paxos putt", "paxos -o table putt", "paxos get a b -- --json"] {
        assert_eq!(parse_command_line(line.as_bytes()).unwrap_err().1, Format::Table, "{line}");
    }
}

#[test]
fn binary_words_are_kept() {
    let request = parse_command_line(b"paxos put \xff\xfe \x80v").unwrap();
    let Request::Put { key, value, .. } = data(request.verb).0.request else { panic!("not a put") };
    assert_eq!(&key[..], b"\xff\xfe");
    assert_eq!(value, Bytes::from_static(b"\x80v"));
}

#[test]
fn lines_of_a_batch() {
    let line = |text: &str| parse_batch_entry(text.as_bytes(), Duration::from_secs(9));
    assert_eq!(line(""), None);
    assert_eq!(line("  \t "), None);
    assert_eq!(line("# put k v"), None);
    let (id, plain) = line("put k 'two words'\r").unwrap();
    assert_eq!(id, None);
    let request = plain.unwrap();
    assert_eq!(data(request.verb), put("k", "two words", Condition::Always));
    assert_eq!(request.timeout, Duration::from_secs(9));
    assert_eq!(line("\u{feff}"), None);
    assert_eq!(line("\u{a0}\u{2003}"), None, "a row that looks empty");
    assert_eq!(line("\u{feff}@b get k").unwrap().0.as_deref(), Some("b"));
    let (id, named) = line("@a7  get k --timeout 1s").unwrap();
    assert_eq!(id.as_deref(), Some("a7"));
    assert_eq!(named.unwrap().timeout, Duration::from_secs(1));

    let refused = |text: &str| line(text).unwrap().1.unwrap_err().message;
    assert_eq!(refused("@a7"), "no command specified");
    assert_eq!(refused("@ get k"), "invalid id \"\" (@ID)");
    assert_eq!(
        refused("put k -"),
        "a command in a batch cannot read standard input, which contains the batch itself"
    );
    assert_eq!(
        refused("batch"),
        "a command in a batch cannot read standard input, which contains the batch itself"
    );
    assert_eq!(refused("get k -o table"), "a batch supports only JSON output");
    assert_eq!(refused("get 'k"), "cannot parse the line: the quote ' is never closed");
    assert_eq!(
        refused("put a 1\rput b 2"),
        "cannot parse the line: it contains a carriage return without a line feed"
    );
    assert!(line("get k -o json").unwrap().1.is_ok());
}

/// To forward a command to a node, `paxos` parses it and formats it again. This must not change the
/// command's meaning.
#[test]
fn requests_become_words_and_come_back() {
    for line in [
        "status",
        "members --timeout 1m30s -o json",
        "health -o table",
        "put k v",
        "put -- -k '-- two words'",
        "put k - --if-absent --request-id a",
        "put k '' --if-value '' --timeout 250ms",
        "put k v --if-revision 7",
        "get k --raw --consistency local",
        "get -- --raw",
        "delete k --if-value '-o json'",
        "delete k --if-revision 0 --request-id 7",
        "list",
        "list --after /a/b --limit 3 -- -p",
        "list /a --after /a/b --limit 3 --keys-only --consistency local",
        "batch --window 7",
        "batch --raw",
        "metrics --format prometheus",
        "leader",
        "leader resign",
        "leader transfer -- -odd",
        "metrics --json",
        "logs --lines 3",
        "logs --protocol --grep 'ballot 101' -f --node a1",
        "trace 8",
        "put k v --ttl 10s",
        "lease grant 10s",
        "list /a --count",
        "watch k",
        "config",
        "config explain ssh.dial_timeout",
        "config check -- -odd",
        "config diff",
        "config reload --json",
        "version",
        "help",
        "help put",
        "get -h",
    ] {
        let request = parse(line).unwrap();
        assert_eq!(parse_command_line(&request.to_line()).as_ref(), Ok(&request), "{line}");
    }
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic(line in proptest::collection::vec(any::<u8>(), 0..120)) {
        let _parsed = parse_command_line(&line);
        let _parsed = parse_batch_entry(&line, TIMEOUT_DEFAULT);
    }

    /// Combinations of plausible arguments exercise more of the parser than random bytes do.
    #[test]
    fn no_words_make_it_panic(
        words in proptest::collection::vec(
            prop_oneof![
                Just("put"), Just("get"), Just("list"), Just("leader"), Just("transfer"),
                Just("--timeout"), Just("-o"), Just("json"), Just("--"), Just("-"),
                Just("--if-value"),
                Just("--if-revision=18446744073709551616"), Just("k"), Just(""), Just("@x"),
                Just("--limit"), Just("1e999"), Just("."), Just("help"), Just("-h"), Just("--=--"),
            ],
            0..8,
        ),
    ) {
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
        if let Err(failure) = parse_args(&words) {
            prop_assert!(!failure.message.is_empty() && !failure.hint.is_empty());
            prop_assert!(!failure.message.contains('\n'));
        }
    }
}

#[test]
fn a_name_that_starts_with_a_dash_follows_two_dashes() {
    for (line, name, command) in [
        ("lock -- -n", "-n", ""),
        ("lock -- -n -- nice job", "-n", "nice job"),
        ("lock n -- job --quiet", "n", "job --quiet"),
        ("lock n --note -- -- job", "n", "job"),
        ("lock n -- paxos lock m -- job", "n", "paxos lock m -- job"),
        ("elect -- -n v", "-n", ""),
        ("elect n -- -v", "n", ""),
        ("elect -- -n v -- job", "-n", "job"),
        ("elect n -- -v -- job", "n", "job"),
    ] {
        let Verb::Recipe(words::recipe::Recipe::Hold(plan), _) = verb(line) else {
            panic!("{line}")
        };
        assert_eq!(plan.lock.name, name, "{line}");
        assert_eq!(plan.command.join(&b' '), command.as_bytes(), "{line}");
    }
    assert!(parse("watch --prefix --").is_ok());
    for line in [
        "lock -- job",
        "lock -- nice -- job",
        "lock my name -- job",
        "lock -- -n --",
        "elect n -- job",
        "elect n -- nice job",
        "register k -- nice -- job",
        "watch -- job",
        "watch --prefix -- job",
        "watch k --",
    ] {
        assert_eq!(parse(line).unwrap_err().code, Code::Usage, "{line}");
    }
}

#[test]
fn a_program_without_two_dashes_is_refused_with_the_corrected_line() {
    for (line, corrected) in [
        ("lock n ./job --quiet -x", "lock n -- ./job --quiet -x"),
        ("--timeout 2s lock -q n ./job 'a b'", "lock --timeout 2s -q n -- ./job 'a b'"),
        ("lock n ./job --help", "lock n -- ./job --help"),
        ("lock -- -n ./job", "lock -- -n -- ./job"),
        ("elect n v ./job", "elect n v -- ./job"),
        ("register k v ./job", "register k v -- ./job"),
        ("watch --prefix p ./job", "watch --prefix p -- ./job"),
    ] {
        let hint = parse(line).unwrap_err().hint;
        assert!(hint.ends_with(&format!(": paxos {corrected}")), "{line}: {hint}");
        assert!(matches!(verb(corrected), Verb::Recipe(..)), "{corrected}");
    }
}

/// These are the forms that the Python client, the sidecar and the `paxos` command send. Behind a
/// host's sshd, the local command receives them.
#[test]
fn clients_may_put_two_dashes_before_all_operands() {
    for line in [
        "lock -ojson --timeout=5.00 '--lease=1f' '--wait=0' -- 'n'",
        "lock '--show' -- 'n'",
        r#"elect '--lease=1f' -- 'n' "it's \"v\"""#,
        "elect '--observe' -- 'n'",
        "watch '--progress' '--from-revision=7' -- 'k'",
        "watch '--prefix' '--progress' '--initial' -- ''",
        "history '--user=' '--prefix' -- ''",
        "usage -- ''",
        "top --tab keys -- ''",
    ] {
        let remote = parse_command_line(format!("paxos {line}").as_bytes());
        assert_eq!(remote.unwrap().verb, verb(line), "{line}");
    }
    for line in ["paxos lock -- n", "paxos elect -- n v", "paxos watch -- k"] {
        assert!(parse_command_line(line.as_bytes()).is_ok(), "{line}");
    }
    assert!(parse_command_line(b"paxos elect n --lease=1f -- v").is_ok());
}

#[test]
fn a_node_does_not_take_a_program_for_a_missing_value() {
    for line in ["paxos elect n -- ./serve", "paxos elect n --ttl 5s -- ./serve"] {
        let (failure, _) = parse_command_line(line.as_bytes()).unwrap_err();
        assert!(failure.message.contains("missing argument before --"), "{line}: {failure:?}");
    }
}

#[test]
fn a_capital_m_in_a_duration_is_refused_as_ambiguous() {
    for line in ["put k v --ttl 1M", "lease grant 1M", "lock n --wait 5M", "get k --timeout 1M"] {
        assert!(parse(line).unwrap_err().hint.contains("ambiguous"), "{line}");
    }
}

#[test]
fn a_file_name_gets_the_advice_to_redirect_it() {
    for spec in grammar::VERBS.iter().filter(|spec| spec.forms.contains(&"< FILE")) {
        let failure = parse(&format!("{} my.json", spec.name)).unwrap_err();
        assert!(failure.hint.ends_with(&format!("paxos {} < my.json", spec.name)), "{failure:?}");
    }
    assert!(parse("import -").is_ok());
}

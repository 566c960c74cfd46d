//! Cuts the input of every command that reads a pipe at each byte. After the cut, the input ends,
//! fails with a read error, or continues after a pause in non-blocking mode.

use crate::coordination::{one_node, sh};
use crate::sidecar::Sidecar;
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{KeyRange, Op, Txn};
use paxos_ssh_interface::command::words::grammar::VERBS;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;
use support::{ChildGuard, Cluster, poll_until};

/// The keys under `k/` before each command. A cut turns a delete of `k/17` into one of other keys.
const BEFORE: &str = "k/1=old k/17=old";

struct Case {
    args: &'static str,
    input: &'static str,
    /// The keys after the whole input.
    after: &'static str,
    /// The keys after each line that runs before the input has ended.
    between: &'static [&'static str],
    /// Whether the command must notice every cut.
    is_checked: bool,
}

impl Case {
    const fn new(args: &'static str, input: &'static str, after: &'static str) -> Case {
        Case { args, input, after, between: &[], is_checked: false }
    }

    fn verb(&self) -> &'static str {
        self.args.split(' ').next().unwrap()
    }
}

const CASES: [Case; 8] = [
    Case::new("put k/1 -", "new\n", "k/1=new\n k/17=old"),
    Case {
        between: &["k/1=new k/17=old", "k/1=new"],
        ..Case::new("batch", "put k/1 new\ndelete --prefix k/17\n", "k/1=new")
    },
    Case::new("txn", "then delete --prefix k/17\n", "k/1=old"),
    Case {
        is_checked: true,
        ..Case::new("txn", r#"{"then":[{"op":"delete","prefix":"k/17"}]}"#, "k/1=old")
    },
    Case {
        is_checked: true,
        ..Case::new(
            "import",
            concat!(
                r#"{"export":"begin"}"#,
                "\n",
                r#"{"key":"k/1","value":"new"}"#,
                "\n",
                r#"{"export":"end"}"#
            ),
            "k/1=new k/17=old",
        )
    },
    Case {
        is_checked: true,
        ..Case::new(
            "import --prune k/",
            concat!(r#"{"key":"k/1","value":"new"}"#, "\n", r#"{"export":"end"}"#),
            "k/1=new",
        )
    },
    Case::new("lock held", "x\n", BEFORE),
    Case::new("elect held v", "x\n", BEFORE),
];

#[derive(Debug, Clone, Copy)]
enum AfterCut {
    End,
    Error,
    Pause,
}

struct Fixture {
    cluster: Cluster,
    client: Client,
}

impl Fixture {
    fn start() -> Fixture {
        let cluster = one_node();
        let client = Client::open(cluster.ssh_config()).unwrap();
        Fixture { cluster, client }
    }

    fn local_command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.arg("--socket").arg(self.cluster.directory("node1").join("paxos.sock"));
        command
    }

    fn keys(&self) -> String {
        let entries = self.client.list("k/").unwrap();
        let pairs = entries.iter().map(|it| [&it.key[..], &it.value[..]].join(&b'='));
        String::from_utf8(Vec::from_iter(pairs).join(&b' ')).unwrap()
    }

    /// Runs the case with its input cut after `cut` bytes, and checks what it has changed.
    fn check(&self, mut command: Command, case: &Case, cut: usize, after_cut: AfterCut) {
        let locks = Op::Delete { keys: KeyRange::prefix("held/"), previous: false };
        let reset = vec![Op::put("k/1", "old"), Op::put("k/17", "old"), locks];
        self.client.txn(Txn::of(reset)).unwrap();
        command.args(case.args.split(' '));
        let is_success = run_with_cut(command, case.input.split_at(cut), after_cut);
        let keys = self.keys();
        let is_held = self.client.count("held/").unwrap() > 0;
        let context = format!("{} < {:?}, {after_cut:?}: {keys:?}", case.args, &case.input[..cut]);
        match after_cut {
            AfterCut::Error => {
                assert!(!is_success, "{context}");
                assert!(keys == BEFORE || case.between.contains(&&*keys), "{context}");
                assert_eq!(is_held, case.args.contains("held"), "{context}");
            }
            AfterCut::End if cut < case.input.len() => {
                assert!(keys.contains("k/1=") && keys.contains("k/17=old"), "{context}");
                assert!(!case.is_checked || (!is_success && keys == BEFORE), "{context}");
            }
            AfterCut::End | AfterCut::Pause => {
                assert!(is_success && keys == case.after && !is_held, "{context}");
            }
        }
    }
}

/// Runs the command with a socket as its standard input, and returns whether it has succeeded.
fn run_with_cut(mut command: Command, (start, rest): (&str, &str), after_cut: AfterCut) -> bool {
    let (mut writer, mut reader) = UnixStream::pair().unwrap();
    writer.write_all(start.as_bytes()).unwrap();
    match after_cut {
        AfterCut::End => writer.shutdown(Shutdown::Write).unwrap(),
        // If a socket is closed with unread data, its peer reads its input, and then an error.
        AfterCut::Error => reader.write_all(b"unread").unwrap(),
        AfterCut::Pause => reader.set_nonblocking(true).unwrap(),
    }
    command.stdin(OwnedFd::from(reader)).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = ChildGuard(command.spawn().unwrap());
    if let AfterCut::Pause = after_cut {
        #[expect(clippy::disallowed_methods, reason = "the input must stay empty for a while")]
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(child.0.try_wait().unwrap(), None, "{command:?} exits before its input ends");
        writer.write_all(rest.as_bytes()).unwrap();
    }
    drop(writer);
    poll_until("the command exits", || child.0.try_wait().unwrap()).success()
}

#[test]
fn every_command_that_reads_its_input_has_a_case() {
    let reads_input = |form: &&str| form.contains("< FILE") || form.ends_with(" -");
    let verbs = VERBS.iter().filter(|verb| verb.forms.iter().any(reads_input));
    let verbs = BTreeSet::from_iter(verbs.map(|verb| verb.name).chain(["lock", "elect"]));
    assert_eq!(verbs, CASES.iter().map(Case::verb).collect());
}

#[test]
fn input_that_is_cut_or_unreadable_is_not_taken_for_the_whole() {
    let _permit = permit::ordinary();
    let fixture = Fixture::start();
    for case in &CASES {
        for cut in 0..=case.input.len() {
            fixture.check(fixture.local_command(), case, cut, AfterCut::End);
            fixture.check(fixture.local_command(), case, cut, AfterCut::Error);
        }
        for cut in [0, case.input.len() - 1] {
            fixture.check(fixture.local_command(), case, cut, AfterCut::Pause);
        }
    }
}

/// A login is slow, so these routes get only the most dangerous cuts.
#[test]
fn ssh_and_a_sidecar_treat_cut_input_alike() {
    let _permit = permit::ordinary();
    let fixture = Fixture::start();
    let sidecar = Sidecar::start(&fixture.cluster, &[]);
    for case in &CASES {
        for cut in [0, case.input.len() - 2, case.input.len()] {
            let mut ssh = fixture.cluster.ssh_with(&fixture.cluster.ssh_config());
            ssh.args(["node1", "paxos"]);
            fixture.check(ssh, case, cut, AfterCut::End);
            fixture.check(sidecar.paxos_command(), case, cut, AfterCut::End);
            fixture.check(sidecar.paxos_command(), case, cut, AfterCut::Error);
        }
    }
    sidecar.request_with("POST /v1/import", "", b"").expect(400);
}

#[test]
fn only_input_that_is_known_to_be_whole_needs_no_end() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let long_text = format!("then put long {}\nthen delete k", "v".repeat(10_000));
    for (script, code) in [
        ("printf 'then delete k' | paxos txn", exit::USAGE),
        ("printf 'then delete k\\nif value other != a' | paxos txn", exit::USAGE),
        ("printf 'then delete k\\nthen put other v' | paxos txn", 0),
        ("printf 'then delete k' > input && paxos txn < input", 0),
        ("paxos txn 'then delete k'", 0),
        // The local command passes a long argument to the node on standard input.
        (&format!("paxos txn '{long_text}'"), 0),
        ("echo | paxos import", exit::USAGE),
        ("paxos export none/ | paxos import", 0),
        ("paxos watch --prefix none/ --limit 1 -- paxos import", 0),
        // The descriptor is not open for reading.
        ("paxos put k - 0> /dev/null", 1),
        ("paxos rpc 0> /dev/null", 1),
    ] {
        let output = sh(&cluster, script);
        assert_eq!(output.code(), code, "{script:.60}: {}", output.output());
    }
}

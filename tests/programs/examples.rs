//! Runs the programs in `examples/` against a node, and tests the client libraries that they use.
//!
//! The Rust examples are compiled in as modules, and [`rust`] runs one by starting this test binary
//! again. This keeps them in step with the library without running cargo inside a test.

use paxos_ssh::client::Error;
use paxos_ssh::client::blocking::Client;
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use support::skip::skip;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, free_port, poll_until, run};

#[path = "../../examples/counter.rs"]
mod counter;
#[path = "../../examples/list.rs"]
mod list;
#[path = "../../examples/put_get.rs"]
mod put_get;

/// The environment variable that selects the example to run in a child process.
const EXAMPLE: &str = "PAXOS_EXAMPLE";

const FRUIT: &str = "fruit/apple is red\nfruit/banana is yellow\nfruit/lime is green\n";

/// The entry point of the child processes that [`rust`] starts.
#[test]
#[ignore = "run by other tests, as their child process"]
fn as_a_process() {
    let example = std::env::var(EXAMPLE).unwrap_or_default();
    let ended = match example.as_str() {
        "counter" => counter::main(),
        "list" => list::main(),
        "put_get" => put_get::main(),
        _ => return skip("only its parent tests run it"),
    };
    ended.unwrap();
}

/// Builds the command that runs a Rust example.
fn rust(name: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "examples::as_a_process", "--ignored", "--nocapture"]);
    command.env(EXAMPLE, name);
    command
}

/// Builds the command that runs a Python example.
fn python(name: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(folder().join(name).with_extension("py")).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")
}

/// Returns whether `python3` and `ssh` are installed, and reports a skip if not.
fn has_python() -> bool {
    let is_there = |name: &str, flag: &str| {
        Command::new(name).arg(flag).output().is_ok_and(|ran| ran.status.success())
    };
    let has = is_there("python3", "--version") && is_there("ssh", "-V");
    if !has {
        skip("python3 or ssh is not installed");
    }
    has
}

fn one_node() -> Cluster {
    Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority)
}

/// Creates a directory with the cluster's keys at the path used in the README's quick start.
fn clone_of(cluster: &Cluster) -> PathBuf {
    let clone = cluster.path("clone");
    fs::create_dir_all(clone.join("keys")).unwrap();
    std::os::unix::fs::symlink(cluster.path("keys"), clone.join("keys/local")).unwrap();
    clone
}

#[track_caller]
fn example(mut command: Command, clone: &Path) -> CommandOutput {
    run(command.current_dir(clone).env_remove("SSH_AUTH_SOCK"), b"").expect(0)
}

#[test]
fn the_examples_do_what_they_say() {
    let cluster = one_node();
    let clone = clone_of(&cluster);
    let mut languages: Vec<fn(&str) -> Command> = vec![rust];
    if has_python() {
        languages.push(python);
    }
    for language in &languages {
        let said = example(language("put_get"), &clone).stdout();
        assert!(said.contains("hello\n"), "{said}");
        let said = example(language("list"), &clone).stdout();
        assert!(said.contains(FRUIT), "{said}");
    }
    // Increment the counter from concurrent processes in both languages.
    const EACH: usize = 4;
    std::thread::scope(|scope| {
        for language in &languages {
            for _process in 0..EACH {
                scope.spawn(|| example(language("counter"), &clone));
            }
        }
    });
    let count = Client::open(cluster.ssh_config()).unwrap().get("counter").unwrap();
    assert_eq!(count.text().unwrap(), (languages.len() * EACH).to_string());
}

#[test]
fn a_program_can_tell_errors_apart() {
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    assert!(matches!(client.get("k"), Err(Error::NotFound(_))));
    assert!(matches!(client.get(""), Err(Error::Invalid(_))));
    let first = client.cas("k", 0, "1").unwrap();
    match client.cas("k", 0, "2") {
        Err(Error::ConditionFailed(failure)) => assert_eq!(failure.revision, Some(first)),
        other => panic!("{other:?}"),
    }
    assert!(client.cas("k", first, "2").unwrap() > first);
    client.delete("k").unwrap();
    assert!(matches!(client.delete("k"), Err(Error::NotFound(_))));
    assert!(matches!(client.put("k", vec![0_u8; 2 << 20]), Err(Error::Invalid(_))));

    // This list is too large for a single response.
    let value = vec![b'v'; 1 << 20];
    for at in 0..6 {
        client.put(format!("long/{at}"), &value).unwrap();
    }
    let listed = client.list("long/").unwrap();
    assert!(listed.len() == 6 && listed.iter().all(|entry| entry.value == value));

    // Use a read-only key, and then revoke it.
    cluster.keys(&["issue", "reader", "--role", "read"]).expect(0);
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let config = cluster.path("reader_config");
    fs::write(&config, text.replace("people/operator", "people/reader")).unwrap();
    let reader = Client::open(&config).unwrap();
    reader.list("").unwrap();
    assert!(matches!(reader.put("k", "v"), Err(Error::Denied(_))));
    cluster.keys(&["revoke", "reader"]).expect(0);
    let begun = Instant::now();
    let refused = reader.with_timeout(Duration::from_secs(30)).get("long/1");
    assert!(matches!(refused, Err(Error::Denied(_))), "{refused:?}");
    assert!(begun.elapsed() < Duration::from_secs(20), "it went on dialling");

    cluster.kill("node1");
    let client = client.with_timeout(Duration::from_secs(1));
    // Read first. A write could be sent before the client notices that its connection has closed.
    assert!(matches!(client.get("k"), Err(Error::NoQuorum(_))));
    assert!(matches!(client.put("k", "v"), Err(Error::NoQuorum(_))));
    assert!(matches!(Client::open(cluster.path("none")), Err(Error::Settings(_))));
}

#[test]
fn a_dropped_client_ends_its_connection() {
    let cluster = one_node();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = paxos_ssh::client::Client::open(cluster.ssh_config()).unwrap();
    runtime.block_on(client.put("k", "v")).unwrap();
    assert!(runtime.metrics().num_alive_tasks() > 0, "a task holds the connection");
    runtime.block_on(async { drop(client) });
    poll_until("the connection's task ends", || {
        (runtime.metrics().num_alive_tasks() == 0).then_some(())
    });
}

#[test]
fn a_repeated_write_is_applied_once() {
    let cluster = one_node();
    // The first node in the SSH configuration is down.
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let dead = format!("Host node0\n  HostName 127.0.0.1\n  Port {}\n", free_port());
    let rest = text.lines().filter(|line| line.starts_with("  "));
    let rest: String = rest.skip(2).map(|line| format!("{line}\n")).collect();
    let config = cluster.path("two_nodes");
    fs::write(&config, format!("{dead}{rest}\n{text}")).unwrap();

    let client = Client::open(&config).unwrap();
    let named = client.with_request_id("r1");
    let first = named.put("k", "1").unwrap();
    client.put("k", "2").unwrap();
    assert_eq!(named.put("k", "1").unwrap(), first);
    assert_eq!(client.get("k").unwrap().value, "2");
    assert!(matches!(named.put("k", "3"), Err(Error::Invalid(_))));

    cluster.signal("node1", Signal::STOP);
    let lost = client.with_timeout(Duration::from_secs(1)).put("k", "4");
    cluster.signal("node1", Signal::CONT);
    let Err(Error::UnknownOutcome { request_id, .. }) = lost else { panic!("{lost:?}") };
    let again = client.with_request_id(request_id);
    let applied = again.put("k", "4").unwrap();
    assert_eq!(again.put("k", "4").unwrap(), applied);
    assert_eq!(client.get("k").unwrap().revision, applied);
}

/// A script that repeats the checks of the Rust client with the Python client.
const IN_PYTHON: &str = r#"
import os, signal, sys, paxos

def fails(kind, call, *args, **named):
    try:
        call(*args, **named)
    except kind as error:
        return error
    raise SystemExit(f"{call} {args} did not fail with {kind}")

config, reader, node = sys.argv[1], sys.argv[2], int(sys.argv[3])
client = paxos.Client(config)
key = "it's \"odd\" $HOME é"
fails(paxos.NotFound, client.get, key)
first = client.cas(key, 0, b"\xff\x00")
assert client.get(key) == (key.encode(), b"\xff\x00", first)
assert client.list("it's") == [client.get(key)]
assert fails(paxos.ConditionFailed, client.cas, key, 0, "2").revision == first
for value in [b"-", b"", b"a\xffb\n 'c'", b"long" * 100000]:
    first = client.cas(key, first, value)
    assert client.get(key) == (key.encode(), value, first)
client.delete(key)
fails(paxos.NotFound, client.delete, key)
assert fails(paxos.Error, client.get, "").code == "usage"
fails(paxos.Denied, paxos.Client(reader).put, "k", "v")

first = client.put("k", "1", request_id="r1")
client.put("k", "2")
assert client.put("k", "1", request_id="r1") == first
assert client.get("k").value == b"2"

for value in [b"3", b"long" * 100000]:
    os.kill(node, signal.SIGSTOP)
    client.timeout = 1
    lost = fails(paxos.UnknownOutcome, client.put, "k", value)
    os.kill(node, signal.SIGCONT)
    client.timeout = 10
    applied = client.put("k", value, request_id=lost.request_id)
    assert client.get("k") == (b"k", value, applied)

os.kill(node, signal.SIGKILL)
client.timeout = 1
fails(paxos.NoQuorum, client.get, "k")
fails(paxos.NoQuorum, paxos.Client(config, timeout=1).put, "k", "v")
"#;

#[test]
fn the_client_in_python_keeps_the_same_promises() {
    if !has_python() {
        return;
    }
    let cluster = one_node();
    cluster.keys(&["issue", "reader", "--role", "read"]).expect(0);
    let text = fs::read_to_string(cluster.ssh_config()).unwrap();
    let reader = cluster.path("reader_config");
    fs::write(&reader, text.replace("people/operator", "people/reader")).unwrap();
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", folder()).env("PYTHONDONTWRITEBYTECODE", "1");
    command.args(["-c", IN_PYTHON]).arg(cluster.ssh_config()).arg(reader);
    command.arg(cluster.pid("node1").unwrap().to_string()).env_remove("SSH_AUTH_SOCK");
    run(&mut command, b"").expect(0);
}

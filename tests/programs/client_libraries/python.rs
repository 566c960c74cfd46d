//! Tests the Python client, `examples/paxos.py`, with the same checks as the Rust client.

use crate::client_libraries::fixtures::{
    examples_folder, has_python, read_only_config, start_single_node,
};
use std::process::Command;
use support::run;

/// The checks. The arguments are an `ssh_config` with all permissions, an `ssh_config` for a
/// read-only user, and the PID of the node.
const SCRIPT: &str = r#"
import os, signal, sys, paxos

def fails(kind, call, *args, **named):
    try:
        call(*args, **named)
    except kind as error:
        return error
    raise SystemExit(f"{call} {args} did not fail with {kind}")

config, reader, node = sys.argv[1], sys.argv[2], int(sys.argv[3])
client = paxos.Client(config)

# Keys and values keep every byte, and each kind of failure has its own exception.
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

# A write that is repeated with its request ID is applied once.
first = client.put("k", "1", request_id="r1")
client.put("k", "2")
assert client.put("k", "1", request_id="r1") == first
assert client.get("k").value == b"2"

# A write to a frozen node has an unknown outcome, and can be retried.
for value in [b"3", b"long" * 100000]:
    os.kill(node, signal.SIGSTOP)
    client.timeout = 1
    lost = fails(paxos.UnknownOutcome, client.put, "k", value)
    os.kill(node, signal.SIGCONT)
    client.timeout = 10
    applied = client.put("k", value, request_id=lost.request_id)
    assert client.get("k") == (b"k", value, applied)

# Without a node, requests are certainly not applied.
os.kill(node, signal.SIGKILL)
client.timeout = 1
fails(paxos.NoQuorum, client.get, "k")
fails(paxos.NoQuorum, paxos.Client(config, timeout=1).put, "k", "v")
"#;

#[test]
fn the_python_client_reports_errors_and_retries_writes_safely() {
    if !has_python() {
        return;
    }
    let cluster = start_single_node();
    let reader = read_only_config(&cluster);
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", examples_folder()).env("PYTHONDONTWRITEBYTECODE", "1");
    command.args(["-c", SCRIPT]).arg(cluster.ssh_config()).arg(reader);
    command.arg(cluster.pid("node1").unwrap().to_string()).env_remove("SSH_AUTH_SOCK");
    run(&mut command, b"").expect(0);
}

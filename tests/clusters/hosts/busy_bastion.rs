//! Tests that `paxos-ctl` works through a bastion that drops logins, as sshd does when it exceeds
//! `MaxStartups`. A fake `ssh` fails every second login, and runs the other commands locally.

use crate::deployment::next_release::{self, NEXT_VERSION};
use crate::permit;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use support::{CLUSTER, Cluster, CommandOutput, free_port, run};

/// The fake `ssh`. It appends the arguments of each dropped login to `ssh.log`, and prints the same
/// errors as OpenSSH 9.2 with `ProxyJump`. The directory `ssh.dropped` records that the previous
/// login was dropped.
const FAKE_SSH: &str = r#"#!/bin/sh
[ "$1" != -G ] || exit 0
if mkdir "$0.dropped" 2>/dev/null; then
    echo "$*" >>"$0.log"
    echo 'kex_exchange_identification: Connection closed by remote host' >&2
    echo 'Connection closed by UNKNOWN port 65535' >&2
    exit 255
fi
rmdir "$0.dropped"
for command; do :; done
eval "exec $command"
"#;

/// Deploys one node through the fake `ssh`.
fn deploy_node() -> Cluster {
    let cluster = Cluster::undeployed(vec!["node1"]);
    fs::create_dir(cluster.path("bin")).unwrap();
    fs::write(cluster.path("bin/ssh"), FAKE_SSH).unwrap();
    fs::set_permissions(cluster.path("bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    let node = serde_json::json!({
        "ansible_connection": "ssh",
        "ansible_host": "127.0.0.1",
        "paxos_cluster": CLUSTER,
        "paxos_data_dir": cluster.directory("node1"),
        "paxos_http": "off",
        "paxos_id": 1,
        "paxos_listen": "127.0.0.1",
        "paxos_port": free_port(),
    });
    let inventory = format!("all:\n  hosts:\n    node1: {node}\n");
    fs::write(cluster.path("inventory.yaml"), inventory).unwrap();
    ctl(&cluster, &["deploy", "--yes"]).expect(0);
    assert!(cluster.path("bin/ssh.log").exists(), "no login was dropped");
    cluster
}

/// Builds a `paxos-ctl` command that finds the fake `ssh` first in its `PATH`.
fn ctl_command(cluster: &Cluster, args: &[&str]) -> Command {
    let path = format!("{}:{}", cluster.path("bin").display(), std::env::var("PATH").unwrap());
    let mut command = cluster.ctl_command(args);
    command.env("PATH", path).env("HOME", cluster.path(""));
    command
}

fn ctl(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    run(&mut ctl_command(cluster, args), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of shared connections"]
fn an_upgrade_retries_dropped_logins() {
    let _permit = permit::ordinary();
    let cluster = deploy_node();
    let binary = next_release::binary(&cluster);
    ctl(&cluster, &["upgrade", "--binary", binary.to_str().unwrap(), "--yes"]).expect(0);
    assert_eq!(cluster.paxos("node1", "status -o json").json()["version"], NEXT_VERSION);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of shared connections"]
fn replacing_a_damaged_program_retries_dropped_logins() {
    let _permit = permit::ordinary();
    let cluster = deploy_node();
    cluster.paxos("node1", "put greeting hello").expect(0);
    ctl(&cluster, &["stop", "--yes"]).expect(0);
    // Replace the binary with a new, empty file. The old file cannot be truncated, because the
    // process that `paxos-ctl` starts on the host may still be running it.
    let program = cluster.directory("node1").join("paxos");
    fs::remove_file(&program).unwrap();
    fs::write(&program, "").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let output = ctl(&cluster, &["deploy", "--yes"]).expect(0).output();
    assert!(output.contains("a binary is missing or damaged"), "{output}");
    ctl(&cluster, &["plan"]).expect(0);
    assert_eq!(cluster.paxos("node1", "get greeting").stdout(), "hello\n");
}

/// Without SSH multiplexing, each request to a node would need a new login at the bastion. So if
/// the control socket cannot be created in the usual directories, `paxos-ctl` falls back to `/tmp`.
#[test]
fn connections_are_shared_without_a_usable_runtime_directory() {
    let _permit = permit::ordinary();
    let cluster = deploy_node();
    let too_long = cluster.path("too-long-for-the-path-of-a-socket");
    fs::create_dir(&too_long).unwrap();
    for directory in [too_long, "/nonexistent".into()] {
        let mut status = ctl_command(&cluster, &["status"]);
        fs::remove_file(cluster.path("bin/ssh.log")).unwrap();
        run(status.env("XDG_RUNTIME_DIR", &directory).env("TMPDIR", &directory), b"").expect(0);
        let logins = fs::read_to_string(cluster.path("bin/ssh.log")).unwrap();
        assert!(logins.contains("ControlPath=/tmp/paxos-ctl-"), "{directory:?}: {logins}");
    }
}

//! `paxos-ctl` behind an sshd that drops logins, as one does past `MaxStartups`. A stand-in for
//! `ssh` fails every other login, and runs the commands of the others on this machine.

use crate::deployment::interrupted::second_version;
use crate::permit;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use support::{CLUSTER, Cluster, CommandOutput, free_port, run};

/// Logs the arguments of dropped logins. The messages are those of OpenSSH 9.2 with `ProxyJump`.
const SSH: &str = r#"#!/bin/sh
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

fn deployed() -> Cluster {
    let cluster = Cluster::undeployed(vec!["node1"]);
    fs::create_dir(cluster.path("bin")).unwrap();
    fs::write(cluster.path("bin/ssh"), SSH).unwrap();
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

fn ctl_command(cluster: &Cluster, words: &[&str]) -> Command {
    let path = format!("{}:{}", cluster.path("bin").display(), std::env::var("PATH").unwrap());
    let mut command = cluster.ctl_command(words);
    command.env("PATH", path).env("HOME", cluster.path(""));
    command
}

fn ctl(cluster: &Cluster, words: &[&str]) -> CommandOutput {
    run(&mut ctl_command(cluster, words), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of shared connections"]
fn an_upgrade_retries_dropped_logins() {
    let _permit = permit::ordinary();
    let cluster = deployed();
    let second = second_version(&cluster);
    ctl(&cluster, &["upgrade", "--binary", second.to_str().unwrap(), "--yes"]).expect(0);
    assert_eq!(cluster.paxos("node1", "status -o json").json()["version"], "0.9.9");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of shared connections"]
fn replacing_a_damaged_program_retries_dropped_logins() {
    let _permit = permit::ordinary();
    let cluster = deployed();
    cluster.paxos("node1", "put greeting hello").expect(0);
    ctl(&cluster, &["stop"]).expect(0);
    // A new file, because the agent may still be running the old one.
    let program = cluster.directory("node1").join("paxos");
    fs::remove_file(&program).unwrap();
    fs::write(&program, "").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let said = ctl(&cluster, &["deploy", "--yes"]).expect(0).output();
    assert!(said.contains("a binary is missing or damaged"), "{said}");
    ctl(&cluster, &["plan"]).expect(0);
    assert_eq!(cluster.paxos("node1", "get greeting").stdout(), "hello\n");
}

/// Without connection sharing, each request to a node would need a new login at the bastion.
#[test]
fn connections_are_shared_without_a_usable_runtime_directory() {
    let _permit = permit::ordinary();
    let cluster = deployed();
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

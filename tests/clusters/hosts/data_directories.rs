//! Tests that `paxos-ctl` finds a node whose inventory entry has changed, and that the manual's
//! procedure moves a data directory. `scripts/testbed directories` covers installations with root.

use crate::{exit, permit};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use support::{CLUSTER, Cluster, CommandOutput, NODES, free_port, poll_until, run};

/// An `ssh` that runs the remote command on this machine. The host `down` is unreachable.
const FAKE_SSH: &str = r#"#!/bin/sh
[ "$1" != -G ] || exit 0
for command; do
    [ "$command" != down ] || { echo 'ssh: connect to host down: No route to host' >&2; exit 255; }
done
eval "exec $command"
"#;

/// Writes an inventory of the nodes with this `ansible_connection`.
fn undeployed(nodes: &[&'static str], connection: &str) -> Cluster {
    let cluster = Cluster::undeployed(nodes.to_vec());
    fs::create_dir(cluster.path("bin")).unwrap();
    fs::write(cluster.path("bin/ssh"), FAKE_SSH).unwrap();
    fs::set_permissions(cluster.path("bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut inventory = format!(
        "all:\n  vars: {{paxos_cluster: {CLUSTER}, ansible_connection: {connection}, ansible_host: \
         up, paxos_address: 127.0.0.1, paxos_listen: 127.0.0.1, paxos_http: \"off\"}}\n  hosts:\n"
    );
    for (id, node) in (1..).zip(nodes) {
        inventory += &format!(
            "    {node}: {{paxos_id: {id}, paxos_port: {}, paxos_data_dir: \"{}\"}}\n",
            free_port(),
            cluster.directory(node).display()
        );
    }
    fs::write(cluster.path("inventory.yaml"), inventory).unwrap();
    cluster
}

/// Deploys the nodes with this `ansible_connection`, and writes a key.
pub(super) fn deploy(nodes: &[&'static str], connection: &str) -> Cluster {
    let cluster = undeployed(nodes, connection);
    ctl(&cluster, &["deploy", "--yes"]).expect(0);
    cluster.paxos("node1", "put key value").expect(0);
    cluster
}

pub(super) fn ctl(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    let path = format!("{}:{}", cluster.path("bin").display(), std::env::var("PATH").unwrap());
    run(cluster.ctl_command(args).env("PATH", path).env("HOME", cluster.path("")), b"")
}

fn change_directory(cluster: &Cluster, from: &Path, to: &Path) {
    cluster.edit_inventory(|text| text.replace(from.to_str().unwrap(), to.to_str().unwrap()));
}

/// Checks that each command fails with `reason`, and neither calls a log lost nor stops the node.
#[track_caller]
fn assert_refused(cluster: &Cluster, reason: &str) {
    let commands: [&[&str]; 7] = [
        &["plan"],
        &["deploy", "--yes"],
        &["status"],
        &["start"],
        &["restart", "--force"],
        &["recover"],
        &["destroy", "--confirm", CLUSTER],
    ];
    let pid = cluster.pid("node1");
    for args in commands {
        let refused = ctl(cluster, args);
        let output = refused.output();
        assert!(refused.code() != 0 && output.contains(reason), "{args:?}: {output}");
        for advice in [" gone", "memory only", "destroy --confirm"] {
            assert!(!output.contains(advice), "{args:?}: {output}");
        }
        assert_eq!(cluster.pid("node1"), pid, "{args:?}");
        assert!(cluster.path("keys/root").exists(), "{args:?}");
    }
}

/// Runs the manual's command that copies a data directory.
fn copy_as_in_the_manual(old: &Path, new: &Path) {
    let manual = include_str!("../../../docs/repair/recovery.md");
    let line = manual.lines().find(|line| line.contains("cp -a")).expect("the manual has it");
    run(Command::new("sh").args(["-c", line]).env("OLD", old).env("NEW", new), b"").expect(0);
}

#[test]
fn a_changed_data_directory_is_not_reported_as_a_lost_log() {
    let _permit = permit::ordinary();
    let cluster = deploy(&["node1"], "ssh");
    let (old, new) = (cluster.directory("node1"), cluster.path("fast"));
    let runs = format!("node1 runs from {},", old.display());
    change_directory(&cluster, &old, &new);
    assert_refused(&cluster, &runs);
    for args in [&["stop", "node1"][..], &["deploy", "--yes", "--replace", "node1"]] {
        ctl(&cluster, args).expect(exit::BAD_SETTINGS);
    }

    // Without the record of the deployment, the running node reports its directory.
    let (record, hidden) = (cluster.path("keys/nodes/node1/host.yaml"), cluster.path("record"));
    fs::rename(&record, &hidden).unwrap();
    assert_refused(&cluster, &runs);
    fs::rename(&hidden, &record).unwrap();

    // A copy of a running node is outdated.
    run(Command::new("cp").arg("-a").arg(&old).arg(&new), b"").expect(0);
    assert_refused(&cluster, &runs);
    change_directory(&cluster, &new, &old);
    ctl(&cluster, &["stop", "node1"]).expect(0);
    change_directory(&cluster, &old, &new);
    assert_refused(&cluster, "there are two logs of node1");
    fs::remove_dir_all(&new).unwrap();
    assert_refused(&cluster, &format!("the data of node1 is in {},", old.display()));
}

#[test]
fn a_log_is_called_lost_only_after_looking_at_its_place() {
    let _permit = permit::ordinary();
    let cluster = deploy(&["node1"], "ssh");
    let plan = || ctl(&cluster, &["plan"]).expect(exit::BAD_SETTINGS).output();
    // The deletion also removes the binary, so that the node's process cannot be found.
    fs::remove_dir_all(cluster.directory("node1")).unwrap();
    assert!(plan().contains("the logs of all nodes are gone"), "{}", plan());

    cluster.kill_all();
    let record = cluster.path("keys/nodes/node1/host.yaml");
    let text = fs::read_to_string(&record).unwrap();
    fs::write(&record, text.replace("host: up", "host: down")).unwrap();
    let output = plan();
    assert!(output.contains("cannot be inspected") && !output.contains(" gone"), "{output}");
}

/// Moves one node while the others serve, and then two nodes at once.
fn follow_the_manual(connection: &str) {
    let _permit = permit::ordinary();
    let cluster = deploy(&NODES, connection);
    for moved in [&NODES[2..], &NODES[..2]] {
        ctl(&cluster, &[&["stop"], moved].concat()).expect(0);
        for node in moved {
            copy_as_in_the_manual(&cluster.directory(node), &cluster.path(node));
            change_directory(&cluster, &cluster.directory(node), &cluster.path(node));
        }
        let started = ctl(&cluster, &["start"]);
        let output = started.output();
        assert!(started.code() != 0 && output.contains("its settings still give"), "{output}");
        ctl(&cluster, &["deploy", "--yes"]).expect(0);
        poll_until("the cluster is healthy", || {
            (ctl(&cluster, &["status"]).code() == 0).then_some(())
        });
        moved.iter().for_each(|node| fs::remove_dir_all(cluster.directory(node)).unwrap());
        ctl(&cluster, &["plan"]).expect(0);
    }
    for node in NODES {
        assert_eq!(cluster.paxos(node, "get key --timeout 25s").expect(0).stdout(), "value\n");
    }
    ctl(&cluster, &["destroy", "--confirm", CLUSTER]).expect(0);
    assert!(NODES.iter().all(|node| !cluster.path(node).exists()));
}

#[test]
fn the_manual_moves_the_directories_of_hosts() {
    follow_the_manual("ssh");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test that moves the directories of hosts"]
fn the_manual_moves_local_directories() {
    follow_the_manual("local");
}

#[test]
fn destroy_does_not_leave_a_former_member_running() {
    let _permit = permit::ordinary();
    let cluster = deploy(&NODES, "local");
    cluster.paxos("node1", "members remove node3 --timeout 20s").expect(0);
    cluster.edit_inventory(|text| text.split("    node3:").next().unwrap().to_owned());
    ctl(&cluster, &["deploy", "--yes"]).expect(0);
    let destroy = || ctl(&cluster, &["destroy", "--confirm", CLUSTER]);
    let refused = destroy().expect(exit::BAD_SETTINGS).output();
    assert!(NODES.iter().all(|node| cluster.pid(node).is_some()), "{refused}");
    cluster.run_suggested(&refused, "deploy").expect(0);
    destroy().expect(0);
    assert!(!cluster.directories().exists());
}

#[test]
fn a_host_does_not_get_a_log_in_memory() {
    let _permit = permit::ordinary();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let cluster = undeployed(&["node1"], "ssh");
    let directory = memory.path().join("node1");
    change_directory(&cluster, &cluster.directory("node1"), &directory);
    // A node at a loopback address is exempt.
    ctl(&cluster, &["plan"]).expect(exit::CHANGES_PENDING);

    // The refusal comes before anything connects to this address.
    cluster.edit_inventory(|text| text.replace("address: 127.0.0.1", "address: node1.invalid"));
    let assert_is_refused = || {
        for args in [&["plan"][..], &["deploy", "--yes"]] {
            let output = ctl(&cluster, args).expect(exit::BAD_SETTINGS).output();
            assert!(output.contains("is in memory"), "{output}");
        }
        assert!(!cluster.path("keys/root").exists());
    };
    assert_is_refused();
    assert!(!directory.exists());
    // If the host has the binary, the binary inspects the directory instead of the shell.
    fs::create_dir(&directory).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_paxos"), directory.join("paxos")).unwrap();
    assert_is_refused();
}

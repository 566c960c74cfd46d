//! Tests when a node waits to vote after a boot, and what `paxos-ctl` says about a waiting node.
//!
//! A node gets its boot ID from a private mount of `/proc`, as it does under systemd.

use super::old_copies::{assert_value, move_directory, wait_for_reason};
use crate::{exit, permit};
use std::fs;
use std::process::Command;
use support::skip::skip;
use support::{Cluster, CommandOutput, NODES, poll_until, run};

const BOOTED: &str = "this node's host has booted";
const NEEDS_ROOT: &str = "mounting /proc needs root and Linux 5.8";

/// The mount that systemd makes for `ProcSubset=pid`.
const HIDE_BOOT_ID: &str = "mount -t proc -o subset=pid proc /proc";
const MASK_BOOT_ID: &str = "mount --bind /dev/null /proc/sys/kernel/random/boot_id";

fn can_mount() -> bool {
    let output = Command::new("unshare").args(["-m", "sh", "-c", HIDE_BOOT_ID]).output();
    output.is_ok_and(|output| output.status.success())
}

fn start_after_mount(cluster: &Cluster, node: &'static str, mount: &str) {
    let script = format!("{mount}; exec \"$@\"");
    cluster.start_node_under(node, &["unshare", "-m", "sh", "-ec", &script, "-"]);
}

/// Returns the mount for a boot ID other than the host's. That ID is the same in every call.
fn other_boot_id(cluster: &Cluster) -> String {
    let file = cluster.path("boot_id");
    fs::write(&file, "another boot\n").unwrap();
    format!("mount --bind '{}' /proc/sys/kernel/random/boot_id", file.display())
}

/// Runs `paxos-ctl` after `mount`, which the nodes that it starts then inherit.
fn ctl_after_mount(cluster: &Cluster, args: &[&str], mount: &str) -> CommandOutput {
    let ctl = cluster.ctl_command(args);
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-ec", &format!("{mount}; exec \"$@\""), "-"]);
    command.arg(ctl.get_program()).args(ctl.get_args());
    for (name, value) in ctl.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    run(&mut command, b"")
}

fn wait_for_record(cluster: &Cluster, node: &str, text: &str) {
    poll_until(&format!("{node} has recorded {text}"), || {
        let identity = fs::read_to_string(cluster.directory(node).join("log/identity"));
        identity.ok().filter(|identity| identity.contains(text))
    });
}

#[test]
fn without_a_boot_id_every_start_counts_as_a_boot() {
    if !can_mount() {
        return skip(NEEDS_ROOT);
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    // While the peers are up, the wait ends at once. The record shows that it has ended.
    cluster.ctl(&["stop", "node2"]).expect(0);
    start_after_mount(&cluster, "node2", HIDE_BOOT_ID);
    wait_for_record(&cluster, "node2", r#""boot":null"#);
    let log = fs::read_to_string(cluster.directory("node2").join("paxos.log")).unwrap();
    assert!(log.contains("treats every start as a boot"), "{log}");

    // The last start can read the ID, as after an upgrade, but the recorded ID is unknown.
    cluster.kill("node3");
    for mount in [HIDE_BOOT_ID, MASK_BOOT_ID, "true"] {
        cluster.kill("node2");
        start_after_mount(&cluster, "node2", mount);
        wait_for_reason(&cluster, "node2", BOOTED);
    }
    cluster.start_node("node3");
    wait_for_record(&cluster, "node2", r#""boot":""#);
}

#[test]
#[ignore = "slow, so .ci/run runs it; the wait after a boot lasts a minute"]
fn two_nodes_recover_from_a_power_cut_without_the_third() {
    if !can_mount() {
        return skip(NEEDS_ROOT);
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put key value").expect(0);
    NODES.iter().for_each(|node| cluster.kill(node));
    let booted = other_boot_id(&cluster);
    std::thread::scope(|scope| {
        // This command returns when the nodes have a leader.
        scope.spawn(|| ctl_after_mount(&cluster, &["start", "node1", "node2"], &booted).expect(0));
        wait_for_reason(&cluster, "node1", BOOTED);
        cluster.paxos("node1", "get key --timeout 2s").expect(exit::NO_QUORUM);
    });
    assert_value(&cluster, "node1", "value");
    wait_for_record(&cluster, "node2", "another boot");
    // A restart of the process does not wait again.
    cluster.ctl(&["stop", "node2"]).expect(0);
    start_after_mount(&cluster, "node2", &booted);
    assert_value(&cluster, "node1", "value");
}

#[track_caller]
fn assert_nothing_is_called_lost(command: &str, output: &str) {
    for words in ["is lost", "was lost", "is gone", "--replace", "members replace"] {
        assert!(!output.contains(words), "{command} says {words:?}:\n{output}");
    }
}

/// Makes node2 wait for the stopped node3, by starting it with `start_waiting`.
fn check_commands_while_a_node_waits(start_waiting: impl Fn(&Cluster)) {
    let cluster = &Cluster::start();
    cluster.paxos("node1", "put key value").expect(0);
    for is_stopped_again in [false, true] {
        cluster.ctl(&["stop", "node2", "node3"]).expect(0);
        start_waiting(cluster);
        wait_for_reason(cluster, "node2", "waits to vote");
        wait_for_reason(cluster, "node1", "node2 cannot vote");
        let ready = cluster.paxos("node2", "health --ready").output();
        assert!(ready.contains("waits to vote"), "{ready}");
        let commands: &[&str] = if is_stopped_again {
            cluster.kill("node2");
            &["plan", "status"]
        } else {
            let plan = cluster.ctl(&["plan"]).output();
            assert!(plan.contains("node2 waits to vote: start node3"), "{plan}");
            &["plan", "plan -o json", "status", "status -o json", "check", "recover --lost node3"]
        };
        for command in commands {
            let output = cluster.ctl(&Vec::from_iter(command.split(' '))).output();
            assert_nothing_is_called_lost(command, &output);
        }
        assert_nothing_is_called_lost("deploy", &cluster.deploy().expect(0).output());
        assert_value(cluster, "node2", "value");
        cluster.wait_healthy();
    }
}

#[test]
fn no_command_calls_the_log_of_a_moved_node_lost() {
    let _permit = permit::ordinary();
    check_commands_while_a_node_waits(|cluster| {
        move_directory(cluster, "node2");
        cluster.start_node("node2");
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of a moved node"]
fn no_command_calls_the_log_of_a_booted_node_lost() {
    if !can_mount() {
        return skip(NEEDS_ROOT);
    }
    let _permit = permit::ordinary();
    check_commands_while_a_node_waits(|cluster| start_after_mount(cluster, "node2", HIDE_BOOT_ID));
}

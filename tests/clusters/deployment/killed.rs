//! Kills `paxos-ctl` in the middle of an operation, and then resumes the operation. The final state
//! must be the same whichever step was interrupted.
//!
//! `paxos-ctl` writes each step to its journal before starting it, so a kill triggered by that line
//! hits the start or the middle of the step. `KILL_POINTS=all` tests every step. By default every
//! sixth step is tested, with an offset that varies between runs.

use super::controller::{Controller, undeployed_cluster};
use super::next_release::{self, NEXT_VERSION, THIS_VERSION};
use crate::coordination::sh;
use crate::exit::{BAD_SETTINGS, NOT_FOUND};
use crate::permit;
use std::fs;
use std::path::Path;
use support::{CLUSTER, Cluster, NODES, poll_until};

/// The default distance between tested steps.
const STEP_DISTANCE: usize = 6;

/// An upper bound on the number of steps in any tested operation.
const STEPS_MAX: usize = 40;

/// Returns the steps at which to kill `paxos-ctl`.
fn kill_points(offset: usize) -> impl Iterator<Item = usize> {
    let is_all = std::env::var("KILL_POINTS").is_ok_and(|points| points == "all");
    let distance = if is_all { 1 } else { STEP_DISTANCE };
    (1 + offset % distance..STEPS_MAX).step_by(distance)
}

/// Returns a number that differs between runs of the tests.
fn varying_offset() -> usize {
    std::process::id() as usize
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_deployment_is_resumed_by_another_controller() {
    let _permit = permit::ordinary();
    let mut kills = 0;
    for step in kill_points(varying_offset()) {
        let cluster = undeployed_cluster();
        let mut ctl = Controller::new(&cluster);
        if !ctl.kill_at_step(&["deploy", "--yes"], step) {
            assert!(kills > 0, "the deployment finished before step {step}");
            break;
        }
        kills += 1;
        ctl.resume_elsewhere(step);
        ctl.assert_converged(THIS_VERSION);
        cluster.ssh("node1", "paxos put k v").expect(0);
        assert_eq!(cluster.ssh("node3", "paxos get k").expect(0).stdout(), "v\n");
    }
    println!("a deployment was killed at {kills} of its steps");
}

/// The first deployment ends by raising the cluster version to 9, the newest. Until then, the field
/// `raise_to` in the state file records that this step is pending.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn the_next_deployment_raises_the_version_if_the_first_was_killed() {
    let _permit = permit::ordinary();
    for next_command in ["deploy", "resume"] {
        let cluster = undeployed_cluster();
        let ctl = Controller::new(&cluster);
        let mut child = ctl.spawn(&["deploy", "--yes"]);
        // By this step, all nodes have been started.
        child.wait_for_step("wait for the nodes", || ctl.last_journal().contains("wait for "));
        child.0.kill().expect("the child can be killed");
        child.0.wait().expect("the child can be waited for");
        let state = || fs::read_to_string(ctl.keys.join("state.yaml")).unwrap();
        assert!(state().contains("raise_to: 9"), "before {next_command}: {}", state());

        ctl.run(&[next_command, "--yes"]).expect(0);
        ctl.update_ssh_config();
        for node in NODES {
            let status = cluster.status(node).expect("the node responds");
            assert_eq!(status["cluster_version"], 9, "after {next_command}");
        }
        assert!(!state().contains("raise_to"), "the raise is no longer pending");
        ctl.assert_converged(THIS_VERSION);
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_upgrade_is_resumed_and_rolled_back() {
    const UPGRADE_STEPS: usize = 4;
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let mut ctl = Controller::new(&cluster);
    let binary = next_release::binary(&cluster);
    let mut kills = 0;
    for step in kill_points(varying_offset() % UPGRADE_STEPS) {
        if !ctl.kill_at_step(&["upgrade", "--binary", binary.to_str().unwrap(), "--yes"], step) {
            break;
        }
        kills += 1;
        ctl.resume_elsewhere(step);
        ctl.assert_converged(NEXT_VERSION);
        ctl.run(&["rollback", "--yes"]).expect(0);
        ctl.assert_converged(THIS_VERSION);
    }
    assert!(kills > 0, "the upgrade finished before the first kill point");
    println!("an upgrade was killed at {kills} of its steps");
}

/// The restore is killed while it waits for a leader, and is resumed before there is one.
#[test]
fn a_restore_that_is_resumed_before_an_election_writes_its_revocations_to_the_log() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    cluster.keys(&["issue", "departed-user", "--role", "write"]).expect(0);
    cluster.keys(&["revoke", "departed-user"]).expect(0);
    let backup = cluster.path("backup");
    let backup = backup.to_str().unwrap();
    ctl.run(&["backup", backup]).expect(0);
    sh(&cluster, "mkdir -m 700 cas && cp -p keys/root keys/*-authority cas").expect(0);
    ctl.run(&["destroy", "--confirm", CLUSTER]).expect(0);
    sh(&cluster, "rm -rf keys && mv cas keys").expect(0);
    let slow_election = "  vars:\n    paxos_settings: {election_timeout: {min: 3s}}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", slow_election));

    let restore = ctl.spawn(&["restore", backup, "--yes"]);
    poll_until("the restore waits", || {
        ctl.last_journal().contains("to reach a leader").then_some(())
    });
    drop(restore);
    ctl.run(&["resume", "--yes"]).expect(0);
    sh(&cluster, "paxos snapshot save > second && grep -q 'name departed-user' second").expect(0);
}

/// The test kills the current `paxos-ctl`, and replaces its journal with the one that release 0.7.0
/// left when it was killed at the same step.
#[test]
fn a_killed_deployment_of_release_0_7_is_resumed() {
    const JOURNAL: &str =
        include_str!("../../library/release_0_7/keys/runs/20270109T115230.426090Z.jsonl");
    const INSTALL_NODE2: usize = 7;
    let _permit = permit::ordinary();
    let cluster = undeployed_cluster();
    let ctl = Controller::new(&cluster);
    assert!(ctl.kill_at_step(&["deploy", "--yes"], INSTALL_NODE2), "the deployment finished");
    fs::write(ctl.journals().pop().unwrap(), JOURNAL).unwrap();
    ctl.run(&["resume", "--yes"]).expect(0);
    ctl.assert_converged(THIS_VERSION);
}

/// Release 0.7.0 wrote the stored journal. It had restarted node2, and was killed at node3.
#[test]
fn a_killed_restart_of_release_0_7_is_resumed() {
    const JOURNAL: &str =
        include_str!("../../library/release_0_7/keys/runs/20270109T115237.354048Z.jsonl");
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let pid = cluster.pid("node2");
    // The copy replaces the deployment's journal, so it is the newest run whatever the date is.
    fs::write(ctl.journals().pop().unwrap(), JOURNAL).unwrap();
    let resumed = ctl.run(&["resume", "--yes", "-o", "json"]).expect(0);
    let mut restarted: Vec<String> =
        serde_json::from_value(resumed.json()["restarted"].clone()).unwrap();
    restarted.sort();
    assert_eq!(restarted, ["node1", "node3"]);
    assert_eq!(cluster.pid("node2"), pid);
}

#[test]
fn a_killed_restart_is_resumed_without_restarting_a_node_twice() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let pids = || NODES.map(|node| cluster.pid(node));
    let before = pids();
    // There is one step per node, so this kill hits the restart of the last node.
    assert!(ctl.kill_at_step(&["restart"], 3), "the restart finished");
    let at_kill = pids();
    assert_eq!(ctl.count_events("done"), 2);
    ctl.run(&["resume", "--yes"]).expect(0);
    ctl.assert_converged(THIS_VERSION);
    let after = pids();
    let unchanged = (0..NODES.len()).filter(|node| after[*node] == at_kill[*node]);
    assert_eq!(unchanged.count(), 2, "{before:?} {at_kill:?} {after:?}");
    for (before, after) in before.iter().zip(&after) {
        assert_ne!(before, after);
    }

    // Remove the "end" event to simulate a kill after the last step, which leaves nothing to do.
    let journal = ctl.last_journal();
    let end = journal.lines().position(|line| line.contains("\"event\":\"end\"")).unwrap();
    let kept: Vec<&str> = journal.lines().take(end).collect();
    fs::write(ctl.journals().pop().unwrap(), format!("{}\n", kept.join("\n"))).unwrap();
    ctl.run(&["resume", "--yes"]).expect(0);
    assert_eq!(pids(), after);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_rotation_of_the_peer_ca_is_resumed_and_leaves_one_ca() {
    let _permit = permit::ordinary();
    kill_and_resume_rotations("peer", "peer-authority");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_rotation_of_the_root_key_is_resumed_and_leaves_one_key() {
    let _permit = permit::ordinary();
    kill_and_resume_rotations("root", "root");
}

/// Rotates the key of `authority`, which is stored in files named `file_stem` plus an extension.
fn kill_and_resume_rotations(authority: &str, file_stem: &str) {
    let cluster = Cluster::start();
    let mut ctl = Controller::new(&cluster);
    let mut kills = 0;
    let public_key = |keys: &Path| fs::read(keys.join(format!("{file_stem}.pub"))).unwrap();
    for step in kill_points(varying_offset()) {
        let old_key = public_key(&ctl.keys);
        if !ctl.kill_at_step(&["keys", "rotate", "--ca", authority], step) {
            break;
        }
        kills += 1;
        ctl.resume_elsewhere(step);
        ctl.assert_converged(THIS_VERSION);
        assert_ne!(public_key(&ctl.keys), old_key, "killed at step {step}");
        let bundle = fs::read_to_string(ctl.keys.join("bundle")).unwrap();
        let trusted_keys = bundle.matches(&format!("authority {authority} ")).count();
        assert_eq!(trusted_keys, 1, "killed at step {step}");
        assert!(!ctl.keys.join(format!("{file_stem}.new")).exists(), "killed at step {step}");
        // No unfinished rotation is left to roll back.
        ctl.run(&["keys", "rollback"]).expect(NOT_FOUND);
    }
    assert!(kills > 0, "the rotation finished before the first kill point");
    println!("a rotation of {authority} was killed at {kills} of its steps");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_rotation_of_a_node_key_is_resumed_and_leaves_one_key() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let mut ctl = Controller::new(&cluster);
    let mut kills = 0;
    let key_file = |name: &str| cluster.directory("node2").join("keys").join(name);
    for step in kill_points(varying_offset()) {
        let old_key = fs::read(key_file("node_key.pub")).unwrap();
        if !ctl.kill_at_step(&["keys", "rotate", "--node", "node2"], step) {
            break;
        }
        kills += 1;
        // The node must be able to restart at any step of the key rotation.
        cluster.kill("node2");
        cluster.start_node("node2");
        ctl.resume_elsewhere(step);
        ctl.assert_converged(THIS_VERSION);
        assert_ne!(fs::read(key_file("node_key.pub")).unwrap(), old_key, "killed at step {step}");
        assert!(!key_file("node_key.new").exists(), "killed at step {step}");
        assert!(!ctl.keys.join("nodes/node2/replaced.pub").exists(), "killed at step {step}");
    }
    assert!(kills > 0, "the rotation finished before the first kill point");
    println!("a rotation of a node's key was killed at {kills} of its steps");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_recovery_is_resumed_from_the_same_log() {
    let _permit = permit::ordinary();
    let recover = ["recover", "--lost", "node2,node3", "--from", "node1", "--confirm", CLUSTER];
    let mut kills = 0;
    for step in kill_points(varying_offset()) {
        let cluster = Cluster::start();
        cluster.ssh("node2", "paxos put k before").expect(0);
        cluster.destroy_node("node2");
        cluster.destroy_node("node3");
        let mut ctl = Controller::new(&cluster);
        if !ctl.kill_at_step(&recover, step) {
            assert!(kills > 0, "the recovery finished before step {step}");
            break;
        }
        kills += 1;
        ctl.resume_elsewhere(step);
        ctl.update_ssh_config();
        assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");
        cluster.ssh("node1", "paxos put k after").expect(0);
        let status = cluster.status("node1").expect("the node responds");
        assert_eq!(status["members"].as_array().map(Vec::len), Some(1), "{status}");
        let repeated = ctl.run(&recover).expect(BAD_SETTINGS).output();
        assert!(repeated.contains("no recovery is needed"), "{repeated}");
    }
    println!("a recovery was killed at {kills} of its steps");
}

#[test]
fn a_recovery_that_was_killed_after_its_last_step_is_resumed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.destroy_node("node2");
    cluster.destroy_node("node3");
    let ctl = Controller::new(&cluster);
    let recover = ["recover", "--lost", "node2,node3", "--from", "node1", "--confirm", CLUSTER];
    ctl.run(&recover).expect(0);
    // The last line of a journal records the end of its run.
    let journal = ctl.last_journal();
    let (unfinished, _) = journal.trim_end().rsplit_once('\n').unwrap();
    fs::write(ctl.journals().pop().unwrap(), format!("{unfinished}\n")).unwrap();

    let resumed = ctl.run(&["resume", "--yes"]).expect(0).stdout();
    assert_eq!(resumed, "the recovery was already complete\n");
    let again = ctl.run(&["resume", "--yes"]).output();
    assert!(again.contains("nothing to resume"), "{again}");
}

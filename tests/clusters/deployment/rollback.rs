//! Tests `paxos-ctl rollback`, which reinstalls the binary that the nodes ran before an upgrade.
//!
//! A rollback is possible until the cluster version is raised to one that the previous binary does
//! not support. Here that is version 10, which only the simulated [`next_release`] supports.

use super::controller::Controller;
use super::next_release::{self, NEXT_VERSION, THIS_VERSION};
use crate::exit::{BAD_SETTINGS, NO_QUORUM, NOT_FOUND, USAGE};
use crate::permit;
use std::fs;
use std::process::Command;
use support::{Cluster, NODES, free_port, poll_until, run};

const ROLLBACK: &[&str] = &["rollback", "--yes"];
const RAISE_VERSION: &[&str] = &["upgrade", "--raise", "--yes"];

#[test]
fn rollback_is_possible_until_the_version_is_raised() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let binary = next_release::binary(&cluster);
    inapplicable_commands_are_explained(&ctl);

    cluster.ssh("node2", "paxos put k before").expect(0);
    let upgrade = ["upgrade", "--binary", binary.to_str().unwrap(), "--yes"];
    ctl.run(&upgrade).expect(0);
    ctl.run(ROLLBACK).expect(0);
    ctl.assert_converged(THIS_VERSION);

    ctl.run(&upgrade).expect(0);
    ctl.run(RAISE_VERSION).expect(0);
    for node in NODES {
        poll_until("the version is raised", || {
            cluster.status(node).filter(|status| status["cluster_version"] == 10)
        });
    }
    let output = ctl.run(ROLLBACK).expect(BAD_SETTINGS).output();
    assert!(output.contains("rollback is no longer possible"), "{output}");
    assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");

    // The old binary also refuses to run if it is started by hand.
    ctl.run(&["stop", "node3"]).expect(0);
    let mut old_node = Command::new(env!("CARGO_BIN_EXE_paxos"));
    old_node.arg("node").arg("--config").arg(cluster.directory("node3").join("config.yaml"));
    let output = run(&mut old_node, b"").expect(BAD_SETTINGS).output();
    assert!(output.contains("the cluster is at version 10"), "{output}");
    ctl.run(&["deploy", "--yes"]).expect(0);
    ctl.assert_converged(NEXT_VERSION);
}

/// A new cluster has no version to raise and no binary to roll back to. An upgrade needs a valid
/// binary.
fn inapplicable_commands_are_explained(ctl: &Controller) {
    let output = ctl.run(RAISE_VERSION).expect(0).output();
    assert!(output.contains("newest that its nodes support"), "{output}");
    let output = ctl.run(ROLLBACK).expect(NOT_FOUND).output();
    assert!(output.contains("no previous binary is recorded"), "{output}");
    let upgrade = ctl.run(&["upgrade", "--binary", "/bin/true", "--yes"]);
    assert!(upgrade.expect(BAD_SETTINGS).output().contains("is not a paxos binary"));
}

/// Waits until no node is stopping or starting. A killed controller may leave a node in that state,
/// during which the next controller refuses to stop another node.
fn wait_until_nodes_are_stable(cluster: &Cluster) {
    for node in NODES {
        let has_leader = || cluster.status(node).is_some_and(|status| status["leader"].is_string());
        poll_until(&format!("{node} is down or has a leader"), || {
            (cluster.pid(node).is_none() || has_leader()).then_some(())
        });
    }
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of upgrades"]
fn a_repeated_rollback_finishes_and_never_upgrades() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let binary = next_release::binary(&cluster);
    let upgrade = ["upgrade", "--binary", binary.to_str().unwrap(), "--yes"];
    ctl.run(&upgrade).expect(0);
    assert!(ctl.kill_at_step(ROLLBACK, 3), "the rollback finished before step 3");
    wait_until_nodes_are_stable(&cluster);
    // The first repetition completes the rollback, and the second must not undo it.
    for _ in 0..2 {
        ctl.run(ROLLBACK).expect(0);
        ctl.assert_converged(THIS_VERSION);
    }
    // A later upgrade can be rolled back too, even before it has finished.
    assert!(ctl.kill_at_step(&upgrade, 3), "the upgrade finished before step 3");
    wait_until_nodes_are_stable(&cluster);
    ctl.run(ROLLBACK).expect(0);
    ctl.assert_converged(THIS_VERSION);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of upgrades"]
fn with_all_nodes_down_rollback_reads_the_version_from_the_disks() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let binary = next_release::binary(&cluster);
    let upgrade = ["upgrade", "--binary", binary.to_str().unwrap(), "--yes"];
    let rename_on_two_nodes = |from, to| {
        for directory in ["node1", "node2"].map(|node| cluster.directory(node)) {
            fs::rename(directory.join(from), directory.join(to)).unwrap();
        }
    };
    cluster.ssh("node1", "paxos put k before").expect(0);
    cluster.ctl(&upgrade).expect(0);
    NODES.iter().for_each(|node| cluster.kill(node));
    // A single log cannot prove that the cluster version was never raised.
    rename_on_two_nodes("log", "hidden");
    assert!(cluster.ctl(ROLLBACK).expect(NO_QUORUM).output().contains("too few disks"));
    rename_on_two_nodes("hidden", "log");
    cluster.ctl(ROLLBACK).expect(0);
    Controller::new(&cluster).assert_converged(THIS_VERSION);
    assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");

    // Raise the cluster version directly, so that the controller has no record of it.
    cluster.ctl(&upgrade).expect(0);
    cluster.ssh("node1", "paxos version raise 10").expect(0);
    NODES.iter().for_each(|node| cluster.kill(node));
    let output = cluster.ctl(ROLLBACK).expect(BAD_SETTINGS).output();
    assert!(output.contains("rollback is no longer possible"), "{output}");
}

/// A deployment never replaces a binary, so `resume` must not fall back to one.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of upgrades"]
fn resume_finishes_a_rollback_that_reached_only_some_hosts() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let ctl = Controller::new(&cluster);
    let binary = next_release::binary(&cluster);
    ctl.run(&["upgrade", "--binary", binary.to_str().unwrap(), "--yes"]).expect(0);
    assert!(ctl.kill_at_step(ROLLBACK, 1), "the rollback finished before step 1");
    wait_until_nodes_are_stable(&cluster);
    ctl.run(&["resume", "--yes"]).expect(0);
    ctl.assert_converged(THIS_VERSION);
}

/// Without `--binary`, `upgrade` installs the controller's own binary. A deployment never does.
#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of upgrades"]
fn a_newer_controller_upgrades_only_on_request_and_can_roll_back() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let binary = next_release::binary(&cluster);
    // Copy with `install`. If this process wrote the file, another test's child could inherit
    // the open descriptor, which would prevent execution.
    let program = cluster.path("paxos-ctl");
    run(Command::new("install").args(["-m", "755"]).arg(&binary).arg(&program), b"").expect(0);
    let newer = Controller::with_program(&cluster, &program);
    let mut colleague = Controller::with_program(&cluster, &program);
    colleague.keys = cluster.path("colleague");
    run(Command::new("cp").arg("-a").arg(&newer.keys).arg(&colleague.keys), b"").expect(0);
    let version = |node| cluster.status(node).expect("the node responds")["version"].clone();

    let output = newer.run(&["deploy", "--yes"]).expect(0).output();
    assert!(output.contains(&format!("release {NEXT_VERSION} is available")), "{output}");
    assert_eq!(NODES.map(version), [THIS_VERSION; 3]);

    // Without `--yes` or a terminal for confirmation, the command only shows its plan.
    let output = newer.run(&["upgrade"]).expect(USAGE).stdout();
    assert!(output.contains(&format!("from {THIS_VERSION} to {NEXT_VERSION}-")), "{output}");
    assert!(!newer.keys.join("programs").exists(), "showing a plan stored a binary");
    newer.run(&["upgrade", "--yes"]).expect(0);
    assert_eq!(NODES.map(version), [NEXT_VERSION; 3]);

    // Neither a second rollback nor a deployment from any copy undoes the rollback.
    let deploy = &["deploy", "--yes"][..];
    for (ctl, args) in
        [(&newer, ROLLBACK), (&newer, ROLLBACK), (&newer, deploy), (&colleague, deploy)]
    {
        ctl.run(args).expect(0);
        Controller::new(&cluster).assert_converged(THIS_VERSION);
    }

    // A new host gets the binary of the other nodes, which only one copy has.
    let node = format!("    node4: {{paxos_id: 4, paxos_port: {}}}\n", free_port());
    cluster.edit_inventory(|text| format!("{text}{node}"));
    let output = colleague.run(deploy).expect(BAD_SETTINGS).output();
    assert!(output.contains(&format!("most nodes run {THIS_VERSION}")), "{output}");
    newer.run(deploy).expect(0);
    newer.update_ssh_config();
    assert_eq!(version("node4"), THIS_VERSION);
}

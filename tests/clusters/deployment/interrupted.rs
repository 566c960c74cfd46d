//! Kills `paxos-ctl` (the controller) in the middle of an operation, and resumes from a copy of its
//! keys directory. The final state must be the same whichever step was interrupted.
//!
//! The controller writes each step to its journal before starting it, so a kill triggered by that
//! line hits the start or the middle of the step. `KILL_POINTS=all` tests every step. By default
//! every sixth step is tested, with an offset that varies between runs.

use crate::permit;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::fs;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::time_limits;
use support::{CLUSTER, ChildGuard, Cluster, CommandOutput, NODES, poll_until, run};

/// The default distance between tested steps.
const EVERY: usize = 6;

/// An upper bound on the number of steps in any tested operation.
const STEPS_MAX: usize = 40;

/// The version string embedded in this build, and its replacement in the simulated next version.
const MARKS: [&str; 2] = [
    concat!("version=", env!("CARGO_PKG_VERSION"), " cluster-versions=1-7;"),
    "version=0.9.9 cluster-versions=1-8;",
];

fn write_inventory(cluster: &Cluster) {
    let ports: Vec<u16> = NODES.iter().map(|_| support::free_port()).collect();
    let nodes = NODES.map(|node| (node, support::ALL_ROLES));
    let text = support::inventory(&nodes, &ports, support::Quorums::Majority);
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
}

/// Counts the events of this kind in the newest journal.
fn lines(keys: &Path, kind: &str) -> usize {
    let runs = fs::read_dir(keys.join("runs")).into_iter().flatten().flatten();
    let Some(last) = runs.map(|run| run.path()).max() else { return 0 };
    let text = fs::read_to_string(last).unwrap_or_default();
    text.lines().filter(|line| line.contains(&format!("\"event\":\"{kind}\""))).count()
}

fn runs(keys: &Path) -> usize {
    fs::read_dir(keys.join("runs")).into_iter().flatten().count()
}

/// Runs `paxos-ctl WORDS` and kills it when its journal has `step` steps. Returns false if the
/// command finished first.
fn kill_at(cluster: &Cluster, keys: &Path, words: &[&str], step: usize) -> bool {
    let before = runs(keys);
    let mut command = ctl(cluster, keys, words);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = ChildGuard(command.spawn().expect("the program is built"));
    support::poll_within(
        support::COMMAND_TIMEOUT,
        "the controller comes to its step, or its end",
        || {
            if runs(keys) > before && lines(keys, "step") >= step {
                child.0.kill().expect("it is our child");
                let killed = child.0.wait().expect("it is our child").code().is_none();
                // The controller may have finished its work just before the kill.
                return Some(killed && lines(keys, "end") == 0);
            }
            child.0.try_wait().expect("it is our child").map(|_| false)
        },
    )
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn the_next_deployment_raises_the_version_if_the_first_was_killed() {
    let _permit = permit::ordinary();
    for (turn, next) in ["deploy", "resume"].into_iter().enumerate() {
        let cluster = Cluster::undeployed(NODES.to_vec());
        write_inventory(&cluster);
        let keys = cluster.path("keys");
        let journal = || {
            let runs = fs::read_dir(keys.join("runs")).into_iter().flatten().flatten();
            runs.filter_map(|run| fs::read_to_string(run.path()).ok()).collect::<String>()
        };
        let mut command = ctl(&cluster, &keys, &["deploy", "--yes"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = ChildGuard(command.spawn().expect("the program is built"));
        // The last node was started by then.
        child.wait_for_step("wait for the nodes", || journal().contains("wait for "));
        child.0.kill().expect("it is our child");
        child.0.wait().expect("it is our child");
        let state = || fs::read_to_string(keys.join("state.yaml")).unwrap();
        assert!(state().contains("raise_to: 7"), "turn {turn}: {}", state());
        ctl_now(&cluster, &keys, &[next, "--yes"]).expect(0);
        log_in_with(&cluster, &keys);
        for node in NODES {
            let status = cluster.status(node).expect("it answers");
            assert_eq!(status["cluster_version"], 7, "{next}");
        }
        assert!(!state().contains("raise_to"), "older programs refuse what they do not know");
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    }
}

/// `paxos-ctl -i INVENTORY --keys-dir KEYS WORDS…`.
fn ctl(cluster: &Cluster, keys: &Path, words: &[&str]) -> Command {
    ctl_by(support::paxos_ctl(), cluster, keys, words)
}

/// Like `ctl`, but uses another `paxos-ctl` binary.
fn ctl_by(program: &Path, cluster: &Cluster, keys: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.env_remove("PAXOS_INVENTORY").env_remove("PAXOS_KEYS_DIR");
    command.env("XDG_STATE_HOME", cluster.path("state"));
    command.arg("-i").arg(cluster.path("inventory.yaml"));
    command.arg("--keys-dir").arg(keys).args(words);
    command
}

#[track_caller]
fn ctl_now(cluster: &Cluster, keys: &Path, words: &[&str]) -> CommandOutput {
    run(&mut ctl(cluster, keys, words), b"")
}

/// Moves the keys directory to a new path, as if another controller had taken over.
fn elsewhere(cluster: &Cluster, keys: &Path, turn: usize) -> PathBuf {
    let other = cluster.path(&format!("keys-{turn}"));
    let mut copy = Command::new("cp");
    run(copy.arg("-a").arg(keys).arg(&other), b"").expect(0);
    fs::remove_dir_all(keys).unwrap();
    other
}

/// Asserts that the cluster is healthy, runs `version`, and has an empty plan.
#[track_caller]
fn is_settled(cluster: &Cluster, keys: &Path, version: &str) {
    let plan = ctl_now(cluster, keys, &["plan"]);
    assert_eq!(plan.code(), 0, "{}", plan.output());
    poll_until("all of it is healthy", || {
        (ctl_now(cluster, keys, &["status"]).code() == 0).then_some(())
    });
    log_in_with(cluster, keys);
    for node in NODES {
        let status = cluster.status(node).expect("it answers");
        assert_eq!((&status["version"], &status["cluster"]), (&version.into(), &CLUSTER.into()));
        assert_eq!(status["chosen_slot"].as_u64().map(|slot| slot > 0), Some(true));
    }
}

/// From now on `ssh` uses these keys.
fn log_in_with(cluster: &Cluster, keys: &Path) {
    let config = ctl_now(cluster, keys, &["ssh-config"]).expect(0);
    fs::write(cluster.ssh_config(), &config.stdout).unwrap();
}

/// Returns the steps at which to kill the controller.
fn points(first: usize) -> impl Iterator<Item = usize> {
    let every = match std::env::var("KILL_POINTS") {
        Ok(all) if all == "all" => 1,
        _ => EVERY,
    };
    let first = if every == 1 { 1 } else { 1 + first % EVERY };
    (first..STEPS_MAX).step_by(every)
}

/// A different number in each run of the tests.
fn whichever() -> usize {
    std::process::id() as usize
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_deployment_that_was_killed_is_resumed_by_another_controller() {
    let _permit = permit::ordinary();
    let mut killed = 0;
    for step in points(whichever()) {
        let cluster = Cluster::undeployed(NODES.to_vec());
        write_inventory(&cluster);
        let keys = cluster.path("keys");
        if !kill_at(&cluster, &keys, &["deploy", "--yes"], step) {
            assert!(killed > 0, "it ended before its step {step}");
            break;
        }
        killed += 1;
        let keys = elsewhere(&cluster, &keys, step);
        let resumed = ctl_now(&cluster, &keys, &["resume", "--yes"]);
        assert_eq!(resumed.code(), 0, "killed at step {step}: {}", resumed.output());
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
        cluster.ssh("node1", "paxos put k v").expect(0);
        assert_eq!(cluster.ssh("node3", "paxos get k").expect(0).stdout(), "v\n");
    }
    println!("a deployment was killed at {killed} of its steps");
}

/// A journal written by the first release, whose `deploy` was killed while installing node 2.
const FIRST_DEPLOYMENT: &str = include_str!("first_release/deployment.jsonl");

/// A journal written by the first release, whose `restart` was killed at the second node.
const FIRST_RESTART: &str = include_str!("first_release/restart.jsonl");

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn interrupted_runs_of_the_first_release_are_resumed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(NODES.to_vec());
    write_inventory(&cluster);
    let keys = cluster.path("keys");
    let installs_second = 7;
    assert!(kill_at(&cluster, &keys, &["deploy", "--yes"], installs_second), "it went on");
    let path = keys.join("state.yaml");
    let state = fs::read_to_string(&path).unwrap();
    let lines = state.lines().filter(|line| !line.starts_with("raise_to"));
    let old: String = lines.map(|line| format!("{line}\n")).collect();
    let keys_of = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| line.starts_with(|c: char| c.is_alphabetic()));
        lines.filter_map(|line| Some(line.split_once(':')?.0.to_owned())).collect()
    };
    let known = ["version", "cluster", "cluster_id", "window", "phase1", "phase2", "nodes"];
    assert_eq!(keys_of(&old), known, "the first release refuses any other");
    fs::write(&path, &old).unwrap();
    fs::remove_dir_all(keys.join("runs")).unwrap();
    fs::create_dir(keys.join("runs")).unwrap();
    let note = |run: &str, text: &str| fs::write(keys.join(format!("runs/{run}.jsonl")), text);
    note("20261201T080000.000001Z", FIRST_DEPLOYMENT).unwrap();

    ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    let formed = |text: &str| -> Vec<String> {
        text.lines().filter(|line| line.contains("generation")).map(str::to_owned).collect()
    };
    assert_eq!(formed(&fs::read_to_string(&path).unwrap()), formed(&old), "it was formed once");

    let run = "20261201T090000.000001Z";
    note(run, FIRST_RESTART).unwrap();
    let resumed = ctl_now(&cluster, &keys, &["resume", run, "--yes", "-o", "json"]).expect(0);
    let mut restarted: Vec<String> =
        serde_json::from_value(resumed.json()["restarted"].clone()).unwrap();
    restarted.sort();
    assert_eq!(restarted, ["node2", "node3"]);
}

/// Patches a copy of the binary to look like a newer release with one more cluster version.
pub fn second_version(cluster: &Cluster) -> PathBuf {
    let mut program = fs::read(support::paxos_ctl()).unwrap();
    let [ours, theirs] = MARKS.map(str::as_bytes);
    assert_eq!(ours.len(), theirs.len(), "one takes the other's place");
    let mut places: Vec<usize> = memchr::memmem::find_iter(&program, ours).collect();
    assert_eq!(places.len(), 1, "the program says once what it is");
    let place = places.remove(0);
    program[place..place + theirs.len()].copy_from_slice(theirs);
    let path = cluster.path("second");
    fs::write(&path, program).unwrap();
    path
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_killed_upgrade_is_resumed_and_rolled_back() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let mut keys = cluster.path("keys");
    let second = second_version(&cluster);
    let binary = second.to_str().unwrap();
    let mut killed = 0;
    // An upgrade of three nodes has four steps.
    for step in points(whichever() % 4) {
        if !kill_at(&cluster, &keys, &["upgrade", "--binary", binary, "--yes"], step) {
            break;
        }
        killed += 1;
        keys = elsewhere(&cluster, &keys, step);
        let resumed = ctl_now(&cluster, &keys, &["resume", "--yes"]);
        assert_eq!(resumed.code(), 0, "killed at step {step}: {}", resumed.output());
        is_settled(&cluster, &keys, "0.9.9");
        ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(0);
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    }
    assert!(killed > 0, "an upgrade has more steps");
    println!("an upgrade was killed at {killed} of its steps");
}

/// Waits until no node is stopping or starting. A killed controller may leave a node in that state,
/// during which the next controller refuses to stop another node.
fn wait_until_nodes_rest(cluster: &Cluster) {
    for node in NODES {
        let has_leader = || cluster.status(node).is_some_and(|status| status["leader"].is_string());
        poll_until(&format!("{node} is down or takes part"), || {
            (cluster.pid(node).is_none() || has_leader()).then_some(())
        });
    }
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of upgrades"]
fn a_repeated_rollback_finishes_and_never_upgrades() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let second = second_version(&cluster);
    let upgrade = ["upgrade", "--binary", second.to_str().unwrap(), "--yes"];
    ctl_now(&cluster, &keys, &upgrade).expect(0);
    assert!(kill_at(&cluster, &keys, &["rollback", "--yes"], 3), "a rollback has more steps");
    wait_until_nodes_rest(&cluster);
    for _twice in 0..2 {
        ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(0);
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    }
    // A later upgrade can be rolled back too, even before it has finished.
    assert!(kill_at(&cluster, &keys, &upgrade, 3), "an upgrade has more steps");
    wait_until_nodes_rest(&cluster);
    ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
}

#[test]
fn a_restart_that_was_killed_is_resumed_where_it_was() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let pids = || NODES.map(|node| cluster.pid(node));
    let before = pids();
    assert!(kill_at(&cluster, &keys, &["restart"], 3), "there are three nodes");
    // The third node may already have been restarted.
    let then = pids();
    assert!(lines(&keys, "done") == 2);
    ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    let after = pids();
    let stayed = (0..NODES.len()).filter(|node| after[*node] == then[*node]);
    assert_eq!(stayed.count(), 2, "{before:?} {then:?} {after:?}");
    for (before, after) in before.iter().zip(&after) {
        assert_ne!(before, after);
    }
    // Simulate a kill after the last step, which leaves nothing to resume.
    let mut runs: Vec<PathBuf> =
        fs::read_dir(keys.join("runs")).unwrap().map(|run| run.unwrap().path()).collect();
    runs.sort();
    let last = runs.pop().unwrap();
    let text = fs::read_to_string(&last).unwrap();
    let end = text.lines().position(|line| line.contains("\"event\":\"end\"")).unwrap();
    let kept: Vec<&str> = text.lines().take(end).collect();
    fs::write(&last, format!("{}\n", kept.join("\n"))).unwrap();
    ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    assert_eq!(pids(), after);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_rotation_that_was_killed_is_resumed_and_ends_with_one_ca() {
    let _permit = permit::ordinary();
    rotations_are_resumed("peer", "peer-authority");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_rotation_of_the_root_key_that_was_killed_is_resumed_and_ends_with_one_key() {
    let _permit = permit::ordinary();
    rotations_are_resumed("root", "root");
}

/// `file` is the name of the key's files.
fn rotations_are_resumed(role: &str, file: &str) {
    let cluster = Cluster::start();
    let mut keys = cluster.path("keys");
    let mut killed = 0;
    let ca = |keys: &Path| fs::read(keys.join(format!("{file}.pub"))).unwrap();
    for step in points(whichever()) {
        let before = ca(&keys);
        if !kill_at(&cluster, &keys, &["keys", "rotate", "--authority", role], step) {
            break;
        }
        killed += 1;
        keys = elsewhere(&cluster, &keys, step);
        let resumed = ctl_now(&cluster, &keys, &["resume", "--yes"]);
        assert_eq!(resumed.code(), 0, "killed at step {step}: {}", resumed.output());
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
        assert_ne!(ca(&keys), before, "killed at step {step}");
        let bundle = fs::read_to_string(keys.join("bundle")).unwrap();
        let named = bundle.matches(&format!("authority {role} ")).count();
        assert_eq!(named, 1, "killed at step {step}");
        assert!(!keys.join(format!("{file}.new")).exists(), "killed at step {step}");
        let nothing = ctl_now(&cluster, &keys, &["keys", "rollback"]);
        assert_eq!(nothing.code(), 3, "{}", nothing.output());
    }
    assert!(killed > 0, "a rotation has more steps");
    println!("a rotation of {role} was killed at {killed} of its steps");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_recovery_that_was_killed_is_resumed_from_the_same_log() {
    let _permit = permit::ordinary();
    let words = ["recover", "--lost", "node2,node3", "--from", "node1", "--confirm", CLUSTER];
    let mut killed = 0;
    for step in points(whichever()) {
        let cluster = Cluster::start();
        cluster.ssh("node2", "paxos put k before").expect(0);
        for node in ["node2", "node3"] {
            cluster.kill(node);
            fs::remove_dir_all(cluster.directory(node)).unwrap();
        }
        let keys = cluster.path("keys");
        if !kill_at(&cluster, &keys, &words, step) {
            assert!(killed > 0, "it ended before its step {step}");
            break;
        }
        killed += 1;
        let keys = elsewhere(&cluster, &keys, step);
        let resumed = ctl_now(&cluster, &keys, &["resume", "--yes"]);
        assert_eq!(resumed.code(), 0, "killed at step {step}: {}", resumed.output());
        log_in_with(&cluster, &keys);
        assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");
        cluster.ssh("node1", "paxos put k after").expect(0);
        let status = cluster.status("node1").expect("it answers");
        assert_eq!(status["members"].as_array().map(Vec::len), Some(1), "{status}");
        let over = ctl_now(&cluster, &keys, &words).expect(78);
        assert!(over.output().contains("no recovery is needed"), "{}", over.output());
    }
    println!("a recovery was killed at {killed} of its steps");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_node_whose_key_was_being_replaced_ends_with_one() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let mut keys = cluster.path("keys");
    let mut killed = 0;
    let there = |name: &str| cluster.directory("node2").join("keys").join(name);
    for step in points(whichever()) {
        let before = fs::read(there("node_key.pub")).unwrap();
        if !kill_at(&cluster, &keys, &["keys", "rotate", "--node", "node2"], step) {
            break;
        }
        killed += 1;
        // The node must be able to restart at any step of the key rotation.
        cluster.kill("node2");
        cluster.start_node("node2");
        keys = elsewhere(&cluster, &keys, step);
        let resumed = ctl_now(&cluster, &keys, &["resume", "--yes"]);
        assert_eq!(resumed.code(), 0, "killed at step {step}: {}", resumed.output());
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
        assert_ne!(fs::read(there("node_key.pub")).unwrap(), before, "killed at step {step}");
        assert!(!there("node_key.new").exists(), "killed at step {step}");
        assert!(!keys.join("nodes/node2/replaced.pub").exists(), "killed at step {step}");
    }
    assert!(killed > 0, "it has more steps");
    println!("a node's key was being replaced and the controller killed at {killed} of its steps");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn with_all_nodes_down_rollback_reads_the_version_from_the_disks() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let second = second_version(&cluster);
    let upgrade = ["upgrade", "--binary", second.to_str().unwrap(), "--yes"];
    let roll_back = |exit| cluster.ctl(&["rollback", "--yes"]).expect(exit).output();
    let rename = |from, to| {
        for directory in ["node1", "node2"].map(|node| cluster.directory(node)) {
            fs::rename(directory.join(from), directory.join(to)).unwrap();
        }
    };
    cluster.ssh("node1", "paxos put k before").expect(0);
    cluster.ctl(&upgrade).expect(0);
    NODES.iter().for_each(|node| cluster.kill(node));
    rename("log", "hidden");
    assert!(roll_back(69).contains("too few disks"));
    rename("hidden", "log");
    roll_back(0);
    is_settled(&cluster, &cluster.path("keys"), env!("CARGO_PKG_VERSION"));
    assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");

    // Raise the cluster version directly, so that the controller has no record of it.
    cluster.ctl(&upgrade).expect(0);
    cluster.ssh("node1", "paxos version raise 8").expect(0);
    NODES.iter().for_each(|node| cluster.kill(node));
    assert!(roll_back(78).contains("rollback is no longer possible"));
}

#[test]
fn rollback_is_possible_until_the_version_is_raised() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let second = second_version(&cluster);
    let raise = ["upgrade", "--raise", "--yes"];
    let early = ctl_now(&cluster, &keys, &raise).expect(0);
    assert!(early.output().contains("newest that its nodes support"), "{}", early.output());
    let nothing = ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(3);
    assert!(nothing.output().contains("no previous binary is recorded"), "{}", nothing.output());
    let no_program = ctl_now(&cluster, &keys, &["upgrade", "--binary", "/bin/true", "--yes"]);
    assert!(no_program.expect(78).output().contains("is not a paxos binary"));
    cluster.ssh("node2", "paxos put k before").expect(0);
    let upgrade = ["upgrade", "--binary", second.to_str().unwrap(), "--yes"];
    ctl_now(&cluster, &keys, &upgrade).expect(0);
    ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    ctl_now(&cluster, &keys, &upgrade).expect(0);
    ctl_now(&cluster, &keys, &raise).expect(0);
    for node in NODES {
        poll_until("the version is raised", || {
            cluster.status(node).filter(|status| status["cluster_version"] == 8)
        });
    }
    let closed = ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(78);
    assert!(closed.output().contains("rollback is no longer possible"), "{}", closed.output());
    assert_eq!(cluster.ssh("node1", "paxos get k").expect(0).stdout(), "before\n");
    // Starting the old program by hand gives an error.
    ctl_now(&cluster, &keys, &["stop", "node3"]).expect(0);
    let mut old = Command::new(env!("CARGO_BIN_EXE_paxos"));
    old.arg("node").arg("--config").arg(cluster.directory("node3").join("config.yaml"));
    let refused = run(&mut old, b"").expect(78);
    assert!(refused.output().contains("the cluster is at version 8"), "{}", refused.output());
    ctl_now(&cluster, &keys, &["deploy", "--yes"]).expect(0);
    is_settled(&cluster, &keys, "0.9.9");
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of upgrades"]
fn a_newer_controller_alone_changes_the_program_and_rolls_it_back() {
    let _permit = permit::ordinary();
    for verbs in [&["upgrade"][..], &["deploy"], &["deploy", "upgrade"]] {
        let cluster = Cluster::start();
        let keys = cluster.path("keys");
        let second = second_version(&cluster);
        // Copy with `install`. If this process wrote the file, another test's child could inherit
        // the open descriptor, which would prevent execution.
        let newer = cluster.path("paxos-ctl");
        run(Command::new("install").args(["-m", "755"]).arg(&second).arg(&newer), b"").expect(0);
        let by_newer = |words: &[&str]| run(&mut ctl_by(&newer, &cluster, &keys, words), b"");
        let versions = format!("changes from {} to 0.9.9-", env!("CARGO_PKG_VERSION"));
        // There is no terminal to confirm it on.
        for shown in [by_newer(&["plan"]).expect(2), by_newer(&verbs[..1]).expect(64)] {
            assert!(shown.stdout().contains(&versions), "{verbs:?}: {}", shown.stdout());
        }
        assert!(!keys.join("programs").exists(), "a plan has changed something");
        verbs.iter().for_each(|verb| drop(by_newer(&[verb, "--yes"]).expect(0)));
        let version = |node| cluster.status(node).expect("it answers")["version"].clone();
        assert_eq!(NODES.map(version), ["0.9.9"; 3], "{verbs:?}");
        for words in [["rollback", "--yes"], ["rollback", "--yes"], ["deploy", "--yes"]] {
            by_newer(&words).expect(0);
            is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
        }
    }
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of upgrades"]
fn an_abandoned_deployment_does_not_cost_the_last_good_program() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let second = second_version(&cluster);
    for (name, words) in [("bad", &["--limit", "node1"][..]), ("fixed", &[])] {
        let program = cluster.path(&format!("paxos-ctl-{name}"));
        let script = r#"{ cat "$0"; echo "$1"; } >"$1" && chmod +x "$1""#;
        run(Command::new("sh").args(["-c", script]).arg(&second).arg(&program), b"").expect(0);
        let deploy = [&["deploy", "--yes"], words].concat();
        run(&mut ctl_by(&program, &cluster, &keys, &deploy), b"").expect(0);
    }
    ctl_now(&cluster, &keys, &["rollback", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
}

/// The epoch of node2's active bundle.
fn epoch(cluster: &Cluster) -> Option<u64> {
    cluster.status("node2").expect("it answers")["bundle"]["epoch"].as_u64()
}

/// The run that holds a lock.
fn held_by(lock: &Path) -> Value {
    let content: Value = serde_json::from_slice(&fs::read(lock).unwrap()).unwrap();
    content["run"].clone()
}

#[test]
fn two_controllers_exclude_each_other() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let lock = cluster.directory("node2").join("controller.lock");
    let line = "{\"who\":\"bob@elsewhere: upgrade\",\"run\":\"0\",\"token\":1}\n";
    fs::write(&lock, line).unwrap();
    let before = NODES.map(|node| cluster.pid(node));
    let busy = ctl_now(&cluster, &keys, &["restart"]).expect(75);
    assert!(busy.output().contains("bob@elsewhere: upgrade"), "{}", busy.output());
    let ctl_keys: [&[&str]; 3] = [&["revoke", "alice"], &["renew", "node1"], &["resume"]];
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    for words in ctl_keys {
        let busy = ctl_now(&cluster, &keys, &[&["keys"], words].concat()).expect(75);
        assert!(busy.output().contains("bob@elsewhere: upgrade"), "{words:?}: {}", busy.output());
        let may_take_over = busy.output().contains("--take-over");
        assert_eq!(may_take_over, words[0] != "renew", "{words:?}: {}", busy.output());
    }
    let busy = ctl_now(&cluster, &keys, &["stop", "node1"]).expect(75);
    assert!(busy.output().contains("bob@elsewhere: upgrade"), "{}", busy.output());
    assert_eq!(NODES.map(|node| cluster.pid(node)), before, "nobody was touched");
    assert_eq!(epoch(&cluster), Some(1), "nothing was signed");
    ctl_now(&cluster, &keys, &["keys", "revoke", "nobody", "--take-over"]).expect(3);
    assert_eq!(fs::read_to_string(&lock).unwrap(), line, "not for a name that was mistyped");
    // A hung controller that holds the host locks blocks neither a revocation nor `kill`.
    ctl_now(&cluster, &keys, &["keys", "revoke", "alice", "--take-over"]).expect(0);
    assert_eq!(epoch(&cluster), Some(2));
    // The lock is free, and its former holder can detect that it lost it.
    assert_eq!(held_by(&lock), Value::Null);
    assert!(fs::read_to_string(&lock).unwrap().contains("keys revoke"));
    fs::write(&lock, line).unwrap();
    ctl_now(&cluster, &keys, &["kill", "node1"]).expect(0);
    assert_eq!(fs::read_to_string(&lock).unwrap(), line, "it asks nobody, and says so to nobody");
    ctl_now(&cluster, &keys, &["deploy", "--yes"]).expect(75);
    ctl_now(&cluster, &keys, &["keys", "resume", "--take-over"]).expect(0);
    ctl_now(&cluster, &keys, &["deploy", "--yes"]).expect(0);
    fs::write(&lock, line).unwrap();
    // The lock was not renewed for longer than a live controller would wait.
    let stale = std::time::SystemTime::now() - Duration::from_secs(31);
    fs::File::options().write(true).open(&lock).unwrap().set_modified(stale).unwrap();
    ctl_now(&cluster, &keys, &["restart", "node2"]).expect(0);
    assert_eq!(held_by(&lock), Value::Null, "it was let go of");
    // A revocation that was refused because of the lock is completed by `resume`.
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    fs::write(&lock, line).unwrap();
    ctl_now(&cluster, &keys, &["keys", "revoke", "bob"]).expect(75);
    fs::write(&lock, "").unwrap();
    let resumed = ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    assert!(resumed.output().contains("revoked certificate"), "{}", resumed.output());
    assert_eq!(epoch(&cluster), Some(3));
}

/// Starts `paxos-ctl WORDS` and sends it a signal when its journal has `step` steps.
fn interrupted_at(
    cluster: &Cluster,
    keys: &Path,
    words: &[&str],
    step: usize,
    signal: Signal,
) -> ChildGuard {
    let before = runs(keys);
    let mut command = ctl(cluster, keys, words);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // With its own process group, the signal reaches the controller and its children, but not the
    // tests.
    let mut child = ChildGuard(command.process_group(0).spawn().expect("the program is built"));
    let has_begun = || runs(keys) > before && lines(keys, "step") >= step;
    child.wait_for_step(&format!("step {step} of {}", words.join(" ")), has_begun);
    kill_process_group(pid_of(&child), signal).expect("it is at work");
    child
}

fn pid_of(child: &ChildGuard) -> Pid {
    i32::try_from(child.0.id()).ok().and_then(Pid::from_raw).expect("a pid is a small number")
}

/// Waits for the process to exit, and returns its exit code and standard error.
fn ended(mut child: ChildGuard) -> (Option<i32>, String) {
    let status = poll_until("the controller ends", || child.0.try_wait().expect("it is our child"));
    let mut said = String::new();
    let mut stderr = child.0.stderr.take().expect("it was piped");
    stderr.read_to_string(&mut said).expect("a pipe can be read");
    (status.code(), said)
}

/// The last line of the journal of the run that began last.
fn last_line(keys: &Path) -> Value {
    let runs = fs::read_dir(keys.join("runs")).unwrap().map(|run| run.unwrap().path());
    let text = fs::read_to_string(runs.max().unwrap()).unwrap();
    serde_json::from_str(text.lines().last().unwrap()).unwrap()
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn an_interrupt_ends_a_run_after_the_current_step_and_it_is_resumed() {
    let _permit = permit::ordinary();
    for signal in [Signal::INT, Signal::TERM] {
        let cluster = Cluster::start();
        let keys = cluster.path("keys");
        let before = NODES.map(|node| cluster.pid(node));
        let child = interrupted_at(&cluster, &keys, &["restart"], 1, signal);
        let (exit, said) = ended(child);
        assert_eq!(exit, Some(130), "{said}");
        assert!(said.contains("finishing the current step"), "{said}");
        assert!(said.contains("after this step: node") && said.contains(": restart"), "{said}");
        assert!(said.contains("continue with: ") && said.contains("paxos-ctl resume "), "{said}");
        let restarted = NODES.iter().zip(before);
        let restarted = restarted.filter(|(node, before)| cluster.pid(node) != *before).count();
        assert_eq!(restarted, 1, "the first was restarted, and no other");
        assert_eq!((lines(&keys, "step"), lines(&keys, "done")), (1, 1), "it was finished");
        assert_eq!(last_line(&keys)["interrupted"], true);
        for node in NODES {
            let lock = cluster.directory(node).join("controller.lock");
            assert_eq!(held_by(&lock), Value::Null, "{node} was let go of");
            assert!(leads_a_session(cluster.pid(node).unwrap()), "{node}");
        }
        let audit = ctl_now(&cluster, &keys, &["audit"]).expect(0).stdout();
        assert!(audit.contains("interrupted"), "{audit}");
        let (_, command) = said.split_once("paxos-ctl resume ").unwrap();
        let words = shell_words::split(command.lines().next().unwrap()).unwrap();
        let at = words.iter().position(|word| word == "-i").unwrap();
        let (id, file) = (words[at - 1].as_str(), &words[at + 1]);
        assert_eq!(Path::new(file), fs::canonicalize(cluster.path("inventory.yaml")).unwrap());
        ctl_now(&cluster, &keys, &["resume", "--yes", id]).expect(0);
        is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
        let untouched = NODES.iter().zip(before).find(|(node, pid)| cluster.pid(node) == *pid);
        assert!(untouched.is_none(), "resuming restarted all: {untouched:?}");
    }
}

/// Returns whether a process is a session leader, and so detached from the controller's terminal.
fn leads_a_session(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    fields.split_ascii_whitespace().nth(3) == Some(&pid.to_string())
}

#[test]
fn an_interrupted_deployment_and_rotation_come_to_the_same_end() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(NODES.to_vec());
    write_inventory(&cluster);
    let keys = cluster.path("keys");
    let child = interrupted_at(&cluster, &keys, &["deploy", "--yes"], 5, Signal::INT);
    let (exit, said) = ended(child);
    assert_eq!(exit, Some(130), "{said}");
    assert_eq!(lines(&keys, "step"), lines(&keys, "done"), "each step was finished");
    ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    let ca = || fs::read(keys.join("host-authority.pub")).unwrap();
    let before = ca();
    let rotate = ["keys", "rotate", "--authority", "host"];
    let (exit, said) = ended(interrupted_at(&cluster, &keys, &rotate, 3, Signal::INT));
    assert_eq!(exit, Some(130), "{said}");
    let plan = ctl_now(&cluster, &keys, &["plan"]).expect(2).stdout();
    assert!(plan.contains("the rotation of the host CA is unfinished"), "{plan}");
    // A refused command does not hide the rotation from `resume`.
    ctl_now(&cluster, &keys, &["keys", "revoke", "nobody"]).expect(3);
    ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
    assert_ne!(ca(), before);
}

#[test]
fn an_interrupt_before_a_run_ends_the_program() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let before = (runs(&keys), NODES.map(|node| cluster.pid(node)));
    // Frozen nodes keep the controller waiting for responses.
    for node in NODES {
        cluster.signal(node, Signal::STOP);
    }
    let mut command = ctl(&cluster, &keys, &["status", "-o", "json"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = ChildGuard(command.process_group(0).spawn().expect("the program is built"));
    poll_until("it listens for signals", || {
        let status = fs::read_to_string(format!("/proc/{}/status", child.0.id())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        let caught = u64::from_str_radix(caught.trim(), 16).unwrap();
        (caught & (1 << (Signal::INT.as_raw() - 1)) != 0).then_some(())
    });
    let mut stdout = child.0.stdout.take().expect("it was piped");
    kill_process_group(pid_of(&child), Signal::INT).expect("it asks nodes that are frozen");
    let (exit, said) = ended(child);
    assert_eq!((exit, said.as_str()), (Some(130), ""));
    let mut answer = String::new();
    stdout.read_to_string(&mut answer).unwrap();
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!(answer["error"]["code"], "interrupted");
    for node in NODES {
        cluster.signal(node, Signal::CONT);
    }
    assert_eq!((runs(&keys), NODES.map(|node| cluster.pid(node))), before);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of interrupted runs"]
fn a_second_interrupt_ends_it_at_once() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    // A frozen node takes a long time to stop, so the restart step blocks.
    cluster.signal("node2", Signal::STOP);
    let mut child =
        interrupted_at(&cluster, &keys, &["restart", "node2", "--force"], 1, Signal::INT);
    let begun = Instant::now();
    // Keep sending, because the kernel merges signals that arrive together.
    poll_until("it has heard a second one", || {
        let _ended_already = kill_process_group(pid_of(&child), Signal::INT);
        child.0.try_wait().expect("it is our child")
    });
    let (exit, said) = ended(child);
    time_limits::check("the exit", begun.elapsed(), Duration::from_secs(5));
    assert_eq!(exit, Some(130), "{said}");
    assert!(said.contains("aborted by SIGINT"), "{said}");
    assert_eq!((lines(&keys, "done"), lines(&keys, "end")), (0, 0), "as if it were killed");
    cluster.signal("node2", Signal::CONT);
    ctl_now(&cluster, &keys, &["resume", "--yes"]).expect(0);
    ctl_now(&cluster, &keys, &["deploy", "--yes"]).expect(0);
    is_settled(&cluster, &keys, env!("CARGO_PKG_VERSION"));
}

//! Tests that `paxos-ctl` acts on the right cluster when it is run from another home directory, by
//! another user, or with the keys of another clone of the repository.
//!
//! Local nodes keep their data under `XDG_STATE_HOME`, so the tests simulate another home directory
//! by changing that variable.

use crate::{exit, permit};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;
use support::skip::skip;
use support::{CLUSTER, Cluster, CommandOutput, NODES, free_port, paxos_ctl, poll_until, run};

/// Runs `paxos-ctl ARGS` with the subdirectory `state` of the test's directory as `XDG_STATE_HOME`.
#[track_caller]
fn from_home(cluster: &Cluster, state: &str, args: &[&str]) -> CommandOutput {
    run(cluster.ctl_command(args).env("XDG_STATE_HOME", cluster.path(state)), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of cluster selection"]
fn no_command_treats_nodes_under_another_home_as_absent() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = || NODES.map(|node| cluster.pid(node));
    let (before, keys) = (pids(), cluster.path("keys/people/operator"));
    let binary = paxos_ctl().to_str().unwrap();
    let commands: [&[&str]; 11] = [
        &["stop", "--yes"],
        &["stop", "node2"],
        &["kill", "node1"],
        &["restart"],
        &["restart", "node3", "--force"],
        &["plan"],
        &["deploy", "--yes"],
        &["status"],
        &["upgrade", "--binary", binary, "--yes"],
        &["recover", "--lost", "node2,node3", "--from", "node1", "--confirm", CLUSTER],
        &["destroy", "--confirm", CLUSTER],
    ];
    let home = cluster.path("state");
    for args in commands {
        let refused = from_home(&cluster, "elsewhere", args);
        assert_ne!(refused.code(), 0, "{args:?}: {}", refused.output());
        let output = refused.output();
        assert!(
            output.contains(&format!("XDG_STATE_HOME={}", home.display())),
            "{args:?}: {output}"
        );
        assert_eq!(pids(), before, "{args:?}");
        assert!(keys.exists(), "{args:?}");
    }
    // Stopped nodes must be detected too.
    cluster.ctl(&["stop", "--yes"]).expect(0);
    let refused = from_home(&cluster, "elsewhere", &["destroy", "--confirm", CLUSTER])
        .expect(exit::BAD_SETTINGS);
    assert!(
        refused.output().contains("the data of node1, node2, node3 is in"),
        "{}",
        refused.output()
    );
    assert!(keys.exists() && cluster.directory("node1").join("log").exists());
    // A symbolic link to the same directory counts as the same home.
    std::os::unix::fs::symlink(cluster.path("state"), cluster.path("link")).unwrap();
    cluster.deploy().expect(0);
    let stopped = from_home(&cluster, "link", &["stop", "node1"]).expect(0);
    assert!(stopped.stdout().contains("node1: stopped"), "{}", stopped.stdout());
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    assert!(!keys.exists());
    // `destroy` removes the cluster's directory, but not the directory above it.
    let folder = cluster.directory("node1").parent().unwrap().to_owned();
    assert!(!folder.exists() && folder.parent().unwrap().exists());
}

#[test]
fn the_name_alone_does_not_confirm_destroying_a_cluster_with_other_keys() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let other = cluster.path("other-keys");
    let destroy = |confirm: &str| {
        let mut command = Command::new(paxos_ctl());
        command.env_remove("PAXOS_INVENTORY").env_remove("PAXOS_KEYS_DIR");
        command.env("XDG_STATE_HOME", cluster.path("state"));
        command.arg("destroy").arg(cluster.path("inventory.yaml")).arg("--keys-dir").arg(&other);
        run(command.args(["--confirm", confirm]), b"")
    };
    let refused = destroy(CLUSTER);
    let output = refused.output();
    assert_eq!(refused.code(), exit::DENIED, "{output}");
    assert!(output.contains("runs") && output.contains("uses different keys"), "{output}");
    assert!(NODES.iter().all(|node| cluster.pid(node).is_some()));
    // Only the exact confirmation that the error suggests, `NAME:SUFFIX`, is accepted.
    destroy(&format!("{CLUSTER}:00000000")).expect(exit::DENIED);
    let hint = output.lines().find_map(|line| line.rsplit_once("--confirm ")).unwrap().1;
    assert!(hint.starts_with(&format!("{CLUSTER}:")), "{hint}");
    destroy(hint.trim()).expect(0);
    assert!(NODES.iter().all(|node| cluster.pid(node).is_none()));
    assert!(!cluster.directory("node1").exists());
}

/// From another PID namespace, such as a container, the nodes' processes are not visible.
#[test]
fn a_node_in_another_pid_namespace_is_not_taken_for_stopped() {
    let new_namespace = ["--pid", "--fork", "--mount-proc"];
    let probe = Command::new("unshare").args(new_namespace).arg("true").output();
    if !probe.is_ok_and(|output| output.status.success()) {
        skip("PID namespaces cannot be created here");
        return;
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    for args in [&["stop", "--yes"][..], &["kill", "node1"], &["destroy", "--confirm", CLUSTER]] {
        let plain = cluster.ctl_command(args);
        let mut command = Command::new("unshare");
        command.args(new_namespace).arg(plain.get_program()).args(plain.get_args());
        let refused = run(command.env("XDG_STATE_HOME", cluster.path("state")), b"");
        assert_eq!(refused.code(), exit::BAD_SETTINGS, "{args:?}: {}", refused.output());
        assert!(refused.output().contains("but no matching process"), "{}", refused.output());
    }
    assert!(NODES.iter().all(|node| cluster.pid(node).is_some()));
}

/// The UID of the user `nobody`.
const NOBODY: u32 = 65_534;

/// Runs `paxos-ctl ARGS` as the unprivileged user `nobody`.
#[track_caller]
fn as_nobody(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    let as_root = cluster.ctl_command(args);
    let mut command = Command::new("setpriv");
    command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups", "--"]);
    command.arg(cluster.path("paxos-ctl")).args(as_root.get_args());
    command.env("XDG_STATE_HOME", cluster.path("state")).env("HOME", cluster.path(""));
    run(command.current_dir(cluster.path("")), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of cluster selection"]
fn a_user_still_owns_a_cluster_after_root_operated_on_it() {
    if !rustix::process::geteuid().is_root() {
        skip("the test needs root");
        return;
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    write_one_node_inventory(&cluster);
    // Give the user `nobody` the directory, and a copy of `paxos-ctl`. The test itself is root.
    fs::copy(paxos_ctl(), cluster.path("paxos-ctl")).unwrap();
    fs::set_permissions(cluster.path("paxos-ctl"), fs::Permissions::from_mode(0o755)).unwrap();
    for name in ["", "inventory.yaml", "paxos-ctl"] {
        chown(cluster.path(name), Some(NOBODY), Some(NOBODY)).unwrap();
    }
    as_nobody(&cluster, &["deploy", "--yes"]).expect(0);
    // After root has restarted the node, the node still runs as its owner, who can still manage it.
    cluster.ctl(&["restart", "node1"]).expect(0);
    let pid = cluster.pid("node1").unwrap();
    assert_eq!(fs::metadata(format!("/proc/{pid}")).unwrap().uid(), NOBODY);
    as_nobody(&cluster, &["status"]).expect(0);
    as_nobody(&cluster, &["audit"]).expect(0);
    as_nobody(&cluster, &["plan"]).expect(0);
    let stopped = as_nobody(&cluster, &["stop", "--yes"]).expect(0);
    assert!(stopped.stdout().contains("node1: stopped"), "{}", stopped.stdout());
    assert_eq!(files_owned_by_root(&cluster.path("")), Vec::<String>::new());
    // If root starts a node by hand, the user's commands detect and report that.
    let mut node = Command::new(cluster.directory("node1").join("paxos"));
    node.arg("node").arg("--config").arg(cluster.directory("node1").join("config.yaml"));
    let mut node = support::ChildGuard(node.spawn().unwrap());
    poll_until("the node responds", || (cluster.ctl(&["status"]).code() == 0).then_some(()));
    for args in
        [&["stop", "--yes"][..], &["plan"], &["deploy", "--yes"], &["kill", "node1"], &["restart"]]
    {
        let refused = as_nobody(&cluster, args);
        assert_ne!(refused.code(), 0, "{args:?}: {}", refused.output());
        assert!(refused.output().contains("runs as user root"), "{args:?}: {}", refused.output());
    }
    assert_eq!(node.0.try_wait().unwrap(), None, "root's node is still running");
    cluster.ctl(&["stop", "--yes"]).expect(0);
    let _exit_status = node.0.wait();
    as_nobody(&cluster, &["deploy", "--yes"]).expect(0);
    cluster.signal("node1", Signal::TERM);
}

/// Lists the paths under `directory` that root owns.
fn files_owned_by_root(directory: &Path) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.uid() == 0 {
            paths.push(entry.path().display().to_string());
        }
        if metadata.is_dir() {
            paths.extend(files_owned_by_root(&entry.path()));
        }
    }
    paths
}

/// Writes an inventory with one local node, without deploying it.
pub fn write_one_node_inventory(cluster: &Cluster) {
    let text = format!(
        "all:\n  vars: {{paxos_cluster: {CLUSTER}, ansible_connection: local}}\n  hosts:\n    \
         node1: {{paxos_id: 1, paxos_port: {}}}\n",
        free_port()
    );
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
}

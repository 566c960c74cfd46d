//! Tests which cluster a command acts on when it is run from another home directory, by another
//! user, or from another clone.

use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;
use support::skip::skip;
use support::{CLUSTER, Cluster, CommandOutput, NODES, free_port, paxos_ctl, poll_until, run};

/// `paxos-ctl WORDS…`, run by a user whose programs keep their state in `state`.
#[track_caller]
fn from_home(cluster: &Cluster, state: &str, words: &[&str]) -> CommandOutput {
    run(cluster.ctl_command(words).env("XDG_STATE_HOME", cluster.path(state)), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of homes"]
fn no_command_treats_nodes_under_another_home_as_absent() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = || NODES.map(|node| cluster.pid(node));
    let (before, keys) = (pids(), cluster.path("keys/people/operator"));
    let binary = paxos_ctl().to_str().unwrap();
    let verbs: [&[&str]; 11] = [
        &["stop"],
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
    for words in verbs {
        let refused = from_home(&cluster, "elsewhere", words);
        assert_ne!(refused.code(), 0, "{words:?}: {}", refused.output());
        let said = refused.output();
        assert!(said.contains(&format!("XDG_STATE_HOME={}", home.display())), "{words:?}: {said}");
        assert_eq!(pids(), before, "{words:?}");
        assert!(keys.exists(), "{words:?}");
    }
    // Stopped nodes must be detected too.
    cluster.ctl(&["stop"]).expect(0);
    let refused = from_home(&cluster, "elsewhere", &["destroy", "--confirm", CLUSTER]).expect(78);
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
    let folder = cluster.directory("node1").parent().unwrap().to_owned();
    assert!(!folder.exists() && folder.parent().unwrap().exists());
}

#[test]
fn a_cluster_that_runs_with_other_keys_is_not_destroyed_by_its_name() {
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
    let said = refused.output();
    assert_eq!(refused.code(), 77, "{said}");
    assert!(said.contains("runs") && said.contains("uses different keys"), "{said}");
    assert!(NODES.iter().all(|node| cluster.pid(node).is_some()));
    destroy(&format!("{CLUSTER}:00000000")).expect(77);
    let hint = said.lines().find_map(|line| line.rsplit_once("--confirm ")).unwrap().1;
    assert!(hint.starts_with(&format!("{CLUSTER}:")), "{hint}");
    destroy(hint.trim()).expect(0);
    assert!(NODES.iter().all(|node| cluster.pid(node).is_none()));
    assert!(!cluster.directory("node1").exists());
}

#[test]
fn deleted_directories_make_nodes_unhealthy_and_fail_status_and_plan() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    fs::remove_dir_all(cluster.directory("node2")).unwrap();
    let status = cluster.ctl(&["status"]).expect(2);
    assert!(
        status.stdout().contains("node2 is running although the log was deleted"),
        "{status:?}"
    );
    for node in ["node1", "node3"] {
        fs::remove_dir_all(cluster.directory(node)).unwrap();
    }
    for verb in ["status", "plan"] {
        let told = cluster.ctl(&[verb]);
        assert_ne!(told.code(), 0);
        let said = told.output();
        assert!(said.contains("in memory only"), "{said}");
        assert!(!said.contains("the cluster works without"), "{said}");
    }
}

#[test]
fn stop_and_kill_are_audited_and_do_not_affect_resume() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.ctl(&["kill", "node3"]).expect(0);
    let stopped = cluster.ctl(&["stop", "node2", "-o", "json"]).expect(0);
    assert_eq!(stopped.events().len(), 1, "one object, as ever");
    let audit = cluster.ctl(&["audit", "-o", "json"]).expect(0).json();
    let runs = audit["runs"].as_array().unwrap();
    let told = |at: usize| {
        ["verb", "outcome"].map(|field| runs[at][field].as_str().unwrap_or_default().to_owned())
    };
    assert_eq!(
        (told(0), told(1)),
        (["stop", "done"].map(Into::into), ["kill", "done"].map(Into::into))
    );
    assert_eq!(runs[0]["words"], serde_json::json!(["node2"]));
    let nothing = cluster.ctl(&["resume", "--yes"]).expect(3);
    assert!(nothing.output().contains("nothing to resume"), "{}", nothing.output());
}

#[test]
fn a_cluster_that_was_never_deployed_is_unknown() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let text = format!(
        "all:\n  vars: {{paxos_cluster: {CLUSTER}, ansible_connection: local}}\n  hosts:\n    \
         node1: {{paxos_id: 1, paxos_port: {}}}\n",
        free_port()
    );
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
    let status = cluster.ctl(&["status"]).expect(69);
    assert!(
        status.stdout().contains("unknown") && !status.stdout().contains("stopped"),
        "{status:?}"
    );
    cluster.ctl(&["stop"]).expect(0);
    assert!(!cluster.path("keys").exists(), "a look and a stop leave nothing behind");
}

#[test]
fn a_node_whose_process_cannot_be_seen_is_not_called_stopped() {
    let hidden = ["--pid", "--fork", "--mount-proc"];
    let works = Command::new("unshare").args(hidden).arg("true").output();
    if !works.is_ok_and(|output| output.status.success()) {
        skip("PID namespaces cannot be created here");
        return;
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    for words in [&["stop"][..], &["kill", "node1"], &["destroy", "--confirm", CLUSTER]] {
        let plain = cluster.ctl_command(words);
        let mut command = Command::new("unshare");
        command.args(hidden).arg(plain.get_program()).args(plain.get_args());
        let refused = run(command.env("XDG_STATE_HOME", cluster.path("state")), b"");
        assert_eq!(refused.code(), 78, "{words:?}: {}", refused.output());
        assert!(refused.output().contains("but no matching process"), "{}", refused.output());
    }
    assert!(NODES.iter().all(|node| cluster.pid(node).is_some()));
}

/// The UID of the user `nobody`.
const NOBODY: u32 = 65_534;

/// `paxos-ctl WORDS…` as a user who is not root.
#[track_caller]
fn as_nobody(cluster: &Cluster, words: &[&str]) -> CommandOutput {
    let root = cluster.ctl_command(words);
    let mut command = Command::new("setpriv");
    command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups", "--"]);
    command.arg(cluster.path("paxos-ctl")).args(root.get_args());
    command.env("XDG_STATE_HOME", cluster.path("state")).env("HOME", cluster.path(""));
    run(command.current_dir(cluster.path("")), b"")
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of homes"]
fn a_user_still_owns_a_cluster_after_root_operated_on_it() {
    if !rustix::process::geteuid().is_root() {
        skip("it needs root");
        return;
    }
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let text = format!(
        "all:\n  vars: {{paxos_cluster: {CLUSTER}, ansible_connection: local}}\n  hosts:\n    \
         node1: {{paxos_id: 1, paxos_port: {}}}\n",
        free_port()
    );
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
    fs::copy(paxos_ctl(), cluster.path("paxos-ctl")).unwrap();
    fs::set_permissions(cluster.path("paxos-ctl"), fs::Permissions::from_mode(0o755)).unwrap();
    for name in ["", "inventory.yaml", "paxos-ctl"] {
        chown(cluster.path(name), Some(NOBODY), Some(NOBODY)).unwrap();
    }
    as_nobody(&cluster, &["deploy", "--yes"]).expect(0);
    cluster.ctl(&["restart", "node1"]).expect(0);
    let pid = cluster.pid("node1").expect("it runs");
    assert_eq!(fs::metadata(format!("/proc/{pid}")).unwrap().uid(), NOBODY);
    as_nobody(&cluster, &["status"]).expect(0);
    as_nobody(&cluster, &["audit"]).expect(0);
    as_nobody(&cluster, &["plan"]).expect(0);
    let stopped = as_nobody(&cluster, &["stop"]).expect(0);
    assert!(stopped.stdout().contains("node1: stopped"), "{}", stopped.stdout());
    assert_eq!(roots_files(&cluster.path("")), [""; 0]);
    // If root starts a node by hand, the user's commands detect and report that.
    let mut node = Command::new(cluster.directory("node1").join("paxos"));
    node.arg("node").arg("--config").arg(cluster.directory("node1").join("config.yaml"));
    let mut node = support::ChildGuard(node.spawn().unwrap());
    poll_until("it answers", || (cluster.ctl(&["status"]).code() == 0).then_some(()));
    for words in [&["stop"][..], &["plan"], &["deploy", "--yes"], &["kill", "node1"], &["restart"]]
    {
        let refused = as_nobody(&cluster, words);
        assert_ne!(refused.code(), 0, "{words:?}: {}", refused.output());
        assert!(refused.output().contains("runs as user root"), "{words:?}: {}", refused.output());
    }
    assert_eq!(node.0.try_wait().unwrap(), None, "nothing was touched");
    cluster.ctl(&["stop"]).expect(0);
    let _its_own_status = node.0.wait();
    as_nobody(&cluster, &["deploy", "--yes"]).expect(0);
    cluster.signal("node1", Signal::TERM);
}

/// Lists the paths under `directory` that root owns.
fn roots_files(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.uid() == 0 {
            found.push(entry.path().display().to_string());
        }
        if metadata.is_dir() {
            found.extend(roots_files(&entry.path()));
        }
    }
    found
}

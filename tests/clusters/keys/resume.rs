//! Tests `paxos-ctl resume` after an interrupted `keys revoke`. Each invocation of `paxos-ctl` is a
//! *run*, and records its steps in a journal. The tests simulate an interruption by truncating that
//! journal.

use super::fixtures::{epochs, is_accepted};
use crate::{exit, permit};
use std::fs;
use support::{Cluster, run};

/// Makes the newest run look as if it had been killed in its first step. Returns the run's ID.
fn interrupt_last_run(cluster: &Cluster) -> String {
    truncate_journal(cluster, 2)
}

/// Keeps only the first `lines` of the newest run's journal. Returns the run's ID.
fn truncate_journal(cluster: &Cluster, lines: usize) -> String {
    let journals = fs::read_dir(cluster.path("keys/runs")).unwrap();
    let path = journals.map(|entry| entry.unwrap().path()).max().unwrap();
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.split_inclusive('\n').take(lines).collect::<String>()).unwrap();
    path.file_stem().unwrap().to_str().unwrap().to_owned()
}

#[test]
fn a_certificate_issued_later_survives_a_resumed_revocation_but_not_a_new_one() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    for _ in 0..2 {
        interrupt_last_run(&cluster);
        cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
        cluster.ctl(&["resume", "--yes"]).expect(0);
        assert!(is_accepted(&cluster, "keys", "alice"));
        assert_eq!(epochs(&cluster), [2, 2, 2], "no new trust bundle was signed");
    }
    cluster.keys(&["revoke", "alice"]).expect(0);
    assert!(!is_accepted(&cluster, "keys", "alice"));
}

#[test]
fn a_resumed_revocation_does_not_hide_a_later_one_of_the_same_name() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    let first = interrupt_last_run(&cluster);
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    // Without the root key, the second run fails before it signs a bundle.
    let (root, offline) = (cluster.path("keys/root"), cluster.path("offline"));
    fs::rename(&root, &offline).unwrap();
    cluster.keys(&["revoke", "person:alice"]).expect(exit::BAD_SETTINGS);
    fs::rename(&offline, &root).unwrap();
    let second = truncate_journal(&cluster, 1);

    // Resuming the first run warns about the second, which then revokes the new certificate.
    let output = cluster.ctl(&["resume", &first, "--yes"]).expect(0).output();
    assert!(output.contains(&format!("warning: run {second}")), "{output}");
    cluster.ctl(&["resume", "--yes"]).expect(0);
    assert!(!is_accepted(&cluster, "keys", "alice"));
    // Nothing is left to resume.
    cluster.ctl(&["resume", "--yes"]).expect(exit::REJECTED);
}

#[test]
fn resume_takes_the_newest_unfinished_run_but_not_a_refused_command_of_another_user() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let [older, newer] = ["person:alice", "person:bob"].map(|name| {
        cluster.keys(&["revoke", name]).expect(0);
        interrupt_last_run(&cluster)
    });
    let resume = || cluster.ctl(&["resume", "--yes"]);
    let output = resume().expect(0).output();
    assert!(output.contains(&format!("resuming run {newer}")), "{output}");
    assert!(output.contains(&format!("warning: run {older}")), "{output}");
    assert!(resume().expect(0).output().contains(&format!("resuming run {older}")));

    // A colleague's command is refused, because another controller holds the host's lock. `resume`
    // does not take over that command.
    let mut refused = cluster.ctl_command(&["restart", "node1"]);
    let lock = cluster.directory("node1").join("controller.lock");
    fs::write(&lock, r#"{"who":"bob@elsewhere: upgrade","run":"0","token":1}"#).unwrap();
    run(refused.env("SUDO_USER", "colleague"), b"").expect(exit::BUSY);
    fs::write(&lock, "").unwrap();
    assert!(resume().expect(exit::REJECTED).output().contains("colleague"));
}

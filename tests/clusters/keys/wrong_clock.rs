//! A controller whose clock is wrong signs nothing, and locks no client out.

use crate::permit;
use std::fs;
use std::process::Command;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, paxos_ctl, poll_until, run};

/// Shifts the calendar clock of a process by `DAYS`.
const SHIFT: &str = "#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME) now->tv_sec += 86400 * atol(getenv(\"DAYS\"));
    return failed;
}
";

fn one_node() -> Cluster {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(cluster.path("shift.so"));
    run(&mut compile, SHIFT.as_bytes()).expect(0);
    cluster
}

fn shifted(cluster: &Cluster, days: i32, words: &str) -> CommandOutput {
    let mut command = Command::new(paxos_ctl());
    command.env("LD_PRELOAD", cluster.path("shift.so")).env("DAYS", days.to_string());
    command.env("XDG_STATE_HOME", cluster.path("state")).current_dir(cluster.path(""));
    run(
        command.args(words.split(' ')).args([
            "-i",
            "inventory.yaml",
            "--keys-dir",
            "keys",
            "--yes",
        ]),
        b"",
    )
}

#[test]
fn no_command_signs_a_certificate_by_a_wrong_clock_and_a_revocation_goes_through() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    let issued = || fs::read_to_string(cluster.path("keys/issued")).unwrap();
    let before = issued();
    let commands = [
        "keys renew",
        "keys renew node1",
        "keys issue alice --role read",
        "keys rotate --hosts",
        "keys rotate --node node1",
        "keys rotate --ca operator",
        "keys resume",
        "deploy",
    ];
    for (days, way) in [(100, "is ahead of"), (-100, "is behind")] {
        for words in commands {
            let refused = shifted(&cluster, days, words).expect(78).output();
            assert!(refused.contains(way), "{words}: {refused}");
        }
    }
    shifted(&cluster, 100, "keys revoke bob").expect(0);
    assert_eq!(issued(), before);
    cluster.paxos("node1", "put /k v").expect(0);
}

#[test]
fn a_node_keeps_its_valid_certificates_and_those_that_are_not_valid_yet_are_due() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // With the node stopped, the controller has no other clock to compare with.
    cluster.ctl(&["stop"]).expect(0);
    shifted(&cluster, 10, "keys renew node1").expect(0);
    cluster.start_node("node1");
    let status = poll_until("node1 answers", || cluster.status("node1"));
    assert!(status["why"].as_str().unwrap().contains("keeps its valid certificates"), "{status}");
    let renewed = cluster.keys(&["renew"]).expect(0).stdout();
    assert!(renewed.contains("renewed the certificates of node1"), "{renewed}");
    cluster.wait_healthy();
}

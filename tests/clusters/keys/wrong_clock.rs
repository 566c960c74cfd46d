//! Tests that `paxos-ctl` cannot lock clients out when its own clock is wrong. It compares its
//! clock with those of the nodes, and refuses to sign certificates if they differ too much.

use crate::coordination::one_node;
use crate::{exit, permit};
use std::fs;
use std::process::Command;
use support::{Cluster, CommandOutput, paxos_ctl, poll_until, run};

/// A library for `LD_PRELOAD` that shifts the wall clock of a process by `$DAYS` days.
const CLOCK_LIBRARY: &str = "#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME) now->tv_sec += 86400 * atol(getenv(\"DAYS\"));
    return failed;
}
";

/// Creates a one-node cluster, and compiles [`CLOCK_LIBRARY`] into its directory.
fn cluster_with_clock_library() -> Cluster {
    let cluster = one_node();
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(cluster.path("shift.so"));
    run(&mut compile, CLOCK_LIBRARY.as_bytes()).expect(0);
    cluster
}

/// Runs `paxos-ctl ARGS --yes` with a clock that is `days` ahead.
fn ctl_with_shifted_clock(cluster: &Cluster, days: i32, args: &str) -> CommandOutput {
    let mut command = Command::new(paxos_ctl());
    command.env("LD_PRELOAD", cluster.path("shift.so")).env("DAYS", days.to_string());
    command.env("XDG_STATE_HOME", cluster.path("state")).current_dir(cluster.path(""));
    command.args(args.split(' ')).args(["-i", "inventory.yaml", "--keys-dir", "keys", "--yes"]);
    run(&mut command, b"")
}

#[test]
fn a_wrong_clock_prevents_signing_certificates_but_not_revoking_them() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_clock_library();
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
    for (days, direction) in [(100, "is ahead of"), (-100, "is behind")] {
        for args in commands {
            let refused =
                ctl_with_shifted_clock(&cluster, days, args).expect(exit::BAD_SETTINGS).output();
            assert!(refused.contains(direction), "{args}: {refused}");
        }
    }
    // A revocation does not depend on the time, so it still works.
    ctl_with_shifted_clock(&cluster, 100, "keys revoke bob").expect(0);
    assert_eq!(issued(), before, "no certificate was issued");
    cluster.paxos("node1", "put /k v").expect(0);
}

#[test]
fn a_node_keeps_its_certificates_if_the_new_ones_are_not_valid_yet() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_clock_library();
    // With the node stopped, the controller has no other clock to compare with.
    cluster.ctl(&["stop", "--yes"]).expect(0);
    ctl_with_shifted_clock(&cluster, 10, "keys renew node1").expect(0);
    cluster.start_node("node1");
    let status = poll_until("node1 responds", || cluster.status("node1"));
    assert!(status["why"].as_str().unwrap().contains("keeps its valid certificates"), "{status}");
    // With a correct clock, `keys renew` replaces the certificates that are not valid yet.
    let renewed = cluster.keys(&["renew"]).expect(0).stdout();
    assert!(renewed.contains("renewed the certificates of node1"), "{renewed}");
    cluster.wait_healthy();
}

//! Tests how the holder of a lock is reported, and what clients print when they fail to get it.

use super::{Background, one_node, sh, wait_for_key_count, with_edge};
use crate::{exit, permit};
use support::run;

#[test]
fn the_holder_is_shown_only_to_users_who_may_read_its_keys() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    let issued = cluster.keys(&["issue", "app", "--role", "read:app/", "-o", "json"]).expect(0);
    let config = issued.json()["ssh_config"].as_str().unwrap().to_owned();
    // A holder's default note names its program. It must not reveal arguments, such as `secret`.
    let job = "/bin/sh -c 'echo $PAXOS_LOCK_LEASE; exec sleep 600' secret";
    let holder = Background::sh(&cluster, &format!("paxos lock app/job -- {job}"));
    let (lease, pid) = (holder.next_line(), holder.process.0.id());
    let _waiter = Background::sh(&cluster, "paxos lock app/job --note 'the \"next\"' -- true");
    wait_for_key_count(&cluster, "app/job/", 2);

    let note = format!("sh, pid {pid} on ");
    // node2 stores data, and `edge` does not.
    for node in ["node2", "edge"] {
        let as_app = || {
            let args = "paxos lock --show app/job -o json";
            run(cluster.ssh_with(config.as_ref()).args([node, args]), b"").expect(0).json()
        };
        let shown = as_app();
        assert!(shown["holders"][0]["note"].as_str().unwrap().starts_with(&note), "{shown}");
        assert!(shown["holders"][0]["user"].is_string() && !shown.to_string().contains("secret"));
        assert_eq!(shown["waiters"][0]["note"], "the \"next\"");
        // Once the lease also has a key that `app` may not read, the holder is hidden from `app`.
        cluster.ssh(node, &format!("paxos put private v --lease {lease}")).expect(0);
        let hidden = &as_app()["holders"][0];
        assert!(hidden["user"].is_null() && hidden["note"].is_null(), "{hidden}");
        assert!(hidden["age_seconds"].is_u64(), "{hidden}");
        cluster.ssh(node, "paxos delete private").expect(0);
    }
    let refused =
        sh(&cluster, "paxos lock app/job --wait 0s -- true").expect(exit::NOT_ACQUIRED).output();
    assert!(refused.contains(&note) && refused.contains("waiters: 1"), "{refused}");
    for command in ["lease list", "top --tab locks"] {
        assert!(
            sh(&cluster, &format!("paxos {command}")).expect(0).stdout().contains(&note),
            "{command}"
        );
    }

    // The note stays while `--at-least` keeps the lock held after its command has exited.
    sh(&cluster, "paxos lock kept --at-least 1h --note nightly -- true").expect(0);
    assert!(sh(&cluster, "paxos lock --show kept").stdout().contains("who says \"nightly\""));
}

/// The queue of the lock `jobs` consists of the keys under `jobs/`, so an ordinary key there blocks
/// the lock.
#[test]
fn an_ordinary_key_that_blocks_a_lock_is_reported() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "paxos put jobs/x 1").expect(0);
    let refused =
        sh(&cluster, "paxos lock jobs --wait 0s -- true").expect(exit::NOT_ACQUIRED).output();
    assert!(refused.contains("\"jobs/x\" is not a holder or waiter"), "{refused}");
    let waiter = Background::sh(&cluster, "paxos lock jobs --wait 1h -- true 2>&1");
    assert!(waiter.next_line().contains("\"jobs/x\" is not a holder or waiter"));
    let observed = sh(&cluster, "paxos elect jobs --observe --limit 1").expect(0);
    assert_eq!(observed.stdout(), "1\n");
    assert!(String::from_utf8_lossy(&observed.stderr).contains("jobs/x"), "{}", observed.output());
}

#[test]
fn quiet_and_conflict_exit_code_apply_only_when_the_lock_is_held() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "paxos lock m --lease $(paxos lease grant 1h)").expect(0);
    // `-E` is short for `--conflict-exit-code`, the exit code for a lock that is held.
    for (flags, code) in
        [("--quiet", exit::NOT_ACQUIRED), ("-q -E 0", 0), ("--quiet --conflict-exit-code=42", 42)]
    {
        let result = sh(&cluster, &format!("paxos lock m --wait 0s {flags} -- echo ran"));
        assert_eq!(
            (result.code(), result.stdout, result.stderr),
            (code, vec![], vec![]),
            "{flags}"
        );
    }
    // `-E` does not change the exit code of a command that has run.
    sh(&cluster, "paxos lock free -q -E 0 -- sh -c 'exit 3'").expect(3);
    // An empty command and an invalid exit code are usage errors.
    for args in ["free --", "free -- $UNSET", "free -E 255 -- true", "free -E x -- true"] {
        assert_eq!(
            sh(&cluster, &format!("paxos lock {args}")).expect(exit::USAGE).stdout,
            b"",
            "{args}"
        );
    }
    // An outage is not a conflict, so neither flag applies.
    cluster.nodes.iter().for_each(|node| cluster.kill(node));
    let outage = sh(&cluster, "paxos --timeout 500ms lock m --wait 0s -q -E 0 -- true")
        .expect(exit::NO_QUORUM);
    assert!(!outage.stderr.is_empty(), "the outage is reported despite -q");
}

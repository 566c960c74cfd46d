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

#[test]
fn other_keys_and_nested_elections_under_a_name_are_ignored() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let strays = "paxos put jobs/x 1 && paxos put jobs/2024 1 &&
                  paxos elect jobs/canary other --lease $(paxos lease grant 1h)";
    sh(&cluster, strays).expect(0);
    assert_eq!(sh(&cluster, "paxos lock --show jobs").stdout(), "free\n");
    sh(&cluster, "paxos lock jobs --wait 0s -- true").expect(0);
    let observer = Background::sh(&cluster, "paxos elect jobs --observe --vacancies");
    assert_eq!(observer.next_line(), "");
    sh(&cluster, "paxos lease grant 1h --id a1").expect(0);
    cluster.ssh("node1", "paxos elect jobs me --lease a1 --wait 0s").expect(0);
    assert_eq!(observer.next_line(), "me");
    let top = sh(&cluster, "paxos top --tab locks -o json").expect(0).stdout();
    assert!(top.contains("\"place\":0") && !top.contains("\"place\":1"), "{top}");
    sh(&cluster, "paxos put jobs/a1 me").expect(0);
    assert_eq!(observer.next_line(), "");
}

#[test]
fn a_holder_whose_key_loses_its_lease_has_lost_the_lock() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    for (name, flags) in [("none", ""), ("other", "--ttl 1h")] {
        let mut holder = Background::sh(&cluster, &format!("paxos lock {name} --ttl 1h"));
        holder.next_line();
        sh(&cluster, &format!("paxos put $(paxos list {name}/ --keys-only) v {flags}")).expect(0);
        assert_eq!(holder.wait_for_exit(), Some(exit::LOCK_LOST), "{name}");
    }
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

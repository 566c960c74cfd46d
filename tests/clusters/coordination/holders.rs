//! Tests how the holder of a lock is reported, and what clients print when they fail to get it.

use super::{Running, one_node, sh, until_count, with_edge};
use crate::permit;
use support::run;

#[test]
fn the_holder_is_named_to_those_who_may_read_its_keys() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    let issued = cluster.keys(&["issue", "app", "--role", "read:app/", "-o", "json"]).expect(0);
    let config = issued.json()["ssh_config"].as_str().unwrap().to_owned();
    let job = "/bin/sh -c 'echo $PAXOS_LOCK_LEASE; exec sleep 600' secret";
    let holder = Running::sh(&cluster, &format!("paxos lock app/job -- {job}"));
    let (lease, pid) = (holder.line(), holder.process.0.id());
    let _waiter = Running::sh(&cluster, "paxos lock app/job --note 'the \"next\"' -- true");
    until_count(&cluster, "app/job/", 2);

    let note = format!("sh, pid {pid} on ");
    for node in ["node2", "edge"] {
        let as_app = || {
            let words = "paxos lock --show app/job -o json";
            run(cluster.ssh_with(config.as_ref()).args([node, words]), b"").expect(0).json()
        };
        let shown = as_app();
        assert!(shown["holders"][0]["note"].as_str().unwrap().starts_with(&note), "{shown}");
        assert!(shown["holders"][0]["user"].is_string() && !shown.to_string().contains("secret"));
        assert_eq!(shown["waiters"][0]["note"], "the \"next\"");
        cluster.ssh(node, &format!("paxos put private v --lease {lease}")).expect(0);
        let hidden = &as_app()["holders"][0];
        assert!(hidden["user"].is_null() && hidden["note"].is_null(), "{hidden}");
        assert!(hidden["age_seconds"].is_u64(), "{hidden}");
        cluster.ssh(node, "paxos delete private").expect(0);
    }
    let refused = sh(&cluster, "paxos lock app/job --wait 0s -- true").expect(3).output();
    assert!(refused.contains(&note) && refused.contains("waiters: 1"), "{refused}");
    for verb in ["lease list", "top --tab locks"] {
        assert!(
            sh(&cluster, &format!("paxos {verb}")).expect(0).stdout().contains(&note),
            "{verb}"
        );
    }

    sh(&cluster, "paxos lock kept --at-least 1h --note nightly -- true").expect(0);
    assert!(sh(&cluster, "paxos lock --show kept").stdout().contains("who says \"nightly\""));
}

#[test]
fn a_key_that_blocks_a_lock_is_named() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "paxos put jobs/x 1").expect(0);
    let refused = sh(&cluster, "paxos lock jobs --wait 0s -- true").expect(3).output();
    assert!(refused.contains("\"jobs/x\" is not a holder or waiter"), "{refused}");
    let waiter = Running::sh(&cluster, "paxos lock jobs --wait 1h -- true 2>&1");
    assert!(waiter.line().contains("\"jobs/x\" is not a holder or waiter"));
    let observed = sh(&cluster, "paxos elect jobs --observe --limit 1").expect(0);
    assert_eq!(observed.stdout(), "1\n");
    assert!(String::from_utf8_lossy(&observed.stderr).contains("jobs/x"), "{}", observed.output());
}

#[test]
fn hosts_that_lose_can_be_silent_and_an_empty_command_is_a_mistake() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "paxos lock m --lease $(paxos lease grant 1h)").expect(0);
    for (flags, exit) in [("--quiet", 3), ("-q -E 0", 0), ("--quiet --conflict-exit-code=42", 42)] {
        let lost = sh(&cluster, &format!("paxos lock m --wait 0s {flags} -- echo ran"));
        assert_eq!((lost.code(), lost.stdout, lost.stderr), (exit, vec![], vec![]), "{flags}");
    }
    sh(&cluster, "paxos lock free -q -E 0 -- sh -c 'exit 3'").expect(3);
    for words in ["free --", "free -- $UNSET", "free -E 255 -- true", "free -E x -- true"] {
        assert_eq!(sh(&cluster, &format!("paxos lock {words}")).expect(64).stdout, b"", "{words}");
    }
    cluster.nodes.iter().for_each(|node| cluster.kill(node));
    let down = sh(&cluster, "paxos --timeout 500ms lock m --wait 0s -q -E 0 -- true").expect(69);
    assert!(!down.stderr.is_empty(), "an outage is no conflict");
}

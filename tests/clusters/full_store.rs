//! A store that has as much data as it may: what is refused then, and what works all the same.

use crate::beside_others;
use crate::harness::{Cluster, Ran, poll_until};
use std::fs;

/// The least that can be set.
const LIMIT: u64 = 1 << 20;

/// So many values have more than the limit, and two less do not.
const VALUES: usize = 18;
const VALUE_BYTES: usize = 60_000;

fn code(ran: &Ran) -> String {
    ran.json()["error"]["code"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn a_full_store_takes_reads_and_deletions_and_then_new_data_again() {
    let _beside = beside_others();
    let cluster = Cluster::found();
    let value = vec![b'v'; VALUE_BYTES];
    let put = |node: &str, key: usize| {
        cluster.ssh_input(node, &format!("paxos put key{key} - -o json"), &value)
    };
    for key in 0..VALUES {
        put("node2", key).expect(0);
    }
    // The smallest limit in the cluster counts, and a running node takes it up.
    let file = cluster.directory("node2").join("config.yaml");
    let settings = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{settings}store_bytes_max: 1MiB\n")).unwrap();
    poll_until("node2 has loaded the limit", || {
        (cluster.status("node2")?["store"]["bytes_max"] == LIMIT).then_some(())
    });
    let refused = put("node2", 100).expect(75);
    assert_eq!(code(&refused), "no_space", "{}", refused.said());
    for part in ["the store of node2", "delete keys"] {
        assert!(refused.out().contains(part), "{}", refused.said());
    }

    // The others have room, and learn that node2 has none.
    poll_until("node1 knows that node2 is full", || {
        let status = cluster.ssh("node1", "paxos status");
        let is_told = status.out().contains("no data can be added: the store of node2");
        is_told.then(|| status.expect(2))
    });
    assert_eq!(code(&put("node1", 100).expect(75)), "no_space");
    let ready = cluster.ssh("node2", "paxos health --ready").expect(0).out();
    assert!(ready.contains("[+]space ok: no data can be added"), "{ready}");
    let metrics = cluster.ssh("node2", "paxos metrics").expect(0).out();
    assert!(metrics.contains("\npaxos_store_bytes_max 1048576\n"), "{metrics}");

    // 75 would mean that the command ran, and lost its lock.
    let mut lock = crate::coordination::shell(&cluster, "paxos lock m -o json -- true");
    assert_eq!(code(&crate::harness::run(&mut lock, b"").expect(69)), "no_space");

    // What is no more data is written.
    put("node3", 5).expect(0);
    for node in &cluster.nodes {
        assert_eq!(cluster.ssh(node, "paxos get key0 --raw").expect(0).stdout, value);
    }
    for key in 0..4 {
        cluster.ssh("node1", &format!("paxos delete key{key}")).expect(0);
    }
    put("node1", 100).expect(0);
    // Another node learns a moment later that there is room.
    poll_until("node2 takes new data", || (put("node2", 101).exit() == 0).then_some(()));
}

//! Checks what a node of each role reports about itself, and that it serves clients.

use super::{LEARNERS, SEPARATE_ROLES};
use std::fmt::Write;
use support::Cluster;

/// Enough keys to need several pages at every layer.
const KEY_COUNT: usize = 2_000;

pub fn every_node_reports_its_role(cluster: &Cluster) {
    let leader = cluster.leader();
    for (node, roles) in SEPARATE_ROLES {
        let status = cluster.ssh(node, "paxos status -o json").expect(0).json();
        let state = match roles {
            "proposer" if node == leader => "leader",
            "proposer" => "follower",
            "" => "client",
            other => other,
        };
        assert_eq!(status["node"], node);
        assert_eq!(status["state"], state, "{status}");
        let reported: Vec<&str> = status["roles"]
            .as_array()
            .expect("the field is an array")
            .iter()
            .filter_map(|role| role.as_str())
            .collect();
        let expected: Vec<&str> = roles.split(' ').filter(|role| !role.is_empty()).collect();
        assert_eq!(reported, expected, "{status}");
        assert_eq!(status["leader"], leader, "{status}");
        assert_eq!(status["revision"].is_null(), !LEARNERS.contains(&node), "{status}");
        for (field, value) in [("acceptors", 3), ("reachable", 3), ("phase1", 2), ("phase2", 2)] {
            assert_eq!(status["quorum"][field], value, "{status}");
        }
        assert_eq!(
            status["members"].as_array().map(Vec::len),
            Some(SEPARATE_ROLES.len()),
            "{status}"
        );
        assert_eq!(status["health"], "healthy", "{status}");
        let table = cluster.ssh(node, "paxos status").expect(0).stdout();
        assert_eq!(table.contains("no store here"), !LEARNERS.contains(&node), "{table}");
        assert_eq!(cluster.ssh(node, "paxos health").expect(0).stdout(), "healthy\n");
    }
}

/// Writes through each node and reads through the next, with single requests and in a batch.
pub fn every_node_serves_reads_and_writes(cluster: &Cluster) {
    let nodes = &cluster.nodes;
    for (index, writer) in nodes.iter().enumerate() {
        let reader = nodes[(index + 1) % nodes.len()];
        let value = format!("by-{writer}");
        let put = format!("paxos put k {value} -o json");
        let put = cluster.ssh(writer, &put).expect(0).json();
        let got = cluster.ssh(reader, "paxos get k -o json").expect(0).json();
        assert_eq!(got["value"], value, "written at {writer}, read at {reader}");
        assert_eq!(got["revision"], put["revision"], "the read returned another write");
        let batch = format!(
            "put k/1 {value}\nput k/2 {value} --if-absent\nget k/1\nlist k/\nput k {value}x \
             --if-value {value}\ndelete k/2\nget k/2\nget k --consistency local\n"
        );
        let result = cluster.ssh_input(writer, "paxos batch", batch.as_bytes()).expect(0);
        let responses = result.events();
        assert_eq!(responses.len(), 8, "{}", result.output());
        // Only the request at index 6 fails, because it reads the key that was just deleted.
        for (line, response) in responses.iter().enumerate() {
            assert_eq!(response["ok"] == true, line != 6, "line {line} at {writer}: {response}");
        }
        assert_eq!(responses[2]["value"], value, "{writer}");
        let keys: Vec<&str> = responses[3]["items"]
            .as_array()
            .expect("the field is an array")
            .iter()
            .filter_map(|item| item["key"].as_str())
            .collect();
        assert_eq!(keys, ["k/1", "k/2"], "{writer}");
        assert_eq!(responses[6]["error"]["code"], "not_found", "{writer}");
        let listed = cluster.ssh(reader, "paxos list k").expect(0).stdout();
        assert_eq!(listed, format!("k\t{value}x\nk/1\t{value}\n"), "{reader}");
    }
}

/// Checks that a list is complete when the node fetches it in pages from another node.
pub fn long_lists_are_complete(cluster: &Cluster) {
    let mut puts = String::new();
    let mut expected = String::new();
    for number in 0..KEY_COUNT {
        let _infallible = writeln!(puts, "put many/{number:05} v{number}");
        let _infallible = writeln!(expected, "many/{number:05}\tv{number}");
    }
    cluster.ssh_input("a1", "paxos batch --window 256", puts.as_bytes()).expect(0);
    for node in ["c1", "a2", "p1", "l1"] {
        let listed = cluster.ssh(node, "paxos list many/").expect(0);
        assert!(
            listed.stdout() == expected,
            "at {node}: {} lines",
            listed.stdout().lines().count()
        );
        let part = "paxos list many/ --after many/00997 --limit 1500 --keys-only";
        let part = cluster.ssh(node, part).expect(0).stdout();
        let expected_part = (998..KEY_COUNT).map(|number| format!("many/{number:05}\n"));
        assert!(
            part == expected_part.collect::<String>(),
            "at {node}: {} lines",
            part.lines().count()
        );
    }
}

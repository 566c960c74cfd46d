//! Replaces every node of a cluster one at a time, shrinks the cluster, grows it, and wipes its
//! leader's disk, while clients write and read. No request may fail, and the history of requests
//! must be linearizable. To also check how long writes pause, run:
//!
//! `PAXOS_TEST_TIME_LIMITS=1 cargo test --release --test clusters replaced:: -- --ignored`

use crate::history::{Clients, Pace};
use crate::linearizable::{Event, non_linearizable_keys};
use crate::membership::joining::{PAUSE_MAX, wait_for_acceptors, write_inventory};
use crate::permit;
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};
use support::workload::{Workload, Write, check, count};
use support::{Cluster, free_port};

const NAMES: [&str; 14] = [
    "node1", "node2", "node3", "node4", "node5", "node6", "node7", "node8", "node9", "node10",
    "node11", "node12", "node13", "node14",
];

/// The interval between two requests of a client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(25);

/// A cluster, and the requests that its clients have made so far.
struct Scenario {
    cluster: Cluster,
    ports: [u16; 14],
    /// One writer per node, which runs from when the node has joined until just before it leaves.
    writers: BTreeMap<&'static str, Workload>,
    /// The writes of the writers that have stopped. Each write has a key of its own.
    writes: Vec<Write>,
    /// The reads and writes of further clients, which share a few keys during each deployment.
    events: Vec<Event>,
}

impl Scenario {
    /// Changes the cluster to consist of `names`. If `lost` is given, that node is wiped and
    /// replaced. Returns the longest time for which a writer got no acknowledgement.
    fn deploy(&mut self, names: &[&'static str], lost: Option<&'static str>) -> Duration {
        let cluster = &self.cluster;
        let stays = |node: &&str| names.contains(node) && Some(*node) != lost;
        let (staying, leaving): (Vec<_>, Vec<_>) = cluster.nodes.iter().copied().partition(stays);
        for node in &staying {
            let start = || Workload::start_every(REQUEST_INTERVAL, cluster, &[node]);
            self.writers.entry(node).or_insert_with(start).next_acknowledged(Instant::now());
        }
        let mut args = vec!["deploy", "--yes"];
        for node in leaving {
            self.writes.extend(self.writers.remove(node).into_iter().flat_map(Workload::finish));
            args.extend([if Some(node) == lost { "--replace" } else { "--remove" }, node]);
        }
        write_inventory(cluster, &self.ports, names);
        let (begun, pace) =
            (Instant::now(), Pace { every: REQUEST_INTERVAL, readers: true, seed: 0 });
        // Deploy while clients of two remaining nodes record their requests.
        let record = Clients::record_at(pace, cluster, &staying[..2], |_| {
            if let Some(lost) = lost {
                cluster.destroy_node(lost);
            }
            cluster.ctl(&args).expect(0);
        });
        assert_eq!(record.refused, 0);
        self.events.extend(record.events);
        let longest_pause = |writer: &Workload| {
            writer.next_acknowledged(Instant::now());
            writer.longest_gap(begun, Instant::now())
        };
        let pause = self.writers.values().map(longest_pause).max().unwrap();
        println!("{} nodes after {}: longest pause {pause:.0?}", names.len(), args.join(" "));
        fs::write(cluster.ssh_config(), cluster.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
        self.cluster.nodes = names.to_vec();
        wait_for_acceptors(&self.cluster, names.len());
        pause
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of members"]
fn five_nodes_are_replaced_shrunk_to_three_grown_to_seven_and_lose_a_disk() {
    let _permit = permit::exclusive();
    let (cluster, ports) = (Cluster::undeployed(NAMES[..5].to_vec()), NAMES.map(|_| free_port()));
    write_inventory(&cluster, &ports, &NAMES[..5]);
    cluster.deploy_inventory(&fs::read_to_string(cluster.path("inventory.yaml")).unwrap());
    let mut scenario = Scenario {
        cluster,
        ports,
        writers: BTreeMap::new(),
        writes: Vec::new(),
        events: Vec::new(),
    };
    // Replace one of five nodes at a time until none of the original ones is left. Then shrink to
    // three nodes, and grow to seven.
    let steps = NAMES[1..10].windows(5).chain([&NAMES[7..10], &NAMES[7..]]);
    let pause = steps.map(|names| scenario.deploy(names, None)).max().unwrap();
    scenario.deploy(&NAMES[7..], Some(scenario.cluster.leader()));

    let Scenario { cluster, writers, mut writes, events, .. } = scenario;
    writes.extend(writers.into_values().flat_map(Workload::finish));
    println!(
        "{} writes to keys of their own, {} requests to shared ones",
        writes.len(),
        events.len()
    );
    assert_eq!(
        count(&writes),
        (writes.len(), 0, 0),
        "the writes by outcome: applied, unknown, not applied"
    );
    check(&cluster, &writes);
    assert!(events.iter().all(|event| event.ended.is_some()), "an outcome is unknown");
    assert_eq!(non_linearizable_keys(&events), Vec::<&str>::new());
    support::time_limits::check("the longest pause of the writers", pause, PAUSE_MAX);
}

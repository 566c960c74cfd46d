//! A cluster is wholly replaced, shrunk, grown, and loses a disk, while clients write and read.
//!
//! `PAXOS_TEST_TIME_LIMITS=1 cargo test --release --test clusters replaced:: -- --ignored`

use crate::history::{Clients, Pace};
use crate::linearizable::{Event, unexplained};
use crate::membership::joining::{PAUSE_MAX, has_acceptors, write_inventory};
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

/// Each client begins a request this often.
const EVERY: Duration = Duration::from_millis(25);

struct Run {
    cluster: Cluster,
    ports: [u16; 14],
    /// One writer per node, which runs from when the node has joined until just before it leaves.
    writers: BTreeMap<&'static str, Workload>,
    writes: Vec<Write>,
    events: Vec<Event>,
}

impl Run {
    /// Deploys these nodes after wiping the node `lost`, if given. Returns the longest write pause.
    fn deploy(&mut self, names: &[&'static str], lost: Option<&'static str>) -> Duration {
        let cluster = &self.cluster;
        let stays = |node: &&str| names.contains(node) && Some(*node) != lost;
        let (staying, leaving): (Vec<_>, Vec<_>) = cluster.nodes.iter().copied().partition(stays);
        for node in &staying {
            let start = || Workload::start_every(EVERY, cluster, &[node]);
            self.writers.entry(node).or_insert_with(start).next_acknowledged(Instant::now());
        }
        let mut words = vec!["deploy", "--yes"];
        for node in leaving {
            self.writes.extend(self.writers.remove(node).into_iter().flat_map(Workload::finish));
            words.extend([if Some(node) == lost { "--replace" } else { "--remove" }, node]);
        }
        write_inventory(cluster, &self.ports, names);
        let (begun, pace) = (Instant::now(), Pace { every: EVERY, readers: true, seed: 0 });
        let record = Clients::record_at(pace, cluster, &staying[..2], |_| {
            if let Some(lost) = lost {
                cluster.kill(lost);
                fs::remove_dir_all(cluster.directory(lost)).unwrap();
            }
            cluster.ctl(&words).expect(0);
        });
        assert_eq!(record.refused, 0);
        self.events.extend(record.events);
        let pause = |writer: &Workload| {
            writer.next_acknowledged(Instant::now());
            writer.longest_gap(begun, Instant::now())
        };
        let pause = self.writers.values().map(pause).max().unwrap();
        println!("{} nodes after {}: longest pause {pause:.0?}", names.len(), words.join(" "));
        fs::write(cluster.ssh_config(), cluster.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
        self.cluster.nodes = names.to_vec();
        has_acceptors(&self.cluster, names.len());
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
    let mut run =
        Run { cluster, ports, writers: BTreeMap::new(), writes: Vec::new(), events: Vec::new() };
    let steps = NAMES[1..10].windows(5).chain([&NAMES[7..10], &NAMES[7..]]);
    let pause = steps.map(|names| run.deploy(names, None)).max().unwrap();
    run.deploy(&NAMES[7..], Some(run.cluster.leader()));

    let Run { cluster, writers, mut writes, events, .. } = run;
    writes.extend(writers.into_values().flat_map(Workload::finish));
    println!(
        "{} writes to keys of their own, {} requests to shared ones",
        writes.len(),
        events.len()
    );
    assert_eq!(count(&writes), (writes.len(), 0, 0), "done, unknown, not applied");
    check(&cluster, &writes);
    assert!(events.iter().all(|event| event.ended.is_some()), "an outcome is unknown");
    assert_eq!(unexplained(&events), Vec::<&str>::new());
    support::time_limits::check("the longest pause of the writers", pause, PAUSE_MAX);
}

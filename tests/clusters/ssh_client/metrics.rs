//! Tests that the metrics match what happened in the cluster.

use std::collections::BTreeMap;
use support::{Cluster, NODES, poll_until};

/// Series that may be zero on every node of a healthy cluster, and what would make them nonzero.
const MAY_BE_ZERO: &[(&str, &str)] = &[
    ("paxos_slots_in_flight", "a write in progress"),
    ("paxos_requests_pending", "a request in progress"),
    ("paxos_log_queued_bytes", "a write in progress"),
    ("paxos_log_disk_full", "a full disk"),
    ("paxos_pool_full", "a tenant that fills a pool"),
    ("paxos_quota_used_ratio", "a quota"),
    ("paxos_fenced", "a node started from an old copy of its directory"),
    ("paxos_ssh_disowned", "a connected client whose key is revoked"),
    ("paxos_trust_bundle_revocations", "a revocation"),
    ("paxos_trust_reloads", "new keys while the node runs"),
    ("paxos_trust_reloads_refused", "an old bundle"),
    ("paxos_trust_bundles_from_log", "a bundle that arrives through the log first"),
    ("paxos_trust_bundles_from_log_refused", "an invalid bundle in the log"),
    ("paxos_log_unreadable", "a damaged disk"),
    ("paxos_snapshot_slot", "enough writes for a snapshot"),
    ("paxos_snapshot_bytes", "enough writes for a snapshot"),
    ("paxos_snapshot_timestamp_seconds", "enough writes for a snapshot"),
    ("paxos_snapshot_write_seconds", "enough writes for a snapshot"),
    ("paxos_snapshot_failures", "a full disk"),
    ("paxos_snapshots_installed", "a node that was down for a long time"),
    ("paxos_snapshot_sent_bytes", "a node that was down for a long time"),
    ("paxos_snapshot_received_bytes", "a node that was down for a long time"),
    ("paxos_history_oldest_revision", "a compaction"),
    ("paxos_history_short", "more writes than the history has memory for"),
    ("paxos_watchers", "a watch"),
    ("paxos_watchers_lagging", "a slow watch"),
    ("paxos_leases", "a lease"),
    ("paxos_last_backup_timestamp_seconds", "a backup"),
    ("paxos_leases_expired", "a lease that is not renewed"),
    ("paxos_stores_differing", "damaged memory"),
    ("paxos_stores_discarded", "damaged memory"),
    ("paxos_single_store", "a cluster in which only one node has a store"),
    ("paxos_loop_stalled", "a stalled loop"),
    ("paxos_loop_stalls", "a stalled loop"),
    ("paxos_autopilot_replacements", "a dead acceptor, with the autopilot enabled"),
    ("paxos_autopilot_dry_runs", "a dead acceptor, with the autopilot enabled"),
    ("paxos_gossip_nodes", "a non-voting node"),
    ("paxos_gossip_messages_sent", "a non-voting node"),
    ("paxos_gossip_sent_bytes", "a non-voting node"),
    ("paxos_gossip_messages_received", "a non-voting node"),
    ("paxos_gossip_received_bytes", "a non-voting node"),
    ("paxos_gossip_messages_dropped", "a flood of gossip"),
    ("paxos_ssh_gossip_refused", "a flood of gossip"),
    ("paxos_preemptions", "two competing candidates"),
    ("paxos_refusals", "two competing candidates"),
    ("paxos_applied_lag_slots", "a node that is behind"),
    ("paxos_applied_lag_seconds", "a node that is behind"),
    ("paxos_follower_lag_bytes", "a node that is behind"),
    ("paxos_members_duplicated", "a cloned machine"),
    ("paxos_service_slow", "slow reads or writes"),
    ("paxos_lanes_stalled", "a path that loses large packets"),
    ("paxos_log_disk_slow", "a slow disk"),
    ("paxos_processor_short", "a shortage of CPU time"),
    ("paxos_acceptors_missing", "an acceptor that cannot vote"),
    ("paxos_peer_suspected", "an unresponsive peer"),
    ("paxos_config_reloads", "changed settings"),
    ("paxos_ssh_logins_refused", "an unauthorized client"),
    ("paxos_ssh_rekeys", "a link that is an hour old"),
    ("paxos_messages_refused", "a peer that breaks the protocol, or an inbox that is full"),
    ("paxos_ssh_accept_errors", "no file descriptors left"),
    ("paxos_ssh_overdue_members", "a certificate that is overdue for renewal"),
    ("paxos_ssh_refused_keys", "an unauthorized client"),
    ("paxos_ssh_refused_requests", "an unsupported SSH request"),
    ("paxos_ssh_unauthenticated_ended", "an unauthorized client"),
    ("paxos_ssh_unauthenticated_cut", "a flood of unauthenticated connections"),
    ("paxos_ssh_connections_refused", "a flood of clients"),
    ("paxos_ssh_stdin_overflows", "a client that ignores flow control"),
    ("paxos_ssh_peer_protocol_errors", "a peer of another version"),
    ("paxos_ssh_frames_dropped_full", "a peer that does not keep up"),
    ("paxos_ssh_frames_dropped_down", "a peer that is down"),
    ("paxos_ssh_links_down", "a peer that is down"),
    ("paxos_ssh_dials_failed", "a peer that is down"),
];

/// Series that are nonzero only on some nodes, depending on which node leads or gets requests.
const NONZERO_ON_SOME_NODES: &[&str] = &[
    "paxos_is_leader",
    "paxos_elections_started",
    "paxos_elections_won",
    "paxos_election_seconds",
    "paxos_campaigns",
    "paxos_phase1_seconds",
    "paxos_phase2_seconds",
    "paxos_peer_round_trip_seconds",
    "paxos_proposals",
    "paxos_commit_seconds",
    "paxos_read_rounds",
];

/// The number of writes, and of reads, at each node.
const ROUNDS: usize = 5;

/// The size of a value. It is large enough to dominate the byte counters.
const VALUE_BYTES: usize = 200_000;

/// A node's metrics by registered name, summed over labels. A histogram yields its count.
type Metrics = BTreeMap<String, f64>;

fn scrape(cluster: &Cluster, node: &str) -> Metrics {
    let text = cluster.ssh(node, "paxos metrics").expect(0).stdout();
    let mut series = BTreeMap::new();
    // The current series, and the name that its samples have.
    let (mut name, mut sample) = (String::new(), String::new());
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (family, kind) = kind.split_once(' ').expect("the line has a name and a type");
            let suffix = match kind {
                "counter" => "_total",
                "histogram" => "_count",
                "info" => "_info",
                "gauge" => "",
                other => panic!("{family} has the unknown type {other}"),
            };
            sample = format!("{family}{suffix}");
            family.clone_into(&mut name);
            series.insert(name.clone(), 0.0);
        } else if let Some((sample_with_labels, value)) = line.rsplit_once(' ')
            && sample_with_labels.split('{').next() == Some(&sample)
        {
            let value: f64 =
                value.parse().unwrap_or_else(|_| panic!("the value is not a number: {line}"));
            series.entry(name.clone()).and_modify(|sum| *sum += value);
        }
    }
    series
}

/// Returns the value of one sample on a metrics page.
#[track_caller]
fn sample(page: &str, name: &str) -> f64 {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} in\n{page}"))
}

/// Returns the increase of a series, summed over all nodes.
fn growth(before: &[Metrics], after: &[Metrics], name: &str) -> f64 {
    let sum = |pages: &[Metrics]| pages.iter().map(|page| page[name]).sum::<f64>();
    sum(after) - sum(before)
}

pub fn metrics_reflect_requests_and_a_leadership_transfer(cluster: &Cluster) {
    let before = NODES.map(|node| scrape(cluster, node));
    let value = vec![b'v'; VALUE_BYTES];
    for node in NODES {
        for round in 0..ROUNDS {
            let put = format!("paxos put counted-{node}-{round} -");
            cluster.ssh_input(node, &put, &value).expect(0);
            cluster.ssh(node, &format!("paxos get counted-{node}-{round}")).expect(0);
        }
    }
    let old_leader = cluster.leader();
    cluster.ssh(old_leader, "paxos leader transfer").expect(0);
    cluster.ssh(old_leader, "paxos put counted v").expect(0);
    // A follower applies entries and updates its gauges shortly after the leader.
    let after = poll_until("all nodes have applied the same slot", || {
        let pages = NODES.map(|node| scrape(cluster, node));
        let applied = |page: &Metrics| page["paxos_applied_slot"];
        pages.iter().all(|page| applied(page) == applied(&pages[0])).then_some(pages)
    });

    assert_every_series_is_used(&after);

    // The counters must have grown by about as much as the requests above explain.
    let requests = (NODES.len() * ROUNDS) as f64;
    let increase = |name: &str| growth(&before, &after, name);
    for name in ["paxos_proposals", "paxos_reads_confirmed"] {
        let count = increase(name);
        // The transfer adds to the count: proposals are repeated, and the leader opens a session.
        assert!((requests..3.0 * requests).contains(&count), "{name} grew by {count}");
    }
    assert!((1.0..=requests).contains(&increase("paxos_read_rounds")));
    // A busy machine may have caused an extra election.
    assert!(increase("paxos_elections_won") >= 1.0, "the transfer was not counted");
    assert!(increase("paxos_leader_changes") >= 3.0, "a node did not count the new leader");
    let written = requests * VALUE_BYTES as f64;
    for (before, after) in before.iter().zip(&after) {
        let bytes = after["paxos_log_written_bytes"] - before["paxos_log_written_bytes"];
        assert!((written..2.0 * written).contains(&bytes), "{bytes} bytes logged for {written}");
        assert_eq!(after["paxos_members"], 3.0);
    }
}

/// Detects series that are registered but never updated. Each series must be nonzero on all nodes,
/// unless one of the lists above has it.
fn assert_every_series_is_used(nodes: &[Metrics]) {
    let mut unused = Vec::new();
    for name in nodes[0].keys() {
        let nonzero = nodes.iter().filter(|metrics| metrics[name] > 0.0).count();
        let required = match name.as_str() {
            name if MAY_BE_ZERO.iter().any(|(listed, _)| *listed == name) => 0,
            name if NONZERO_ON_SOME_NODES.contains(&name) => 1,
            _ => NODES.len(),
        };
        if nonzero < required {
            unused.push(format!("{name}: nonzero on {nonzero} nodes, expected {required}"));
        }
    }
    assert!(unused.is_empty(), "these series are not updated:\n{}", unused.join("\n"));
    for name in MAY_BE_ZERO.iter().map(|(name, _)| name).chain(NONZERO_ON_SOME_NODES) {
        assert!(nodes[0].contains_key(*name), "{name} is listed in this test, but does not exist");
    }
}

/// Kills the leader and checks the metrics of the other two nodes.
pub fn metrics_reflect_a_failover(cluster: &Cluster) {
    let killed = cluster.leader();
    let others: Vec<&str> = NODES.into_iter().filter(|node| *node != killed).collect();
    let text = |node: &&str| cluster.ssh(node, "paxos metrics").expect(0).stdout();
    let before: Vec<String> = others.iter().map(text).collect();
    cluster.ssh_input(killed, "paxos put counted -", &[b'v'; VALUE_BYTES]).expect(0);
    let after_write: Vec<String> = others.iter().map(text).collect();
    let received = format!("paxos_peer_received_bytes_total{{peer=\"{killed}\"}}");
    for (before, after) in before.iter().zip(&after_write) {
        let bytes = sample(after, &received) - sample(before, &received);
        assert!((1.0..2.0).contains(&(bytes / VALUE_BYTES as f64)), "{bytes} bytes arrived");
        // The margin is the number of further failures that the quorum can tolerate.
        assert_eq!(sample(after, "paxos_quorum_margin"), 1.0);
    }
    cluster.kill(killed);
    let new_leader = cluster.leader();
    let peer_up = format!("paxos_peer_up{{peer=\"{killed}\"}}");
    for (node, before) in others.iter().zip(&before) {
        let after = poll_until("the node has noticed the failure and has a new leader", || {
            let after = text(node);
            let has_noticed =
                sample(&after, &peer_up) == 0.0 && sample(&after, "paxos_has_leader") == 1.0;
            has_noticed.then_some(after)
        });
        let increase = |name: &str| sample(&after, name) - sample(before, name);
        assert_eq!(sample(&after, "paxos_quorum_margin"), 0.0);
        assert!(increase("paxos_leader_changes_total") >= 1.0);
        let won = increase("paxos_elections_won_total");
        assert_eq!(increase("paxos_phase1_seconds_count"), won, "{node}");
        assert_eq!(won > 0.0, *node == new_leader, "{node}");
        let campaigns = |cause| increase(&format!("paxos_campaigns_total{{cause=\"{cause}\"}}"));
        let campaigns = campaigns("leader_down") + campaigns("leader_silent");
        assert!(campaigns > 0.0 || *node != new_leader, "{node} won without counting a campaign");
    }
    cluster.deploy().expect(0);
    cluster.wait_healthy();
}

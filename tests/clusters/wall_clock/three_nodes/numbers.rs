//! Tests that the metrics match what happened in the cluster.

use std::collections::BTreeMap;
use support::{Cluster, NODES, poll_until};

/// Series that may be zero on every node of a healthy cluster, and what would make them nonzero.
const MAY_REST: &[(&str, &str)] = &[
    ("paxos_slots_in_flight", "zero whenever nothing is being written"),
    ("paxos_requests_pending", "zero whenever nothing is being asked"),
    ("paxos_log_queued_bytes", "zero whenever nothing is being written"),
    ("paxos_log_disk_full", "a full disk"),
    ("paxos_pool_full", "a tenant that fills a pool"),
    ("paxos_quota_used_ratio", "a quota"),
    ("paxos_fenced", "an old copy of a directory"),
    ("paxos_ssh_disowned", "somebody who is connected and believed no more"),
    ("paxos_trust_bundle_revocations", "somebody whose key was taken away"),
    ("paxos_trust_reloads", "other keys while the node runs"),
    ("paxos_trust_reloads_refused", "an old bundle"),
    ("paxos_trust_bundles_from_log", "a bundle that came through the log first"),
    ("paxos_trust_bundles_from_log_refused", "somebody who slips one into the log"),
    ("paxos_log_unreadable", "a damaged disk"),
    ("paxos_snapshot_slot", "more writes than here, until a snapshot is due"),
    ("paxos_snapshot_bytes", "more writes than here, until a snapshot is due"),
    ("paxos_snapshot_timestamp_seconds", "more writes than here, until a snapshot is due"),
    ("paxos_snapshot_write_seconds", "more writes than here, until a snapshot is due"),
    ("paxos_snapshot_failures", "a full disk"),
    ("paxos_snapshots_installed", "a node that was away for long"),
    ("paxos_snapshot_sent_bytes", "a node that was away for long"),
    ("paxos_snapshot_received_bytes", "a node that was away for long"),
    ("paxos_history_oldest_revision", "a compaction"),
    ("paxos_history_short", "more writes than the history has memory for"),
    ("paxos_watchers", "a watch"),
    ("paxos_watchers_lagging", "a slow watch"),
    ("paxos_leases", "a lease"),
    ("paxos_last_backup_timestamp_seconds", "a backup"),
    ("paxos_leases_expired", "a lease that is not renewed"),
    ("paxos_stores_differing", "damaged memory"),
    ("paxos_stores_discarded", "damaged memory"),
    ("paxos_single_store", "nodes without a store, and only one with"),
    ("paxos_loop_stalled", "a loop that stands still"),
    ("paxos_loop_stalls", "a loop that stands still"),
    ("paxos_autopilot_replacements", "a dead acceptor, and an autopilot"),
    ("paxos_autopilot_dry_runs", "a dead acceptor, and an autopilot"),
    ("paxos_gossip_nodes", "a node without a vote"),
    ("paxos_gossip_messages_sent", "a node without a vote"),
    ("paxos_gossip_sent_bytes", "a node without a vote"),
    ("paxos_gossip_messages_received", "a node without a vote"),
    ("paxos_gossip_received_bytes", "a node without a vote"),
    ("paxos_gossip_messages_dropped", "a flood of gossip"),
    ("paxos_ssh_gossip_refused", "a flood of gossip"),
    ("paxos_preemptions", "two nodes that want to lead at once"),
    ("paxos_refusals", "two nodes that want to lead at once"),
    ("paxos_applied_lag_slots", "a node that is behind"),
    ("paxos_applied_lag_seconds", "a node that is behind"),
    ("paxos_follower_lag_bytes", "a node that is behind"),
    ("paxos_members_duplicated", "a cloned machine"),
    ("paxos_service_slow", "slow reads or writes"),
    ("paxos_lanes_stalled", "a path that loses large packets"),
    ("paxos_log_disk_slow", "a slow disk"),
    ("paxos_processor_short", "a node that is held up"),
    ("paxos_acceptors_missing", "an acceptor that cannot vote"),
    ("paxos_peer_suspected", "a peer that does not answer"),
    ("paxos_config_reloads", "other settings while the node runs"),
    ("paxos_ssh_logins_refused", "a stranger"),
    ("paxos_ssh_rekeys", "a link that is an hour old"),
    ("paxos_messages_refused", "a peer that breaks the protocol, or an inbox that is full"),
    ("paxos_ssh_accept_errors", "no file descriptors left"),
    ("paxos_ssh_overdue_members", "a certificate that nobody renewed"),
    ("paxos_ssh_refused_keys", "a stranger"),
    ("paxos_ssh_refused_requests", "a client that asks for more than there is"),
    ("paxos_ssh_unauthenticated_ended", "a stranger"),
    ("paxos_ssh_unauthenticated_cut", "a flood of strangers"),
    ("paxos_ssh_connections_refused", "a flood of clients"),
    ("paxos_ssh_stdin_overflows", "a client that ignores flow control"),
    ("paxos_ssh_peer_protocol_errors", "a peer of another version"),
    ("paxos_ssh_frames_dropped_full", "a peer that does not keep up"),
    ("paxos_ssh_frames_dropped_down", "a peer that is gone"),
    ("paxos_ssh_links_down", "a peer that is gone"),
    ("paxos_ssh_dials_failed", "a peer that is gone"),
];

/// Series that are nonzero only on some nodes, depending on which node leads or gets requests.
const SOMEWHERE: &[&str] = &[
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

/// Writes and reads at each node.
const ROUNDS: usize = 5;

/// Large enough to tell the log's bytes from everything else that is written meanwhile.
const VALUE_BYTES: usize = 200_000;

/// Returns a node's metrics by registered name, summed over labels. A histogram yields its count.
fn page(cluster: &Cluster, node: &str) -> BTreeMap<String, f64> {
    let text = cluster.ssh(node, "paxos metrics").expect(0).stdout();
    let mut series = BTreeMap::new();
    let (mut name, mut sample) = (String::new(), String::new());
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (typed, kind) = kind.split_once(' ').expect("a name and a type");
            let suffix = match kind {
                "counter" => "_total",
                "histogram" => "_count",
                "info" => "_info",
                "gauge" => "",
                other => panic!("{typed} is a {other}, which this test does not know"),
            };
            sample = format!("{typed}{suffix}");
            typed.clone_into(&mut name);
            series.insert(name.clone(), 0.0);
        } else if let Some((named, value)) = line.rsplit_once(' ')
            && named.split('{').next() == Some(&sample)
        {
            let value: f64 = value.parse().unwrap_or_else(|_| panic!("no number: {line}"));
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
fn growth(before: &[BTreeMap<String, f64>], after: &[BTreeMap<String, f64>], name: &str) -> f64 {
    let sum = |pages: &[BTreeMap<String, f64>]| pages.iter().map(|page| page[name]).sum::<f64>();
    sum(after) - sum(before)
}

pub fn every_series_is_counted(cluster: &Cluster) {
    let before = NODES.map(|node| page(cluster, node));
    let value = vec![b'v'; VALUE_BYTES];
    for node in NODES {
        for round in 0..ROUNDS {
            let put = format!("paxos put counted-{node}-{round} -");
            cluster.ssh_input(node, &put, &value).expect(0);
            cluster.ssh(node, &format!("paxos get counted-{node}-{round}")).expect(0);
        }
    }
    let led = cluster.leader();
    cluster.ssh(led, "paxos leader transfer").expect(0);
    cluster.ssh(led, "paxos put counted v").expect(0);
    // A follower applies entries and updates its gauges shortly after the leader.
    let after = poll_until("all have applied the same", || {
        let pages = NODES.map(|node| page(cluster, node));
        let applied = |page: &BTreeMap<String, f64>| page["paxos_applied_slot"];
        pages.iter().all(|page| applied(page) == applied(&pages[0])).then_some(pages)
    });

    let mut still = Vec::new();
    for name in after[0].keys() {
        let moved = after.iter().filter(|page| page[name] > 0.0).count();
        let wanted = match name.as_str() {
            name if MAY_REST.iter().any(|(resting, _)| *resting == name) => 0,
            name if SOMEWHERE.contains(&name) => 1,
            _ => NODES.len(),
        };
        if moved < wanted {
            still.push(format!("{name}: counted by {moved} nodes of {wanted}"));
        }
    }
    assert!(still.is_empty(), "registered, and counted by too few:\n{}", still.join("\n"));
    for name in MAY_REST.iter().map(|(name, _)| name).chain(SOMEWHERE) {
        assert!(after[0].contains_key(*name), "{name} is not on the page any more");
    }

    let requests = (NODES.len() * ROUNDS) as f64;
    let grew = |name: &str| growth(&before, &after, name);
    for name in ["paxos_proposals", "paxos_reads_confirmed"] {
        let count = grew(name);
        // Proposals are repeated when leadership moves, and a new leader has its session to open.
        assert!((requests..3.0 * requests).contains(&count), "{name} grew by {count}");
    }
    assert!((1.0..=requests).contains(&grew("paxos_read_rounds")));
    // A busy machine may have caused an extra election.
    assert!(grew("paxos_elections_won") >= 1.0, "leadership was handed over");
    assert!(grew("paxos_leader_changes") >= 3.0, "and all three saw it");
    let written = requests * VALUE_BYTES as f64;
    for (before, after) in before.iter().zip(&after) {
        let bytes = after["paxos_log_written_bytes"] - before["paxos_log_written_bytes"];
        assert!((written..2.0 * written).contains(&bytes), "{bytes} bytes for {written}");
        assert_eq!(after["paxos_members"], 3.0);
    }
}

/// Kills the leader and checks the metrics of the other two nodes.
pub fn a_new_leader_is_counted_where_it_leads(cluster: &Cluster) {
    let killed = cluster.leader();
    let others: Vec<&str> = NODES.into_iter().filter(|node| *node != killed).collect();
    let text = |node: &&str| cluster.ssh(node, "paxos metrics").expect(0).stdout();
    let before: Vec<String> = others.iter().map(text).collect();
    cluster.ssh_input(killed, "paxos put counted -", &[b'v'; VALUE_BYTES]).expect(0);
    let traffic: Vec<String> = others.iter().map(text).collect();
    let received = format!("paxos_peer_received_bytes_total{{peer=\"{killed}\"}}");
    for (before, after) in before.iter().zip(&traffic) {
        let bytes = sample(after, &received) - sample(before, &received);
        assert!((1.0..2.0).contains(&(bytes / VALUE_BYTES as f64)), "{bytes} bytes came");
        assert_eq!(sample(after, "paxos_quorum_margin"), 1.0);
    }
    cluster.kill(killed);
    let leads = cluster.leader();
    let is_down = format!("paxos_peer_up{{peer=\"{killed}\"}}");
    for (node, before) in others.iter().zip(&before) {
        let after = poll_until("the loss is seen", || {
            let after = text(node);
            let sees = sample(&after, &is_down) == 0.0 && sample(&after, "paxos_has_leader") == 1.0;
            sees.then_some(after)
        });
        let grew = |name: &str| sample(&after, name) - sample(before, name);
        assert_eq!(sample(&after, "paxos_quorum_margin"), 0.0);
        assert!(grew("paxos_leader_changes_total") >= 1.0);
        let won = grew("paxos_elections_won_total");
        assert_eq!(grew("paxos_phase1_seconds_count"), won, "{node}");
        assert_eq!(won > 0.0, *node == leads, "{node}");
        let lost = |cause| grew(&format!("paxos_campaigns_total{{cause=\"{cause}\"}}"));
        let lost = lost("leader_down") + lost("leader_silent");
        assert!(lost > 0.0 || *node != leads, "{node} leads because the leader was lost");
    }
    cluster.deploy().expect(0);
    cluster.wait_healthy();
}

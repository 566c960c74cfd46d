//! A node's liveness, startup and readiness probes, for supervisors and load balancers.
//!
//! * **Live**: the process's event loops are not blocked. A supervisor restarts a node that fails
//!   this probe. The probe therefore ignores problems with disks, peers and credentials, which a
//!   restart would not fix.
//! * **Startup**: the log has been read from disk. A node that is waiting for its credentials also
//!   counts as started.
//! * **Ready**: the node can serve requests. Its disk responds, it is not far behind the other
//!   nodes, it knows a leader, and its own linearizable reads succeed.
//!
//! An acceptor is ready only if it is also able to vote. Kubernetes may stop a node when enough
//! others are ready. If some of those could not vote, the cluster could lose its quorum.
//!
//! Probes read the status that the node's thread last published, and take no long-held lock. They
//! therefore respond immediately even if the node is overloaded, its disk hangs, or there is no
//! leader.

use crate::node::health::readiness::Unready;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::status::{NODE_LOOP, RUNTIME_LOOP, RoleName};
use crate::node::runtime::handle::NodeHandle;
use arc_swap::ArcSwap;
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_interface::command::show::probe::{Check, Probe, ProbeReport};
use std::sync::Arc;

/// The lag, in log slots, above which a node is not ready.
///
/// Under full load, even a healthy follower lags by several thousand slots, and the limit must
/// allow for that. A leader has up to four batches of 1024 slots in flight, and a follower learns
/// that a batch is committed only when the next batch arrives.
const LAG_MAX: u64 = 8 * 1024;

/// The startup stage of a node.
pub enum Stage {
    /// The node lacks its credentials or its initial cluster configuration (genesis). The string
    /// describes what is missing.
    WaitsForKeys(String),
    /// The node is reading its log. The function describes the progress.
    ReadsLog(Box<dyn Fn() -> String + Send + Sync>),
    /// The node is running.
    Runs(NodeHandle),
}

/// Evaluates a node's probes throughout the life of its process.
pub struct Health {
    stage: ArcSwap<Stage>,
}

impl Health {
    /// Creates the probe state for a node that starts in `stage`.
    pub fn new(stage: Stage) -> Health {
        Health { stage: ArcSwap::from_pointee(stage) }
    }

    /// Records that the node has reached `stage`.
    pub fn enter(&self, stage: Stage) {
        self.stage.store(Arc::new(stage));
    }

    /// Evaluates a probe without blocking.
    pub fn report(&self, probe: Probe) -> ProbeReport {
        let waiting = "waiting for paxos-ctl deploy";
        let check = match (&**self.stage.load(), probe) {
            (Stage::Runs(node), Probe::Ready) => return report(probe, &node.requested_status()),
            (Stage::Runs(node), _) => return report(probe, &node.node_status()),
            // `Check::new` takes the check's name and its problem, so `None` means that it passes.
            (_, Probe::Live) => Check::new("loops", None),
            (Stage::WaitsForKeys(missing), Probe::Startup) => {
                Check { why: format!("{waiting}: {missing}"), ..Check::new("keys", None) }
            }
            (Stage::WaitsForKeys(missing), Probe::Ready) => {
                Check::new("keys", Some(format!("{waiting}: {missing}")))
            }
            (Stage::ReadsLog(progress), _) => Check::new("log", Some(progress())),
        };
        ProbeReport { checks: vec![check] }
    }
}

/// Evaluates a probe for a running node.
pub(super) fn report(probe: Probe, status: &NodeStatus) -> ProbeReport {
    let checks = match probe {
        Probe::Live => vec![loops(status)],
        Probe::Startup => vec![Check::new("log", None)],
        Probe::Ready => vec![
            Check::new("running", status.stopping.then(|| "the node is stopping".to_owned())),
            loops(status),
            disk(status),
            space(status),
            caught_up(status),
            leader(status),
            vote(status),
        ],
    };
    ProbeReport { checks }
}

/// Checks that the node's event loop and the async runtime are not blocked. Other loops are
/// ignored, because they can be waiting for a disk or a peer.
fn loops(status: &NodeStatus) -> Check {
    let vital = |name: &str| name == NODE_LOOP || name.starts_with(RUNTIME_LOOP);
    let blocked = status.stalled.iter().find(|stall| vital(&stall.name));
    let problem = blocked.map(|stall| {
        let name = &stall.name;
        let seconds = stall.lasts.as_secs_f64();
        format!("the loop {name} has been blocked for {seconds:.1} s, {}", stall.work.describe())
    });
    Check::new("loops", problem)
}

fn disk(status: &NodeStatus) -> Check {
    Check::new("disk", status.disk_hangs().then(|| "a disk write is stuck".into()))
}

fn vote(status: &NodeStatus) -> Check {
    let problem = if status.vote_wait.is_some() {
        Some("this node waits to vote until it has checked its log with its peers")
    } else if status.voteless.contains(&status.node) {
        Some("its log is lost or may be outdated, so this node does not vote")
    } else if status.disk == DiskHealth::Full && status.roles.contains(&RoleName::Acceptor) {
        Some("its disk is full, so this node does not vote")
    } else {
        None
    };
    Check::new("vote", problem.map(str::to_owned))
}

/// Reports a full store or disk, but always passes, because the node still serves reads and
/// deletes. An acceptor with a full disk does fail the separate `vote` check.
fn space(status: &NodeStatus) -> Check {
    let why = status.no_space.as_ref().map(|why| format!("no data can be added: {why}"));
    Check { why: why.unwrap_or_default(), ..Check::new("space", None) }
}

/// Checks that the node is not lagging. Lag matters only for a node that has a copy of the data, or
/// is still building its copy. Other nodes forward reads, so their lag does not affect clients.
fn caught_up(status: &NodeStatus) -> Check {
    let is_learner = status.revision.is_some() || status.roles.contains(&RoleName::Learner);
    let lag = if is_learner { status.lag() } else { 0 };
    let problem = match (&status.snapshots.transfer, status.unready) {
        _ if lag > LAG_MAX => Some(format!("{lag} slots behind the other nodes")),
        (Some(transfer), _) => Some(format!("receiving a snapshot from {}", transfer.from)),
        (None, Some(behind @ Unready::Behind(_))) => Some(behind.to_string()),
        // A node that has just started cannot know whether it is behind until it finds a leader.
        // Until then this check passes, and the `leader` check reports the problem.
        (None, Some(start @ (Unready::Starting | Unready::Raising))) => {
            status.leader.as_ref().map(|_| start.to_string())
        }
        (None, _) => None,
    };
    Check::new("caught_up", problem)
}

fn leader(status: &NodeStatus) -> Check {
    if let Some(
        cause @ (Unready::Stuck
        | Unready::Stalled(_)
        | Unready::LeaderStuck
        | Unready::NoStore
        | Unready::ReadsFail(_)),
    ) = status.unready
        && status.has_quorum()
    {
        return Check::new("leader", Some(cause.to_string()));
    }
    match &status.leader {
        Some((_, name)) if status.has_quorum() => {
            Check { why: name.clone(), ..Check::new("leader", None) }
        }
        _ => Check::new("leader", Some(status.why.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::observe::status::{Health as Word, MemberStatus, TransferStatus};
    use crate::telemetry::watchdog::{Stall, Work};
    use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
    use std::time::Duration;

    /// Returns the status of a healthy follower.
    fn healthy() -> NodeStatus {
        NodeStatus {
            leader: Some((NodeId(2), "node2".to_owned())),
            health: Word::Healthy,
            roles: vec![RoleName::Acceptor],
            revision: Some(1),
            chosen: Slot(100_000),
            applied: Slot(100_000),
            ..NodeStatus::blank("local", "node1", NodeId(1), Duration::from_secs(9))
        }
    }

    fn stall(name: &str) -> Stall {
        let lasts = Duration::from_secs(3);
        let work = Work::Syncing;
        Stall { name: name.to_owned(), lasts, work, next: "look at it" }
    }

    fn failed(probe: Probe, status: &NodeStatus) -> Vec<String> {
        let checks = report(probe, status).checks.into_iter();
        checks.filter(|check| !check.passed).map(|check| check.name).collect()
    }

    #[test]
    fn each_fault_fails_the_checks_that_it_should() {
        type Change = fn(&mut NodeStatus);
        let table: [(Change, &[&str], &[&str]); 13] = [
            (|_| (), &[], &[]),
            (|status| status.stopping = true, &[], &["running"]),
            (|status| status.disk = DiskHealth::Stalled, &[], &["disk"]),
            (|status| status.disk = DiskHealth::Full, &[], &["vote"]),
            (|status| status.voteless = vec!["node1".to_owned()], &[], &["vote"]),
            (|status| status.voteless = vec!["node3".to_owned()], &[], &[]),
            (|status| status.no_space = Some("it is full".to_owned()), &[], &[]),
            (|status| status.stalled = vec![stall("log-writer")], &[], &["disk"]),
            (|status| status.applied = Slot(100_000 - LAG_MAX), &[], &[]),
            (|status| status.applied = Slot(100_000 - LAG_MAX - 1), &[], &["caught_up"]),
            (|status| status.leader = None, &[], &["leader"]),
            (|status| status.stalled = vec![stall("link n2 bulk")], &[], &[]),
            (|status| status.stalled = vec![stall("runtime")], &["loops"], &["loops"]),
        ];
        for (number, (change, live, ready)) in table.into_iter().enumerate() {
            let mut status = healthy();
            change(&mut status);
            assert_eq!(failed(Probe::Live, &status), live, "case {number}");
            assert_eq!(failed(Probe::Ready, &status), ready, "case {number}");
            assert_eq!(failed(Probe::Startup, &status), [""; 0], "case {number}");
        }
    }

    #[test]
    fn a_node_that_would_serve_no_read_is_alive_and_not_ready() {
        let mut status = healthy();
        for (unready, check) in [
            (Unready::Starting, "caught_up"),
            (Unready::Raising, "caught_up"),
            (Unready::Behind(7), "caught_up"),
            (Unready::Stuck, "leader"),
        ] {
            let status = NodeStatus { unready: Some(unready), ..status.clone() };
            assert_eq!(failed(Probe::Ready, &status), [check]);
            assert_eq!(failed(Probe::Live, &status), [""; 0]);
        }
        let from = "node2".to_owned();
        let slot = status.chosen;
        status.snapshots.transfer =
            Some(TransferStatus { from, slot, received_bytes: 1, bytes: 2 });
        assert_eq!(failed(Probe::Ready, &status), ["caught_up"]);
    }

    #[test]
    fn what_other_nodes_know_counts_as_behind() {
        let mut status = healthy();
        status.members.push(MemberStatus {
            name: "node2".to_owned(),
            id: NodeId(2),
            roles: Vec::new(),
            address: String::new(),
            state: crate::node::observe::status::PeerState::Up,
            round_trip: None,
            chosen: Some(Slot(200_000)),
            applied: None,
            last_heard: None,
            error: None,
        });
        assert_eq!(failed(Probe::Ready, &status), ["caught_up"]);
        (status.revision, status.roles) = (None, vec![RoleName::Learner]);
        assert_eq!(failed(Probe::Ready, &status), ["caught_up"], "it is building a store");
        status.roles = vec![RoleName::Acceptor];
        assert_eq!(failed(Probe::Ready, &status), [""; 0], "it has no store");
    }

    #[test]
    fn a_node_that_waits_for_keys_has_started_and_one_that_reads_its_log_has_not() {
        let results = |health: &Health| {
            Probe::ALL.map(|probe| health.report(probe)).map(|report| report.passed())
        };
        let health = Health::new(Stage::WaitsForKeys("there is no genesis.yaml".to_owned()));
        assert_eq!(results(&health), [true, false, true]);
        let text = health.report(Probe::Startup).lines();
        assert!(text.contains("waiting for paxos-ctl deploy: there is no genesis"), "{text}");
        health.enter(Stage::ReadsLog(Box::new(|| "reading the log, 40 %".to_owned())));
        assert_eq!(results(&health), [true, false, false]);
        let text = health.report(Probe::Startup).lines();
        assert_eq!(text, "[-]log: reading the log, 40 %\nfailed\n");
    }
}

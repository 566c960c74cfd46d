//! Converts the node's internal status into the reports that `paxos status` and related commands
//! show.

use crate::network::keyring::{CertificateLife, Standing};
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::status::{
    AutopilotStatus, Gossiped, Health, MemberStatus, NodeState, PeerState, RoleName,
    SnapshotStatus, TransferStatus,
};
use crate::telemetry::coordination_metrics::CoordinationMetrics;
use crate::telemetry::watchdog::Stall;
use paxos_ssh_interface::command::show::coordination::CoordinationReport;
use paxos_ssh_interface::command::show::report::{
    AutopilotReport, BallotReport, BundleReport, CertificateReport, CertificatesReport,
    GossipReport, HealthReport, HttpReport, JsonId, MemberReport, QuorumReport, SnapshotReport,
    SnapshotTransferReport, StallReport, StatusReport, StoreReport, UnreachableMember,
};
use paxos_ssh_interface::wire::build::Build;
use std::time::Duration;

/// Builds the part of the report that `paxos status` and `paxos top` share.
pub(super) fn report(status: &NodeStatus) -> StatusReport {
    let number = status.ballot.number;
    StatusReport {
        cluster: status.cluster.clone(),
        cluster_id: status.cluster_id.map(|id| id.to_string()),
        node: status.node.clone(),
        id: JsonId(status.id.0),
        roles: roles(&status.roles),
        state: state(status.state).to_owned(),
        leader: status.leader.as_ref().map(|(_, name)| name.clone()),
        ballot: BallotReport {
            number: JsonId(number.value()),
            counter: number.counter(),
            proposer: number.proposer().value(),
        },
        chosen_slot: status.chosen.0,
        applied_slot: status.applied.0,
        durable_slot: status.durable.0,
        revision: status.revision,
        quorum: QuorumReport {
            phase1: status.phase1 as u64,
            phase2: status.phase2 as u64,
            acceptors: status.acceptors as u64,
            reachable: status.reachable as u64,
            unreachable_members: unreachable(status),
        },
        voteless: status.voteless.clone(),
        members: members(status),
        health: health(status.health).to_owned(),
        why: status.why.clone(),
        next: status.next.clone(),
        stalled: status.stalled.iter().map(stall).collect(),
        bundle: status.keys.as_ref().map(bundle),
        certificates: status.keys.as_ref().map(certificates),
        http: status.http.as_ref().map(|http| HttpReport {
            address: http.address.clone(),
            problem: http.problem.clone(),
        }),
        snapshot: snapshot(&status.snapshots),
        snapshot_transfer: status.snapshots.transfer.as_ref().map(transfer),
        store: status
            .store
            .map(|store| StoreReport { bytes: store.bytes, bytes_max: store.bytes_max }),
        log_first_slot: status.snapshots.log_first.0,
        stores_differing: status.snapshots.differing.clone(),
        autopilot: status.autopilot.as_ref().map(autopilot),
        age_seconds: seconds(status.age),
        uptime_seconds: seconds(status.uptime),
        version: status.version.to_owned(),
        cluster_version: status.cluster_version,
        cluster_versions: Build::own().cluster_versions,
        access: None,
        last_backup: None,
        relay: None,
        margin: None,
        placement: None,
        coordination: None,
        vote_wait: status.vote_wait,
        differing_history_slot: status.differing_history.map(|slot| slot.0),
    }
}

/// Builds a report for each member.
pub(super) fn members(status: &NodeStatus) -> Vec<MemberReport> {
    status.members.iter().map(|peer| member(peer, status)).collect()
}

/// Builds the report for `paxos health`: the health state and the reasons for any problem.
pub(super) fn health_report(status: &NodeStatus) -> HealthReport {
    HealthReport {
        health: health(status.health).to_owned(),
        why: status.why.clone(),
        stalled: status.stalled.iter().map(stall).collect(),
    }
}

/// Returns the name of a health state.
pub(super) fn health(health: Health) -> &'static str {
    match health {
        Health::Healthy => "healthy",
        Health::Degraded => "degraded",
        Health::NoQuorum => "no_quorum",
    }
}

fn bundle(keys: &Standing) -> BundleReport {
    let Standing { epoch, revocations, problem, in_log, .. } = keys.clone();
    BundleReport { epoch, revocations, problem, in_log }
}

fn certificates(keys: &Standing) -> CertificatesReport {
    let report = |CertificateLife { serial, remaining_seconds }| CertificateReport {
        serial: JsonId(serial),
        remaining_seconds,
    };
    CertificatesReport { host: report(keys.host), peer: report(keys.peer) }
}

/// Describes the node's latest snapshot, if it has one.
pub(super) fn snapshot(snapshots: &SnapshotStatus) -> Option<SnapshotReport> {
    let SnapshotStatus { slot, age, bytes, .. } = snapshots;
    Some(SnapshotReport { slot: (*slot)?.0, age_seconds: seconds(*age), bytes: *bytes })
}

fn transfer(transfer: &TransferStatus) -> SnapshotTransferReport {
    let TransferStatus { from, slot, received_bytes, bytes } = transfer.clone();
    SnapshotTransferReport { from, slot: slot.0, received_bytes, bytes }
}

fn autopilot(status: &AutopilotStatus) -> AutopilotReport {
    let AutopilotStatus { mode, decision, last_change } = status.clone();
    let (ago, last_change) = last_change.unzip();
    let last_change_seconds = ago.map(seconds);
    AutopilotReport { mode: mode.name().to_owned(), decision, last_change, last_change_seconds }
}

fn stall(stall: &Stall) -> StallReport {
    StallReport {
        name: stall.name.clone(),
        for_seconds: seconds(stall.lasts),
        what: stall.work.describe().to_owned(),
    }
}

fn member(member: &MemberStatus, status: &NodeStatus) -> MemberReport {
    MemberReport {
        name: member.name.clone(),
        id: JsonId(member.id.0),
        roles: roles(&member.roles),
        address: member.address.clone(),
        state: peer_state(status.state_of(member)).to_owned(),
        rtt_seconds: member.round_trip.map(seconds),
        chosen_slot: member.chosen.map(|slot| slot.0),
        applied_slot: member.applied.map(|slot| slot.0),
        last_heard_seconds: member.last_heard.map(seconds),
        gossip: status.gossip.get(&member.id).map(gossip),
    }
}

fn gossip(gossiped: &Gossiped) -> GossipReport {
    let Gossiped { record, age, .. } = gossiped;
    GossipReport {
        health: health(record.report.health).to_owned(),
        address: record.report.address.clone(),
        version: record.report.program.clone(),
        applied_slot: record.report.applied.map(|slot| slot.0),
        last_heard_seconds: seconds(*age),
    }
}

/// Lists the unreachable acceptors. Other members are omitted because they do not count towards a
/// quorum.
fn unreachable(status: &NodeStatus) -> Vec<UnreachableMember> {
    let missing = |member: &&MemberStatus| {
        member.state != PeerState::Up && member.roles.contains(&RoleName::Acceptor)
    };
    let report = |member: &MemberStatus| UnreachableMember {
        name: member.name.clone(),
        since_seconds: member.last_heard.map(seconds),
        error: member.error.clone(),
    };
    status.members.iter().filter(missing).map(report).collect()
}

fn roles(roles: &[RoleName]) -> Vec<String> {
    let name = |role: &RoleName| match role {
        RoleName::Proposer => "proposer",
        RoleName::Acceptor => "acceptor",
        RoleName::Learner => "learner",
    };
    roles.iter().map(|role| name(role).to_owned()).collect()
}

fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Leader => "leader",
        NodeState::Follower => "follower",
        NodeState::Candidate => "candidate",
        NodeState::Acceptor => "acceptor",
        NodeState::Learner => "learner",
        NodeState::Client => "client",
    }
}

fn peer_state(state: PeerState) -> &'static str {
    match state {
        PeerState::Up => "up",
        PeerState::Suspect => "suspect",
        PeerState::Down => "down",
        PeerState::Unknown => "unknown",
    }
}

/// Converts a duration to seconds, truncated to whole microseconds. Further digits would exceed the
/// accuracy of the measurements, and would make the output hard to read.
fn seconds(span: Duration) -> f64 {
    span.as_micros() as f64 / 1e6
}

/// Builds the report on history, watches and leases. Returns `None` if the node stores no data.
pub(super) fn coordination(
    metrics: &CoordinationMetrics,
    is_admin: bool,
) -> Option<CoordinationReport> {
    // Set while one user's writes crowd other changes out of the history. Holds that user's name.
    let crowded_by = metrics.history_crowded_by.load_full();
    let count = |gauge: i64| u64::try_from(gauge).unwrap_or_default();
    let report = CoordinationReport {
        history_oldest_revision: count(metrics.history_oldest_revision.get()),
        history_seconds: count(metrics.history_seconds.get()),
        history_bytes: count(metrics.history_bytes.get()),
        history_bytes_max: count(metrics.history_bytes_max.get()),
        history_short: metrics.history_short.get() > 0,
        history_crowded: crowded_by.is_some(),
        history_most_by: crowded_by.as_deref().filter(|name| is_admin && !name.is_empty()).cloned(),
        watchers: count(metrics.watchers.get()),
        watchers_lagging: count(metrics.watchers_lagging.get()),
        leases: count(metrics.leases.get()),
        leases_expired: metrics.leases_expired.get(),
    };
    (report.history_bytes_max > 0).then_some(report)
}

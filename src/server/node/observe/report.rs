//! Builds a node's status from what the node already knows, without querying other nodes.

use super::node_status::{NodeStatus, join};
use super::status::{
    Health, MemberStatus, NodeState, PeerState, RoleName, SnapshotStatus, StoreStatus,
    TransferStatus,
};
use crate::node::admission::Admission;
use crate::node::health::faults::Evidence;
use crate::node::rollback::comparison::Histories;
use crate::node::rollback::problems::of_peer;
use crate::node::snapshots::NodeSnapshots;
use crate::node::state::network::{Network, SILENT_ELECTIONS};
use crate::node::state::node::Node;
use crate::node::state::peer_health::{Peer, PeerTable, Silence};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::{Configuration, Roles};
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::replica::{self, Replica};
use paxos_ssh_core::store::Store;
use paxos_ssh_interface::command::show::margin::{Cause, MemberFault};
use paxos_ssh_interface::command::show::report::MEMBERS_UNREACHABLE;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

/// The names and ids of a node and of its cluster.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, or `None` if the node never joined a cluster.
    pub cluster_id: Option<ClusterId>,
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub id: NodeId,
}

fn role_names(roles: Roles) -> Vec<RoleName> {
    let mut names = Vec::new();
    if roles.proposer.is_some() {
        names.push(RoleName::Proposer);
    }
    if roles.acceptor.is_some() {
        names.push(RoleName::Acceptor);
    }
    if roles.learner {
        names.push(RoleName::Learner);
    }
    names
}

/// Builds the status that `paxos status` shows.
pub(crate) fn status(
    identity: &Identity,
    evidence: &Evidence<'_, impl World, impl Peers>,
    snapshots: &NodeSnapshots,
    admission: &Admission,
    histories: &Histories,
) -> NodeStatus {
    let Evidence { node, network, .. } = *evidence;
    let blank = NodeStatus::blank(&identity.cluster, &identity.node, node.id(), node.now());
    let Some(replica) = node.replica() else { return without_log(blank) };
    let status = replica.status();
    let newest = replica.configurations().newest();
    let mut members = members(newest, &status, node, network);
    let diverged = exclude_other_histories(&mut members, histories);
    let roles = newest.member(node.id()).map_or_else(Vec::new, |m| role_names(m.roles));
    let voteless = voteless(newest, &status, node, &network.peers);
    let faults = evidence.faults(&members);
    let electors = electors(newest, &members, &voteless);
    let assessment = evidence.assess(newest, &status, &members, &voteless);
    let (leader, relay) = leader_and_relay(evidence).unzip();

    let mut problems = problems(&status);
    problems.extend(membership_problem(node, newest));
    let voteless_peers = voteless.iter().filter(|id| **id != node.id());
    problems.extend(voteless_peers.clone().map(|id| voteless_problem(&node.name(*id))));
    // While a learner rebuilds its store, report the rebuild's progress as its applied slot.
    let rebuilt_slot = snapshots.rebuilt_slot().unwrap_or_default();
    let snapshots = describe_snapshots(node, snapshots, &mut problems);
    let space_problems = admission.problems(node, &network.peers);
    // `is_ailing` means that this node itself has a problem, so count the problems that belong to
    // other nodes. These include `space_problems`, unless this node is low on space.
    let peer_faults = diverged.len() + faults.iter().filter(|it| it.member != node.id()).count();
    let problems_elsewhere = voteless_peers.count()
        + peer_faults
        + if admission.is_low() { 0 } else { space_problems.len() };
    problems.extend(diverged);
    problems.extend(faults.into_iter().map(|fault| (fault.why, fault.next)).chain(space_problems));
    problems.extend_from_slice(&assessment.problems);

    let store = node.applied.store();
    let advice = || advice_for_missing(evidence, &members, histories);
    let (health, why, next) =
        diagnose(newest.quorums(), &problems, &members, electors.len(), &leader, &advice);
    // The leader ignores non-members, so a non-member cannot serve any request.
    let health = if newest.member(node.id()).is_some() { health } else { Health::NoQuorum };
    NodeStatus {
        cluster_id: identity.cluster_id,
        state: state(&status, leader.is_some(), &roles),
        relay: relay.flatten(),
        roles,
        leader,
        ballot: status.ballot,
        chosen: status.chosen,
        applied: if node.lacks_store() { rebuilt_slot } else { node.applied.slot() },
        revision: store.map(Store::revision),
        phase1: newest.quorums().phase1(),
        phase2: newest.quorums().phase2(),
        acceptors: newest.quorums().acceptors(),
        reachable: assessment.reachable,
        margin: Some(assessment.margin),
        voteless: voteless.iter().map(|id| node.name(*id)).collect(),
        members,
        disk: status.disk,
        snapshots,
        store: admission.store(node).map(|(bytes, bytes_max)| StoreStatus { bytes, bytes_max }),
        no_space: admission.problem(node, &network.peers),
        health,
        is_ailing: problems.len() > problems_elsewhere + assessment.problems.len(),
        why,
        next,
        cluster_version: store.map(Store::cluster_version),
        ..blank
    }
}

/// Returns the status of the snapshots, and adds their problems to `problems`.
fn describe_snapshots(
    node: &Node<impl World>,
    snapshots: &NodeSnapshots,
    problems: &mut Vec<NodeProblem>,
) -> SnapshotStatus {
    let status = snapshot_status(node, snapshots);
    problems.extend(snapshots.problems(node));
    problems.extend(snapshot_problems(&status, snapshots.problem()));
    status
}

/// Returns the advice for members that are down. It is empty if a member's chosen entries differ
/// from this node's, because that problem comes with its own advice.
fn advice_for_missing(
    evidence: &Evidence<'_, impl World, impl Peers>,
    members: &[MemberStatus],
    histories: &Histories,
) -> String {
    match histories.excluded().next() {
        Some(_) => String::new(),
        None => evidence.advice_for_missing(members),
    }
}

/// Marks the members whose chosen entries differ from this node's as down, because this node
/// ignores their messages. Returns a problem for each of them.
fn exclude_other_histories(
    members: &mut [MemberStatus],
    histories: &Histories,
) -> Vec<NodeProblem> {
    let mut problems = Vec::new();
    for (id, slot) in histories.excluded() {
        let Some(member) = members.iter_mut().find(|member| member.id == id) else { continue };
        member.state = PeerState::Down;
        member.error = Some(format!("its history differs from slot {slot} on"));
        problems.push(of_peer(&member.name, slot));
    }
    problems
}

/// Returns the leader's id and name. If this node reaches the leader only through a peer (a relay),
/// also returns that peer's name.
fn leader_and_relay(
    evidence: &Evidence<'_, impl World, impl Peers>,
) -> Option<((NodeId, String), Option<String>)> {
    let node = evidence.node;
    let replica = evidence.node.replica()?;
    let relay =
        if evidence.service.is_served_by_relay(node.now()) { replica.relay() } else { None };
    let id = replica.status().leader.or(relay.and(replica.relayed_leader()))?;
    let name = replica.configurations().member(id)?.name.clone();
    Some(((id, name), relay.map(|id| node.name(id))))
}

/// Returns the acceptors that are up and could take part in an election.
fn electors(
    newest: &Configuration,
    members: &[MemberStatus],
    voteless: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let is_up = |id: &NodeId| members.iter().any(|m| m.id == *id && m.state == PeerState::Up);
    newest.acceptors().filter(|id| is_up(id) && !voteless.contains(id)).collect()
}

/// Returns the acceptors that cannot vote because their log is lost or outdated. For each acceptor,
/// the configuration lists a *voter generation*, which is the ID of the acceptor's log. An acceptor
/// cannot vote if it reports a different generation, or reports that it has none.
///
/// If this node is a follower, it checks only itself. A follower learns the generations of other
/// acceptors only during elections, so its information may be stale if an acceptor has been
/// replaced since then.
fn voteless(
    newest: &Configuration,
    status: &replica::Status,
    node: &Node<impl World>,
    peers: &PeerTable,
) -> BTreeSet<NodeId> {
    let follows = status.leader.is_some() && status.leading.is_none();
    let has_no_vote = |id: &NodeId| {
        // `None` means that nothing is known. `Some(None)` means that the node has no generation.
        let reported = if *id == node.id() {
            node.replica()
                .map(|replica| if status.fenced { None } else { replica.own_generation() })
        } else if follows {
            None
        } else {
            peers.peer(*id).and_then(|peer| peer.votes_as)
        };
        let configured = newest.member(*id).and_then(|member| member.roles.acceptor);
        reported.is_some_and(|reported| reported != configured)
    };
    newest.acceptors().filter(has_no_vote).collect()
}

fn members(
    configuration: &Configuration,
    status: &replica::Status,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Vec<MemberStatus> {
    let now = node.now();
    let timeout = network.election_timeout() * SILENT_ELECTIONS;
    let leads = status.leading.is_some();
    let is_client = node.replica().is_some_and(Replica::is_client);
    let unknown = Peer::default();
    configuration
        .members()
        .iter()
        .map(|(id, member)| {
            let peer = network.peers.peer(*id).unwrap_or(&unknown);
            // Decide whether a lack of messages from this member suggests a failure. That depends
            // on the state of this node:
            //
            // - A follower expects regular messages only from its leader.
            // - A leader, or a node that is sending pre-votes, expects responses from all members.
            // - A node without a role expects no regular messages, even from the leader. The Paxos
            //   core detects a failed leader for such a node, with its own timeout.
            let silence = match status.leader {
                Some(leader) if leader == *id && !is_client => Silence::OfLeader,
                Some(_) if !leads => Silence::Natural,
                _ => Silence::AfterRequest,
            };
            let me = *id == node.id();
            MemberStatus {
                name: member.name.clone(),
                id: *id,
                roles: role_names(member.roles),
                address: member.address.clone(),
                state: if me { PeerState::Up } else { peer.state(now, timeout, silence) },
                round_trip: peer.round_trip.mean(),
                chosen: if me { Some(status.chosen) } else { peer.chosen },
                // Peers do not report their applied slots, so only this node's own value is known.
                applied: me.then(|| node.applied.slot()),
                last_heard: if me {
                    Some(Duration::ZERO)
                } else {
                    peer.last_heard.map(|heard| now.saturating_sub(heard))
                },
                error: peer.broken.as_ref().map(|(_, error)| error.clone()),
            }
        })
        .collect()
}

/// Returns the status of a node that has never joined a cluster, or has lost its data directory.
fn without_log(blank: NodeStatus) -> NodeStatus {
    NodeStatus {
        why: "this node has neither a log nor a genesis file, so it cannot vote and knows no \
            members; its data directory is new or was deleted"
            .to_owned(),
        next: "run the cluster without this node; never restore an old copy of its log, \
               because the node may have voted since"
            .to_owned(),
        ..blank
    }
}

fn state(status: &replica::Status, has_leader: bool, roles: &[RoleName]) -> NodeState {
    if status.leading.is_some() {
        NodeState::Leader
    } else if roles.contains(&RoleName::Proposer) {
        let candidate = status.campaigning && !has_leader;
        if candidate { NodeState::Candidate } else { NodeState::Follower }
    } else if roles.contains(&RoleName::Acceptor) {
        NodeState::Acceptor
    } else if roles.contains(&RoleName::Learner) {
        NodeState::Learner
    } else {
        NodeState::Client
    }
}

/// Returns the overall health, an explanation, and a hint. The explanation and the hint list
/// cluster-wide problems first, followed by those in `problems`. `advice` supplies the hint to use
/// if members are unreachable.
fn diagnose(
    quorums: QuorumSystem,
    problems: &[NodeProblem],
    members: &[MemberStatus],
    reachable: usize,
    leader: &Option<(NodeId, String)>,
    advice: &dyn Fn() -> String,
) -> (Health, String, String) {
    let (mut health, mut why, mut next) =
        diagnose_cluster(quorums, members, reachable, leader, advice);
    for (own_why, own_next) in problems {
        if health == Health::Healthy {
            health = Health::Degraded;
        }
        join(&mut why, own_why);
        join(&mut next, own_next);
    }
    (health, why, next)
}

/// The description of a specific problem, and a hint on how to fix it.
type NodeProblem = (String, String);

/// Returns the problems of this node's own acceptor: an outdated log, or a full or stalled disk.
fn problems(status: &replica::Status) -> Vec<NodeProblem> {
    let fence = status.fenced.then(|| {
        let why = "fenced: this node's log is older than the promises that other nodes saw from \
                   it, so it does not vote";
        let next = "find out how its data directory lost durable data (a restored old copy, a \
            second node started from a copy, or a disk that ignores syncs), then add it back as a \
            new voter: `paxos members replace NODE`";
        (why.to_owned(), next.to_owned())
    });
    fence.into_iter().chain(disk_problem(status.disk)).collect()
}

/// Reports a mismatch between this node's roles in the newest configuration and its actual state.
fn membership_problem(node: &Node<impl World>, newest: &Configuration) -> Option<NodeProblem> {
    if newest.member(node.id()).is_none() {
        let why = format!("this node is not a member of configuration {}", newest.number.0);
        let next = "stop it if it was removed, or register it: `paxos members add`";
        return Some((why, next.to_owned()));
    }
    let configured = newest.member(node.id()).and_then(|member| member.roles.acceptor);
    let own = node.replica().and_then(Replica::own_generation);
    if own.zip(configured).is_some_and(|(own, configured)| own != configured) {
        let why = "this node started a new log, and cannot vote yet";
        let next = "restore its vote, unless a deployment is already doing so: `paxos members \
            replace NODE`";
        return Some((why.to_owned(), next.to_owned()));
    }
    node.lacks_store().then(|| {
        let why = "this learner keeps no store yet: it was far behind, was promoted, or discarded \
                   a damaged one";
        let next = "wait until it has built a store; if its log is truncated, another learner \
            must have a snapshot that reaches this node's log_first_slot";
        (why.to_owned(), next.to_owned())
    })
}

/// Describes another acceptor that cannot vote.
fn voteless_problem(name: &str) -> NodeProblem {
    let fault = MemberFault::new(name, Cause::NoVote);
    (fault.to_string(), fault.remedy())
}

fn snapshot_status(node: &Node<impl World>, snapshots: &NodeSnapshots) -> SnapshotStatus {
    let newest = snapshots.newest();
    let time = node.time();
    let age = |since: ClusterTime| Duration::from_nanos(time.0.saturating_sub(since.0));
    let transfer = snapshots.progress().map(|progress| TransferStatus {
        from: node.name(progress.from),
        slot: progress.slot,
        received_bytes: progress.received_bytes,
        bytes: progress.bytes,
    });
    SnapshotStatus {
        slot: newest.map(|newest| newest.slot),
        age: newest.map_or(Duration::ZERO, |newest| age(newest.time)),
        bytes: newest.and_then(|newest| newest.bytes),
        log_first: node.replica().map_or(Slot(0), Replica::truncation_point),
        transfer,
        differing: differing(node, snapshots),
    }
}

/// Returns the learners whose store differed from this node's store at the last comparison. Empty
/// if this node has no store.
fn differing(node: &Node<impl World>, snapshots: &NodeSnapshots) -> Vec<String> {
    if node.applied.store().is_none() {
        return Vec::new();
    }
    let stores: BTreeSet<NodeId> =
        node.newest().into_iter().flat_map(Configuration::learners).collect();
    let differing = snapshots.held().differing().keys();
    differing.filter(|id| stores.contains(*id)).map(|id| node.name(*id)).collect()
}

fn snapshot_problems(snapshots: &SnapshotStatus, problem: Option<&str>) -> Vec<NodeProblem> {
    let mut problems = Vec::new();
    if let Some(TransferStatus { from, received_bytes, bytes, .. }) = &snapshots.transfer {
        let percent = received_bytes.saturating_mul(100) / (*bytes).max(1);
        let why = format!(
            "this node is too far behind to catch up from the logs, and is receiving a snapshot \
             from {from} ({percent}%)"
        );
        problems.push((why, "wait until it has caught up".to_owned()));
    }
    if let Some(problem) = problem {
        let next = "check the free space and health of this node's disk; the node retries \
            automatically, and its log grows until it succeeds";
        problems.push((problem.to_owned(), next.to_owned()));
    }
    if !snapshots.differing.is_empty() {
        let why = format!(
            "the store of this node differs from that of {}: data was damaged",
            snapshots.differing.join(" and ")
        );
        let next = "a node rebuilds its store if it differs from the majority; if this persists, \
            there is no majority: see PaxosStoresDiffer in docs/runbooks.md";
        problems.push((why, next.to_owned()));
    }
    problems
}

fn disk_problem(disk: DiskHealth) -> Option<NodeProblem> {
    let (why, next) = match disk {
        DiskHealth::Healthy => return None,
        DiskHealth::Full => (
            "the disk of this node is full; it accepts no writes",
            "free space in its data directory",
        ),
        DiskHealth::Stalled => (
            "the disk of this node has not finished a write for an election timeout",
            "check the disk; the node resumes automatically once the disk works",
        ),
    };
    Some((why.to_owned(), next.to_owned()))
}

fn diagnose_cluster(
    quorums: QuorumSystem,
    members: &[MemberStatus],
    reachable: usize,
    leader: &Option<(NodeId, String)>,
    advice: &dyn Fn() -> String,
) -> (Health, String, String) {
    let missing: Vec<&str> =
        members.iter().filter(|m| !may_respond(m)).map(|m| m.name.as_str()).collect();
    if leader.is_some() && missing.is_empty() {
        return (Health::Healthy, String::new(), String::new());
    }
    if leader.is_some() {
        let mut why = format!("{MEMBERS_UNREACHABLE}{}", list(&missing));
        if !members.iter().any(|m| m.roles.contains(&RoleName::Learner) && may_respond(m)) {
            why.push_str("; no node that stores data can be reached, so requests are blocked");
            return (Health::NoQuorum, why, advice());
        }
        if reachable < quorums.campaign() {
            // Writing to a `String` cannot fail.
            let _ = write!(
                why,
                "; if the leader is lost, no election can succeed: an election needs {} of {} \
                 acceptors, and {reachable} can be reached",
                quorums.campaign(),
                quorums.acceptors()
            );
        }
        return (Health::Degraded, why, advice());
    }
    if reachable >= quorums.campaign() {
        let why = "no leader yet: an election is in progress".to_owned();
        let mut next = "wait a moment and try again".to_owned();
        if let Some(advice) = (!missing.is_empty()).then(advice).filter(|it| !it.is_empty()) {
            join(&mut next, &format!("if this persists, {advice}"));
        }
        return (Health::NoQuorum, why, next);
    }
    let why = format!(
        "no leader: {reachable} of {} acceptors can be reached, but electing a leader and writing \
         require {}{}",
        quorums.acceptors(),
        quorums.campaign(),
        list(&missing)
    );
    (Health::NoQuorum, why, advice())
}

/// Returns whether the member may be reachable, as far as this node knows.
fn may_respond(member: &MemberStatus) -> bool {
    matches!(member.state, PeerState::Up | PeerState::Unknown)
}

fn list(missing: &[&str]) -> String {
    if missing.is_empty() { String::new() } else { format!(" (missing: {})", missing.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice() -> String {
        "start the missing nodes".to_owned()
    }

    #[test]
    fn a_disk_problem_does_not_hide_a_missing_quorum() {
        let quorums = QuorumSystem::majority(3).expect("a quorum system");
        let problems_of = |disk| Vec::from_iter(disk_problem(disk));
        let full = problems_of(DiskHealth::Full);
        let (health, why, next) = diagnose(quorums, &full, &[], 1, &None, &advice);
        assert_eq!(health, Health::NoQuorum);
        assert!(why.contains("1 of 3 acceptors") && why.contains("disk"), "{why}");
        assert!(next.contains("start the missing nodes") && next.contains("free space"), "{next}");
        let leader = Some((NodeId(1), "node1".to_owned()));
        let (health, why, _) =
            diagnose(quorums, &problems_of(DiskHealth::Stalled), &[], 3, &leader, &advice);
        assert_eq!(health, Health::Degraded);
        assert!(why.starts_with("the disk of this node"), "{why}");
    }

    fn member(id: u64, roles: &[RoleName], state: PeerState) -> MemberStatus {
        MemberStatus {
            name: format!("node{id}"),
            id: NodeId(id),
            roles: roles.to_vec(),
            address: String::new(),
            state,
            round_trip: None,
            chosen: None,
            applied: None,
            last_heard: None,
            error: None,
        }
    }

    /// If the phase 2 quorum is smaller than the phase 1 quorum, the remaining nodes may be enough
    /// to serve writes, but too few to elect a new leader.
    #[test]
    fn a_missing_election_quorum_is_reported_while_writes_work() {
        let quorums = QuorumSystem::flexible(5, 4, 2).expect("a quorum system");
        let all = [RoleName::Proposer, RoleName::Acceptor, RoleName::Learner];
        let leader = Some((NodeId(1), "node1".to_owned()));
        let reported = |up: u64| {
            let state = |id| if id <= up { PeerState::Up } else { PeerState::Down };
            let members: Vec<_> = (1..=5).map(|id| member(id, &all, state(id))).collect();
            diagnose_cluster(quorums, &members, up as usize, &leader, &advice)
        };
        assert_eq!(reported(5).0, Health::Healthy);
        let (health, why, _) = reported(4);
        assert_eq!(health, Health::Degraded);
        assert!(!why.contains("election"), "{why}");
        let (health, why, next) = reported(2);
        assert_eq!(health, Health::Degraded, "the cluster still serves requests");
        for part in ["if the leader is lost", "4 of 5 acceptors", "2 can be reached"] {
            assert!(why.contains(part), "{why}");
        }
        assert_eq!(next, advice());
    }

    #[test]
    fn without_any_store_in_reach_nothing_is_served() {
        let quorums = QuorumSystem::majority(1).expect("a quorum system");
        let leader = Some((NodeId(1), "node1".to_owned()));
        let reported = |states: [PeerState; 2]| {
            let members = [
                member(1, &[RoleName::Proposer, RoleName::Acceptor], PeerState::Up),
                member(2, &[RoleName::Learner], states[0]),
                member(3, &[RoleName::Learner], states[1]),
            ];
            diagnose_cluster(quorums, &members, 1, &leader, &advice)
        };
        assert_eq!(reported([PeerState::Down, PeerState::Up]).0, Health::Degraded);
        assert_eq!(reported([PeerState::Down, PeerState::Unknown]).0, Health::Degraded);
        let (health, why, _) = reported([PeerState::Down, PeerState::Suspect]);
        assert_eq!(health, Health::NoQuorum);
        assert!(why.contains("store"), "{why}");
    }

    #[test]
    fn differing_stores_and_failed_snapshots_are_reported() {
        let mut snapshots = SnapshotStatus::default();
        assert_eq!(snapshot_problems(&snapshots, None), []);
        snapshots.differing = vec!["node2".to_owned(), "node3".to_owned()];
        let problems = snapshot_problems(&snapshots, Some("the snapshot was not written: full"));
        assert!(problems[0].0.ends_with("written: full") && problems[0].1.contains("disk"));
        assert!(problems[1].0.contains("differs from that of node2 and node3"), "{problems:?}");
    }
}

//! Computes the cluster's *margin*: how many more nodes can fail before the cluster becomes
//! unavailable. The computation uses the faults that this node knows of.

use super::faults::Evidence;
use crate::node::observe::status::{MemberStatus, PeerState};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_core::paxos::members::margin::{Availability, Estimate};
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_core::paxos::replica::Status;
use paxos_ssh_interface::command::show::margin::{Cause, MarginReport, MemberFault};
use std::collections::BTreeSet;
use std::time::Duration;

/// A connection to a peer is reported as a fault once it has been down for this long. Reconnecting
/// after a key rotation takes less time, and so is not reported.
const LINK_DOWN_REPORTED_AFTER: Duration = Duration::from_secs(2);

/// The margin, and the other values in the node's status report that are computed with it.
pub(crate) struct Assessment {
    pub(crate) margin: MarginReport,
    /// The number of working acceptors that this node can reach, including itself. An acceptor is
    /// not counted if it is lagging, its log is damaged, or its state is unknown.
    pub(crate) reachable: usize,
    /// The faults of peers, each as a description and a suggested fix. Faults that appear elsewhere
    /// in the node's status report are left out.
    pub(crate) problems: Vec<(String, String)>,
}

impl<W: World, P: Peers> Evidence<'_, W, P> {
    /// Computes the margin. `voteless` lists the acceptors whose logs are lost or outdated.
    pub(crate) fn assess(
        &self,
        newest: &Configuration,
        status: &Status,
        members: &[MemberStatus],
        voteless: &BTreeSet<NodeId>,
    ) -> Assessment {
        let name = |id| newest.member(id).map(|member| member.name.as_str());
        let mut faults = Vec::new();
        for member in members.iter().filter(|it| !it.roles.is_empty()) {
            let no_vote = voteless.contains(&member.id).then_some(Cause::NoVote);
            let causes = self.causes(member, newest, status, members).into_iter().chain(no_vote);
            faults.extend(causes.map(|cause| MemberFault::new(&member.name, cause)));
        }
        let participants = newest.participants().filter_map(|id| newest.member(id));
        let cluster = Availability {
            phase1: newest.quorums().phase1(),
            phase2: newest.quorums().phase2(),
            leader: status.leader.and_then(name),
            members: participants.map(|it| (it.name.as_str(), RoleSet::of(it.roles))).collect(),
            impairments: faults.iter().map(MemberFault::impairment).collect(),
        };
        let own = name(self.node.id()).unwrap_or_default();
        let reachable = cluster.acceptors_reached_by(own, Estimate::Cautious);
        // With a leader, a phase 2 quorum is enough. Without one, the cluster must also win an
        // election.
        let needed = cluster.leader.map_or(cluster.election_quorum(), |_| cluster.phase2);
        // `reachable` leaves out unreliable acceptors, such as lagging ones. They can still vote,
        // so the optimistic estimate counts them towards the quorum.
        let has_quorum = reachable >= needed
            || cluster.acceptors_reached_by(own, Estimate::Optimistic) >= needed;
        let nodes = cluster.margin();
        let configured = cluster.configured_margin();
        let margin = MarginReport { nodes, configured, has_quorum, faults };
        let is_shown = |fault: &&MemberFault| match fault.cause {
            Cause::LogDamaged => true,
            Cause::LinkDown { .. } | Cause::NoStore => margin.is_low(),
            _ => false,
        };
        let of_peers = margin.faults.iter().filter(|it| it.node != own);
        let problems = of_peers.filter(is_shown).map(|it| (it.to_string(), it.remedy())).collect();
        Assessment { margin, reachable, problems }
    }

    /// Returns the known faults of one member.
    fn causes(
        &self,
        member: &MemberStatus,
        newest: &Configuration,
        status: &Status,
        members: &[MemberStatus],
    ) -> Vec<Cause> {
        if member.state != PeerState::Up {
            return vec![Cause::Unreachable];
        }
        let id = member.id;
        let mut causes = Vec::new();
        let (disk, lacks_store) = if id == self.node.id() {
            (Some(status.disk), self.node.lacks_store())
        } else {
            let keeps_store = self.network.peers.peer(id).and_then(|peer| peer.keeps_store);
            (self.disk_of(id), newest.keeps_store(id) && keeps_store == Some(false))
        };
        causes.extend(disk.and_then(disk_fault));
        causes.extend(lacks_store.then_some(Cause::NoStore));
        causes.extend(self.is_log_behind(id).then_some(Cause::Lagging));
        let Some(condition) = self.condition(id) else { return causes };
        causes.extend(condition.is_log_damaged.then_some(Cause::LogDamaged));
        // Report a broken link only if the peer at the other end is up. A peer that is down is
        // already reported as `Unreachable`.
        let name_if_up = |peer: &NodeId| {
            let peer = members.iter().find(|it| it.id == *peer && it.id != id)?;
            (peer.state == PeerState::Up).then(|| peer.name.clone())
        };
        let down = condition.unreachable_peers.iter().filter_map(name_if_up);
        causes.extend(down.map(|peer| Cause::LinkDown { peer }));
        let stalled = condition.stalled_lanes.iter().filter_map(name_if_up);
        causes.extend(stalled.map(|peer| Cause::LinkStalled { peer }));
        causes
    }
}

pub(super) fn disk_fault(disk: DiskHealth) -> Option<Cause> {
    match disk {
        DiskHealth::Healthy => None,
        DiskHealth::Stalled => Some(Cause::DiskStalled),
        DiskHealth::Full => Some(Cause::DiskFull),
    }
}

/// Returns the peers to which this node's connection is down. Only connections between a proposer
/// and an acceptor count, because an election uses no others.
pub(super) fn unreachable_peers(
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> impl Iterator<Item = NodeId> {
    let is_down = |id: &NodeId| {
        let broken = network.peers.peer(*id).and_then(|peer| peer.broken.as_ref());
        broken.is_some_and(|(since, _)| node.now() >= *since + LINK_DOWN_REPORTED_AFTER)
    };
    let is_needed = |id: &NodeId| {
        let roles = |id| Some(RoleSet::of(node.newest()?.member(id)?.roles));
        let [own, peer] = [node.id(), *id].map(|id| roles(id).unwrap_or_default());
        (own.proposer && peer.acceptor) || (own.acceptor && peer.proposer)
    };
    node.newest()
        .into_iter()
        .flat_map(Configuration::participants)
        .filter(is_down)
        .filter(is_needed)
}

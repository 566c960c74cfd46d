//! Checks that the cluster would stay available with the addresses in a proposed configuration.
//!
//! An ordinary node counts as absent until the leader has reached it at the proposed address. An
//! existing connection to its old address is not enough, because a peer that restarts will know
//! only the new address.
//!
//! A *dial-out* node, such as a node behind NAT, is exempt from this rule, because it opens its
//! connections itself. However, two dial-out nodes may both reach the leader and still be unable to
//! reach each other. They count as connected to each other only if one has dialled the other at the
//! proposed address.
//!
//! A change is also refused if it would leave the leader as the only node that can reach a quorum.

use crate::formats::peer::member_call::ChangeProgress;
use crate::network::peers::PeerAddress;
use crate::network::peers::routes::Reach;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::{Configuration, Member};
use paxos_ssh_interface::wire::error::{Code, Failure};

/// A node that has a role in the proposed configuration and responds to the leader.
#[derive(Clone)]
struct LiveMember<'a> {
    id: NodeId,
    member: &'a Member,
    /// Whether the leader has succeeded in connecting to the node. Connections that the node opened
    /// to the leader do not count.
    reach: Reach,
    /// For a dial-out node, the peers that it has dialled, with their addresses. `None` for an
    /// ordinary node. See [`Peers::dialled_by`].
    dialled: Option<Vec<(NodeId, String)>>,
}

impl LiveMember<'_> {
    fn is_present(&self) -> bool {
        self.reach == Reach::Reached || self.dialled.is_some()
    }

    /// Returns whether this node can open a connection to `other`. Any node can dial an ordinary
    /// node.
    fn can_dial(&self, other: &LiveMember<'_>) -> bool {
        let is_other = |(id, at): &(NodeId, String)| *id == other.id && *at == other.member.address;
        other.dialled.is_none() || self.dialled.iter().flatten().any(is_other)
    }

    fn can_link(&self, other: &LiveMember<'_>) -> bool {
        let has_route = self.id == other.id || self.can_dial(other) || other.can_dial(self);
        self.is_present() && other.is_present() && has_route
    }
}

/// A requirement for a working cluster: its name, the number of nodes needed, and a predicate that
/// selects the nodes that count.
type Need<'a> = (&'a str, usize, &'a dyn Fn(&LiveMember<'_>) -> bool);

/// Returns why the change must wait or is refused, or `None` if the addresses are acceptable.
pub(super) fn unreached(
    next: &Configuration,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<ChangeProgress> {
    let current = node.newest()?;
    // If the leader is the only node with a role, no other node has to reach it.
    if next.participants().eq([node.id()]) || planted!(NewAddressUnchecked) {
        return None;
    }

    let changes_address =
        |id: NodeId| current.member(id).map(|m| &m.address) != next.member(id).map(|m| &m.address);
    // The leader normally assumes that its own address works, because some hosts cannot connect to
    // their own address. It tests that address only if some node's address changes.
    let any_address_changes = next.participants().any(changes_address);
    let live_member = |id: NodeId| {
        let member = next.member(id)?;
        let dialled = network.dialled_by(id);
        let peer = PeerAddress { id, name: member.name.clone(), address: member.address.clone() };
        // A dial-out node counts as present anyway, so its address is tested only if it changes.
        let reach = if dialled.is_some() && !changes_address(id) {
            Reach::Unreached
        } else if id == node.id() && !any_address_changes {
            Reach::Reached
        } else {
            let untried = if changes_address(id) { Reach::Unreached } else { Reach::Reached };
            network.reach(&peer).unwrap_or(untried)
        };
        Some(LiveMember { id, member, reach, dialled })
    };
    let responsive =
        next.participants().filter(|id| *id == node.id() || network.responds(*id, node.now()));
    let live: Vec<LiveMember<'_>> = responsive.filter_map(live_member).collect();
    // If the change gives a node a new address and that address works, allow the change even if
    // other addresses are still wrong.
    if live.iter().any(|it| changes_address(it.id) && it.reach == Reach::Reached) {
        return None;
    }

    // An acceptor that reports another log ID than the configuration lists has lost its log.
    let votes = |it: &LiveMember<'_>| {
        let reported = network.peers.peer(it.id).and_then(|peer| peer.votes_as);
        let acceptor = it.member.roles.acceptor;
        let has_its_log =
            it.id == node.id() || reported.is_none_or(|reported| reported == acceptor);
        acceptor.is_some() && has_its_log
    };
    let needs: [Need<'_>; 3] = [
        ("quorum", next.quorums().campaign(), &votes),
        ("proposer", 1, &|it| it.member.roles.proposer.is_some()),
        ("learner", 1, &|it| it.member.roles.learner),
    ];
    // Skip any requirement that would not be met even if all addresses worked. Other checks report
    // those cases.
    let needs = Vec::from_iter(needs.into_iter().filter(|need| is_met(need, live.iter())));

    // `unlinked_without` checks that the other nodes would stay connected if the leader failed.
    // Apply that check only if the change modifies an address or removes a live acceptor. Other
    // changes cannot break a connection, and the operator may need them to repair connectivity.
    let leaves = |id| network.responds(id, node.now()) && next.acceptors().all(|stays| stays != id);
    let may_unlink = any_address_changes || current.acceptors().any(leaves);
    let failure = match absent(&live, &needs).or_else(|| unlinked(&live, &needs, "")) {
        Some(failure) => failure,
        None if may_unlink => unlinked_without(node.id(), &live, &needs)?,
        None => return None,
    };
    if live.iter().any(|it| it.reach == Reach::Trying) {
        return Some(ChangeProgress::Waits("the leader is testing the addresses".to_owned()));
    }
    Some(ChangeProgress::Refused(failure))
}

fn is_met<'a>(
    (_, needed, counts): &Need<'_>,
    members: impl Iterator<Item = &'a LiveMember<'a>>,
) -> bool {
    members.filter(|it| counts(it)).count() >= *needed
}

/// Returns a failure if a requirement is not met by the nodes that count as present.
fn absent(live: &[LiveMember<'_>], needs: &[Need<'_>]) -> Option<Failure> {
    let present = || live.iter().filter(|it| it.is_present());
    let (what, _, counts) = needs.iter().find(|need| !is_met(need, present()))?;
    Some(refusal(what, live.iter().filter(|it| counts(it) && !it.is_present()).map(|it| it.member)))
}

/// Returns a failure unless at least one proposer can connect to all the nodes that it needs in
/// order to lead.
fn unlinked(live: &[LiveMember<'_>], needs: &[Need<'_>], when: &str) -> Option<Failure> {
    let lacks = |leader: &LiveMember<'_>| {
        needs.iter().find(|need| !is_met(need, live.iter().filter(|it| leader.can_link(it))))
    };
    let proposers = live.iter().filter(|it| it.is_present() && it.member.roles.proposer.is_some());
    // Collect each proposer's first unmet requirement. If any proposer has none, `?` returns
    // `None`.
    let lacking: Vec<_> = proposers.map(|it| Some((it, lacks(it)?))).collect::<Option<_>>()?;
    let (proposer, (what, _, counts)) = *lacking.first()?;
    let location = |it: &LiveMember<'_>| format!("{} at {}", it.member.name, it.member.address);
    let apart = live.iter().filter(|it| counts(it) && !proposer.can_link(it));
    let own = location(proposer);
    let apart = Vec::from_iter(apart.map(location)).join(", or ");
    let message = format!("there would be no {what}{when}: {own} has no link with {apart}");
    let hint = "if two nodes both dial out, one must be able to connect to the other: correct the \
        addresses, or first add a node that both can connect to";
    Some(Failure::new(Code::ConditionFailed, message, hint))
}

/// Runs the `unlinked` check as if the leader had failed. Returns `None` if the remaining nodes
/// would be too few to run the cluster anyway.
fn unlinked_without(
    leader: NodeId,
    live: &[LiveMember<'_>],
    needs: &[Need<'_>],
) -> Option<Failure> {
    let others =
        Vec::from_iter(live.iter().filter(|it| it.id != leader && it.is_present()).cloned());
    if !needs.iter().all(|need| is_met(need, others.iter())) {
        return None;
    }
    unlinked(&others, needs, " without the leader")
}

fn refusal<'a>(what: &str, missing: impl Iterator<Item = &'a Member>) -> Failure {
    let missing: Vec<String> = missing.map(|m| format!("{} at {}", m.name, m.address)).collect();
    let message =
        format!("there would be no {what}: the leader cannot reach {}", missing.join(", or "));
    let hint = "correct the address, or make the node listen on it first; `paxos-ctl deploy` does \
        that for the address in the inventory";
    Failure::new(Code::ConditionFailed, message, hint)
}

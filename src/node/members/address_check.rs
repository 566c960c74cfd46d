//! Whether the cluster would go on with the addresses of the next configuration.
//!
//! A node counts as absent until the leader has reached it at its address there. It may answer over
//! a link to an earlier address meanwhile, but a node that restarts no longer knows that one.
//!
//! A node that dials out needs no address to link to nodes that can be dialled. That two such nodes
//! call the leader back does not show a way between them: one must have dialled the other, at its
//! address in the next configuration. Nor may a change leave the leader as the only node that can
//! link to a quorum.

use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::configuration::{Configuration, Member};
use crate::transport::peers::PeerAddress;
use crate::transport::peers::routes::Reach;
use crate::wire::error::{Code, Failure};
use crate::wire::peer::member_call::ChangeProgress;

/// A participant of the next configuration that answers the leader.
#[derive(Clone)]
struct Seen<'a> {
    id: NodeId,
    member: &'a Member,
    /// By a dial of the leader, never by a call-back.
    reach: Reach,
    /// See [`Peers::dialled_by`].
    dialled: Option<Vec<(NodeId, String)>>,
}

impl Seen<'_> {
    fn is_present(&self) -> bool {
        self.reach == Reach::Reached || self.dialled.is_some()
    }

    fn can_dial(&self, other: &Seen<'_>) -> bool {
        let is_other = |(id, at): &(NodeId, String)| *id == other.id && *at == other.member.address;
        other.dialled.is_none() || self.dialled.iter().flatten().any(is_other)
    }

    fn can_link(&self, other: &Seen<'_>) -> bool {
        let has_way = self.id == other.id || self.can_dial(other) || other.can_dial(self);
        self.is_present() && other.is_present() && has_way
    }
}

/// What a cluster needs, how many of it, and which nodes count.
type Need<'a> = (&'a str, usize, &'a dyn Fn(&Seen<'_>) -> bool);

/// Why the change waits or is refused, if it does or is.
pub(super) fn unreached(
    next: &Configuration,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<ChangeProgress> {
    let now = node.newest()?;
    // No node needs a link to the only one with a role.
    if next.participants().eq([node.id()]) || planted!(NewAddressUnchecked) {
        return None;
    }
    let moves =
        |id: NodeId| now.member(id).map(|m| &m.address) != next.member(id).map(|m| &m.address);
    // Not every host reaches itself at its address, so the leader tries that only if one changes.
    let any_moves = next.participants().any(moves);
    let see = |id: NodeId| {
        let (member, dialled) = (next.member(id)?, network.dialled_by(id));
        let peer = PeerAddress { id, name: member.name.clone(), address: member.address.clone() };
        let reach = if dialled.is_some() && !moves(id) {
            Reach::Unreached
        } else if id == node.id() && !any_moves {
            Reach::Reached
        } else {
            let untried = if moves(id) { Reach::Unreached } else { Reach::Reached };
            network.reach(&peer).unwrap_or(untried)
        };
        Some(Seen { id, member, reach, dialled })
    };
    let answering =
        next.participants().filter(|id| *id == node.id() || network.answers(*id, node.now()));
    let seen: Vec<Seen<'_>> = answering.filter_map(see).collect();
    // Such a change only corrects an address, however many others are wrong.
    if seen.iter().any(|it| moves(it.id) && it.reach == Reach::Reached) {
        return None;
    }
    let votes = |it: &Seen<'_>| {
        let told = network.outlook.peer(it.id).and_then(|peer| peer.votes_as);
        let (told, acceptor) = (told.filter(|_| it.id != node.id()), it.member.roles.acceptor);
        acceptor.is_some() && told.is_none_or(|told| told == acceptor)
    };
    let needs: [Need<'_>; 3] = [
        ("quorum", next.quorums().campaign(), &votes),
        ("proposer", 1, &|it| it.member.roles.proposer.is_some()),
        ("learner", 1, &|it| it.member.roles.learner),
    ];
    // What is missing whatever the addresses are is judged elsewhere.
    let needs = Vec::from_iter(needs.into_iter().filter(|need| is_met(need, seen.iter())));
    // Other changes take no link away, and may be the repair of a missing one.
    let leaves = |id| network.answers(id, node.now()) && next.acceptors().all(|stays| stays != id);
    let may_unlink = any_moves || now.acceptors().any(leaves);
    let failure = absent(&seen, &needs)
        .or_else(|| unlinked(&seen, &needs, ""))
        .or_else(|| unlinked_without(node.id(), &seen, &needs).filter(|_| may_unlink))?;
    if seen.iter().any(|it| it.reach == Reach::Trying) {
        return Some(ChangeProgress::Waits("the leader tries the addresses".to_owned()));
    }
    Some(ChangeProgress::Refused(failure))
}

fn is_met<'a>((_, needed, has): &Need<'_>, by: impl Iterator<Item = &'a Seen<'a>>) -> bool {
    by.filter(|it| has(it)).count() >= *needed
}

fn absent(seen: &[Seen<'_>], needs: &[Need<'_>]) -> Option<Failure> {
    let present = || seen.iter().filter(|it| it.is_present());
    let (what, _, has) = needs.iter().find(|need| !is_met(need, present()))?;
    Some(refusal(what, seen.iter().filter(|it| has(it) && !it.is_present()).map(|it| it.member)))
}

/// Some proposer must be able to link to all that it needs to lead.
fn unlinked(seen: &[Seen<'_>], needs: &[Need<'_>], when: &str) -> Option<Failure> {
    let lacks = |leader: &Seen<'_>| {
        needs.iter().find(|need| !is_met(need, seen.iter().filter(|it| leader.can_link(it))))
    };
    let proposers = seen.iter().filter(|it| it.is_present() && it.member.roles.proposer.is_some());
    let lacking: Vec<_> = proposers.map(|it| Some((it, lacks(it)?))).collect::<Option<_>>()?;
    let (proposer, (what, _, has)) = *lacking.first()?;
    let place = |it: &Seen<'_>| format!("{} at {}", it.member.name, it.member.address);
    let apart = seen.iter().filter(|it| has(it) && !proposer.can_link(it));
    let (own, apart) = (place(proposer), Vec::from_iter(apart.map(place)).join(", or "));
    let message = format!("there would be no {what}{when}: {own} has no link with {apart}");
    let hint = "of two nodes that dial out, one must be able to dial the other: correct the \
                addresses, or first add a node that both can dial";
    Some(Failure::new(Code::ConditionFailed, message, hint))
}

/// The same among the others, if they are enough to go on when the leader is lost.
fn unlinked_without(leader: NodeId, seen: &[Seen<'_>], needs: &[Need<'_>]) -> Option<Failure> {
    let others =
        Vec::from_iter(seen.iter().filter(|it| it.id != leader && it.is_present()).cloned());
    let are_enough = needs.iter().all(|need| is_met(need, others.iter()));
    unlinked(&others, needs, " without the leader").filter(|_| are_enough)
}

fn refusal<'a>(what: &str, missing: impl Iterator<Item = &'a Member>) -> Failure {
    let missing: Vec<String> = missing.map(|m| format!("{} at {}", m.name, m.address)).collect();
    let message =
        format!("there would be no {what}: the leader does not reach {}", missing.join(", or "));
    let hint = "correct the address, or have the node listen there first; `paxos-ctl deploy` does \
                that with the address in the inventory";
    Failure::new(Code::ConditionFailed, message, hint)
}

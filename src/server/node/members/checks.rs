//! Checks that the cluster would stay available and keep its data after a membership change.
//!
//! The leader runs these checks before it proposes the change, because a bad change may be
//! impossible to undo. If the new configuration has no quorum, it cannot choose the entry that
//! would change the membership back.

use crate::node::health::connections::Absence;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::store_copies::copies_needed;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::{Configuration, Member, Roles};
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_interface::wire::error::{Code, Failure};

/// Returns the reason to refuse the configuration `next`, if there is one.
pub(super) fn reason_to_refuse(
    next: &Configuration,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<Failure> {
    let current = node.newest()?;
    let responds = |id: NodeId| id == node.id() || network.responds(id, node.now());
    let gains_role = |(id, member): &(&NodeId, &Member)| {
        let before = current.member(**id).map_or(Roles::default(), |member| member.roles);
        let Roles { acceptor, proposer, .. } = member.roles;
        (acceptor.is_some() && acceptor != before.acceptor)
            || (proposer.is_some() && before.proposer.is_none())
    };
    let mut promoted = next.members().iter().filter(gains_role);
    promoted
        .find_map(|(id, member)| unready(*id, member, responds(*id), current, node, network))
        .or_else(|| no_quorum(next, &responds, node, network))
        .or_else(|| last_store(current, next, node, network))
        .or_else(|| no_successor(next, &responds))
}

fn refused(message: String, hint: impl Into<String>) -> Failure {
    Failure::new(Code::ConditionFailed, message, hint)
}

/// Builds the error for a node that the change needs, but that does not respond to the leader.
pub(crate) fn silent(
    id: NodeId,
    name: &str,
    leader: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Failure {
    let message = format!("{name} is not responding to the leader, {}", leader.name(leader.id()));
    refused(message, hint_for_silent(name, Absence::of(id, network, leader.now())))
}

fn hint_for_silent(name: &str, absence: Absence) -> String {
    let address = format!("correct its address: `paxos members address {name} HOST:PORT`");
    match absence {
        Absence::NoSignOfLife => format!("start {name}, or {address}"),
        Absence::Unresponsive => absence.advice(&[name]),
        Absence::Disconnected => format!("{}, or {address}", absence.advice(&[name])),
    }
}

/// If a node is too far behind, returns its lag and the allowed lag, both in entries.
fn lag(id: NodeId, node: &Node<impl World>, network: &Network<impl Peers>) -> Option<(u64, u64)> {
    let replica = node.replica()?;
    let chosen = replica.status().chosen;
    let window = replica.configurations().window();
    let known = network.peers.peer(id).and_then(|peer| peer.chosen).unwrap_or(Slot(0));
    let lacks = chosen.0.saturating_sub(known.0);
    (id != node.id() && lacks > window).then_some((lacks, window))
}

/// Returns an error unless a new acceptor or proposer is responsive and nearly caught up.
fn unready(
    id: NodeId,
    member: &Member,
    responds: bool,
    current: &Configuration,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<Failure> {
    let name = &member.name;
    if !responds {
        return Some(silent(id, name, node, network));
    }
    let (lacks, window) = lag(id, node, network)?;
    let message = format!("{name} is {lacks} entries behind, and the limit is {window}");
    let is_client = current.member(id).is_none_or(|member| member.roles.is_client());
    Some(refused(
        message,
        if is_client {
            format!(
                "a client node does not receive the log: run `paxos members promote {name} --to \
                 learner`, and retry when \"paxos members\" shows that it has caught up"
            )
        } else {
            "retry when \"paxos members\" shows that it has caught up".to_owned()
        },
    ))
}

/// Returns the name of a new acceptor whose disk is full or stalled, if any. Such a node cannot
/// vote, and the new configuration might have no quorum without it.
pub(super) fn new_voter_with_bad_disk(
    next: &Configuration,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<String> {
    let current = node.newest()?;
    let has_bad_disk =
        |id: NodeId| network.peers.peer(id).is_some_and(|peer| peer.disk != DiskHealth::Healthy);
    let mut promoted = next.voters().filter(|(id, generation)| !current.is_voter(*id, *generation));
    let (faulty, _) = promoted.find(|(id, _)| has_bad_disk(*id))?;
    next.member(faulty).map(|member| member.name.clone())
}

/// Returns an error unless enough acceptors of `next` are available to elect a leader.
///
/// An acceptor is available if it responds and has not lost its log. Every new log gets a random
/// ID, the *voter generation*. An acceptor has therefore lost its log if it reports a different
/// generation than `next` lists for it.
///
/// This check deliberately ignores lag and faulty disks or links. Repairing such a fault may
/// require a membership change, and the operator has no way to override a refusal.
fn no_quorum(
    next: &Configuration,
    responds: &impl Fn(NodeId) -> bool,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<Failure> {
    let votes = |id: NodeId, generation| {
        let reported = network.peers.peer(id).and_then(|peer| peer.votes_as);
        id == node.id() || reported.is_none_or(|reported| reported == Some(generation))
    };
    let voters = next.voters().filter(|(id, generation)| responds(*id) && votes(*id, *generation));
    let voters = voters.count();
    let needed = next.quorums().campaign();
    (voters < needed).then(|| {
        let all = next.quorums().acceptors();
        let message = format!(
            "there would be no quorum: {voters} of {all} acceptors respond and can vote, but \
             {needed} are needed"
        );
        let hint = "bring acceptors back first, remove those that are lost, or set other quorum \
                    sizes: `paxos members quorums --phase1 N --phase2 N`";
        refused(message, hint)
    })
}

/// Returns an error if removing a learner could lose data.
///
/// A removed learner deletes its store (its copy of the data). If the logs have been truncated, the
/// data cannot be rebuilt from them. Two conditions must therefore hold:
///
/// * At least one remaining learner responds, has a store, and is caught up.
/// * Enough remaining learners have durably applied all entries that were truncated.
fn last_store(
    current: &Configuration,
    next: &Configuration,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<Failure> {
    // The check applies only if the change removes a learner.
    let leaving = current.learners().find(|id| !next.keeps_store(*id))?;
    let name = node.name(leaving);
    let has_store = |id: &NodeId| {
        if *id == node.id() {
            return node.applied.store().is_some();
        }
        // A learner may not have reported yet whether it has a store. If the membership has never
        // changed, assume that it does, because all initial learners start with a store.
        let has_not_reported =
            network.peers.peer(*id).is_none_or(|peer| peer.keeps_store.is_none());
        let is_known_to_have_store =
            network.peers.has_reported_store(*id) || (has_not_reported && current.number.0 == 1);
        is_known_to_have_store && network.responds(*id, node.now())
    };
    let staying = || next.learners().filter(|id| current.keeps_store(*id));
    let is_disputed = network.copies.disputed.contains(&leaving);
    let hint = |usual: &str| {
        if !is_disputed {
            return usual.to_owned();
        }
        format!(
            "retry when another learner is running and has caught up. If it cannot catch up \
             because no log has the entries it needs, only {name} holds the newest writes: demote \
             the other learner instead, and correct the damaged values manually"
        )
    };

    if !staying().any(|id| has_store(&id) && lag(id, node, network).is_none()) {
        let message = format!(
            "{name} may have the only store: no other learner is responding and up to date"
        );
        return Some(refused(
            message,
            hint("retry when another learner is running and has caught up"),
        ));
    }

    // The slot up to which the logs have been truncated.
    let dropped = network.copies.dropped(node);
    let (holding, lacking): (Vec<NodeId>, Vec<NodeId>) =
        staying().partition(|id| has_store(id) && holds(*id, dropped, node, network));
    // As an exception, require only one copy if the departing store is *disputed*: it differs from
    // another store, and no majority shows which is correct. New snapshots are not sent during a
    // dispute, so the lagging learners could never obtain the truncated data.
    let needed = if is_disputed { 1 } else { copies_needed(next, staying().count()) };
    let is_short = holding.len() < needed && dropped > Slot(0) && !planted!(LastCopyLeaves);
    is_short.then(|| {
        let lacking: Vec<String> = lacking.into_iter().map(|id| node.name(id)).collect();
        let message = format!(
            "{name} cannot discard its store yet: the logs are truncated up to slot {dropped}, so \
             {needed} of the other learners must hold that data, but it is on only {} (missing: \
             {})",
            holding.len(),
            lacking.join(", ")
        );
        refused(
            message,
            hint(
                "retry when these learners are running and have caught up, or add another learner",
            ),
        )
    })
}

/// Returns whether a learner has applied `slot`, and would not lose that slot in a crash.
fn holds(id: NodeId, slot: Slot, node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    let has_chosen = || network.peers.peer(id).is_some_and(|peer| peer.chosen >= Some(slot));
    network.copies.durable(id) >= slot && (id == node.id() || has_chosen())
}

/// Returns an error if `next` has no responsive proposer. A leader that loses the proposer role
/// must first transfer leadership to such a node.
fn no_successor(next: &Configuration, responds: &impl Fn(NodeId) -> bool) -> Option<Failure> {
    let proposes = |(_, member): &(&NodeId, &Member)| member.roles.proposer.is_some();
    let mut proposers = next.members().iter().filter(proposes);
    (!proposers.any(|(id, _)| responds(*id))).then(|| {
        let message = "no reachable proposer would be left to become the leader".to_owned();
        refused(message, "start another proposer, or promote another member to proposer")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_for_a_silent_member_ends_with_one_complete_command() {
        for absence in [Absence::NoSignOfLife, Absence::Disconnected] {
            let hint = hint_for_silent("n4", absence);
            assert!(hint.ends_with("`paxos members address n4 HOST:PORT`"), "{hint}");
            assert_eq!(hint.matches("HOST:PORT").count(), 1, "{hint}");
        }
    }
}

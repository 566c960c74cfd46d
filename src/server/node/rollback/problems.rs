//! Builds the messages that report a possible rollback of a log. They appear in the status, in log
//! lines and in errors.
//!
//! They cover two situations: this node's acceptor waits to check its log with its peers before it
//! votes, or two nodes have different *histories* (chosen entries).

use super::comparison::{Histories, Standing};
use crate::node::state::events::RequestError;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use paxos_ssh_interface::command::show::report::HISTORIES_RUNBOOK;
use std::time::Duration;

/// A description and a hint for the operator.
pub(crate) type Problem = (String, String);

const LIKELY_CAUSE: &str = "probably because a node's disk was restored to an older state";

/// The error message for a request at a node that does not serve its history.
pub(crate) const REFUSAL: &str = "this node's history differs from that of other nodes";

/// The error message for a request at a node that has not yet compared its log with newer members.
pub(crate) const OUTDATED: &str =
    "this node has missed a change of members, and is checking its log";

fn names(ids: impl IntoIterator<Item = NodeId>, node: &Node<impl World>) -> String {
    ids.into_iter().map(|id| node.name(id)).collect::<Vec<_>>().join(" and ")
}

/// Describes this node's wait for its peers. A wait after a boot ends at the time `boot_wait_end`.
pub(crate) fn of_wait(node: &Node<impl World>, boot_wait_end: Duration) -> Option<Problem> {
    let replica = node.replica()?;
    let risk = replica.waits_for()?;
    let awaited = names(replica.awaited_acceptors(), node);
    let (until, remedy) = if awaited.is_empty() {
        ("it has caught up with the others".to_owned(), "wait until it has caught up".to_owned())
    } else {
        (format!("it has checked its log with {awaited}"), format!("start or repair {awaited}"))
    };
    Some(match risk {
        RollbackRisk::Boot => {
            let left = boot_wait_end.saturating_sub(node.now()).as_secs() + 1;
            let why = format!(
                "this node's host has booted, so the node waits to vote until {until}, for at most \
                 {left} s more"
            );
            (why, format!("{remedy}, or let the wait run out"))
        }
        RollbackRisk::Copy => {
            let why = format!(
                "this node's data directory is a copy, which may be outdated, so the node waits \
                 to vote until {until}"
            );
            let next = format!(
                "{remedy}; if that is impossible, `paxos members accept-log {}` ends the wait, \
                 but writes that were acknowledged after the copy was made may be lost",
                node.name(node.id())
            );
            (why, next)
        }
    })
}

/// Describes why this node does not serve its history, if it does not.
pub(crate) fn of_own_history(histories: &Histories, node: &Node<impl World>) -> Option<Problem> {
    match histories.standing() {
        Standing::Serving => None,
        Standing::Outdated => {
            let next =
                "wait a moment; if this persists, check that this node can reach the members";
            Some((format!("requests are refused: {OUTDATED}"), next.to_owned()))
        }
        Standing::Undecided(slot) => {
            let why = format!(
                "requests are refused: this node and {} have different histories from slot {slot} \
                 on, {LIKELY_CAUSE}, and neither history has a majority",
                names(histories.excluded().map(|(id, _)| id), node)
            );
            let next = "start the other acceptors, or choose a history";
            Some((why, format!("{next}: {HISTORIES_RUNBOOK}")))
        }
        Standing::Stopped(slot) => {
            let why = format!(
                "this node has stopped serving: its history differs from the majority's from slot \
                 {slot} on, {LIKELY_CAUSE}"
            );
            Some((why, replacement(&node.name(node.id()))))
        }
    }
}

/// Describes a peer whose history differs from the one that this node serves.
pub(crate) fn of_peer(name: &str, slot: Slot) -> Problem {
    let why = format!("{name} has a different history from slot {slot} on, {LIKELY_CAUSE}");
    (why, replacement(name))
}

fn replacement(name: &str) -> String {
    format!(
        "export the data of {name}, which may hold acknowledged writes that the others lack, and \
         then replace that node: {HISTORIES_RUNBOOK}"
    )
}

/// Returns the function that builds the error for a request at a node that does not serve its
/// history.
pub(crate) fn refusal(standing: Standing) -> fn() -> RequestError {
    match standing {
        Standing::Outdated => || RequestError::NoQuorum(OUTDATED.to_owned()),
        _ => || RequestError::NoQuorum(REFUSAL.to_owned()),
    }
}

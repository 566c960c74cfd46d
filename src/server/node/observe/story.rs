//! Converts recorded protocol events to the form that is shown to users. Node IDs are replaced by
//! names, and the details of each event are described in words.

use super::recorder::{Detail, Recorded};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::effects::{Offence, StepDown};
use paxos_ssh_interface::command::show::event::{Moment, ProtocolEvent, What};
use paxos_ssh_interface::command::show::report::JsonId;

/// Converts a recorded event and its sequence number for display. `node` is this node's name, and
/// `name` looks up the names of peers.
pub fn to_event(
    (seq, recorded): (u64, &Recorded),
    node: &str,
    name: impl Fn(NodeId) -> String,
) -> ProtocolEvent {
    let mut event = ProtocolEvent {
        at: Moment::since_epoch(recorded.at),
        node: node.to_owned(),
        seq: Some(seq),
        event: recorded.direction,
        what: recorded.what,
        peers: recorded.peers.as_slice().iter().map(|id| name(*id)).collect(),
        ballot: recorded.ballot.map(|ballot| JsonId(ballot.value())),
        counter: recorded.ballot.map(|ballot| ballot.counter()),
        proposer: recorded.ballot.map(|ballot| ballot.proposer().value()),
        first: recorded.first.map(|slot| slot.0),
        last: recorded.last.map(|slot| slot.0),
        votes: None,
        promised: None,
        detail: None,
    };
    match recorded.detail {
        Detail::None => {}
        Detail::Votes(votes, part, parts) => {
            event.votes = Some(u64::from(votes));
            event.detail = (parts > 1).then(|| format!("part {} of {parts}", part + 1));
        }
        Detail::Promised(ballot, heard) => {
            event.promised = Some(JsonId(ballot.value()));
            event.detail = Some(heard.map_or_else(
                || "no leader".to_owned(),
                |heard| format!("follows the leader of ballot {}", heard.value()),
            ));
        }
        Detail::Commands(1) => event.detail = Some("1 command".to_owned()),
        Detail::Commands(count) => event.detail = Some(format!("{count} commands")),
        Detail::StepDown(why) => event.detail = Some(step_down_reason(why).to_owned()),
        Detail::Offence(offence) => {
            // The text mentions the peers, so they are taken out of `event.peers`, here and below.
            let from = std::mem::take(&mut event.peers).join(" ");
            event.detail = Some(format!("from {from}: {}", offence_text(offence)));
        }
        Detail::DryRun(is_dry) => {
            let dry_run = if is_dry { "dry run: " } else { "" };
            event.detail = Some(match &std::mem::take(&mut event.peers)[..] {
                [learner, dead] => format!("{dry_run}{learner} replaces {dead}"),
                dead => format!("{dry_run}{} loses its vote", dead.join(" ")),
            });
        }
    }
    if recorded.what == What::ProposerClash {
        event.detail = Some("another process issues ballots under this proposer id".to_owned());
    } else if recorded.what == What::Fenced {
        let by = std::mem::take(&mut event.peers).join(" ");
        event.detail =
            Some(format!("{by} saw this promise or vote, but it is missing from the node's log"));
    }
    event
}

pub(crate) fn step_down_reason(why: StepDown) -> &'static str {
    match why {
        StepDown::QuorumLost => "it lost contact with a quorum of acceptors",
        StepDown::Superseded => "it saw a higher ballot",
        StepDown::Transferred => "it transferred leadership",
        StepDown::Fenced => "its own acceptor lost a promise or vote",
    }
}

pub(crate) fn offence_text(offence: Offence) -> &'static str {
    match offence {
        Offence::ForeignBallot => "the ballot belongs to another proposer",
        Offence::ImplausibleBallot => "the ballot is implausibly high",
        Offence::Stranger => "the sender is not a member",
        Offence::StaleGeneration => "the vote is from another voter generation",
        Offence::Malformed => "the slots are not a consecutive range within the window",
        Offence::Contradiction => "the message contradicts an accepted or chosen value",
    }
}

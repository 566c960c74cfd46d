//! Formats messages, log records and events as lines of the golden traces. The golden files contain
//! these exact strings.
//!
//! A ballot is shown as `NUMBER/runN`, where N is the incarnation of the process that issued it,
//! because two incarnations of a node can use the same ballot number.

use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::effects::{ConfirmedRead, Note, Rejection, Token};
use paxos_ssh_core::paxos::message::{
    DiskHealth, Entry, Message, Payload, Pledge, Statement, Vote,
};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::Status;

fn format_ballot(ballot: Ballot) -> String {
    match ballot == Ballot::ZERO {
        true => "0".to_owned(),
        false => format!("{}/run{}", ballot.number.value(), ballot.incarnation.0),
    }
}

fn format_node(id: NodeId) -> String {
    format!("n{}", id.0)
}

/// Formats the ballot of the leader that a node hears, if any.
fn format_hears(hears: Option<Ballot>) -> String {
    hears.map_or("hears nobody".to_owned(), |hears| format!("hears {}", format_ballot(hears)))
}

fn format_slots(first: Slot, last: Slot) -> String {
    match first == last {
        true => format!("slot {}", first.0),
        false => format!("slots {}..{}", first.0, last.0),
    }
}

fn format_entry(entry: &Entry<u64>) -> String {
    match &entry.payload {
        Payload::Noop => "no-op".to_owned(),
        Payload::Command(command) => command.to_string(),
        Payload::Configuration(configuration) => {
            format!("configuration {}", configuration.number.0)
        }
        Payload::TruncationPoint(slot) => format!("truncation point {}", slot.0),
    }
}

fn format_entries<'a>(entries: impl IntoIterator<Item = &'a Entry<u64>>) -> String {
    let entries: Vec<String> = entries.into_iter().map(format_entry).collect();
    format!("[{}]", entries.join(", "))
}

/// Formats an event, or returns `None` if the traced messages already show it.
pub fn note(note: &Note) -> Option<String> {
    Some(match *note {
        Note::PreVoting => "misses a leader, and asks around".to_owned(),
        Note::Campaigning(ballot) => format!("campaigns under {}", format_ballot(ballot)),
        Note::CampaignLost(ballot) => {
            format!("gives up its campaign under {}", format_ballot(ballot))
        }
        Note::Leading(ballot) => format!("leads under {}", format_ballot(ballot)),
        Note::SteppedDown(ballot, why) => {
            format!("steps down from {}: {why:?}", format_ballot(ballot))
        }
        Note::Following(leader, ballot) => {
            format!("follows {} under {}", format_node(leader), format_ballot(ballot))
        }
        Note::LeaderLost(leader) => format!("no longer hears {}", format_node(leader)),
        Note::Refused(from, offence) => {
            format!("refuses a message of {}: {offence:?}", format_node(from))
        }
        Note::ProposerClash(ballot) => {
            format!("sees another process under its proposer id: {}", format_ballot(ballot))
        }
        Note::Fenced { by, ballot, last } => format!(
            "was seen by {} to pledge {} up to slot {}, does not remember, and votes no more",
            format_node(by),
            format_ballot(ballot),
            last.0
        ),
        Note::PromisedItself { ballot, first_unchosen, votes } => {
            format!(
                "counts its own promise {}, first unchosen {}, {votes} votes",
                format_ballot(ballot),
                first_unchosen.0
            )
        }
        Note::AcceptedItself { ballot, first, last, .. } => {
            format!("counts its own votes {}, {}", format_ballot(ballot), format_slots(first, last))
        }
        Note::Proposed { .. } | Note::ReadRound => return None,
    })
}

pub fn record(record: &Record<u64>) -> String {
    match record {
        Record::Genesis { .. } => "logs the genesis".to_owned(),
        Record::Promised(ballot) => format!("logs its promise {}", format_ballot(*ballot)),
        Record::Accepted(vote) => format!(
            "logs its vote {}, slot {}: {}",
            format_ballot(vote.ballot),
            vote.slot.0,
            format_entry(&vote.entry)
        ),
        Record::Learned { slot, entry } => {
            format!("logs slot {} as learned: {}", slot.0, format_entry(entry))
        }
        Record::Chosen(slot) => format!("logs that all up to slot {} is chosen", slot.0),
        Record::TruncationPoint(slot) => format!("logs the truncation point {}", slot.0),
        Record::Installed(point) => format!("logs a snapshot of slot {}", point.slot.0),
        Record::Voter(_) => "logs that it is another voter".to_owned(),
        Record::Fenced => "logs that it votes no more".to_owned(),
    }
}

pub fn chosen(slot: Slot, entry: &Entry<u64>) -> String {
    format!("applies slot {}: {}", slot.0, format_entry(entry))
}

pub fn rejected(token: Token, why: Rejection) -> String {
    format!("cannot pass on request {}: {why:?}", token.0)
}

pub fn read(read: &ConfirmedRead) -> String {
    format!("may serve read {} once slot {} is applied", read.token.0, read.index.0)
}

pub fn message(message: &Message<u64>) -> String {
    match message {
        Message::Pledge(pledge) => format_pledge(pledge),
        Message::Statement(statement) => format_statement(statement),
    }
}

fn format_pledge(pledge: &Pledge<u64>) -> String {
    match pledge {
        Pledge::Promise { ballot, first_unchosen, votes, .. } => {
            let vote = |vote: &Vote<u64>| {
                format!(
                    "{}: {} of {}",
                    vote.slot.0,
                    format_entry(&vote.entry),
                    format_ballot(vote.ballot)
                )
            };
            let votes: Vec<String> = votes.iter().map(vote).collect();
            format!(
                "Promise {}, first unchosen {}, votes [{}]",
                format_ballot(*ballot),
                first_unchosen.0,
                votes.join(", ")
            )
        }
        Pledge::Accepted { ballot, first, last, .. } => {
            format!("Accepted {}, {}", format_ballot(*ballot), format_slots(*first, *last))
        }
    }
}

fn format_statement(statement: &Statement<u64>) -> String {
    match statement {
        Statement::Prepare { ballot, first, .. } => {
            format!("Prepare {}, every slot from {}", format_ballot(*ballot), first.0)
        }
        Statement::Accept { ballot, first, entries, chosen, .. } => {
            let entries = format_entries(entries.iter().map(AsRef::as_ref));
            format!(
                "Accept {}, from slot {} {entries}, chosen {}",
                format_ballot(*ballot),
                first.0,
                chosen.0
            )
        }
        Statement::Refused { ballot, promised, hears } => format!(
            "Refused {}, promised {}, {}",
            format_ballot(*ballot),
            format_ballot(*promised),
            format_hears(*hears)
        ),
        Statement::Chosen { ballot, chosen } => {
            format!("Chosen {}, all up to slot {}", format_ballot(*ballot), chosen.0)
        }
        Statement::Heartbeat { ballot, round, chosen, .. } => {
            format!("Heartbeat {}, round {round}, chosen {}", format_ballot(*ballot), chosen.0)
        }
        Statement::HeartbeatAck { ballot, round, promised, hears, disk, .. } => {
            let mut text = format!("HeartbeatAck {}, round {round}", format_ballot(*ballot));
            if promised > ballot {
                text += &format!(
                    ", but promised {}, {}",
                    format_ballot(*promised),
                    format_hears(*hears)
                );
            }
            if *disk != DiskHealth::Healthy {
                text += &format!(", disk {disk:?}");
            }
            text
        }
        Statement::PreVoteRequest { round } => format!("PreVoteRequest {round}"),
        Statement::PreVoteAnswer { round, promised, hears, .. } => {
            format!(
                "PreVoteAnswer {round}, promised {}, {}",
                format_ballot(*promised),
                format_hears(*hears)
            )
        }
        Statement::TransferLeadership { ballot } => {
            format!("TransferLeadership {}", format_ballot(*ballot))
        }
        Statement::RequestTransfer { to } => {
            format!("RequestTransfer to {}", to.map_or("anybody".to_owned(), format_node))
        }
        Statement::Forward { commands, .. } => format!("Forward {commands:?}"),
        Statement::ReadIndexRequest { token, .. } => format!("ReadIndexRequest {token}"),
        Statement::ReadIndex { token, index, .. } => format!("ReadIndex {token}: {}", index.0),
        Statement::StateRequest { .. } => "StateRequest".to_owned(),
        Statement::StateReport(_) => "StateReport".to_owned(),
        Statement::Fetch { first } => format!("Fetch from slot {}", first.0),
        Statement::Fetched { first, entries, chosen, more, .. } => {
            let entries = format_entries(entries.iter().map(AsRef::as_ref));
            let more = if *more { ", more follows" } else { "" };
            format!("Fetched from slot {} {entries}, chosen {}{more}", first.0, chosen.0)
        }
    }
}

pub fn status(status: &Status) -> String {
    let state = match (status.leading, status.campaigning, status.leader) {
        (Some(ballot), _, _) => format!("leads under {}", format_ballot(ballot)),
        (None, true, _) => "tries to lead".to_owned(),
        (None, false, Some(leader)) => format!("follows {}", format_node(leader)),
        (None, false, None) => "knows no leader".to_owned(),
    };
    format!("{state}, promised {}, chosen {}", format_ballot(status.promised), status.chosen.0)
}

//! The output of `paxos trace`, which shows how one slot was chosen. It merges the protocol events
//! that all members have recorded for the slot, and summarises them.

use super::event::{Columns, Direction, ProtocolEvent, What};
use super::report::JsonId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A proposal for the slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalReport {
    /// The proposal's ballot.
    pub ballot: JsonId,
    /// The node that made the proposal.
    pub proposer: String,
}

/// Records when a node learned that the slot is chosen.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LearnedReport {
    /// The node's name.
    pub node: String,
    /// The time from the first proposal until the node learned that the slot is chosen. `None` if
    /// the events contain no proposal.
    pub after_seconds: Option<f64>,
}

/// A summary of the events.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct TraceSummary {
    /// Whether the events show a quorum of votes, or a node learning that the slot is chosen.
    pub chosen: bool,
    /// The ballot under which the slot was chosen, if the events show it.
    pub ballot: Option<JsonId>,
    /// The node that proposed the value under `ballot`.
    pub proposer: Option<String>,
    /// The acceptors that voted under `ballot`.
    pub voters: Vec<String>,
    /// All proposals for the slot, in chronological order.
    pub proposals: Vec<ProposalReport>,
    /// The nodes that learned that the slot is chosen, in chronological order.
    pub learned: Vec<LearnedReport>,
}

/// The output of `paxos trace`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TraceReport {
    /// The slot.
    pub slot: u64,
    /// The events of all members, in chronological order.
    pub events: Vec<ProtocolEvent>,
    /// A summary of the events.
    pub summary: TraceSummary,
    /// The members that did not respond, and whose events are therefore missing.
    pub silent: Vec<String>,
    /// The members whose events may be incomplete, because they started recording too late or have
    /// since dropped old events.
    pub forgotten: Vec<String>,
}

impl TraceReport {
    /// Sorts and summarises the events of several members. `quorum` is the phase 2 quorum size.
    pub fn new(
        slot: u64,
        mut events: Vec<ProtocolEvent>,
        (silent, forgotten): (Vec<String>, Vec<String>),
        quorum: usize,
    ) -> TraceReport {
        events.retain(|event| event.covers(slot));
        // The sort is stable, so events with equal times stay in the order in which they were
        // reported.
        events.sort_by_key(|event| event.at);
        let summary = summary(&events, quorum);
        TraceReport { slot, events, summary, silent, forgotten }
    }

    /// Returns true if there are no events specific to this slot. Phase 1 messages do not count,
    /// because they cover all slots.
    pub fn is_empty(&self) -> bool {
        self.events.iter().all(|event| matches!(event.what, What::Prepare | What::Promise))
    }

    /// Formats the report as human-readable text.
    pub fn to_table(&self) -> String {
        let names = self.events.iter().flat_map(|event| {
            let peers = event.peers.iter().map(String::as_str);
            peers.chain([event.node.as_str()])
        });
        let columns = Columns::for_names(names.collect::<BTreeSet<_>>());
        let mut text: String = self.events.iter().map(|event| event.to_line(columns)).collect();

        let TraceSummary { chosen, ballot, proposer, voters, proposals, learned } = &self.summary;
        let how = match (chosen, ballot, proposer) {
            (false, ..) => "not known to be chosen".to_owned(),
            (true, Some(ballot), Some(proposer)) => {
                format!("chosen under ballot {}, proposed by {proposer}", ballot.0)
            }
            (true, Some(ballot), None) => format!("chosen under ballot {}", ballot.0),
            (true, None, _) => "chosen, but the votes are no longer recorded".to_owned(),
        };
        text.push_str(&format!("\nslot {}: {how}\n", self.slot));
        let mut row = |name: &str, items: Vec<String>| {
            if !items.is_empty() {
                text.push_str(&format!("{name:<9}{}\n", items.join(", ")));
            }
        };
        let proposed = |p: &ProposalReport| format!("by {} under {}", p.proposer, p.ballot.0);
        row("proposed", proposals.iter().map(proposed).collect());
        row("votes", voters.clone());
        let known = |learned: &LearnedReport| match learned.after_seconds {
            Some(after) => format!("{} after {:.3} ms", learned.node, after * 1e3),
            None => learned.node.clone(),
        };
        row("known at", learned.iter().map(known).collect());
        let silent = self.silent.iter().map(|name| format!("{name} (did not respond)"));
        let begins_later = |name: &String| format!("{name} (its recorded events start later)");
        let forgotten = self.forgotten.iter().map(begins_later);
        row("missing", silent.chain(forgotten).collect());
        text
    }
}

fn summary(events: &[ProtocolEvent], quorum: usize) -> TraceSummary {
    let mut proposals: Vec<ProposalReport> = Vec::new();
    let mut votes: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    let mut first_proposed_at = None;
    for event in events {
        let Some(ballot) = event.ballot else { continue };
        // Both the sender and the receiver record a message. Use either record, because the
        // sender's events may be missing from the trace.
        let sender = match (event.event, event.peers.first()) {
            (Direction::Sent, _) => event.node.as_str(),
            (Direction::Received, Some(peer)) => peer.as_str(),
            _ => continue,
        };
        match event.what {
            What::Accept => {
                first_proposed_at.get_or_insert(event.at);
                if !proposals.iter().any(|known| known.ballot == ballot) {
                    proposals.push(ProposalReport { ballot, proposer: sender.to_owned() });
                }
            }
            What::Accepted => _ = votes.entry(ballot.0).or_default().insert(sender),
            _ => {}
        }
    }

    let learnings = || events.iter().filter(|event| event.what == What::Learned);
    let learned: Vec<LearnedReport> = learnings()
        .map(|event| LearnedReport {
            node: event.node.clone(),
            after_seconds: first_proposed_at
                .map(|start| (event.at.0 as f64 - start.0 as f64) / 1e6),
        })
        .collect();

    // Find the ballot under which the slot was chosen. It is the lowest ballot with a quorum of
    // votes; any higher ballot only proposed the same value again.
    //
    // If events are missing, the trace may not show a quorum for any ballot. In that case, use the
    // ballot of the last vote before any node learned that the slot was chosen.
    let with_quorum = votes.iter().find(|(_, voters)| voters.len() >= quorum.max(1));
    let first_learned_at = learnings().next().map(|event| event.at);
    let last_vote = events.iter().rfind(|event| {
        event.what == What::Accepted && first_learned_at.is_some_and(|limit| event.at <= limit)
    });
    let ballot =
        with_quorum.map(|(ballot, _)| JsonId(*ballot)).or(last_vote.and_then(|vote| vote.ballot));
    let proposal_of =
        |ballot: &JsonId| proposals.iter().find(|proposal| proposal.ballot == *ballot);
    let proposer = ballot.as_ref().and_then(proposal_of).map(|proposal| proposal.proposer.clone());
    let voters = ballot.and_then(|ballot| votes.get(&ballot.0)).into_iter().flatten();
    TraceSummary {
        chosen: with_quorum.is_some() || !learned.is_empty(),
        ballot,
        proposer,
        voters: voters.map(|&voter| voter.to_owned()).collect(),
        proposals,
        learned,
    }
}

#[cfg(test)]
mod tests {
    use super::super::event::Moment;
    use super::*;

    fn event(at: u64, node: &str, event: Direction, what: What, peers: &[&str]) -> ProtocolEvent {
        ProtocolEvent {
            at: Moment(at),
            node: node.to_owned(),
            seq: None,
            event,
            what,
            peers: peers.iter().map(|&peer| peer.to_owned()).collect(),
            ballot: (event != Direction::Local).then_some(JsonId(101)),
            counter: None,
            proposer: None,
            first: Some(8),
            last: Some(10),
            votes: None,
            promised: None,
            detail: None,
        }
    }

    fn sample_events() -> Vec<ProtocolEvent> {
        use Direction::{Local, Received, Sent};
        let late = event(5_000, "p2", Sent, What::Accept, &["a1", "a2"]);
        vec![
            event(2_500, "l1", Local, What::Learned, &[]),
            event(1_000, "p1", Sent, What::Accept, &["a1", "a2", "a3"]),
            event(1_900, "p1", Received, What::Accepted, &["a2"]),
            event(1_500, "a1", Sent, What::Accepted, &["p1"]),
            ProtocolEvent { ballot: Some(JsonId(102)), ..late },
            ProtocolEvent { first: Some(11), ..event(9, "p1", Sent, What::Accept, &["a1"]) },
        ]
    }

    #[test]
    fn the_summary_follows_from_the_events() {
        let report =
            TraceReport::new(9, sample_events(), (vec!["a2".to_owned()], vec!["l1".to_owned()]), 2);
        let times: Vec<u64> = report.events.iter().map(|event| event.at.0).collect();
        assert_eq!(times, [1_000, 1_500, 1_900, 2_500, 5_000]);
        let json = serde_json::to_value(&report.summary).unwrap();
        let expected = serde_json::json!({
            "chosen": true, "ballot": "101", "proposer": "p1", "voters": ["a1", "a2"],
            "proposals": [
                {"ballot": "101", "proposer": "p1"}, {"ballot": "102", "proposer": "p2"}
            ],
            "learned": [{"node": "l1", "after_seconds": 0.0015}],
        });
        assert_eq!(json, expected);
        let end = "\nslot 9: chosen under ballot 101, proposed by p1\nproposed by p1 under 101, \
            by p2 under 102\nvotes    a1, a2\nknown at l1 after 1.500 ms\nmissing  a2 (did not \
            respond), l1 (its recorded events start later)\n";
        assert!(report.to_table().ends_with(end), "{}", report.to_table());
    }

    #[test]
    fn one_vote_of_two_chooses_nothing() {
        let mut events = sample_events();
        events.retain(|event| event.what != What::Learned && event.node != "a1");
        let summary = TraceReport::new(9, events, Default::default(), 2).summary;
        assert!(!summary.chosen && summary.ballot.is_none() && summary.voters.is_empty());
    }

    #[test]
    fn a_phase_one_alone_is_no_trace() {
        let prepare = event(1, "p1", Direction::Sent, What::Prepare, &["a1"]);
        assert!(TraceReport::new(9, vec![prepare], Default::default(), 2).is_empty());
        assert!(!TraceReport::new(9, sample_events(), Default::default(), 2).is_empty());
    }
}

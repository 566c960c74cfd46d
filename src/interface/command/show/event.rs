//! A recorded event of the Paxos protocol, and its rendering as a line of text or a JSON object.
//!
//! Each node keeps recent events in its *recorder*, an in-memory ring buffer.
//! `paxos logs --protocol` prints them, and `paxos-ctl` parses the JSON to merge the events of
//! several nodes. Fields may be added, but existing fields never change their meaning. The
//! wall-clock timestamps are used only to sort events for display.

use super::report::JsonId;
use paxos_ssh_core::paxos::ballot::ProposalNumber;
use serde::{Deserialize, Serialize};
use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last microsecond of the year 9999, the latest [`Moment`] that RFC 3339 can represent.
const LAST_MICROSECOND: u64 = 253_402_300_799_999_999;

/// A point of wall-clock time: microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Moment(pub u64);

impl Moment {
    /// Returns the time that is `span` after the Unix epoch.
    pub fn since_epoch(span: Duration) -> Moment {
        Moment(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
    }

    /// Formats the time as in `2026-11-25T01:02:03.123456Z`, clamped to the end of the year 9999.
    fn text(self) -> String {
        let at = Duration::from_micros(self.0.min(LAST_MICROSECOND));
        humantime::format_rfc3339_micros(UNIX_EPOCH + at).to_string()
    }

    /// Formats the time of day in UTC, as in `01:02:03.123456`.
    pub fn time_of_day(self) -> String {
        let text = self.text();
        let time = text.split_once('T').map_or(&*text, |(_, time)| time);
        time.trim_end_matches('Z').to_owned()
    }
}

impl Serialize for Moment {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text())
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Moment, D::Error> {
        let text = String::deserialize(deserializer)?;
        let time: SystemTime = humantime::parse_rfc3339(&text).map_err(serde::de::Error::custom)?;
        let span = time.duration_since(UNIX_EPOCH).map_err(serde::de::Error::custom)?;
        // A leap second at the end of the year 9999 would exceed `LAST_MICROSECOND`. Clamp the time
        // as `Moment::text` does, so that the value survives a round trip through JSON.
        Ok(Moment(Moment::since_epoch(span).0.min(LAST_MICROSECOND)))
    }
}

/// The direction of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// A message sent to other nodes. `Promise` and `Accepted` are sent only once they are durable.
    Sent,
    /// A message received from another node.
    Received,
    /// A state change within the node.
    Local,
}

/// The type of an event: either a protocol message or a local state change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// Phase 1a.
    Prepare,
    /// Phase 1b.
    Promise,
    /// Phase 2a.
    Accept,
    /// Phase 2b.
    Accepted,
    /// An acceptor rejects a request because it has promised a higher ballot.
    Refused,
    /// A pre-vote request, which asks whether the acceptor still has a live leader.
    #[serde(rename = "inquire")]
    PreVoteRequest,
    /// The response to a pre-vote request.
    #[serde(rename = "report")]
    PreVoteAnswer,
    /// The leader asks a node to take over.
    #[serde(rename = "hand_over")]
    TransferLeadership,
    /// A node asks the leader to transfer leadership.
    #[serde(rename = "ask_hand_over")]
    RequestTransfer,
    /// A node asks for chosen entries.
    Fetch,
    /// The response to `Fetch`, with chosen entries.
    Fetched,
    /// An announcement that all slots up to a given slot are chosen.
    Chosen,
    /// Commands that are forwarded to the leader.
    Forward,
    /// The node starts a pre-vote.
    #[serde(rename = "inquiring")]
    PreVoting,
    /// The node begins phase 1.
    Campaigns,
    /// The node abandons phase 1.
    CampaignLost,
    /// The node completes phase 1 and becomes the leader.
    Leads,
    /// The node steps down as leader.
    StepsDown,
    /// The node follows a leader.
    Follows,
    /// The leader has timed out, or its process appears to have died.
    LeaderLost,
    /// The node learns that slots are chosen.
    Learned,
    /// A peer sent an invalid message.
    RefusedMessage,
    /// Another process uses this node's proposer id.
    ProposerClash,
    /// The node's acceptor has lost promises or votes from its log, and stops voting.
    Fenced,
    /// The autopilot (optional automatic replacement of failed nodes) replaces a dead acceptor.
    Autopilot,
}

impl What {
    /// Returns whether an event of this type belongs in the *trace* of `slot`, which is the list of
    /// events that show how the slot was chosen. `first..=last` are the slots that the event
    /// concerns. Phase 1 messages concern every slot from `first` onwards.
    pub fn covers(self, first: Option<u64>, last: Option<u64>, slot: u64) -> bool {
        match (self, first, last) {
            (What::Prepare | What::Promise, Some(first), _) => first <= slot,
            (
                What::Accept | What::Accepted | What::Fetched | What::Learned,
                Some(first),
                Some(last),
            ) => (first..=last).contains(&slot),
            _ => false,
        }
    }

    /// Returns the label used in text output. Paxos messages have their names from the literature.
    pub fn word(self) -> &'static str {
        match self {
            What::Prepare => "Prepare",
            What::Promise => "Promise",
            What::Accept => "Accept",
            What::Accepted => "Accepted",
            What::Refused => "Refused",
            What::PreVoteRequest => "PreVote",
            What::PreVoteAnswer => "PreVoteAnswer",
            What::TransferLeadership => "TransferLeadership",
            What::RequestTransfer => "RequestTransfer",
            What::Fetch => "Fetch",
            What::Fetched => "Fetched",
            What::Chosen => "Chosen",
            What::Forward => "Forward",
            What::PreVoting => "pre-vote",
            What::Campaigns => "campaigns",
            What::CampaignLost => "campaign lost",
            What::Leads => "leads",
            What::StepsDown => "steps down",
            What::Follows => "follows",
            What::LeaderLost => "leader lost",
            What::Learned => "learned",
            What::RefusedMessage => "refused message",
            What::ProposerClash => "proposer clash",
            What::Fenced => "fenced",
            What::Autopilot => "autopilot",
        }
    }
}

/// One event of the protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtocolEvent {
    /// The time of the event, according to the node's wall clock.
    pub at: Moment,
    /// The node that recorded the event.
    pub node: String,
    /// The event's sequence number in the node's recorder, which restarts at 0 with each process.
    /// `None` if the node does not report sequence numbers.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub seq: Option<u64>,
    /// Sent, received or local.
    pub event: Direction,
    /// The kind of event.
    pub what: What,
    /// The recipients of a sent message, the sender of a received message, or the nodes that a
    /// local event concerns.
    pub peers: Vec<String>,
    /// The ballot that the event concerns.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub ballot: Option<JsonId>,
    /// The counter part of the ballot, which increases with each election attempt.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub counter: Option<u64>,
    /// The ballot's proposer id.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub proposer: Option<u8>,
    /// The first slot that the event concerns. For a `Promise`, this is the first slot that the
    /// acceptor does not know to be chosen.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub first: Option<u64>,
    /// The last slot that the event concerns.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub last: Option<u64>,
    /// How many votes a promise reports.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub votes: Option<u64>,
    /// For `Refused` and `PreVoteAnswer`, the ballot that the acceptor has already promised.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub promised: Option<JsonId>,
    /// Further details.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub detail: Option<String>,
}

/// The width of the event type column. It fits the names of the four phase 1 and phase 2 messages.
const WORD_WIDTH: usize = 8;

/// The maximum width of the peers column. In a large cluster, a long list of names overflows the
/// column instead of widening every line.
const PEERS_WIDTH_MAX: usize = 32;

/// The widths of the node and peers columns in text output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Columns {
    node: usize,
    peers: usize,
}

impl Columns {
    /// Computes the widths for a cluster with these members. The peers column is sized for a
    /// broadcast, which lists all members except the sender.
    pub fn for_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Columns {
        let widths: Vec<usize> = names.into_iter().map(|name| name.chars().count()).collect();
        let node = widths.iter().copied().max().unwrap_or(0);
        // Each name is followed by a space. The longest list lacks the shortest name and its space,
        // and has no trailing space.
        let all: usize = widths.iter().map(|width| width + 1).sum();
        let least = widths.iter().copied().min().unwrap_or(0);
        Columns {
            node,
            peers: all.saturating_sub(least + 2).clamp(node, PEERS_WIDTH_MAX.max(node)),
        }
    }
}

impl ProtocolEvent {
    /// Formats the event as a line of text, including the newline.
    pub fn to_line(&self, columns: Columns) -> String {
        let Columns { node, peers } = columns;
        let time = self.at.time_of_day();
        let name = &self.node;
        let word = self.what.word();
        let mut line = format!("{time} {name:node$}  ");
        let names = self.peers.join(" ");
        let _ = match self.event {
            Direction::Sent => write!(line, "→ {names:peers$}  {word:WORD_WIDTH$}"),
            Direction::Received => write!(line, "← {names:peers$}  {word:WORD_WIDTH$}"),
            Direction::Local => {
                let word = format!("{word} {names}");
                write!(line, "  {:width$}", word.trim_end(), width = peers + 2 + WORD_WIDTH)
            }
        };
        let facts = self.facts().join(", ");
        let mut line = format!("{line}  {facts}").trim_end().to_owned();
        line.push('\n');
        line
    }

    /// Formats the event as a line of JSON, including the newline.
    pub fn to_json(&self) -> String {
        let mut line = serde_json::to_string(self).expect("serialising to memory cannot fail");
        line.push('\n');
        line
    }

    /// Returns whether the event belongs in the trace of `slot`.
    pub fn covers(&self, slot: u64) -> bool {
        self.what.covers(self.first, self.last, slot)
    }

    fn facts(&self) -> Vec<String> {
        let mut facts = Vec::new();
        if let Some(ballot) = self.ballot {
            let number = ProposalNumber::from_raw(ballot.0);
            let counter = number.counter();
            let proposer = number.proposer().value();
            facts.push(match self.what {
                What::Prepare | What::Campaigns => {
                    format!("ballot {} (attempt {counter} of proposer {proposer})", ballot.0)
                }
                _ => format!("ballot {}", ballot.0),
            });
        }
        if let Some(promised) = self.promised {
            facts.push(format!("promised {}", promised.0));
        }
        facts.extend(match (self.what, self.first, self.last) {
            (What::Prepare | What::Fetch, Some(first), _) => {
                Some(format!("every slot from {first}"))
            }
            (What::Promise, Some(slot), _) => Some(format!("first unchosen {slot}")),
            (_, Some(first), Some(last)) if first == last => Some(format!("slot {first}")),
            (_, Some(first), Some(last)) => Some(format!("slots {first}..{last}")),
            (_, Some(first), None) => Some(format!("from slot {first}")),
            (_, None, Some(last)) => Some(format!("every slot up to {last}")),
            (_, None, None) => None,
        });
        match self.votes {
            Some(1) => facts.push("1 vote".to_owned()),
            Some(votes) => facts.push(format!("{votes} votes")),
            None => {}
        }
        facts.extend(self.detail.clone());
        facts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(node: &str, event: Direction, what: What, peers: &[&str]) -> ProtocolEvent {
        ProtocolEvent {
            at: Moment(1_795_568_523_123_456),
            node: node.to_owned(),
            seq: Some(7),
            event,
            what,
            peers: peers.iter().map(|&peer| peer.to_owned()).collect(),
            ballot: Some(JsonId(101)),
            counter: Some(1),
            proposer: Some(1),
            first: Some(8),
            last: None,
            votes: None,
            promised: None,
            detail: None,
        }
    }

    #[test]
    fn lines_are_aligned() {
        let columns = Columns::for_names(["p1", "a1", "a2", "a3"]);
        let prepare = event("p1", Direction::Sent, What::Prepare, &["a1", "a2", "a3"]);
        let promise = event("p1", Direction::Received, What::Promise, &["a1"]);
        let promise = ProtocolEvent { votes: Some(0), ..promise };
        let leads = event("p1", Direction::Local, What::Leads, &[]);
        let leads = ProtocolEvent { first: None, ..leads };
        let accept = event("p1", Direction::Sent, What::Accept, &["a1", "a2", "a3"]);
        let accept = ProtocolEvent { last: Some(10), ..accept };
        let learned = event("a1", Direction::Local, What::Learned, &[]);
        let learned = ProtocolEvent { last: Some(8), ballot: None, ..learned };
        let lines = [prepare, promise, leads, accept, learned].map(|e| e.to_line(columns));
        let time = "01:02:03.123456";
        let attempt = "ballot 101 (attempt 1 of proposer 1)";
        assert_eq!(
            lines.concat(),
            format!(
                "{time} p1  → a1 a2 a3  Prepare   {attempt}, every slot from 8\n\
                 {time} p1  ← a1        Promise   ballot 101, first unchosen 8, 0 votes\n\
                 {time} p1    leads               ballot 101\n\
                 {time} p1  → a1 a2 a3  Accept    ballot 101, slots 8..10\n\
                 {time} a1    learned             slot 8\n"
            )
        );
    }

    #[test]
    fn json_round_trips_and_has_no_empty_fields() {
        let accept = event("p1", Direction::Sent, What::Accept, &["a1"]);
        let accept = ProtocolEvent { last: Some(10), ..accept };
        let json = accept.to_json();
        assert_eq!(
            json,
            "{\"at\":\"2026-11-25T01:02:03.123456Z\",\"node\":\"p1\",\"seq\":7,\"event\":\"sent\",\
             \"what\":\"accept\",\"peers\":[\"a1\"],\"ballot\":\"101\",\"counter\":1,\
             \"proposer\":1,\"first\":8,\"last\":10}\n"
        );
        assert_eq!(serde_json::from_str::<ProtocolEvent>(&json).unwrap(), accept);
    }

    #[test]
    fn events_cover_the_slots_that_they_are_about() {
        let covers = |what, first, last, slot| {
            ProtocolEvent { first, last, ..event("p1", Direction::Sent, what, &[]) }.covers(slot)
        };
        assert!(
            covers(What::Prepare, Some(8), None, 8) && covers(What::Prepare, Some(8), None, 99)
        );
        assert!(!covers(What::Prepare, Some(8), None, 7));
        assert!(covers(What::Accept, Some(8), Some(9), 9));
        assert!(!covers(What::Accept, Some(8), Some(9), 10));
        assert!(!covers(What::Chosen, None, Some(9), 9));
    }

    #[test]
    fn a_time_after_the_year_9999_does_not_panic() {
        assert!(Moment(u64::MAX).time_of_day().starts_with("23:59:59"));
    }
}

//! The checks of `paxos-ctl verify` that examine protocol events. Each node keeps its recent events
//! in a buffer called the *recorder*. The checks cover elections, both Paxos phases, acceptors and
//! learners. Like the checks in [`super::verdict`], they are pure functions. In all of them,
//! `roster` is the expected membership.
//!
//! These checks count a promise or vote only if a node has recorded it. The leader is usually an
//! acceptor too, and records its own Promise and Accepted once they are durable. It does not record
//! a Prepare or Accept to itself, because those are only function calls.

use super::recorded::{Mark, Recording, after, uncovered};
use super::verdict::{Check, Findings, NodeCommand, Verdict, ms};
use crate::facts::observe::client::NodeResponse;
use crate::facts::observe::membership::Membership;
use paxos_ssh_interface::command::show::event::{Direction, ProtocolEvent, What};
use paxos_ssh_interface::command::show::report::JsonId;
use std::collections::{BTreeMap, BTreeSet};

/// Returns whether the event has this direction and type.
pub(super) fn is(event: &ProtocolEvent, direction: Direction, what: What) -> bool {
    event.event == direction && event.what == what
}

/// Returns whether the event involves `peer`.
fn with(event: &ProtocolEvent, peer: &str) -> bool {
    event.peers.iter().any(|name| name == peer)
}

/// Returns whether the event's batch contains the slot.
fn covers(event: &ProtocolEvent, slot: u64) -> bool {
    matches!((event.first, event.last), (Some(first), Some(last)) if first <= slot && slot <= last)
}

/// The observations of an election: the proposers' events and every node's resulting status.
#[derive(Debug, Clone, Default)]
pub struct Campaigns {
    /// The leader before the election.
    pub before: Option<String>,
    /// Each proposer's events since `verify` made the leader resign. If the cluster has only one
    /// proposer, this holds all of that proposer's recorded events instead.
    pub recordings: BTreeMap<String, Recording>,
    /// Each node's status after the election.
    pub statuses: BTreeMap<String, NodeResponse>,
}

/// What one proposer did in an election.
#[derive(Default)]
struct Candidate {
    /// The ballots with which the proposer started an election.
    tried: Vec<u64>,
    /// The acceptors that promised, by ballot.
    promises: BTreeMap<u64, BTreeSet<String>>,
    /// The ballots with which the proposer became the leader.
    led: Vec<u64>,
    /// Whether the proposer gave up or became a follower after its last attempt.
    backed_off: bool,
}

fn candidate(node: &str, events: &[ProtocolEvent]) -> Candidate {
    let mut candidate = Candidate::default();
    for event in events {
        let ballot = || event.ballot.map_or(0, |ballot| ballot.0);
        match (event.event, event.what) {
            (Direction::Local, What::Campaigns) => {
                candidate.tried.push(ballot());
                candidate.backed_off = false;
            }
            (Direction::Local, What::Leads) => candidate.led.push(ballot()),
            (Direction::Local, What::CampaignLost | What::Follows) => candidate.backed_off = true,
            (Direction::Received, What::Promise) => {
                let promises = candidate.promises.entry(ballot()).or_default();
                promises.extend(event.peers.iter().cloned());
            }
            // Count the node's promise to itself, but not its promises to other candidates.
            (Direction::Sent, What::Promise) if with(event, node) => {
                candidate.promises.entry(ballot()).or_default().insert(node.to_owned());
            }
            _ => {}
        }
    }
    candidate
}

/// Checks that exactly one proposer won, with a quorum of promises, and that all nodes agree.
pub fn election(roster: &Membership, campaigns: &Campaigns) -> Verdict {
    let mut findings = Findings::default();
    let mut candidates = BTreeMap::new();
    for (node, recording) in &campaigns.recordings {
        let events = findings.read(node, recording.as_ref());
        candidates.extend(events.map(|events| (node.as_str(), candidate(node, events))));
    }
    for (node, candidate) in &candidates {
        check_candidate(&mut findings, roster, node, candidate);
    }
    let winners: Vec<&str> =
        candidates.iter().filter(|(_, c)| !c.led.is_empty()).map(|(name, _)| *name).collect();
    let winner = match (winners.as_slice(), roster.sole_proposer()) {
        ([winner], _) => {
            if roster.sole_proposer().is_none() && campaigns.before.as_deref() == Some(winner) {
                findings.wrong(format!("{winner} resigned and won again, without an opponent"));
            }
            Some(*winner)
        }
        ([], Some(only)) => {
            findings.saw(format!("{only}: its election is older than its recorded events"));
            Some(only)
        }
        ([], None) => {
            findings
                .wrong(format!("{}: none recorded becoming the leader", roster.proposers_named()));
            None
        }
        (several, _) => {
            findings.wrong(format!("several nodes won in succession: {}", several.join(", ")));
            None
        }
    };
    if let Some(winner) = winner {
        check_agreement(&mut findings, winner, &campaigns.statuses);
    }
    findings.verdict(Check::Election)
}

fn check_candidate(
    findings: &mut Findings,
    roster: &Membership,
    node: &str,
    candidate: &Candidate,
) {
    let empty = BTreeSet::new();
    for ballot in &candidate.tried {
        let promises = candidate.promises.get(ballot).unwrap_or(&empty);
        let mut voters = roster.having("acceptor");
        voters.retain(|name| promises.contains(*name));
        let list = voters.join(", ");
        let votes = format!("promises from {}", if list.is_empty() { "no node" } else { &list });
        let led = candidate.led.contains(ballot);
        match (led, voters.len() >= roster.phase1) {
            (true, true) => findings.saw(format!("{node}: won ballot {ballot} with {votes}")),
            (true, false) => findings.wrong(format!(
                "{node}: leads under ballot {ballot} with {votes}; {} are needed",
                roster.phase1
            )),
            (false, _) => findings.saw(format!("{node}: tried ballot {ballot}, got {votes}")),
        }
    }
    for ballot in candidate.led.iter().filter(|ballot| !candidate.tried.contains(ballot)) {
        findings.wrong(format!("{node}: leads under ballot {ballot} without campaigning for it"));
    }
    match (candidate.led.is_empty(), candidate.tried.last(), candidate.backed_off) {
        (true, Some(ballot), false) => findings
            .wrong(format!("{node}: tried ballot {ballot}, did not win and did not back off")),
        (true, Some(_), true) => findings.saw(format!("{node}: backed off")),
        (true, None, _) => findings.saw(format!("{node}: did not campaign")),
        (false, ..) => {}
    }
}

fn check_agreement(
    findings: &mut Findings,
    winner: &str,
    statuses: &BTreeMap<String, NodeResponse>,
) {
    let mut agreed = Vec::new();
    for (node, status) in statuses {
        match status {
            Ok(status) if status.leader.as_deref() == Some(winner) => agreed.push(node.as_str()),
            Ok(status) => {
                let named = status.leader.as_deref().unwrap_or("no node");
                findings.wrong(format!("{node}: reports {named} as the leader; {winner} won"));
            }
            Err(error) => findings.wrong(format!("{node}: did not report a leader: {error}")),
        }
    }
    findings.saw(format!("{} report {winner} as the leader: {}", agreed.len(), agreed.join(", ")));
}

/// A test write, and the events that the nodes recorded for it.
#[derive(Debug, Clone, Default)]
pub struct Probe {
    /// The leader at the time of the write.
    pub leader: Option<String>,
    pub write: NodeCommand,
    pub value: String,
    /// A range of slots that includes the write, or `None` if no new slot was observed.
    pub slots: Option<(u64, u64)>,
    /// For each node, all events about phase 1 and leadership changes that are still in its
    /// recorder.
    pub history: BTreeMap<String, Recording>,
    /// The recent events of each node, going back at least to the last event before the test write.
    pub recordings: BTreeMap<String, Recording>,
    /// For each node, the position of the last event that it recorded before the test write. The
    /// value is `None` if the node's events could not be read at that time.
    pub marks: BTreeMap<String, Option<Mark>>,
    /// Each node's status after the write.
    pub statuses: BTreeMap<String, NodeResponse>,
    /// The result of reading the key locally on each learner.
    pub reads: BTreeMap<String, NodeCommand>,
    /// Whether `verify` has just triggered an election. If so, the recorders must still hold the
    /// election's events, so a missing event fails the check.
    pub elected: bool,
}

impl Probe {
    /// Returns the events that the node has recorded since just before the test write.
    fn since(&self, node: &str) -> Recording {
        match (self.recordings.get(node), self.marks.get(node)) {
            (Some(Ok(events)), Some(Some(mark))) => after(events, *mark),
            (Some(Err(error)), _) => Err(error.clone()),
            _ => Err("it did not respond before the write".to_owned()),
        }
    }

    /// Returns two lists of the node's events: its phase-1 and leadership events, and all events
    /// since just before the test write.
    fn history_and_recent(
        &self,
        node: &str,
        findings: &mut Findings,
    ) -> Option<(&[ProtocolEvent], Vec<ProtocolEvent>)> {
        let history = match self.history.get(node) {
            Some(Ok(events)) => Ok(events.as_slice()),
            Some(Err(error)) => Err(error.as_str()),
            None => Err("it was not queried"),
        };
        Some((findings.read(node, history)?, findings.read(node, self.since(node))?))
    }

    /// Returns the leader and the test write's slot range. Records a failure and returns `None` if
    /// the write failed, or if the leader or the range is unknown.
    fn basis(&self, roster: &Membership, findings: &mut Findings) -> Option<(&str, (u64, u64))> {
        let Some(leader) = &self.leader else {
            findings.wrong(format!("{}: none of them reports a leader", roster.proposers_named()));
            return None;
        };
        if !self.write.done() {
            findings.wrong(format!("the check's own write failed: {}", self.write.failure()));
            return None;
        }
        let Some(slots) = self.slots else {
            findings.wrong(format!("{leader}: no slot was seen for the check's own write"));
            return None;
        };
        Some((leader, slots))
    }
}

/// A message that both its sender and its receiver should have recorded.
struct RecordedMessage<'a> {
    what: What,
    from: (&'a str, &'a [ProtocolEvent]),
    to: (&'a str, &'a [ProtocolEvent]),
}

impl RecordedMessage<'_> {
    /// Describes which side failed to record the message. Returns `None` if both recorded it.
    fn missing(&self, about: impl Fn(&ProtocolEvent) -> bool) -> Option<String> {
        let (from, sent) = self.from;
        let (to, received) = self.to;
        let kind = self.what;
        let what = self.what.word();
        let seen = |events: &[ProtocolEvent], direction, peer: &str| {
            events
                .iter()
                .any(|event| is(event, direction, kind) && with(event, peer) && about(event))
        };
        match (seen(sent, Direction::Sent, to), seen(received, Direction::Received, from)) {
            (true, true) => None,
            (false, true) => Some(format!("{to} got {what} from {from}, which did not send it")),
            (true, false) => Some(format!("{from} sent {what} to {to}, where it was not seen")),
            (false, false) => Some(format!("{from} sent no {what} to {to}")),
        }
    }
}

/// Checks that the leader and each acceptor recorded both Paxos phases.
pub fn proposer_acceptor(roster: &Membership, probe: &Probe) -> Verdict {
    let mut findings = Findings::default();
    let Some((leader, (first, last))) = probe.basis(roster, &mut findings) else {
        return findings.verdict(Check::ProposerAcceptor);
    };
    let Some((leader_history, leader_recent)) = probe.history_and_recent(leader, &mut findings)
    else {
        return findings.verdict(Check::ProposerAcceptor);
    };

    let ballot = leader_history.iter().rev().find(|event| is(event, Direction::Local, What::Leads));
    let ballot = ballot.and_then(|event| event.ballot);
    match (ballot, probe.elected) {
        (Some(_), _) => {}
        (None, true) => findings.wrong(format!(
            "{leader}: won the latest election, but did not record becoming the leader"
        )),
        (None, false) => findings.saw(format!(
            "phase 1: not seen, because the election of {leader} is older than its recorded events"
        )),
    }

    for name in roster.having("acceptor") {
        let Some((history, recent)) = probe.history_and_recent(name, &mut findings) else {
            continue;
        };
        if let Some(JsonId(ballot)) = ballot {
            let kinds = (What::Prepare, What::Promise);
            let missing = phase((leader, leader_history), (name, history), kinds, |event| {
                event.ballot == Some(JsonId(ballot))
            });
            if missing.is_empty() {
                findings.saw(format!("{name}: Prepare and Promise, ballot {ballot}"));
            } else if probe.elected {
                missing.iter().for_each(|text| findings.wrong(text));
            } else {
                // `verify` did not trigger the last election, which may have been long ago. This
                // acceptor may have started since then, so the missing events are not a failure.
                findings.saw(format!(
                    "{name}: phase 1: not seen in the last election, ballot {ballot}"
                ));
            }
        }

        let touches = |event: &ProtocolEvent| {
            event.first.is_some_and(|from| from <= last) && event.last.is_some_and(|to| first <= to)
        };
        let kinds = (What::Accept, What::Accepted);
        let missing = phase((leader, &leader_recent), (name, &recent), kinds, touches);
        if missing.is_empty() {
            findings.saw(format!("{name}: Accept and Accepted, slots {first}..{last}"))
        } else {
            missing.iter().for_each(|text| findings.wrong(text))
        }
    }
    findings.verdict(Check::ProposerAcceptor)
}

/// Checks that the leader and an acceptor both recorded the request and the response of one Paxos
/// phase. Returns a message for each event that is missing. If the acceptor is the leader itself,
/// only the response is expected.
fn phase(
    leader: (&str, &[ProtocolEvent]),
    acceptor: (&str, &[ProtocolEvent]),
    (request, response): (What, What),
    about: impl Fn(&ProtocolEvent) -> bool,
) -> Vec<String> {
    if leader.0 == acceptor.0 {
        let own = acceptor.0;
        let what = response.word();
        let is_own = |e: &&ProtocolEvent| is(e, Direction::Sent, response) && with(e, own);
        return if acceptor.1.iter().filter(is_own).any(about) {
            Vec::new()
        } else {
            vec![format!("{own} leads and votes, and recorded no {what} of its own")]
        };
    }
    let there = RecordedMessage { what: request, from: leader, to: acceptor };
    let back = RecordedMessage { what: response, from: acceptor, to: leader };
    [there, back].iter().filter_map(|leg| leg.missing(&about)).collect()
}

/// Checks that each acceptor receives requests from a proposer.
pub fn acceptor_receives(roster: &Membership, probe: &Probe) -> Verdict {
    let mut findings = Findings::default();
    let Some((leader, _)) = probe.basis(roster, &mut findings) else {
        return findings.verdict(Check::AcceptorReceives);
    };
    let proposers = roster.having("proposer");
    for name in roster.having("acceptor") {
        let Some(events) = findings.read(name, probe.since(name)) else { continue };
        let mut heard: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        // Count only Prepare and Accept. Other messages are not specific to the acceptor role.
        let is_request = |event: &&ProtocolEvent| {
            event.event == Direction::Received && matches!(event.what, What::Prepare | What::Accept)
        };
        for event in events.iter().filter(is_request) {
            for peer in proposers.iter().filter(|peer| with(event, peer)) {
                *heard.entry((*peer, event.what.word())).or_default() += 1;
            }
        }
        if name == leader {
            let own =
                events.iter().filter(|e| is(e, Direction::Sent, What::Accepted) && with(e, name));
            match own.count() {
                0 => findings.wrong(format!("{name}: is leader and voter, but accepted nothing")),
                count => findings.saw(format!("{name}: leads, and accepted {count} times itself")),
            }
            continue;
        }
        if heard.is_empty() {
            findings.wrong(format!("{name}: recorded no Prepare or Accept from a proposer"));
            continue;
        }
        let list = heard.iter().map(|((peer, what), count)| format!("{count} {what} from {peer}"));
        let list = list.collect::<Vec<_>>().join(", ");
        findings.saw(format!("{name}: received after the write: {list}"));
    }
    findings.verdict(Check::AcceptorReceives)
}

/// Checks that every learner learns what was accepted.
pub fn acceptor_learner(roster: &Membership, probe: &Probe) -> Verdict {
    let mut findings = Findings::default();
    let Some((_, (first, last))) = probe.basis(roster, &mut findings) else {
        return findings.verdict(Check::AcceptorLearner);
    };
    let accepted = |name: &str| {
        let events = probe.since(name).unwrap_or_default();
        events.iter().any(|e| is(e, Direction::Sent, What::Accepted) && covers(e, last))
    };
    let mut voters = roster.having("acceptor");
    voters.retain(|name| accepted(name));
    let names = voters.join(", ");
    let needed = roster.phase2;
    if voters.len() >= needed {
        findings.saw(format!("slot {last} was accepted by {names}"))
    } else {
        let names = if names.is_empty() { "no node" } else { &names };
        findings.wrong(format!("slot {last} was accepted by {names}; {needed} are needed"));
    }
    for learner in roster.having("learner") {
        check_learner(&mut findings, probe, learner, first, last);
    }
    findings.verdict(Check::AcceptorLearner)
}

fn check_learner(findings: &mut Findings, probe: &Probe, name: &str, first: u64, last: u64) {
    if let Some(events) = findings.read(name, probe.since(name)) {
        let learned = events.iter().filter(|event| is(event, Direction::Local, What::Learned));
        match uncovered(learned, first, last) {
            None => findings.saw(format!("{name}: learned slots {first}..{last}")),
            Some(slot) => findings.wrong(format!("{name}: did not learn slot {slot}")),
        }
    }
    match probe.statuses.get(name) {
        Some(Ok(status)) if status.applied_slot >= last => {
            findings.saw(format!("{name}: applied up to slot {}", status.applied_slot));
        }
        Some(Ok(status)) => {
            let applied = status.applied_slot;
            findings.wrong(format!("{name}: applied up to slot {applied} only, not {last}"));
        }
        Some(Err(error)) => findings.wrong(format!("{name}: no status: {error}")),
        None => findings.wrong(format!("{name}: no status")),
    }
    match probe.reads.get(name) {
        Some(read) if read.done() && read.stdout.trim_end() == probe.value => {
            findings.saw(format!("{name}: a local read returned the value in {}", ms(read.took)));
        }
        Some(read) if read.done() => {
            let found = read.stdout.trim_end();
            let value = &probe.value;
            findings.wrong(format!("{name}: a local read returned {found} instead of {value}"));
        }
        Some(read) => findings.wrong(read.failure()),
        None => findings.wrong(format!("{name}: was not read")),
    }
}

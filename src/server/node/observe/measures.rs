//! Updates the metrics of the driver (the node's event loop), and buffers protocol events for
//! logging. Nothing here affects the node's behaviour.
//!
//! The Paxos core has no clock, so it cannot time its own actions. It reports them as events of
//! type `Note`, and the driver timestamps each note before it sends any related message. One note
//! describes a whole batch of commands, so the cost of measuring does not depend on the number of
//! commands.
//!
//! The other metrics are derived from messages: outgoing promises, votes and refusals, and incoming
//! votes and requests.

use super::batch_times::BatchTimes;
use super::campaigns::Campaigns;
use crate::telemetry::metrics::ConsensusMetrics;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::{Note, Offence, StepDown};
use paxos_ssh_core::paxos::message::{Message, Pledge, Statement};
use prometheus_client::metrics::counter::Counter;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of notes buffered for [`DriverObserver::take_notes`]. One iteration of the
/// event loop produces only a few.
const NOTES_MAX: usize = 1024;

/// The minimum interval between log lines about refused messages with the same sender and reason.
/// Some peers are refused several times per second, such as a removed node that is still running,
/// or a node that is waiting to become a voter.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Turns the messages and notes that the driver handles into metrics.
#[derive(Debug)]
pub(crate) struct DriverObserver {
    id: NodeId,
    metrics: ConsensusMetrics,
    notes: Vec<Note>,
    batches: BatchTimes,
    /// The size of a phase 2 quorum.
    phase2: usize,
    /// The number of the configuration that is in effect.
    pub(crate) configuration: u64,
    /// The value of `configuration` when this node last became the leader.
    elected_in: u64,
    campaigns: Campaigns,
    /// When the driver began to apply the current batch.
    applying: Option<Duration>,
    /// When this node began to campaign, or `None` once it leads or follows.
    campaigning: Option<Duration>,
    /// The ballot and the start time of the latest phase 1.
    prepared: Option<(Ballot, Duration)>,
    /// This node's ballot, while it is the leader.
    leads: Option<Ballot>,
    /// The most recent leader.
    leader: Option<NodeId>,
    /// The highest ballot that this node's acceptor promised.
    promised: Ballot,
    /// The numbers of `Prepare` (phase 1) and `Accept` (phase 2) requests that this node refused.
    refusals: [Counter; 2],
    /// The index into `refusals` for the request being handled: 0 for `Prepare`, 1 for `Accept`.
    request: usize,
    /// When a refusal was last logged for each peer and reason. The map stays small, because only
    /// nodes with a certificate of this cluster can connect as peers.
    refused: BTreeMap<(NodeId, Offence), Duration>,
}

impl DriverObserver {
    pub(crate) fn new(id: NodeId, metrics: ConsensusMetrics) -> DriverObserver {
        DriverObserver {
            id,
            refusals: metrics.phases.refusals(),
            batches: BatchTimes::new(metrics.clone()),
            phase2: 0,
            configuration: 0,
            elected_in: 0,
            metrics,
            notes: Vec::new(),
            campaigns: Campaigns::new(),
            applying: None,
            campaigning: None,
            prepared: None,
            leads: None,
            leader: None,
            promised: Ballot::ZERO,
            request: 0,
            refused: BTreeMap::new(),
        }
    }

    /// Counts an incoming message, before the core handles it.
    pub(crate) fn received<V>(&mut self, from: NodeId, message: &Message<V>, now: Duration) {
        match message {
            Message::Pledge(Pledge::Accepted { ballot, first, last, .. }) => {
                self.voted(from, *ballot, (*first, *last), now);
            }
            Message::Statement(Statement::Prepare { .. }) => self.request = 0,
            Message::Statement(Statement::Accept { .. }) => self.request = 1,
            Message::Statement(Statement::TransferLeadership { ballot }) => {
                self.campaigns.on_transfer_request(from, *ballot);
            }
            _ => {}
        }
    }

    /// Counts an outgoing message.
    pub(crate) fn sent<V>(&mut self, message: &Message<V>) {
        match message {
            Message::Pledge(Pledge::Promise { ballot, .. }) => self.promised(*ballot),
            // Skip this node's votes for its own proposals, which `Note::AcceptedItself` has
            // already counted. A ballot's incarnation identifies the process that issued it, so a
            // ballot with the incarnation of `prepared` is this node's own.
            Message::Pledge(Pledge::Accepted { ballot, first, last, .. })
                if self.prepared.is_none_or(|(own, _)| own.incarnation != ballot.incarnation) =>
            {
                self.votes(*first, *last);
            }
            // A refusal is always the response to the request that was just received, so
            // `self.request` gives its phase.
            Message::Statement(Statement::Refused { .. }) => {
                self.refusals[self.request].inc();
            }
            _ => {}
        }
    }

    /// Records that the connection to `peer` was lost, and that this node's attempt to reconnect
    /// was refused.
    pub(crate) fn refused_by(&mut self, peer: NodeId) {
        self.campaigns.refused(peer);
    }

    /// Counts a promise once per ballot, even if it is repeated or sent in several parts.
    fn promised(&mut self, ballot: Ballot) {
        if ballot > self.promised {
            self.promised = ballot;
            self.metrics.phases.promises.inc();
        }
    }

    /// Counts the votes that this node casts, one per slot.
    fn votes(&self, first: Slot, last: Slot) {
        self.metrics.phases.votes.inc_by(last.0.saturating_sub(first.0).saturating_add(1));
    }

    /// Records a vote for this leader's own proposals. Votes under other ballots are ignored.
    fn voted(&mut self, acceptor: NodeId, ballot: Ballot, slots: (Slot, Slot), now: Duration) {
        if self.leads == Some(ballot) {
            self.batches.voted(acceptor, slots, self.phase2, now);
        }
    }

    /// Counts the core's notes, and buffers those that should be logged. `phase2` is the quorum
    /// size.
    pub(crate) fn record_notes(&mut self, mut notes: Vec<Note>, phase2: usize, now: Duration) {
        self.phase2 = phase2;
        notes.retain(|note| self.count_note(note, now));
        let space = NOTES_MAX.saturating_sub(self.notes.len());
        self.notes.extend(notes.into_iter().take(space));
    }

    /// Takes the notes buffered since the last call.
    pub(crate) fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notes)
    }

    /// Returns the number of buffered notes, and its limit.
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("events waiting to be logged", self.notes.len(), NOTES_MAX)
    }

    /// Counts a note. Returns whether it is worth logging too.
    fn count_note(&mut self, note: &Note, now: Duration) -> bool {
        match *note {
            Note::Proposed { last, commands } => {
                self.metrics.proposals.inc_by(commands);
                self.batches.proposed(last, now);
                return false;
            }
            Note::ReadRound => {
                self.metrics.read_rounds.inc();
                return false;
            }
            Note::PromisedItself { ballot, .. } => {
                self.promised(ballot);
                return false;
            }
            Note::AcceptedItself { ballot, first, last, .. } => {
                self.votes(first, last);
                self.voted(self.id, ballot, (first, last), now);
                return false;
            }
            Note::Campaigning(ballot) => self.campaigns_under(ballot, now),
            Note::Leading(ballot) => self.leads_under(ballot, now),
            Note::SteppedDown(_, why) => {
                if why == StepDown::Superseded {
                    self.metrics.preemptions.inc();
                }
                self.stops_leading();
            }
            Note::Following(leader, ballot) => {
                self.campaigning = None;
                self.campaigns.follows(leader, ballot);
                self.led_by(leader);
            }
            Note::Refused(from, offence) => {
                self.metrics.messages_refused.inc();
                return self.should_log((from, offence), now);
            }
            Note::LeaderLost(leader) => self.campaigns.lost(leader),
            Note::PreVoting
            | Note::CampaignLost(_)
            | Note::ProposerClash(_)
            | Note::Fenced { .. } => {}
        }
        true
    }

    /// Returns whether this refusal should be logged, given the rate limit `REFUSAL_LOG_INTERVAL`.
    fn should_log(&mut self, refused: (NodeId, Offence), now: Duration) -> bool {
        let logged = self.refused.get(&refused);
        let should_log =
            logged.is_none_or(|logged| now.saturating_sub(*logged) >= REFUSAL_LOG_INTERVAL);
        if should_log {
            self.refused.insert(refused, now);
        }
        should_log
    }

    fn campaigns_under(&mut self, ballot: Ballot, now: Duration) {
        // A leader campaigns again after a higher ballot has preempted its own, or after a change
        // of members. If the configuration is unchanged, the cause must be preemption.
        let is_preempted = self.leads.is_some() && self.elected_in == self.configuration;
        self.metrics.elections_started.inc();
        self.metrics.phases.campaigns(self.campaigns.begin(is_preempted)).inc();
        if is_preempted {
            self.metrics.preemptions.inc();
        }
        self.stops_leading();
        self.campaigning.get_or_insert(now);
        self.prepared = Some((ballot, now));
    }

    fn leads_under(&mut self, ballot: Ballot, now: Duration) {
        self.metrics.elections_won.inc();
        self.leads = Some(ballot);
        self.elected_in = self.configuration;
        if let Some(begun) = self.campaigning.take() {
            self.metrics.election_seconds.observe(now.saturating_sub(begun));
        }
        if let Some((_, begun)) = self.prepared {
            self.metrics.phases.phase1_seconds.observe(now.saturating_sub(begun));
        }
        self.led_by(self.id);
    }

    fn stops_leading(&mut self) {
        self.leads = None;
        self.batches.clear();
    }

    fn led_by(&mut self, leader: NodeId) {
        if self.leader.replace(leader) != Some(leader) {
            self.metrics.leader_changes.inc();
        }
    }

    /// Records that all slots up to `chosen` are chosen, and starts measuring how long they take to
    /// apply.
    pub(crate) fn chosen(&mut self, chosen: Slot, now: Duration) {
        self.applying = Some(now);
        self.batches.chosen(chosen, now);
    }

    /// Records how long the current batch of slots took to apply, if there was a batch.
    pub(crate) fn applied(&mut self, now: Duration) {
        if let Some(begun) = self.applying.take() {
            self.metrics.apply_seconds.observe(now.saturating_sub(begun));
        }
    }

    /// Counts completed linearizable reads.
    pub(crate) fn reads_served(&self, reads: usize) {
        if reads > 0 {
            self.metrics.reads_confirmed.inc_by(reads as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::phase_metrics::CampaignCause;
    use paxos_ssh_core::paxos::ballot::{Incarnation, ProposalNumber, VoterGeneration};
    use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
    use paxos_ssh_core::paxos::message::Vote;

    const BALLOT: Ballot = Ballot::ZERO;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn observer() -> (DriverObserver, ConsensusMetrics) {
        let metrics = ConsensusMetrics::default();
        (DriverObserver::new(NodeId(1), metrics.clone()), metrics)
    }

    #[test]
    fn a_batch_is_timed_from_its_proposal_until_its_last_slot_is_chosen() {
        let (mut observer, metrics) = observer();
        assert!(!observer.count_note(&Note::Proposed { last: Slot(3), commands: 2 }, at(10)));
        assert!(!observer.count_note(&Note::Proposed { last: Slot(5), commands: 2 }, at(11)));
        observer.applied(at(12));
        observer.chosen(Slot(2), at(12));
        assert_eq!((metrics.commit_seconds.count(), metrics.apply_seconds.count()), (0, 0));
        observer.applied(at(13));
        observer.chosen(Slot(4), at(20));
        observer.applied(at(21));
        assert_eq!((metrics.commit_seconds.count(), metrics.apply_seconds.count()), (1, 2));
        observer.chosen(Slot(5), at(22));
        assert_eq!((metrics.commit_seconds.count(), metrics.proposals.get()), (2, 4));
    }

    #[test]
    fn all_refusals_are_counted_but_logging_is_rate_limited() {
        let (mut observer, metrics) = observer();
        let mut is_logged =
            |peer, offence, now| observer.count_note(&Note::Refused(NodeId(peer), offence), now);
        assert!(is_logged(2, Offence::Stranger, at(0)));
        assert!(!is_logged(2, Offence::Stranger, at(50)));
        assert!(is_logged(2, Offence::StaleGeneration, at(50)));
        assert!(is_logged(3, Offence::Stranger, at(50)));
        assert!(is_logged(2, Offence::Stranger, REFUSAL_LOG_INTERVAL));
        assert_eq!(metrics.messages_refused.get(), 5);
    }

    #[test]
    fn batches_in_flight_are_not_timed_after_leadership_ends() {
        let (mut observer, metrics) = observer();
        observer.count_note(&Note::Leading(BALLOT), at(0));
        observer.count_note(&Note::Proposed { last: Slot(3), commands: 3 }, at(1));
        observer.count_note(&Note::SteppedDown(BALLOT, StepDown::QuorumLost), at(2));
        observer.chosen(Slot(9), at(60_000));
        assert_eq!((metrics.commit_seconds.count(), metrics.preemptions.get()), (0, 0));
    }

    #[test]
    fn an_election_lasts_from_the_first_campaign_to_leading() {
        let (mut observer, metrics) = observer();
        observer.count_note(&Note::Campaigning(BALLOT), at(100));
        observer.count_note(&Note::Following(NodeId(2), BALLOT), at(200));
        observer.count_note(&Note::Campaigning(BALLOT), at(1_000));
        observer.count_note(&Note::CampaignLost(BALLOT), at(1_100));
        observer.count_note(&Note::Campaigning(BALLOT), at(1_200));
        observer.count_note(&Note::Leading(BALLOT), at(1_300));
        assert_eq!((metrics.elections_started.get(), metrics.elections_won.get()), (3, 1));
        assert_eq!(metrics.election_seconds.count(), 1);
        assert_eq!(metrics.election_seconds.sum(), at(300));
        assert_eq!(metrics.leader_changes.get(), 2);
    }

    #[test]
    fn outbidding_a_ballot_counts_as_preemption_and_not_as_a_leader_change() {
        let (mut observer, metrics) = observer();
        observer.count_note(&Note::Leading(BALLOT), at(0));
        observer.count_note(&Note::Campaigning(BALLOT), at(1));
        observer.count_note(&Note::Leading(BALLOT), at(2));
        assert_eq!((metrics.preemptions.get(), metrics.leader_changes.get()), (1, 1));
        observer.count_note(&Note::SteppedDown(BALLOT, StepDown::Superseded), at(3));
        assert_eq!(metrics.preemptions.get(), 2);
    }

    #[test]
    fn each_try_of_phase_1_is_timed_by_itself() {
        let (mut observer, metrics) = observer();
        observer.count_note(&Note::Campaigning(BALLOT), at(1_000));
        observer.count_note(&Note::CampaignLost(BALLOT), at(1_100));
        observer.count_note(&Note::Campaigning(BALLOT), at(1_200));
        observer.count_note(&Note::Leading(BALLOT), at(1_300));
        assert_eq!(metrics.phases.phase1_seconds.sum(), at(100));
        assert_eq!(metrics.phases.campaigns(CampaignCause::Start).get(), 1);
        assert_eq!(metrics.phases.campaigns(CampaignCause::Retry).get(), 1);
    }

    fn ballot(number: u64, incarnation: u64) -> Ballot {
        let number = ProposalNumber::from_raw(number);
        Ballot { number, incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn a_pledge_counts_once_however_many_nodes_get_it() {
        let (mut observer, metrics) = observer();
        let counted = || (metrics.phases.promises.get(), metrics.phases.votes.get());
        let own = ballot(101, 1);
        let other = ballot(202, 2);
        let generation = VoterGeneration(1);
        let promise = |ballot, part| {
            let first_unchosen = Slot(1);
            let votes = Vec::<Vote<u64>>::new();
            let parts = 2;
            let promise =
                Pledge::Promise { ballot, generation, first_unchosen, votes, part, parts };
            Message::from(promise)
        };
        let accepted = |ballot| {
            let first = Slot(4);
            let last = Slot(6);
            Message::<u64>::from(Pledge::Accepted { ballot, generation, first, last })
        };
        observer.count_note(&Note::Campaigning(own), at(0));
        let first_unchosen = Slot(1);
        observer.count_note(&Note::PromisedItself { ballot: own, first_unchosen, votes: 0 }, at(0));
        assert_eq!(counted(), (1, 0));
        // The leader's own vote is also sent to learners, and must not be counted twice.
        let first = Slot(1);
        let last = Slot(3);
        let generation = VoterGeneration(1);
        observer.count_note(&Note::AcceptedItself { ballot: own, generation, first, last }, at(0));
        observer.sent(&accepted(own));
        assert_eq!(counted(), (1, 3));
        observer.sent(&promise(other, 0));
        observer.sent(&promise(other, 1));
        observer.sent(&accepted(other));
        assert_eq!(counted(), (2, 6));
    }

    #[test]
    fn a_refusal_is_counted_in_the_phase_of_its_request() {
        let (mut observer, metrics) = observer();
        let ballot = BALLOT;
        let configuration = ConfigurationNumber(1);
        let prepare = Statement::<u64>::Prepare { ballot, configuration, first: Slot(1) };
        let first = Slot(1);
        let entries = Vec::new();
        let chosen = Slot(0);
        let accept = Statement::Accept { ballot, configuration, first, entries, chosen };
        let refused = Statement::<u64>::Refused { ballot, promised: ballot, hears: None };
        for request in [accept.clone(), prepare, accept] {
            observer.received(NodeId(2), &request.into(), at(0));
            observer.sent(&Message::from(refused.clone()));
        }
        assert_eq!(metrics.phases.refusals().map(|refusals| refusals.get()), [1, 2]);
    }

    #[test]
    fn a_campaign_after_a_change_of_members_is_no_preemption() {
        let (mut observer, metrics) = observer();
        observer.count_note(&Note::Leading(BALLOT), at(0));
        observer.configuration += 1;
        observer.count_note(&Note::Campaigning(BALLOT), at(1));
        assert_eq!(metrics.preemptions.get(), 0);
    }
}

//! Checks the election rules in each step of a process: when it may campaign, when it must step
//! down, and when it may offer its vote.
//!
//! A *step* is the handling of one input, and its `notes` are the protocol events that the process
//! reported. Times are in clock ticks of that process.

use super::{Input, Step};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_core::paxos::record::Record;
use std::collections::BTreeMap;

/// This many equal intervals between pre-votes in a row indicate missing jitter. Each interval is
/// drawn from at least a dozen values, so such a run does not occur by chance.
const EQUAL_INTERVALS_MAX: u64 = 16;

/// For up to this many ticks, a leader may treat traffic on a peer's connection as a substitute for
/// the peer's responses.
const TRAFFIC_GRACE_TICKS: u64 = 400;

#[derive(Default)]
pub(super) struct Campaigns {
    /// The ballot for which the node is collecting promises.
    candidacy: Option<Ballot>,
    /// The tick at which the node became leader.
    elected_at: u64,
    /// The tick of each peer's last message.
    last_message_at: BTreeMap<NodeId, u64>,
    /// The tick of the last pre-vote, and the interval before it.
    pre_vote_at: u64,
    pre_vote_interval: u64,
    /// The number of consecutive equal intervals between pre-votes.
    equal_intervals: u64,
}

impl Campaigns {
    /// `first_noop` is the slot of the no-op with which the node began its leadership.
    pub(super) fn check(&mut self, step: &Step<'_>, first_noop: Option<Slot>) {
        match step.observed.input {
            Input::Statement(from, _) | Input::OtherPeerMessage(from) => {
                _ = self.last_message_at.insert(*from, step.ticks)
            }
            Input::Tick if step.stays_leader() => self.check_leader_has_quorum(step),
            _ => {}
        }
        for note in step.observed.notes {
            match note {
                Note::PreVoting => self.check_pre_vote_jitter(step),
                Note::Campaigning(ballot) => {
                    self.candidacy = Some(*ballot);
                    check_campaign_trigger(step, first_noop);
                }
                Note::Leading(_) => (self.candidacy, self.elected_at) = (None, step.ticks),
                Note::CampaignLost(_) => self.candidacy = None,
                Note::Fenced { .. } if !step.observed.records.contains(&Record::Fenced) => {
                    step.fail("stops voting without logging a `Fenced` record");
                }
                _ => {}
            }
        }
        for (_, statement) in step.statements() {
            // A candidate that has promised no higher ballot must oppose a pre-vote. A response
            // with `hears: None` supports it, because it reports that there is no leader.
            if self.candidacy >= Some(step.after.status.promised)
                && matches!(statement, Statement::PreVoteAnswer { hears: None, .. })
            {
                step.fail("supports a rival's pre-vote during its own campaign");
            }
            // A generation identifies a voter's log, and may be reported only once it is durable.
            if let Statement::HeartbeatAck { generation: Some(generation), .. }
            | Statement::PreVoteAnswer { generation: Some(generation), .. } = statement
                && !step.checks.members.was_durable((step.observed.id, *generation))
            {
                step.fail("reports a voter generation that is not durable");
            }
        }
        check_fencing_after_rollback(step);
    }

    /// Checks that a leader steps down if no phase-2 quorum has responded for two election
    /// timeouts.
    fn check_leader_has_quorum(&self, step: &Step<'_>) {
        let since =
            step.ticks.saturating_sub(2 * u64::from(step.observed.driver.timing().election));
        // `has_lanes` means that the node can observe the traffic on its connections.
        let since = since.saturating_sub(u64::from(step.observed.has_lanes) * TRAFFIC_GRACE_TICKS);
        let is_responsive =
            |id: &NodeId| *id == step.observed.id || self.last_message_at.get(id) >= Some(&since);
        let members = step.replica.governing();
        if self.elected_at < since
            && members.acceptors().filter(is_responsive).count() < members.quorums().phase2()
        {
            step.fail("remains leader without hearing from a quorum for two election timeouts");
        }
    }

    fn check_pre_vote_jitter(&mut self, step: &Step<'_>) {
        let (before, equal) = (self.pre_vote_interval, self.equal_intervals);
        let interval = step.ticks - self.pre_vote_at;
        (self.pre_vote_at, self.pre_vote_interval) = (step.ticks, interval);
        self.equal_intervals = if interval == before { equal + 1 } else { 0 };
        if equal >= EQUAL_INTERVALS_MAX {
            step.fail(&format!("always waits {before} ticks between pre-votes"));
        }
    }
}

/// Checks that the node is allowed to start a campaign in response to this input.
fn check_campaign_trigger(step: &Step<'_>, first_noop: Option<Slot>) {
    let Input::Statement(_, statement) = step.observed.input else { return };
    let chosen = step.after.status.chosen;
    let is_new_leader = step.before.status.leading.is_some() && Some(chosen) < first_noop;
    match statement {
        // A node needs no pre-vote if one acceptor is enough for both quorums.
        Statement::TransferLeadership { .. }
            if step.replica.governing().quorums().campaign() > 1 =>
        {
            step.fail("campaigns after a leadership transfer without a pre-vote");
        }
        // These responses can reveal a rival's higher ballot.
        Statement::Refused { .. } | Statement::HeartbeatAck { .. }
            if is_new_leader && chosen == step.before.status.chosen =>
        {
            step.fail("campaigns against a rival before its own first no-op is chosen");
        }
        _ => {}
    }
}

/// Checks that a voter stops voting when a peer reports a promise or vote that the voter's log has
/// lost.
fn check_fencing_after_rollback(step: &Step<'_>) {
    let (Input::RollbackCheck(from, pledge), id) = (step.observed.input, step.observed.id) else {
        return;
    };
    // The report must concern this node's current log, and come from a proposer or a learner.
    let is_own = step.checks.members.voter(id) == Some((id, pledge.generation));
    let is_lost = (pledge.ballot, pledge.last) > step.checks.promises.highest(id);
    let reporter = step.replica.configurations().member(*from);
    let is_trusted =
        reporter.is_some_and(|member| member.roles.proposer.is_some() || member.roles.learner);
    // A voter that has pledged again first compares its history with the peer's.
    let may_postpone = step.checks.promises.has_pledged(id);
    if is_own && is_lost && is_trusted && !may_postpone && !step.after.status.fenced {
        step.fail(&format!("has lost {pledge:?}, but continues to vote"));
    }
}

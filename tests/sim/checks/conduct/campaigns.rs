//! Checks the election rules in each step of a process: when it may campaign, when it must step
//! down, and when it may offer its vote.

use super::{Input, Step};
use paxos_ssh::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh::paxos::effects::Note;
use paxos_ssh::paxos::message::Statement;
use paxos_ssh::paxos::record::Record;
use std::collections::BTreeMap;

/// This many equal intervals between pre-votes in a row indicate missing jitter. Each interval is
/// drawn from at least a dozen values, so such a run does not occur by chance.
const EQUAL_WAITS_MAX: u64 = 16;

/// For up to this many ticks, a leader may treat traffic on a peer's connection as a substitute for
/// the peer's responses.
const STAND_IN_TICKS: u64 = 400;

#[derive(Default)]
pub(super) struct Campaigns {
    /// The ballot for which the node is collecting promises.
    candidacy: Option<Ballot>,
    /// The tick at which the node became leader. `heard` holds the tick of each peer's last
    /// message.
    elected: u64,
    heard: BTreeMap<NodeId, u64>,
    /// The tick of the last pre-vote, the interval before it, and the number of consecutive equal
    /// intervals.
    pre_votes: (u64, u64, u64),
}

impl Campaigns {
    pub(super) fn judge(&mut self, step: &Step<'_>, first_noop: Option<Slot>) {
        match step.seen.input {
            Input::Statement(from, _) | Input::Heard(from) => {
                _ = self.heard.insert(*from, step.ticks)
            }
            Input::Tick if step.leads_on() => self.judge_quorum(step),
            _ => {}
        }
        for note in step.seen.notes {
            match note {
                Note::PreVoting => self.judge_wait(step),
                Note::Campaigning(ballot) => {
                    self.candidacy = Some(*ballot);
                    judge_reason(step, first_noop);
                }
                Note::Leading(_) => (self.candidacy, self.elected) = (None, step.ticks),
                Note::CampaignLost(_) => self.candidacy = None,
                Note::Fenced { .. } if !step.seen.records.contains(&Record::Fenced) => {
                    step.breaks("is fenced, and does not log it");
                }
                _ => {}
            }
        }
        for (_, said) in step.statements() {
            if self.candidacy >= Some(step.after.status.promised)
                && matches!(said, Statement::PreVoteAnswer { hears: None, .. })
            {
                step.breaks("collects promises, and invites a rival");
            }
            if let Statement::HeartbeatAck { generation: Some(life), .. }
            | Statement::PreVoteAnswer { generation: Some(life), .. } = said
                && !step.checks.members.was_durable((step.seen.id, *life))
            {
                step.breaks("names a voter generation that is not durable");
            }
        }
        judge_memory(step);
    }

    fn judge_quorum(&self, step: &Step<'_>) {
        let since = step.ticks.saturating_sub(2 * u64::from(step.seen.driver.timing().election));
        let since = since.saturating_sub(u64::from(step.seen.has_lanes) * STAND_IN_TICKS);
        let is_heard = |id: &NodeId| *id == step.seen.id || self.heard.get(id) >= Some(&since);
        let members = step.replica.governing();
        if self.elected < since
            && members.acceptors().filter(is_heard).count() < members.quorums().phase2()
        {
            step.breaks("leads on, and has heard no quorum for two election timeouts");
        }
    }

    fn judge_wait(&mut self, step: &Step<'_>) {
        let (last, before, equal) = self.pre_votes;
        let wait = step.ticks - last;
        self.pre_votes = (step.ticks, wait, if wait == before { equal + 1 } else { 0 });
        if equal >= EQUAL_WAITS_MAX {
            step.breaks(&format!("always waits {before} ticks between pre-votes"));
        }
    }
}

/// Checks that the node is allowed to start a campaign in response to this input.
fn judge_reason(step: &Step<'_>, first_noop: Option<Slot>) {
    let Input::Statement(_, said) = step.seen.input else { return };
    let chosen = step.after.status.chosen;
    let is_new = step.before.status.leading.is_some() && Some(chosen) < first_noop;
    match said {
        Statement::TransferLeadership { .. }
            if step.replica.governing().quorums().campaign() > 1 =>
        {
            step.breaks("takes over without asking whether a quorum answers");
        }
        Statement::Refused { .. } | Statement::HeartbeatAck { .. }
            if is_new && chosen == step.before.status.chosen =>
        {
            step.breaks("outbids a rival before its own first no-op is chosen");
        }
        _ => {}
    }
}

/// Checks that a voter stops voting when a peer reports a promise or vote that the voter's log has
/// lost.
fn judge_memory(step: &Step<'_>) {
    let (Input::RollbackCheck(from, pledge), id) = (step.seen.input, step.seen.id) else { return };
    let is_own = step.checks.members.voter(id) == Some((id, pledge.generation));
    let is_forgotten = (pledge.ballot, pledge.last) > step.checks.promises.highest(id);
    let reporter = step.replica.configurations().member(*from);
    let is_believed = reporter.is_some_and(|it| it.roles.proposer.is_some() || it.roles.learner);
    if is_own && is_forgotten && is_believed && !step.after.status.fenced {
        step.breaks(&format!("has forgotten {pledge:?}, and votes on"));
    }
}

//! Changes the membership while the cluster is running.
//!
//! A configuration is chosen like any other log entry. If it is chosen at slot *i*, it *governs*
//! (applies to) the slots from *i* + α onwards, where α is the number of slots that a leader may
//! propose beyond the chosen prefix.
//!
//! **A ballot is valid only in the configuration that elected the leader.** Once all slots of that
//! configuration are chosen, the leader runs phase 1 again with a higher ballot among the new
//! acceptors, even if it proposed the change itself. The new acceptors may have promised a higher
//! ballot that no old acceptor knows of, so skipping phase 1 could let two values be chosen for one
//! slot.
//!
//! To reach slot *i* + α quickly, the leader fills the remaining slots of the old configuration
//! with no-ops. A change therefore takes only a few round trips, during which client commands wait.
//!
//! Reads also wait, from the moment that the leader proposes or learns of the change until it is
//! re-elected. Before it serves a read, a leader confirms its leadership with a round of
//! heartbeats. That round counts only the responses of the old acceptors, so it would not reveal
//! that the new acceptors have elected another leader.
//!
//! Only one change runs at a time. A leader proposes a change only when two conditions hold: the
//! previous change has taken effect, and the leader's first no-op after its election has been
//! chosen. If the leader would not be a proposer in the new configuration, it must transfer
//! leadership first.
//!
//! See Lamport, Malkhi, Zhou, "Reconfiguring a State Machine", §3. An exhaustive search of small
//! cases shows that repeating phase 1 is necessary.

use crate::paxos::acceptor::Acceptor;
use crate::paxos::ballot::{Ballot, NodeId, ProposerId, Slot, VoterGeneration};
use crate::paxos::configuration::{Configuration, ConfigurationNumber};
use crate::paxos::effects::{Effects, StepDown};
use crate::paxos::message::{Payload, Statement, Value};
use crate::paxos::proposer::{Phase, Proposer};
use crate::paxos::record::Record;
use crate::paxos::replica::Replica;
use crate::paxos::rollback::wait::RollbackRisk;
use std::fmt;

/// The reason why a node refuses to propose a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeRefused {
    /// This node does not lead.
    NotLeading,
    /// This node was just elected, and its first no-op is not chosen yet.
    JustElected,
    /// Another change is under way.
    Changing,
    /// The configuration is not the successor of the newest one.
    Outdated(ConfigurationNumber),
    /// The leader is not a proposer in the new configuration, so it must transfer leadership first.
    LeavesLeader,
}

impl fmt::Display for ChangeRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeRefused::NotLeading => f.write_str("this node does not lead"),
            ChangeRefused::JustElected => f.write_str("the leader was elected just now"),
            ChangeRefused::Changing => f.write_str("another membership change is in progress"),
            ChangeRefused::Outdated(newest) => {
                write!(
                    f,
                    "the membership has changed in the meantime; the latest configuration is {}",
                    newest.0
                )
            }
            ChangeRefused::LeavesLeader => f.write_str("the leader would no longer be a proposer"),
        }
    }
}

impl std::error::Error for ChangeRefused {}

/// Returns the proposer ID of node `id`, if it is a proposer in `configuration`.
fn proposer_id(configuration: &Configuration, id: NodeId) -> Option<ProposerId> {
    configuration.member(id)?.roles.proposer
}

impl<V: Value> Replica<V> {
    /// Returns the current configuration, which governs the first unchosen slot.
    pub fn governing(&self) -> &Configuration {
        self.configurations.governing(self.learner.chosen().next())
    }

    /// Returns whether a change is in progress: either this leader has proposed a configuration, or
    /// a chosen configuration has not taken effect yet.
    pub fn is_changing(&self) -> bool {
        let proposed = self.proposer.as_ref().is_some_and(Proposer::proposed_a_change);
        proposed || self.governing().number != self.configurations.newest().number
    }

    /// Proposes the next configuration.
    ///
    /// # Errors
    /// Fails if this node is not the leader, the change has to wait, or `configuration` is
    /// outdated.
    pub fn propose_configuration(
        &mut self,
        configuration: Configuration,
        effects: &mut Effects<V>,
    ) -> Result<(), ChangeRefused> {
        let chosen = self.learner.chosen();
        let newest = self.configurations.newest().number;
        let is_changing = self.is_changing();
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else {
            return Err(ChangeRefused::NotLeading);
        };
        if chosen < leading.first_noop && !planted!(ChangeBeforeFirstNoop) {
            return Err(ChangeRefused::JustElected);
        }
        if is_changing && !planted!(TwoChangesAtOnce) {
            return Err(ChangeRefused::Changing);
        }
        if configuration.number != ConfigurationNumber(newest.0 + 1) {
            return Err(ChangeRefused::Outdated(newest));
        }
        if proposer_id(&configuration, self.id).is_none() {
            return Err(ChangeRefused::LeavesLeader);
        }
        leading.proposes_change = true;
        leading.own.push_back(Payload::Configuration(configuration));
        self.settle(effects);
        Ok(())
    }

    /// Proposes a log entry that tells the nodes without a copy of the data to truncate their logs
    /// up to `slot`. Does nothing unless this node is the leader. The caller must check that enough
    /// learners have a snapshot that covers `slot`. The proposal may be lost, so the caller retries
    /// as needed.
    pub fn propose_truncation(&mut self, slot: Slot, effects: &mut Effects<V>) {
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        if leading.own.is_empty() {
            leading.own.push_back(Payload::TruncationPoint(slot.next()));
            self.settle(effects);
        }
    }

    /// Proposes a log entry that asks all stores to take a snapshot at the entry's slot. Like
    /// [`Self::propose_truncation`], this does nothing unless this node is the leader, and the
    /// proposal may be lost.
    pub fn propose_snapshot(&mut self, effects: &mut Effects<V>) {
        // The log has no separate kind of entry for this request. It is encoded as a truncation
        // that removes nothing.
        self.propose_truncation(Slot(0), effects);
    }

    /// Returns the number of the configuration that elected this node as leader. Returns `None` if
    /// the node is not the leader, or if its first no-op has not been chosen yet. Once that no-op
    /// is chosen, the node knows every value that was chosen under earlier leaders.
    pub fn leads_in(&self) -> Option<ConfigurationNumber> {
        let Phase::Leading(leading) = &self.proposer.as_ref()?.phase else { return None };
        let has_begun = self.learner.chosen() >= leading.first_noop;
        (has_begun || planted!(ChangeBeforeFirstNoop)).then_some(leading.configuration)
    }

    /// Returns the voter generation that node `id` last reported to this leader. A *voter
    /// generation* is a random ID that identifies a node's log. Node `id` need not be an acceptor
    /// yet.
    pub fn generation_of(&self, id: NodeId) -> Option<VoterGeneration> {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|p| &p.phase) else {
            return None;
        };
        leading.generations.get(&id).copied()
    }

    /// Returns the voter generation of this node's acceptor. Returns `None` if the node has no
    /// acceptor, or may not vote because its log was or may have been rolled back.
    pub fn own_generation(&self) -> Option<VoterGeneration> {
        Some(self.voter()?.generation())
    }

    /// Returns the slot up to which node `id` knows all chosen values, as reported to this leader
    /// during its current ballot.
    pub fn position_of(&self, id: NodeId) -> Option<Slot> {
        let Phase::Leading(leading) = &self.proposer.as_ref()?.phase else { return None };
        leading.positions.get(&id).copied()
    }

    /// Starts a new voter generation, if this node has no acceptor, or its acceptor may not vote
    /// because its log was rolled back or is an unverified copy (see `rollback`). `generation` must
    /// be random and never used before. The new acceptor's votes count once a configuration lists
    /// that generation.
    pub fn become_voter(&mut self, generation: VoterGeneration, effects: &mut Effects<V>) {
        if self.acceptor.is_some() && self.waits_for() != Some(RollbackRisk::Copy) {
            return;
        }
        self.wait = None;
        self.fenced = false;
        // The new acceptor starts by promising the highest ballot that this node has seen.
        let seen = self.proposer.as_ref().map_or(Ballot::ZERO, Proposer::highest);
        effects.append(Record::Voter(generation));
        self.acceptor = Some(Acceptor::with_new_generation(generation, effects.end(), seen));
        // The `Voter` record needs no sync of its own. It precedes every promise and vote of the
        // new acceptor in the log, so it is durable before any of them is sent.
        effects.append(Record::Promised(seen));
        self.settle(effects);
    }

    /// Updates this node's roles after a configuration was chosen or took effect. Creates, replaces
    /// or removes the proposer to match the node's proposer ID.
    pub(crate) fn update_roles(&mut self, effects: &mut Effects<V>) {
        self.update_is_client();
        let first = self.learner.chosen().next();
        let wanted = self.configurations.from(first).find_map(|open| proposer_id(open, self.id));
        if self.proposer.as_ref().map(|proposer| proposer.id) == wanted {
            return;
        }
        let seen = self.proposer.as_ref().map_or(Ballot::ZERO, Proposer::highest);
        let highest = seen.max(self.promised()).max(self.live_ballot().unwrap_or(Ballot::ZERO));
        if self.proposer.as_ref().is_some_and(|proposer| proposer.elected_in().is_some()) {
            self.step_down(StepDown::Superseded, effects);
        }
        self.proposer = wanted.map(|id| Proposer::new(id, self.incarnation, highest));
    }

    /// Restarts phase 1 among the new acceptors, if a new configuration has taken effect while this
    /// node was leading or campaigning.
    pub(crate) fn follow_configuration(&mut self, effects: &mut Effects<V>) {
        let next = self.governing();
        let Some(proposer) = &self.proposer else { return };
        let is_over = proposer.elected_in().is_some_and(|number| number != next.number);
        if !is_over || planted!(PhaseOneOnce) {
            return;
        }
        // Announce the chosen slots while the old ballot is still in use. A follower marks an
        // accepted value as chosen only if the announcement has the ballot under which the value
        // was accepted.
        self.announce_chosen(effects);
        let Some(proposer) = &self.proposer else { return };
        if proposer_id(self.governing(), self.id).is_some() {
            self.start_campaign(effects);
            return;
        }
        // The change removed this node's proposer role, so transfer leadership now.
        // `propose_configuration` refuses such a change, so it must have come from an earlier
        // leader. This node found it in phase 1 and had to complete it.
        let ballot = proposer.leading();
        let successor = ballot.and_then(|ballot| Some((ballot, self.successor()?)));
        self.step_down(StepDown::Transferred, effects);
        if let Some((ballot, successor)) = successor {
            effects.send(successor, Statement::TransferLeadership { ballot });
        }
    }
}

impl<V: Value> Proposer<V> {
    /// Returns the configuration in which this proposer campaigns or leads.
    pub(super) fn elected_in(&self) -> Option<ConfigurationNumber> {
        match &self.phase {
            Phase::Idle => None,
            Phase::Preparing(preparing) => Some(preparing.configuration),
            Phase::Leading(leading) => Some(leading.configuration),
        }
    }

    /// Returns whether this leader has proposed a configuration under its current ballot. Further
    /// changes must wait until that proposal is chosen or lost.
    fn proposed_a_change(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if leading.proposes_change)
    }
}

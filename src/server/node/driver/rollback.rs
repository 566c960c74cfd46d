//! Driver methods for a log that was or may have been rolled back. See [`crate::node::rollback`].

use super::Driver;
use crate::disk::Log;
use crate::formats::peer::history::HistoryMessage;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::status::Health;
use crate::node::rollback::comparison::{Histories, Standing};
use crate::node::rollback::{LogDoubts, problems};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::record::LogPosition;
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use paxos_ssh_interface::command::show::report::VoteWait;
use paxos_ssh_interface::log::{error, info, warn};
use std::time::Duration;
use tokio::sync::watch;

/// The reasons to suspect that this node's log was rolled back, and the progress of checking them.
///
/// There are two such reasons: the log's files have been copied since the node last used them, or
/// the host has booted, possibly from a restored disk snapshot. In both cases the acceptor *waits*:
/// it does not vote until it has checked its log with the other acceptors. A wait after a boot also
/// ends when its time limit runs out.
#[derive(Default)]
pub(super) struct Doubts {
    /// The doubts that must be recorded on disk.
    published: watch::Sender<LogDoubts>,
    /// When a wait after a boot runs out, on the node's clock.
    boot_wait_end: Duration,
    /// The end of the log when the acceptor stopped waiting, until that position is durable.
    checked_at: Option<LogPosition>,
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Applies the doubts that were found at startup. Call this before the first event. A wait
    /// after a boot lasts at most `boot_wait_max`.
    pub fn distrust_log(&mut self, doubts: LogDoubts, boot_wait_max: Duration) {
        self.doubts.published.send_replace(doubts);
        self.doubts.boot_wait_end = self.now() + boot_wait_max;
        if let Some(slot) = doubts.diverged_at {
            self.histories = Histories::stopped_at(slot);
            return self.follow_standing(Standing::Serving);
        }
        let Some(risk) = doubts.risk else { return };
        if let Some((replica, effects)) = self.node.protocol() {
            replica.begin_wait(risk, effects);
        }
        if let Some((why, _)) = problems::of_wait(&self.node, self.doubts.boot_wait_end) {
            info!("{why}");
        }
        let is_own_quorum = |members: &Configuration| {
            let smallest = members.quorums().phase1().min(members.quorums().phase2());
            smallest == 1 && members.acceptors().any(|id| id == self.node.id())
        };
        if risk == RollbackRisk::Copy && self.node.newest().is_some_and(is_own_quorum) {
            warn!(
                "this node's data directory is a copy, and the node forms a quorum by itself, so \
                 no peer can check its log; writes after the copy was made may be lost"
            );
        }
    }

    /// Sets how many checksums are kept before a snapshot, so that tests reach the limit quickly.
    pub fn set_checksums_kept(&mut self, slots: u64) {
        self.node.history.kept = slots;
    }

    /// Subscribes to the doubts that must survive a restart.
    pub fn log_doubts(&self) -> watch::Receiver<LogDoubts> {
        self.doubts.published.subscribe()
    }

    /// Returns whether this node may serve requests. That depends on whether its *history* (its
    /// chosen entries) agrees with that of the other nodes.
    pub fn standing(&self) -> Standing {
        self.histories.standing()
    }

    /// Ends the acceptor's wait on an operator's request. Returns whether it was waiting.
    pub(super) fn accept_log(&mut self) -> bool {
        let Some((replica, effects)) = self.node.protocol() else { return false };
        let was_waiting = replica.waits_for().is_some();
        if was_waiting {
            warn!("an operator has ended the check of this node's log");
            replica.abandon_wait(effects);
        }
        was_waiting
    }

    /// Handles a peer's report of the highest *pledge* (promise or vote) that it has seen from this
    /// acceptor. If the local log lacks that pledge, the log has lost data, and the acceptor is
    /// fenced (stops voting).
    pub(super) fn on_rollback_check(&mut self, from: NodeId, seen: HighestPledge, now: Duration) {
        self.network.peers.alive(from, now);
        if self.log.is_consistent_with(seen) || planted!(RollbackIgnored) {
            return;
        }
        // If the acceptor has promised or voted since its restart, it may have helped to choose
        // conflicting entries. The two nodes then compare their histories before it is fenced.
        let is_postponed = self.log.has_pledged()
            && self.histories.postpone_fence(from, seen, &self.node, &mut self.network);
        if !is_postponed {
            self.fence(from, seen);
        }
    }

    fn fence(&mut self, from: NodeId, seen: HighestPledge) {
        let Some((replica, effects)) = self.node.protocol() else { return };
        // If the report was postponed, the node may have become a new voter in the meantime.
        if !self.log.is_own(seen) {
            return;
        }
        replica.fence(from, seen, effects);
        if replica.status().fenced {
            self.log.discard_pledges();
        }
    }

    pub(super) fn on_history(&mut self, from: NodeId, message: HistoryMessage, now: Duration) {
        let before = self.histories.standing();
        let released = self.histories.on_message(from, message, &self.node, &mut self.network);
        self.follow_standing(before);
        if self.histories.has_stopped() {
            return;
        }
        self.fence_if_due(now);
        for event in released {
            // Another peer may have added entries while the event was held.
            if let Some(event) = self.histories.admit(event, &self.node, &mut self.network) {
                self.on_event(event, now);
                self.execute();
            }
        }
    }

    fn fence_if_due(&mut self, now: Duration) {
        if let Some((from, seen)) = self.histories.take_due_fence(self.node.history.last(), now) {
            self.fence(from, seen);
        }
    }

    /// Starts or stops serving requests, if this node's [`Standing`] has changed from `before`.
    fn follow_standing(&mut self, before: Standing) {
        let standing = self.histories.standing();
        if standing == before {
            return;
        }
        self.node.applied.set_hidden(standing != Standing::Serving);
        if standing != Standing::Serving {
            self.queries.watches.refuse(problems::refusal(standing), self.now());
        }
        if let Standing::Stopped(slot) = standing {
            self.snapshots.keep_store();
            self.log.discard_pledges();
            self.doubts.published.send_modify(|doubts| doubts.diverged_at = Some(slot));
            if let Some((replica, effects)) = self.node.protocol() {
                replica.withdraw(effects);
            }
        }
        // The search for the first differing slot changes the standing, but needs no new log line.
        if std::mem::discriminant(&standing) != std::mem::discriminant(&before) {
            match problems::of_own_history(&self.histories, &self.node) {
                Some((why, _)) if standing == Standing::Outdated => info!("{why}"),
                Some((why, _)) => error!("{why}; see `paxos status`"),
                None => info!("this node has compared its history, and serves requests again"),
            }
        }
    }

    pub(super) fn tick_rollback(&mut self, now: Duration) {
        let before = self.histories.standing();
        self.histories.tick(&self.node, &mut self.network);
        let copied = self.snapshots.copied_up_to();
        if self.histories.tick_gaps(copied, &mut self.node, &mut self.network) {
            self.snapshots.set_aside(&self.node);
        }
        self.follow_standing(before);
        if self.histories.has_stopped() {
            return;
        }
        self.node.history.truncate(self.node.dropped());
        self.fence_if_due(now);
        if self.doubts.published.borrow().risk.is_some() {
            self.tick_wait(now);
        }
    }

    /// Ends the acceptor's wait if its time has run out, and clears the doubt once the log is
    /// durable up to the end of the wait.
    fn tick_wait(&mut self, now: Duration) {
        if let Some((replica, effects)) = self.node.protocol()
            && replica.waits_for() == Some(RollbackRisk::Boot)
            && now >= self.doubts.boot_wait_end
        {
            warn!("too few acceptors have responded since the boot; voting without them");
            replica.abandon_wait(effects);
        }
        if self.replica().and_then(Replica::waits_for).is_some() {
            return;
        }
        match self.doubts.checked_at {
            None => {
                info!("the check of this node's log has ended");
                self.doubts.checked_at = Some(self.node.effects.end());
                self.log.write(&mut self.node.effects);
                self.log.sync();
            }
            Some(position) if self.log.is_durable(position) => {
                self.doubts.published.send_modify(|doubts| doubts.risk = None);
            }
            Some(_) => {}
        }
    }

    /// Reports in the status that histories differ, or that this node's acceptor is waiting.
    pub(super) fn report_rollback(&self, status: &mut NodeStatus) {
        status.differing_history = match self.histories.standing() {
            Standing::Stopped(slot) | Standing::Undecided(slot) => Some(slot),
            Standing::Serving | Standing::Outdated => {
                self.histories.excluded().map(|(_, slot)| slot).min()
            }
        };
        if let Some((why, next)) = problems::of_own_history(&self.histories, &self.node) {
            status.health = Health::NoQuorum;
            status.fails_with_leader = false;
            status.is_ailing = true;
            status.why = why;
            status.next = next;
        } else if status.voteless.contains(&status.node)
            && let Some((why, next)) = problems::of_wait(&self.node, self.doubts.boot_wait_end)
        {
            status.add_problem(&why, &next);
            let risk = self.node.replica().and_then(|replica| replica.waits_for());
            status.vote_wait = risk.map(|risk| match risk {
                RollbackRisk::Boot => VoteWait::Boot,
                RollbackRisk::Copy => VoteWait::Copy,
            });
        }
    }
}

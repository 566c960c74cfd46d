//! Decides when to campaign: detects a missing leader, and runs a pre-vote before phase 1. This
//! file affects only liveness, never safety.
//!
//! In a pre-vote, a node asks the acceptors whether they have a leader. It campaigns only if a
//! quorum of them has no leader. A node with a bad link therefore cannot depose a leader that
//! others follow. (See Raft's pre-vote in Ongaro's thesis, §9.6, and quorum-connected candidates in
//! the OmniPaxos paper, §5.2.)
//!
//! Since a pre-vote is harmless, a node that has just started need not wait a full election timeout
//! before sending one. Competing candidates use exponential backoff with full jitter. The backoff
//! is reset when a leader is elected.
//!
//! A campaign that is waiting for slow disks should not be interrupted. So in pre-vote responses, a
//! candidate reports itself as the leader. Acceptors that are still writing their promises to disk
//! also report that candidate as the leader. A rival can then campaign only if the other acceptors
//! form a quorum.
//!
//! In this file, a *client* is a member without a Paxos role. It receives fewer heartbeats, so its
//! timeout is longer. It never campaigns, but it still sends pre-votes when it loses the leader.
//! The responses let it find a *relay*: an acceptor that can forward requests to the leader.

use super::ballot::{Ballot, NodeId, VoterGeneration};
use super::configuration::Configuration;
use super::timing::{Backoff, Jitter, Timing};
use std::collections::{BTreeMap, BTreeSet};

/// The leader that a node follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Leader {
    node: NodeId,
    ballot: Ballot,
    /// Ticks since the leader's last message.
    silent: u32,
}

/// What the node does about a missing leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Phase {
    /// Waits for the given number of ticks.
    Waiting(u32),
    /// Collects pre-vote responses for `left` more ticks. `reports` holds the ballot of each
    /// responder's leader, or `None` if the responder has no leader.
    PreVoting { left: u32, reports: BTreeMap<NodeId, Option<Ballot>> },
}

/// The state of the pre-vote that this node runs when the leader transfers leadership to it.
/// `reached` holds the acceptors that have responded, and `left` is the timeout in ticks.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct TakingOver {
    round: u64,
    left: u32,
    reached: BTreeSet<NodeId>,
}

/// The action to take after a tick or a pre-vote response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ElectionStep {
    /// Send a pre-vote with this round number to every acceptor.
    PreVote(u64),
    /// The pre-vote succeeded, so start phase 1.
    Campaign,
}

/// Decides when this node campaigns.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Election {
    timing: Timing,
    /// Whether this node has no role, as far as it knows.
    is_client: bool,
    jitter: Jitter,
    backoff: Backoff,
    leader: Option<Leader>,
    phase: Phase,
    /// The number of the latest pre-vote round.
    round: u64,
    /// The relay to use while this node has no leader: the relay's ID, the ballot of the leader
    /// that it reported, and the ticks since that report.
    relay: Option<(NodeId, Ballot, u32)>,
    taking_over: Option<TakingOver>,
    /// The number of elections that this node has skipped since it last had a leader.
    skipped: u32,
}

/// How long a candidate waits for acceptors that are still writing their promises to disk, as a
/// multiple of the request timeout. The wait doubles with each failed campaign.
///
/// The initial wait is 4.3 s on a fast network. That is enough for a disk that takes 2 s per sync:
/// it must finish the sync in progress, and then sync the promise.
const SLOW_PROMISE_REQUESTS: u32 = 36;

/// The maximum number of times that the wait for slow promises is doubled. The longest wait is a
/// minute on a fast network.
const SLOW_PROMISE_DOUBLINGS_MAX: u32 = 4;

/// A relay is forgotten if it has not reported a leader for this many election timeouts.
///
/// That is long enough to keep a working relay. The relay reports its leader in each pre-vote
/// response, and a node without a leader sends a pre-vote about once per election timeout.
const RELAY_ELECTIONS: u32 = 2;

/// The number of elections that a node skips if it would be a poor leader, because it needs a
/// snapshot or cannot send large messages. After skipping this many, it campaigns anyway, in case
/// there is no better candidate.
const SKIPPED_ELECTIONS_MAX: u32 = 4;

impl Election {
    pub(super) fn new(timing: Timing, seed: u64) -> Election {
        timing.check();
        let mut jitter = Jitter::new(seed);
        let first = jitter.up_to(timing.election);
        Election {
            timing,
            is_client: false,
            jitter,
            backoff: Backoff::new(),
            leader: None,
            phase: Phase::Waiting(first),
            round: 0,
            relay: None,
            taking_over: None,
            skipped: 0,
        }
    }

    pub(super) fn timing(&self) -> Timing {
        self.timing
    }

    pub(super) fn retime(&mut self, timing: Timing) {
        timing.check();
        self.change_timeout(|election| election.timing = timing);
    }

    /// Applies a change that may shorten the leader's timeout. If the leader has already been
    /// silent for longer than the new timeout, its timer is set to expire at the next tick.
    /// `tick_timers` then reports the loss and picks a random wait, as for any other timeout.
    fn change_timeout(&mut self, change: impl FnOnce(&mut Election)) {
        let before = self.silence_max();
        change(self);
        let last_tick = self.silence_max() - 1;
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.silent < before) {
            leader.silent = leader.silent.min(last_tick);
        }
    }

    /// Returns whether this node has no role, as far as it knows.
    pub(super) fn is_client(&self) -> bool {
        self.is_client
    }

    pub(super) fn set_client(&mut self, is_client: bool) {
        self.change_timeout(|election| election.is_client = is_client);
    }

    /// Returns the ticks of silence after which the leader is considered lost.
    fn silence_max(&self) -> u32 {
        if self.is_client { self.timing.client_silence() } else { self.timing.election }
    }

    /// Returns a random wait between half an election timeout and a full one.
    fn long_wait(&mut self) -> u32 {
        let half = self.timing.election / 2;
        half + self.jitter.up_to(half)
    }

    /// Reseeds the jitter generator.
    pub(super) fn reseed(&mut self, seed: u64) {
        self.jitter = Jitter::new(seed);
    }

    /// Returns the leader and its ballot, unless the leader has timed out.
    #[inline]
    pub(super) fn leader(&self) -> Option<(NodeId, Ballot)> {
        self.leader
            .filter(|leader| leader.silent < self.silence_max() || planted!(StickyForEver))
            .map(|leader| (leader.node, leader.ballot))
    }

    /// Returns the leader's ballot, unless the leader has timed out.
    pub(super) fn leader_ballot(&self) -> Option<Ballot> {
        self.leader().map(|(_, ballot)| ballot)
    }

    pub(super) fn is_pre_voting(&self) -> bool {
        matches!(self.phase, Phase::PreVoting { .. })
    }

    /// Returns a node that can reach the leader while this node cannot, and the leader's ballot.
    pub(super) fn relay(&self) -> Option<(NodeId, Ballot)> {
        self.relay.map(|(node, ballot, _)| (node, ballot))
    }

    /// Records a message from a leader. Returns true if the leader is new or had timed out.
    pub(super) fn on_leader_message(&mut self, node: NodeId, ballot: Ballot) -> bool {
        // Even if the last leader has timed out, a lower ballot can no longer get a quorum. Its
        // message was delayed.
        if self.leader.is_some_and(|last| ballot < last.ballot) {
            return false;
        }
        let known = self.leader.is_some_and(|l| l.node == node && l.ballot == ballot);
        let was_lost = self.leader().is_none();
        self.leader = Some(Leader { node, ballot, silent: 0 });
        self.backoff.reset();
        self.relay = None;
        self.skipped = 0;
        self.phase = Phase::Waiting(0);
        !known || was_lost
    }

    /// Delays this node's next pre-vote, so that another candidate can finish phase 1.
    pub(super) fn yield_to_candidate(&mut self) {
        let wait = self.timing.request + self.jitter.up_to(self.timing.request);
        self.phase = Phase::Waiting(wait);
    }

    /// Handles evidence that `node` is dead. Returns whether it was the leader.
    pub(super) fn suspect(&mut self, node: NodeId) -> bool {
        if self.leader().is_none_or(|(leader, _)| leader != node) {
            return false;
        }
        self.leader = None;
        // Clients wait longer than other members before their pre-vote, because hundreds of them
        // may lose the leader at once. If a new leader is elected during the wait, they need not
        // send any pre-votes.
        self.phase = Phase::Waiting(if self.is_client {
            self.long_wait()
        } else {
            self.jitter.up_to(self.timing.heartbeat)
        });
        true
    }

    /// Forgets the leader that this node followed, because this node now campaigns itself.
    pub(super) fn forget_leader(&mut self) {
        self.leader = None;
    }

    /// Tries to skip an election so that a better candidate can win. Returns false if this node has
    /// already skipped too many. It should then campaign, because there may be no other candidate.
    pub(super) fn skip_election(&mut self) -> bool {
        let waits = self.skipped < SKIPPED_ELECTIONS_MAX;
        if waits {
            self.skipped += 1;
            self.phase = Phase::Waiting(self.long_wait());
        }
        waits
    }

    /// Backs off after a failed campaign.
    pub(super) fn failed(&mut self) {
        let wait = self.backoff.fail(self.timing.request, &mut self.jitter);
        self.phase = Phase::Waiting(wait);
    }

    /// Backs off after a campaign timed out while acceptors were still writing their promises. The
    /// disks of those acceptors may be hung. This node waits at least an election timeout, so that
    /// another candidate has time to win with the other acceptors.
    pub(super) fn gave_up_waiting(&mut self) {
        self.failed();
        let wait = self.timing.election + self.jitter.up_to(self.timing.election);
        self.phase = Phase::Waiting(wait);
    }

    /// Returns how long phase 1 may wait for disks, in ticks.
    pub(super) fn disk_timeout(&self) -> u32 {
        let doublings = self.backoff.failures().min(SLOW_PROMISE_DOUBLINGS_MAX);
        self.timing.request.saturating_mul(SLOW_PROMISE_REQUESTS << doublings)
    }

    /// Returns a new pre-vote round number.
    pub(super) fn next_round(&mut self) -> u64 {
        self.round += 1;
        self.round
    }

    /// Starts a takeover at the leader's request, and returns the round number for its pre-vote.
    /// This node campaigns if a quorum responds.
    pub(super) fn take_over(&mut self) -> u64 {
        let round = self.next_round();
        let left = self.timing.request;
        let reached = BTreeSet::new();
        self.taking_over = Some(TakingOver { round, left, reached });
        round
    }

    /// Resets the election state after this node has become leader.
    pub(super) fn won(&mut self) {
        self.backoff.reset();
        self.leader = None;
        self.relay = None;
        self.taking_over = None;
        self.phase = Phase::Waiting(0);
    }

    /// Advances the timers of a non-leader by one tick. Returns the leader if it has just timed
    /// out.
    pub(super) fn tick_timers(&mut self) -> Option<NodeId> {
        if let Some((_, _, silent)) = &mut self.relay {
            *silent += 1;
            if *silent > self.timing.election * RELAY_ELECTIONS {
                self.relay = None;
            }
        }
        if let Some(taking_over) = &mut self.taking_over {
            taking_over.left -= 1;
            if taking_over.left == 0 {
                self.taking_over = None;
            }
        }
        let silence_max = self.silence_max();
        let leader = self.leader.as_mut()?;
        leader.silent = leader.silent.saturating_add(1);
        if leader.silent != silence_max {
            return None;
        }
        let lost = leader.node;
        self.phase = Phase::Waiting(self.jitter.up_to(self.timing.heartbeat));
        Some(lost)
    }

    /// Advances the pre-vote state by one tick, on a node that neither leads nor campaigns.
    pub(super) fn tick(&mut self) -> Option<ElectionStep> {
        if self.leader().is_some() {
            return None;
        }
        match &mut self.phase {
            Phase::Waiting(left) if *left > 0 => {
                *left -= 1;
                None
            }
            Phase::Waiting(_) => {
                self.phase =
                    Phase::PreVoting { left: self.timing.request, reports: BTreeMap::new() };
                Some(ElectionStep::PreVote(self.next_round()))
            }
            Phase::PreVoting { left, .. } if *left > 0 => {
                *left -= 1;
                None
            }
            Phase::PreVoting { reports, .. } => {
                let any_has_leader = reports.values().any(Option::is_some);
                if any_has_leader || self.is_client {
                    self.phase = Phase::Waiting(self.long_wait());
                } else {
                    // No acceptor reported a leader, so retry soon. Do not back off: the wait would
                    // grow during an outage, and delay the election when the outage ends. Frequent
                    // pre-votes are harmless. They do not disrupt a leader, and cost only a few
                    // small messages per acceptor per second.
                    let wait = self.jitter.up_to(self.timing.request).max(1);
                    self.phase = Phase::Waiting(wait);
                }
                None
            }
        }
    }

    /// Records that node `other` can reach the leader of `ballot`.
    ///
    /// If this node has no leader, `other` may become its relay. Switching relays means resending
    /// all pending requests. So an existing relay is replaced only if it has stopped responding, if
    /// `other` reports a newer leader, or if `is_better` is set.
    pub(super) fn offer_relay(&mut self, other: NodeId, ballot: Ballot, is_better: bool) {
        let interval = self.timing.election + self.timing.request;
        let keeps_current_relay = self.relay.is_some_and(|(relay, known, silent)| {
            relay != other && known >= ballot && silent <= interval && !is_better
        });
        if self.leader().is_none() && !keeps_current_relay {
            self.relay = Some((other, ballot, 0));
        }
    }

    /// Handles a pre-vote response. `hears` is the ballot of the sender's leader, if it has one.
    /// Only the acceptors of the `governing` configuration count.
    pub(super) fn on_pre_vote_reply(
        &mut self,
        (from, generation): (NodeId, VoterGeneration),
        round: u64,
        hears: Option<Ballot>,
        governing: &Configuration,
    ) -> Option<ElectionStep> {
        if !governing.is_voter(from, generation) && !planted!(StaleGenerationCounts) {
            return None;
        }
        let quorums = governing.quorums();
        if let Some(TakingOver { reached, .. }) =
            self.taking_over.as_mut().filter(|taking_over| taking_over.round == round)
        {
            reached.insert(from);
            let reached = governing.acceptors().filter(|a| reached.contains(a)).count();
            let enough = reached >= quorums.campaign();
            if enough {
                self.taking_over = None;
            }
            return enough.then_some(ElectionStep::Campaign);
        }
        let Phase::PreVoting { reports, .. } = &mut self.phase else { return None };
        if round != self.round {
            return None;
        }
        reports.insert(from, hears);
        let reached = governing.acceptors().filter(|a| reports.contains_key(a)).count();
        // `missing` counts the acceptors that have responded that they have no leader.
        let missing = governing.acceptors().filter(|a| reports.get(a) == Some(&None)).count();
        let all = quorums.acceptors();
        let needed = if planted!(LeaderNeverReplaced) { all } else { quorums.phase1() };
        (reached >= quorums.campaign() && missing >= needed).then_some(ElectionStep::Campaign)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_timeout_still_reports_the_loss_of_the_leader() {
        let short = Timing { heartbeat: 5, election: 25, request: 12 };
        let long = Timing { election: 3 * short.election, ..short };
        for silent in 0..long.election {
            let mut election = Election::new(long, 1);
            election.on_leader_message(NodeId(2), Ballot::ZERO);
            (0..silent).for_each(|_| assert_eq!(election.tick_timers(), None));
            election.retime(short);
            let lost = (0..long.election).filter_map(|_| election.tick_timers());
            assert_eq!(Vec::from_iter(lost), [NodeId(2)], "after {silent} ticks");
        }
    }
}

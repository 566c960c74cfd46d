//! Which nodes follow, which should lead next, and passing leadership on.
//!
//! A leadership transfer is ordinary Paxos: the leader finishes what is under way, asks its
//! successor to campaign, and the successor's higher ballot ends its own. Nothing is promised: if
//! the successor does not take it, the leader goes on.
//!
//! A leadership transfer must never end a leadership that cannot be replaced. Where phase 1 takes
//! more acceptors than phase 2, a leader may serve well while too few are left to elect another
//! one. So the successor is asked only after a round of heartbeats, begun when the transfer was,
//! came back from as many acceptors as an election takes. It costs a round trip, during which what
//! is under way finishes anyhow. The successor campaigns only if as many acceptors answer it too,
//! for the leader may be the only node that reaches them all; one with a disk that takes no promise
//! does not answer.
//!
//! A leader whose disk does not work, or that is [stuck or outpaced](super::lanes), hands over by
//! itself. It tries again after growing waits: if no other node can lead, it goes on. It does not
//! wait for its lanes: the successor's phase 1 finds what may be chosen, as after a crash. If
//! it is outpaced it waits for no round either, which takes seconds on a full line: a successor
//! that has measured its lines is one that checks for itself.

use super::ballot::{NodeId, Slot};
use super::configuration::{Configuration, Configurations};
use super::effects::Effects;
use super::message::{DiskHealth, Statement, Value};
use super::outbox::Outbox;
use super::proposer::{Follower, Phase, Proposer};
use super::replica::Replica;
use super::timing::Timing;

/// Why leadership stays where it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stays {
    /// No leader is known.
    NoLeader,
    /// This node leads, and the named successor, or every possible one, is silent or cannot lead.
    NoSuccessor,
    /// Too few acceptors answer to elect another leader.
    Unelectable {
        /// Acceptors with working disks that answered within the election timeout.
        heard: usize,
        /// Acceptors that an election takes.
        needed: usize,
    },
}

/// A leader gives way when its disk has hung for so many election timeouts. Disks that all become
/// slow look hung until their syncs are measured, and meanwhile the others vote.
const HANG_ELECTIONS: u32 = 4;

/// The first wait between two tries to give way, in election timeouts.
const RELIEF_WAIT_ELECTIONS: u32 = 2;

/// Doublings of that wait: half a minute on a fast network. New commands wait during a try, so that
/// tries in vain cost less than a hundredth of the time.
const RELIEF_DOUBLINGS_MAX: u32 = 7;

/// Ticks without a reason to give way after which the waits begin anew: a minute.
const RELIEF_COUNTS: u32 = 6_000;

/// Transfers by which a leader gives way.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Relief {
    tries: u32,
    /// Ticks until the next one.
    left: u32,
    /// Ticks without a reason for which the tries still count: a reason may come and go.
    counts_for: u32,
}

impl Relief {
    fn tick_without_reason(&mut self) {
        self.left = self.left.saturating_sub(1);
        self.counts_for = self.counts_for.saturating_sub(1);
        if self.counts_for == 0 {
            *self = Relief::default();
        }
    }

    /// Tries of an earlier leadership count only while their reason lasts.
    pub(super) fn leads_anew(&mut self) {
        self.counts_for = 0;
    }
}

/// Leadership being passed on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    to: NodeId,
    left: u32,
    pub(super) asked: bool,
    /// The lanes of the leader are the reason.
    is_for_lanes: bool,
    /// The heartbeat round that shows whether an election could succeed; 0 for none.
    round: u64,
}

impl<V: Value> Replica<V> {
    /// Passes leadership on.
    ///
    /// # Errors
    /// When this node does not lead, or had better go on.
    pub fn transfer_leadership(
        &mut self,
        to: NodeId,
        effects: &mut Effects<V>,
    ) -> Result<(), Stays> {
        if !self.is_leading() {
            return Err(Stays::NoLeader);
        }
        if to == self.id || !self.followed_by().contains(&to) || !self.may_lead_next(to) {
            return Err(Stays::NoSuccessor);
        }
        let can_promise = |follower: &Follower| follower.fit || planted!(TransfersInVain);
        if let Some((heard, needed)) = self.elections_lack(can_promise) {
            return Err(Stays::Unelectable { heard, needed });
        }
        let timing = self.election.timing();
        if self.proposer.as_mut().is_some_and(|proposer| proposer.transfer_leadership(to, timing)) {
            // An acceptor that died a moment ago still counts as alive, but does not answer this.
            self.heartbeat(effects);
        }
        Ok(())
    }

    /// Passes leadership on if this node's disk or its lanes do not work.
    pub(super) fn give_way(&mut self, effects: &mut Effects<V>) {
        let is_in_the_way = self.is_in_the_way();
        if self.disk == DiskHealth::Healthy && !is_in_the_way {
            self.relief.tick_without_reason();
            return;
        }
        let hang = self.election.timing().election.saturating_mul(HANG_ELECTIONS);
        if self.disk == DiskHealth::Stalled && self.stalled < hang && !is_in_the_way {
            return;
        }
        if self.relief.left > 0 && !planted!(TransfersInVain) {
            self.relief.left -= 1;
            return;
        }
        let is_under_way = self.proposer.as_ref().is_some_and(Proposer::is_transferring);
        let Some(successor) = self.successor().filter(|_| !is_under_way) else { return };
        // Where it is refused, a leader with a slow disk is better than none.
        if self.transfer_leadership(successor, effects).is_ok() {
            let wait = self.election.timing().election * RELIEF_WAIT_ELECTIONS;
            self.relief.left = wait << self.relief.tries.min(RELIEF_DOUBLINGS_MAX);
            self.relief.tries += 1;
            self.relief.counts_for = RELIEF_COUNTS;
            let is_outpaced = self.is_outpaced_by(successor);
            let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
            if let Some(transfer) = leading.and_then(|leading| leading.transfer.as_mut()) {
                transfer.is_for_lanes = is_in_the_way;
                if is_outpaced {
                    transfer.round = 0;
                }
            }
        }
    }

    /// The leader asks this node to take over: it does if as many acceptors answer as an election
    /// takes, also if they still have the leader.
    pub(super) fn take_over(&mut self, effects: &mut Effects<V>) {
        if planted!(TransfersInVain) {
            self.start_campaign(effects);
            return;
        }
        let round = self.election.take_over();
        self.request_pre_votes(round, effects);
    }

    /// Has the leader, be it this node or another, pass leadership on: to `to`, or to the
    /// best-placed node.
    ///
    /// When no leader is known, or this node leads and had better go on.
    pub fn request_transfer(
        &mut self,
        to: Option<NodeId>,
        effects: &mut Effects<V>,
    ) -> Result<(), Stays> {
        if self.is_leading() {
            let to = to.or_else(|| self.successor()).ok_or(Stays::NoSuccessor)?;
            return self.transfer_leadership(to, effects);
        }
        let (leader, _) = self.election.leader().ok_or(Stays::NoLeader)?;
        effects.say(leader, Statement::RequestTransfer { to });
        Ok(())
    }

    /// Whether an election could succeed now, as far as this node, leading, can tell.
    pub(super) fn is_anybody_electable(&self) -> bool {
        self.elections_lack(|_| true).is_none()
    }

    /// How many acceptors that count answered within the election timeout, and how many an election
    /// takes, where these are too few.
    fn elections_lack(&self, counts: impl Fn(&Follower) -> bool) -> Option<(usize, usize)> {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|p| &p.phase) else {
            return None;
        };
        let election = self.election.timing().election;
        let answers = |id: &NodeId| {
            leading.followers.get(id).is_some_and(|f| f.unheard < election && counts(f))
        };
        let governing = self.governing();
        let heard = governing.acceptors().filter(answers).count();
        let needed = governing.quorums().campaign();
        (heard < needed).then_some((heard, needed))
    }

    /// Whether the node proposes now, and goes on when the members have changed.
    fn may_lead_next(&self, id: NodeId) -> bool {
        let proposes = |configuration: &Configuration| {
            configuration.member(id).is_some_and(|member| member.roles.proposer.is_some())
        };
        self.configurations.from(self.learner.chosen().next()).all(proposes)
    }

    /// The follower best placed to lead next: answered lately, sound, nearest, furthest ahead.
    pub fn successor(&self) -> Option<NodeId> {
        let Phase::Leading(leading) = &self.proposer.as_ref()?.phase else { return None };
        let election = self.election.timing().election;
        leading
            .followers
            .iter()
            .filter(|(id, f)| **id != self.id && f.fit && f.silent < election)
            .filter(|(id, _)| self.may_lead_next(**id))
            .max_by_key(|(id, _)| {
                let is_reached = self.stalled_for(**id).is_none();
                let is_sound = !self.lanes.reported.ailing.contains(*id);
                let fitness = (self.is_outpaced_by(**id), is_reached, is_sound);
                let place = self.lanes.reported.costs.get(id).map(std::cmp::Reverse);
                (fitness, place, leading.positions.get(id), std::cmp::Reverse(**id))
            })
            .map(|(id, _)| *id)
    }

    /// Whether this node leads.
    pub fn is_leading(&self) -> bool {
        self.proposer.as_ref().is_some_and(|proposer| proposer.leading().is_some())
    }

    /// The members that acknowledged this node, leading, within the election timeout; itself
    /// included.
    pub fn followed_by(&self) -> Vec<NodeId> {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|p| &p.phase) else {
            return Vec::new();
        };
        let election = self.election.timing().election;
        let heard = leading.followers.iter().filter(|(_, f)| f.silent < election);
        heard.map(|(id, _)| *id).collect()
    }
}

impl<V: Value> Proposer<V> {
    /// Starts to pass leadership on; new commands wait until it is done or given up. Answers
    /// whether this is news; then the next round of heartbeats is to begin.
    pub(super) fn transfer_leadership(&mut self, to: NodeId, timing: Timing) -> bool {
        let Phase::Leading(leading) = &mut self.phase else { return false };
        if leading.transfer.is_some() {
            return false;
        }
        let (left, round) = (timing.election, leading.round + 1);
        leading.transfer = Some(Transfer { to, left, asked: false, is_for_lanes: false, round });
        true
    }

    /// Whether leadership is being passed on.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if leading.transfer.is_some())
    }

    /// Whether that is because of this node's lanes.
    pub(super) fn is_giving_way(&self) -> bool {
        let Phase::Leading(leading) = &self.phase else { return false };
        leading.transfer.as_ref().is_some_and(|transfer| transfer.is_for_lanes)
    }

    /// Asks the successor to campaign once enough acceptors answered, and nothing is in flight
    /// unless the lanes hold it up.
    pub(super) fn push_transfer(
        &mut self,
        chosen: Slot,
        is_held_up: bool,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        let idle = leading.batches.is_empty() && leading.recovered.is_empty();
        let Some(transfer) = &mut leading.transfer else { return };
        let answered =
            |id: &NodeId| leading.followers.get(id).is_some_and(|f| f.round >= transfer.round);
        let governing = configurations.governing(chosen.next());
        let answering = governing.acceptors().filter(answered).count();
        let electable = answering >= governing.quorums().campaign();
        if (idle || is_held_up) && electable && !transfer.asked {
            transfer.asked = true;
            out.say(transfer.to, Statement::TransferLeadership { ballot: leading.ballot });
        }
    }

    /// Time passes while leadership is passed on. It is given up when the successor does not take
    /// it.
    pub(super) fn tick_transfer(&mut self) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        if let Some(transfer) = &mut leading.transfer {
            transfer.left = transfer.left.saturating_sub(1);
            if transfer.left == 0 {
                leading.transfer = None;
            }
        }
    }
}

//! Dates the writes that arrive at this node, so that the store can refuse a copy that was delayed
//! for longer than request ids are kept (see `store::sessions`).
//!
//! A write's date must be a replicated time from before its client sent it. The time at which the
//! node reads the write will not do, because the write may have waited in a socket while the node
//! was paused, and the node may catch up with the log before it reads that socket. The node's clock
//! cannot reveal the pause, because it stops while a virtual machine is suspended.
//!
//! The node therefore uses the replicated time that it knew some *ticks* ago. Ticks pass only while
//! the node runs, so a write that is read shortly after a pause gets a time from before the pause.

use super::caller::{Burst, Caller};
use super::network::Network;
use super::node::Node;
use super::peers::Peers;
use super::world::{TICK, World};
use crate::paxos::ballot::{ClusterTime, NodeId};
use crate::store::sessions::REQUEST_ID_KEPT_MIN;
use crate::wire::frame::TIME_PROTOCOL;
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::store_call::{StoreCall, TimeReport};
use std::collections::VecDeque;
use std::time::Duration;

/// A running node accepts a waiting connection and reads its first request within this many ticks.
const READ_TICKS: u64 = ticks(Duration::from_secs(2));

/// A running node works through all requests that wait on one connection within this many ticks.
const DRAIN_TICKS: u64 = ticks(Duration::from_secs(6));

/// A write may be a retry of an attempt that was applied this long before, in nanoseconds. The rest
/// of the retention period is left for the age of the node's knowledge, and for committing the
/// write. A write that takes longer is refused only if the store drops ids at their minimum age.
const RETRY_AGE_MAX: u64 = REQUEST_ID_KEPT_MIN - 20 * 1_000_000_000;

/// How often a node without a log asks for the replicated time, once it has had a response.
const POLL_TICKS: u64 = ticks(Duration::from_secs(2));

/// How often it asks before that.
const FIRST_POLL_TICKS: u64 = ticks(Duration::from_millis(250));

const fn ticks(duration: Duration) -> u64 {
    (duration.as_millis() / TICK.as_millis()) as u64
}

/// What this node has known about replicated time during its last ticks.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    ticks: u64,
    /// The known time at each of the last `DRAIN_TICKS` ticks, oldest first.
    known: VecDeque<ClusterTime>,
    /// The highest time that a learner has reported.
    reported: Option<ClusterTime>,
    /// The tick at which to ask a learner for the time.
    next_poll: u64,
    polls: usize,
}

impl Arrivals {
    /// Records the known time. A node without a log also asks a learner for the time, if that is
    /// due.
    pub(crate) fn tick(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let has_log = node.newest().is_some_and(|newest| newest.takes_part(node.id()));
        let applied = has_log.then(|| node.applied.applied_time());
        self.record(applied.max(self.reported));
        if !has_log && self.ticks >= self.next_poll {
            self.poll(node, network);
        }
    }

    fn record(&mut self, time: Option<ClusterTime>) {
        self.ticks += 1;
        self.known.extend(time.max(self.latest()));
        if self.known.len() as u64 > DRAIN_TICKS {
            self.known.pop_front();
        }
    }

    /// Asks the connected learners in turn, so that a lagging learner does not hold the time back.
    fn poll(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(newest) = node.newest() else { return };
        let can_respond = |id: &NodeId| {
            network.peers.link(*id) == Some(true) && network.supports(*id, TIME_PROTOCOL)
        };
        let learners: Vec<NodeId> = newest.learners().filter(can_respond).collect();
        let interval = if self.reported.is_some() { POLL_TICKS } else { FIRST_POLL_TICKS };
        self.next_poll = self.ticks + interval;
        if !learners.is_empty() {
            self.polls += 1;
            let learner = learners[self.polls.wrapping_add(node.id().0 as usize) % learners.len()];
            network.send(&[learner], PeerMessage::Call(StoreCall::AskTime));
        }
    }

    /// Records a learner's response.
    pub(crate) fn on_report(&mut self, report: TimeReport, node: &mut Node<impl World>) {
        self.reported = self.reported.max(Some(report.time));
        node.applied.learn_version(report.cluster_version);
    }

    /// Returns the highest replicated time that this node knew at its last tick.
    pub(crate) fn latest(&self) -> Option<ClusterTime> {
        self.known.back().copied()
    }

    /// Returns the time that this node knew `ticks` ago, or else the first time that it knew.
    fn known_before(&self, ticks: u64) -> Option<ClusterTime> {
        self.known.get(self.known.len().saturating_sub(ticks as usize)).copied()
    }

    /// Returns a replicated time before which no copy of a write was sent, given that the write
    /// arrives now from `caller`. Returns `None` if this node has not learned any time yet.
    pub(crate) fn date(&self, caller: &Caller) -> Option<ClusterTime> {
        let mut burst = caller.burst();
        let sent_after = match *burst {
            Some(Burst { sent_after, latest }) if self.ticks <= latest + READ_TICKS => {
                sent_after.max(self.known_before(DRAIN_TICKS)?)
            }
            _ => self.known_before(READ_TICKS)?,
        };
        *burst = Some(Burst { sent_after, latest: self.ticks });
        Some(ClusterTime(sent_after.0.saturating_sub(RETRY_AGE_MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE_PAUSE: ClusterTime = ClusterTime(1_000 * 1_000_000_000);
    const AFTER_PAUSE: ClusterTime = ClusterTime(2_000 * 1_000_000_000);

    fn run(arrivals: &mut Arrivals, ticks: u64, time: ClusterTime) {
        (0..ticks).for_each(|_| arrivals.record(Some(time)));
    }

    fn is_fresh(arrivals: &Arrivals, caller: &Caller) -> bool {
        arrivals.date(caller).expect("a time is known") > BEFORE_PAUSE
    }

    #[test]
    fn only_the_writes_that_may_have_waited_get_a_time_from_before_a_pause() {
        let mut arrivals = Arrivals::default();
        let [busy, quiet, new] = [(); 3].map(|()| Caller::new("app", None));
        assert_eq!(arrivals.date(&busy), None);
        run(&mut arrivals, DRAIN_TICKS, BEFORE_PAUSE);
        run(&mut arrivals, 1, AFTER_PAUSE);
        assert!(!is_fresh(&arrivals, &quiet));
        run(&mut arrivals, READ_TICKS - 2, AFTER_PAUSE);
        assert!(!is_fresh(&arrivals, &busy));
        run(&mut arrivals, READ_TICKS, AFTER_PAUSE);
        assert!(is_fresh(&arrivals, &quiet) && is_fresh(&arrivals, &new));
        assert!(!is_fresh(&arrivals, &busy));
        run(&mut arrivals, READ_TICKS, AFTER_PAUSE);
        assert!(!is_fresh(&arrivals, &busy));
        run(&mut arrivals, 1, AFTER_PAUSE);
        assert!(is_fresh(&arrivals, &busy));
    }
}

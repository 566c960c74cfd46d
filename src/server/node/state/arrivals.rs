//! Gives each write that arrives at this node a *date*: a lower bound on when it was sent. The
//! store uses the date to refuse a write that was delayed for longer than request ids are kept,
//! because it could not recognize such a write as a duplicate (see `store::sessions`).
//!
//! Dates are in replicated time, the clock that the log's timestamps define. The time at which the
//! node reads the write may be too late, because the write may have waited in a socket while the
//! node was paused, and the node may catch up with the log before it reads that socket. The node's
//! own clock cannot reveal the pause, because it stops while a virtual machine is suspended.
//!
//! The node therefore uses the replicated time that it knew some *ticks* ago. Ticks pass only while
//! the node runs, so a write that is read shortly after a pause gets a time from before the pause.
//! A write can also wait in its client until the SSH login has ended. A write that follows a login
//! therefore counts as having arrived with the connection.

use super::caller::{Burst, Caller};
use super::network::Network;
use super::node::Node;
use super::peers::Peers;
use super::world::{TICK, World};
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::store_call::{StoreCall, TimeReport};
use paxos_ssh_core::paxos::ballot::{ClusterTime, NodeId};
use paxos_ssh_core::store::sessions::REQUEST_ID_KEPT_MIN;
use std::collections::VecDeque;
use std::time::Duration;

/// A running node accepts a waiting connection and reads its first request within this many ticks.
const READ_TICKS: u64 = ticks(Duration::from_secs(2));

/// A running node works through all requests that wait on one connection within this many ticks.
const DRAIN_TICKS: u64 = ticks(Duration::from_secs(6));

/// Past times are kept long enough to date a write whose SSH login took this many ticks.
const LOGIN_TICKS_MAX: u64 = ticks(Duration::from_secs(120));

/// Each date is moved back by this many nanoseconds, because the write may be a retry of an attempt
/// that was applied that long ago.
///
/// The value is 20 seconds less than the minimum retention period of request ids. Those seconds
/// allow for the time that the node knows being out of date, and for committing the write. A write
/// that needs longer is refused only if the store drops ids at their minimum age.
const RETRY_AGE_MAX: u64 = REQUEST_ID_KEPT_MIN - 20 * 1_000_000_000;

/// How often a node without a log asks for the replicated time, once it has had a response.
const POLL_TICKS: u64 = ticks(Duration::from_secs(2));

/// How often a node without a log asks for the replicated time until the first response.
const FIRST_POLL_TICKS: u64 = ticks(Duration::from_millis(250));

const fn ticks(duration: Duration) -> u64 {
    (duration.as_millis() / TICK.as_millis()) as u64
}

/// What this node has known about replicated time during its last ticks.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    ticks: u64,
    /// The known time at each of the last ticks, oldest first. It is zero while none is known.
    known: VecDeque<ClusterTime>,
    /// The highest known time.
    latest: Option<ClusterTime>,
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
        self.latest = self.latest.max(time);
        self.known.push_back(self.latest.unwrap_or(ClusterTime(0)));
        if self.known.len() as u64 > READ_TICKS + LOGIN_TICKS_MAX {
            self.known.pop_front();
        }
    }

    /// Asks the connected learners in turn, so that a lagging learner does not hold the time back.
    fn poll(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(newest) = node.newest() else { return };
        let is_connected = |id: &NodeId| network.peers.link(*id) == Some(true);
        let learners: Vec<NodeId> = newest.learners().filter(is_connected).collect();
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
        self.latest
    }

    /// Returns the time that this node knew `ticks` ago, or else at the oldest recorded tick.
    fn known_before(&self, ticks: u64) -> ClusterTime {
        let index = self.known.len().saturating_sub(ticks as usize);
        self.known.get(index).copied().unwrap_or(ClusterTime(0))
    }

    /// Returns a lower bound on when the client began the first write of a [`Burst`].
    fn start_of_burst(&self, caller: &Caller) -> ClusterTime {
        let recent = self.known_before(READ_TICKS);
        let Some(login) = caller.login_period() else { return recent };
        if ticks(login.end.elapsed()) > READ_TICKS {
            return recent;
        }
        // Add the duration of the login, so that a slow login alone does not make a write late.
        let recorded = (self.known.len() as u64).saturating_sub(READ_TICKS);
        let login_ticks = ticks(login.end - login.start).min(recorded);
        let at_start = self.known_before(READ_TICKS + login_ticks);
        recent.min(ClusterTime(at_start.0.saturating_add(login_ticks * TICK.as_nanos() as u64)))
    }

    /// Returns the date of a write that arrives now from `caller`. No attempt of the write,
    /// including an earlier attempt that this one retries, was sent before that time.
    pub(crate) fn date(&self, caller: &Caller) -> ClusterTime {
        let mut burst = caller.burst();
        let sent_after = match *burst {
            Some(Burst { sent_after, latest }) if self.ticks <= latest + READ_TICKS => {
                sent_after.max(self.known_before(DRAIN_TICKS))
            }
            _ => self.start_of_burst(caller),
        };
        *burst = Some(Burst { sent_after, latest: self.ticks });
        ClusterTime(sent_after.0.saturating_sub(RETRY_AGE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    const BEFORE_PAUSE: ClusterTime = ClusterTime(1_000 * 1_000_000_000);
    const AFTER_PAUSE: ClusterTime = ClusterTime(2_000 * 1_000_000_000);

    fn run(arrivals: &mut Arrivals, ticks: u64, time: ClusterTime) {
        (0..ticks).for_each(|_| arrivals.record(Some(time)));
    }

    fn is_fresh(arrivals: &Arrivals, caller: &Caller) -> bool {
        arrivals.date(caller) > BEFORE_PAUSE
    }

    #[test]
    fn only_the_writes_that_may_have_waited_get_a_time_from_before_a_pause() {
        let mut arrivals = Arrivals::default();
        let [busy, quiet, new] = [(); 3].map(|()| Caller::new("app", None));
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

    /// Returns a caller whose login took `login`, and ended `ago`.
    fn logged_in(login: Duration, ago: Duration) -> Caller {
        let caller = Caller::new("app", None);
        let end = Instant::now() - ago;
        caller.set_login_period(end - login..end);
        caller
    }

    #[test]
    fn a_write_that_waited_for_its_login_gets_a_time_from_before_a_pause() {
        let mut arrivals = Arrivals::default();
        run(&mut arrivals, READ_TICKS, BEFORE_PAUSE);
        let since_pause = Duration::from_secs(10);
        run(&mut arrivals, ticks(since_pause), AFTER_PAUSE);
        assert!(!is_fresh(&arrivals, &logged_in(since_pause, Duration::ZERO)));
        // These clients connected after the pause, or had no write waiting.
        assert!(is_fresh(&arrivals, &logged_in(since_pause / 2, Duration::ZERO)));
        assert!(is_fresh(&arrivals, &logged_in(since_pause / 2, since_pause / 2)));
    }

    #[test]
    fn a_slow_login_alone_does_not_age_a_write() {
        let mut arrivals = Arrivals::default();
        for tick in 0..LOGIN_TICKS_MAX {
            arrivals.record(Some(ClusterTime(BEFORE_PAUSE.0 + tick * TICK.as_nanos() as u64)));
        }
        let slow = logged_in(Duration::from_secs(25), Duration::ZERO);
        assert_eq!(arrivals.date(&slow), arrivals.date(&Caller::new("app", None)));
    }

    #[test]
    fn a_write_that_may_have_arrived_before_the_first_known_time_is_not_fresh() {
        let mut arrivals = Arrivals::default();
        arrivals.record(None);
        assert!(!is_fresh(&arrivals, &Caller::new("app", None)));
        run(&mut arrivals, READ_TICKS - 1, AFTER_PAUSE);
        assert!(!is_fresh(&arrivals, &Caller::new("app", None)));
        run(&mut arrivals, 1, AFTER_PAUSE);
        assert!(is_fresh(&arrivals, &Caller::new("app", None)));
    }
}

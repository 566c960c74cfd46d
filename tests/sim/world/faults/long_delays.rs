//! Delays one copy of a write for longer than the cluster keeps request ids, while its client gets
//! another copy applied. The write must take effect at most once.
//!
//! The table of ids is kept small by a low store limit, under which the nodes drop every id as soon
//! as its retention period ends. A long delay runs after the other faults are healed, because two
//! minutes without load are cheap to simulate.

use crate::checks::{Machine, violated};
use crate::world::node::SimNode;
use crate::world::requests::{Pending, put};
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::REQUEST_ID_KEPT_MIN;
use paxos_ssh_server::config::StoreLimit;
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::state::events::{Event, RequestError, Write};
use std::sync::atomic::Ordering;
use std::time::Duration;
use support::random::Random;

/// The key and the request id of the write. `checks::sessions` examines keys that start with "c".
const DELAYED: &str = "c-delayed";

/// How much longer than the retention period of an id the delay lasts.
const EXCESS: Duration = Duration::from_secs(6);

/// A resumed node reads its clients' sockets after at most this time, and may catch up before that.
const READ_WITHIN_MICROS: u64 = 1_200_000;

/// The timeout of a copy that its node gives up while the copy is on its way to the leader.
const SHORT_TIMEOUT: Duration = Duration::from_millis(10);

/// The time for a resumed node to catch up, and for the delayed copy to reach the log.
const SETTLED_WITHIN: Duration = Duration::from_secs(8);

/// How often a client tries a new write after the delay.
const ATTEMPTS_MAX: u64 = 20;

/// The free space under the store limit is three times the store, but at most this much, or else
/// half of the store. A lower limit needs fewer ids to make the nodes drop them.
const FREE_BYTES_MAX: u64 = 1536 << 10;

/// The writes with other ids are sent in groups of this size, which no node refuses as overload.
const OTHER_IDS_AT_ONCE: u64 = 128;

/// The time for sending the other ids. A retry that follows them is still within the time for which
/// the cluster promises to recognise it.
const OTHER_IDS_WITHIN: Duration = Duration::from_secs(30);

/// The name under which the statistics count a delay that has outlasted the write's id.
pub const LONG_DELAY: &str = "long delay";

/// The least memory that one of the long ids of other writes takes.
const OTHER_ID_BYTES: u64 = 300;

/// Where the delayed copy waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// On the network between the client and its node. This client dates its writes.
    Network,
    /// Unread in a socket of a paused node.
    Socket,
    /// In the queues of a node that is paused just after it has read the copy.
    Node,
    /// On the stalled links from the node to its peers.
    Links,
    /// In a socket of the leader, which is paused before the node forwards the copy.
    Leader,
}

impl Place {
    pub const ALL: [Place; 5] =
        [Place::Network, Place::Socket, Place::Node, Place::Links, Place::Leader];
}

#[derive(Debug, Clone, Copy)]
pub struct LongDelay {
    pub place: Place,
    /// Whether the clock of a paused machine stops, as in a suspended virtual machine.
    pub stops_clock: bool,
    /// If set, the delayed copy is a retry that is sent this long after the first copy was applied.
    /// Otherwise it is the first attempt, and the client hedges at another node.
    pub retry_after: Option<Duration>,
}

impl LongDelay {
    pub fn draw(random: &mut Random) -> LongDelay {
        let place = Place::ALL[random.below(Place::ALL.len() as u64) as usize];
        let stops_clock = random.per_mille(500);
        let retry_after = Duration::from_secs(random.below(60));
        LongDelay { place, stops_clock, retry_after: random.per_mille(400).then_some(retry_after) }
    }
}

impl World {
    /// Delays a write that is sent to a random member, and checks that the member then serves new
    /// writes.
    pub fn check_long_delay(&mut self, delay: LongDelay) {
        // Checking each step would be most of the cost of these idle minutes.
        self.params.checks_each_step = false;
        let at = self.random_member_except(&[]).expect("a member is running");
        self.delay_write(at, delay);
        let is_served = (0..ATTEMPTS_MAX).any(|_| {
            self.run_for(Duration::from_millis(500));
            self.write_with_id(at, "fresh").is_some_and(|result| result.is_ok())
        });
        if !is_served {
            violated("liveness", &format!("{at} serves no new write after {delay:?}"));
        }
    }

    /// Sends a write to `at` and to another node, delays the copy for `at`, and checks the stores.
    /// Returns the response to the delayed copy, if there is one.
    pub fn delay_write(
        &mut self,
        at: Machine,
        delay: LongDelay,
    ) -> Option<Result<Outcome, RequestError>> {
        self.trace(&format!("a write for {at} is delayed: {delay:?}"));
        let paused = match delay.place {
            Place::Socket | Place::Node => Some(at),
            Place::Leader => self.newest_leader(),
            Place::Network | Place::Links => None,
        };
        let other = self.random_member_except(&[at, paused.unwrap_or(at)]).unwrap_or(at);
        let other_ids = self.limit_request_ids();
        let known_time = self.nodes.values().filter_map(SimNode::store).map(Store::time).max();
        let first_sent = self.now();
        if let Some(wait) = delay.retry_after {
            self.apply_other_copy(other, other_ids);
            self.run(first_sent + wait.max(self.now() - first_sent), |_| false);
        }

        let began = self.now();
        let mut response = self.hold_copy(at, delay.place, paused);
        if delay.retry_after.is_none() && self.is_awake(other) {
            self.apply_other_copy(other, other_ids);
        }
        // The id must have expired by the slowest clock.
        let retention = Duration::from_nanos(REQUEST_ID_KEPT_MIN) + EXCESS;
        let retention = retention * 1_000 / (1_000 - self.params.drift_per_mille as u32);
        self.run_for(retention.saturating_sub(delay.retry_after.unwrap_or_default()));
        let has_dropped_id = |store: &Store<_>| {
            store.view().get(DELAYED.as_bytes()).is_some() && !store.has_request_id(DELAYED)
        };
        if self.nodes.values().filter_map(SimNode::store).any(has_dropped_id) {
            *self.stats.faults.entry(LONG_DELAY).or_default() += 1;
        }

        if let Some(machine) = paused {
            if delay.stops_clock {
                let micros = (self.now() - began).as_micros() as u64;
                self.nodes[&machine].state.stopped_micros.fetch_add(micros, Ordering::Relaxed);
            }
            self.resume(machine);
        }
        match delay.place {
            Place::Network => response = Some(self.send_copy(at, known_time, None)),
            Place::Socket => {
                let micros = self.random.below(READ_WITHIN_MICROS);
                self.run_for(Duration::from_micros(micros));
                response = Some(self.send_copy(at, None, None));
            }
            Place::Links => {
                for peer in self.peers_of(at) {
                    self.schedule(0, Action::Unstall((at, peer)));
                }
            }
            Place::Node | Place::Leader => {}
        }
        self.run_for(SETTLED_WITHIN);
        for store in self.nodes.values().filter_map(SimNode::store) {
            self.checks.sessions.check_final_store(&store.view());
        }
        response?.take()
    }

    /// Starts the delay. Returns the response handle if the node has already read the copy.
    fn hold_copy(
        &mut self,
        at: Machine,
        place: Place,
        paused: Option<Machine>,
    ) -> Option<Pending<Outcome>> {
        let response = (place == Place::Node).then(|| self.send_copy(at, None, None));
        if let Some(machine) = paused {
            self.pause(machine);
        }
        if place == Place::Links {
            for peer in self.peers_of(at) {
                self.network.stall((at, peer));
            }
        }
        match place {
            Place::Links | Place::Leader => Some(self.send_copy(at, None, Some(SHORT_TIMEOUT))),
            Place::Network | Place::Socket | Place::Node => response,
        }
    }

    /// Passes a copy of the write to a node. As in production, its timeout starts only now.
    fn send_copy(
        &mut self,
        to: Machine,
        sent_after: Option<ClusterTime>,
        timeout: Option<Duration>,
    ) -> Pending<Outcome> {
        let operation = put(DELAYED, "");
        self.checks.validity.record_operation(&operation);
        let (response, reply) = Pending::new();
        let deadline = self.deadline_in(to, timeout.unwrap_or(self.request_timeout()));
        let request_id = Some(DELAYED.to_owned());
        let caller = caller("client");
        let write = Write { caller, operation, request_id, sent_after, deadline, reply };
        self.deliver_event(to, Event::Write(write));
        response
    }

    /// Sends the copy that is not delayed, and then `other_ids` writes with ids of their own.
    fn apply_other_copy(&mut self, at: Machine, other_ids: u64) {
        self.write_with_id(at, DELAYED);
        let deadline = self.now() + OTHER_IDS_WITHIN;
        for first in (0..other_ids).step_by(OTHER_IDS_AT_ONCE as usize) {
            let send = |number: u64| {
                let id = format!("{number:0120}");
                self.send_write(at, put("other", ""), Some(id), self.request_timeout())
            };
            let writes: Vec<_> =
                (first..other_ids.min(first + OTHER_IDS_AT_ONCE)).map(send).collect();
            if !self.run(deadline, |_| writes.iter().all(Pending::is_finished)) {
                break;
            }
        }
        self.run_for(Duration::from_secs(1));
    }

    /// Writes the key `name` under the request id `name`, and waits for the response.
    pub fn write_with_id(
        &mut self,
        at: Machine,
        name: &'static str,
    ) -> Option<Result<Outcome, RequestError>> {
        let timeout = self.request_timeout();
        let write = self.send_write(at, put(name, ""), Some(name.to_owned()), timeout);
        write.wait_at_most(self, 2 * timeout)
    }

    /// Sets a low store limit. Returns how many ids make the nodes drop old ids, which they do once
    /// ids take a sixteenth of the limit.
    fn limit_request_ids(&mut self) -> u64 {
        let used = self.largest_store();
        let bytes = used + (3 * used).min(FREE_BYTES_MAX).max(used / 2) + (64 << 10);
        self.params.store_limit = Some(bytes);
        for machine in self.machines() {
            self.deliver_event(machine, Event::StoreLimit(StoreLimit { bytes, is_default: false }));
        }
        bytes / 16 / OTHER_ID_BYTES + 1
    }

    fn largest_store(&self) -> u64 {
        self.nodes.values().filter_map(SimNode::store).map(Store::memory).max().unwrap_or(0)
    }

    fn random_member_except(&mut self, excluded: &[Machine]) -> Option<Machine> {
        let mut members = self.machines();
        members.retain(|it| self.is_awake(*it) && self.is_member(*it) && !excluded.contains(it));
        let index = self.random.below(members.len().max(1) as u64);
        members.get(index as usize).copied()
    }
}

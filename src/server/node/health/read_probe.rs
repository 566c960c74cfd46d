//! The read *probe*: a small linearizable read that a node sends periodically to measure its own
//! read latency. The probe takes the same path as the reads of the node's clients.

use super::series::{CLIENT_RESULT_TTL, FAILS_AFTER, LONG_TIMEOUT, Series};
use crate::formats::peer::store_call::Query;
use crate::node::requests::latencies::Latencies;
use crate::node::requests::upstream::Upstream;
use crate::node::requests::waiting::{PROBE_KEY, Requests};
use crate::node::state::events::{Lookup, Read, Reply};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use bytes::Bytes;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The interval between probes as long as they complete quickly. An outage is noticed after at most
/// this interval plus `FAILS_AFTER`.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The interval after a slow or refused probe, so that a recovery is noticed quickly.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of one attempt. A probe makes attempts until one succeeds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// A node without a store forwards its probes to a peer. This is the start of the range of tokens
/// (request IDs) for those probes. It is high enough to avoid the tokens of all other requests.
const FIRST_TOKEN: u64 = 1 << 60;

#[derive(Default)]
pub(super) struct ReadProbe {
    pub(super) series: Series,
    /// The result of the current attempt. The reply callback sets it to true on success, and to
    /// false on failure.
    attempt: Option<Arc<OnceLock<bool>>>,
    attempts: u64,
    /// When the last attempt started.
    attempted: Duration,
    /// When a linearizable read last completed at this node, whether a client's read or a probe.
    pub(super) served: Duration,
    /// When a client's read last completed.
    served_client: Duration,
    /// When a client's read last timed out. A timeout is ignored if another client read succeeded
    /// in the meantime.
    client_timeout: Option<Duration>,
}

impl ReadProbe {
    /// Records whether any reads have completed or timed out since the last tick.
    pub(super) fn observe(&mut self, clients: &Latencies, now: Duration) {
        if clients.has_served_read {
            self.served = now;
        }
        if clients.has_served_client_read {
            (self.served_client, self.client_timeout) = (now, None);
        }
        if clients.read_timeout.min(now.saturating_sub(self.served_client)) >= LONG_TIMEOUT {
            self.client_timeout = Some(now);
        }
        self.client_timeout.take_if(|when| now >= *when + CLIENT_RESULT_TTL);
    }

    /// Returns a latency if reads take at least as long as a client's default timeout
    /// (`FAILS_AFTER`):
    ///
    /// * If the last probe took that long, returns its duration.
    /// * Otherwise, if a client's read has recently timed out, returns `FAILS_AFTER`. Clients can
    ///   time out even while probes finish just in time.
    pub(super) fn late_result(&self) -> Option<Duration> {
        self.series.failed_result().or(self.client_timeout.map(|_| FAILS_AFTER))
    }

    /// Records the result of the current attempt, if it has ended.
    pub(super) fn collect(&mut self, now: Duration, bound: Duration) {
        let ended = self.attempt.take_if(|attempt| attempt.get().is_some());
        if ended.is_some_and(|attempt| attempt.get() == Some(&true)) {
            // A fast probe cancels the effect of an earlier client timeout.
            if self.series.finish(now, bound) {
                self.client_timeout = None;
            }
            self.served = now;
        }
    }

    /// Starts an attempt if one is due. `is_urgent` shortens the interval.
    pub(super) fn start(
        &mut self,
        is_urgent: bool,
        node: &Node<impl World>,
        requests: &mut Requests,
        upstream: &mut Upstream,
    ) {
        let now = node.now();
        let repeats = self.series.has_slow_result() || self.series.in_flight(now).is_some();
        let interval = if is_urgent || repeats { RETRY_INTERVAL } else { PROBE_INTERVAL };
        if self.attempt.is_some() || now < self.attempted + interval {
            return;
        }
        self.series.start(now);
        (self.attempts, self.attempted) = (self.attempts + 1, now);
        let deadline = now + ATTEMPT_TIMEOUT;
        if node.applied.store().is_some() {
            return requests.push_probe(Read { deadline, reply: self.reply() });
        }
        let token = FIRST_TOKEN + self.attempts;
        let reply = self.reply();
        let query = Query::Get { key: Bytes::from_static(PROBE_KEY) };
        upstream.look_up(Lookup { token, linearizable: true, page: 0, query, deadline, reply });
    }

    fn reply<T>(&mut self) -> Reply<T> {
        let attempt = Arc::clone(self.attempt.insert(Arc::default()));
        Box::new(move |result| _ = attempt.set(result.is_ok()))
    }

    /// Discards the results, unless an attempt is in progress.
    pub(super) fn stop(&mut self) {
        if self.attempt.is_none() {
            self.series = Series::default();
        }
    }

    /// Returns the length of the current outage: the time during which the probe has been in flight
    /// and no linearizable read has completed. Returns `None` if that time is less than
    /// `FAILS_AFTER`.
    pub(super) fn outage(&self, now: Duration) -> Option<Duration> {
        let length = self.series.in_flight(now)?.min(now.saturating_sub(self.served));
        (length >= FAILS_AFTER).then_some(length)
    }
}

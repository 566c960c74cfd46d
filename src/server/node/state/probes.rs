//! Probes that distinguish a slow read from a stuck upstream. A node that stores no data forwards
//! its reads to another node, called its *upstream*.
//!
//! While a read is taking long, the node sends empty linearizable reads as probes. If they succeed,
//! the upstream is healthy and the read itself is slow, so the node keeps its upstream. Switching
//! would not help, because the read would start over. It would also abort the paginated listings
//! that other clients are reading from the current upstream.

use paxos_ssh_core::store::answer::{Purpose, Question};
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::Txn;
use std::time::Duration;

/// The interval between probes. It is short enough that several probes are sent before an
/// unresponsive upstream is considered stuck.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Each request to the upstream carries a token that identifies its response. The tokens of probes
/// count up from this value, so that they do not collide with the tokens of other requests.
const FIRST_TOKEN: u64 = 1 << 61;

#[derive(Default)]
pub(crate) struct Probes {
    /// The number of probes sent so far. `sent` is the time of the last one.
    count: u64,
    sent: Duration,
    /// When the upstream last responded to a probe.
    pub(crate) responded: Duration,
}

impl Probes {
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        now >= self.sent + PROBE_INTERVAL
    }

    /// Returns the token and the query for a new probe. Probes are never retried.
    pub(crate) fn next(&mut self, now: Duration) -> (u64, Question) {
        self.count += 1;
        self.sent = now;
        let request = Request::txn(Txn::default());
        let requester = Requester::default();
        let purpose = Purpose::Respond;
        let visibility = Default::default();
        (FIRST_TOKEN + self.count, Question::new(request, purpose, requester, visibility))
    }

    /// Records a response from the upstream if `token` belongs to a probe.
    pub(crate) fn on_response(&mut self, token: u64, now: Duration) {
        if (1..=self.count).contains(&token.wrapping_sub(FIRST_TOKEN)) {
            self.responded = now;
        }
    }
}

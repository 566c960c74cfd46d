//! Decides when a node that has fallen behind refuses the polls of watches, so that their clients
//! resume on another node. A *poll* is the request with which a watch waits for its next events.
//!
//! A refusal makes a client reconnect, which is expensive. The node therefore refuses only while it
//! knows a *better peer*: one that is up to date and serves reads. An overloaded cluster has no
//! such peer.
//!
//! The polls of one connection are refused together, during a short period called a *round*.
//! Between rounds, polls are served, so a client that cannot fail over still gets the events that
//! the node has.

use crate::formats::peer::condition::Condition;
use crate::node::state::events::RequestError;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::tenants::Tenant;
use crate::tenants::fair_queue::ConnectionKey;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a peer must seem better before polls are refused. The delay avoids useless refusals
/// when a fault affects all nodes: within this time the peer reports the fault too, and stops
/// counting as better.
const CONFIRMED_AFTER: Duration = Duration::from_millis(2_500);

/// The length of a round. It exceeds the time for which a peer holds a forwarded poll, so that each
/// watch polls at least once.
const ROUND: Duration = Duration::from_millis(1_500);

/// The minimum time between the starts of two rounds on one connection.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// The time before the first round of a client that connects although the node is already behind.
/// Such a client may be unable to reach any other node, so its polls are served for a while before
/// any are refused.
const NEWCOMER_DELAY: Duration = Duration::from_secs(5);

/// A leader relies on a follower only if it has heard from it within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// A peer does not serve if its reads take this long, which is the clients' default timeout.
const READ_MILLIS_MAX: u64 = 5_000;

#[derive(Default)]
pub(crate) struct StalePolls {
    /// Since when this node has been behind and has known a better peer.
    since: Option<Duration>,
    /// For each connection that has recently polled, the start of its latest round. The time is in
    /// the future if the first round is still to come.
    rounds: BTreeMap<(Tenant, u64), Duration>,
}

impl StalePolls {
    /// Records whether clients would be better off at another node. Called on each tick.
    pub(crate) fn update(&mut self, is_stale: bool, now: Duration) {
        self.since = is_stale.then(|| self.since.unwrap_or(now));
        self.rounds.retain(|_, start| now < *start + 2 * ROUND_INTERVAL);
    }

    /// Returns whether a poll from this connection must be refused now.
    pub(crate) fn refuses(&mut self, (tenant, number): ConnectionKey<'_>, now: Duration) -> bool {
        let confirmed_at = self.since.map(|since| since + CONFIRMED_AFTER);
        let Some(confirmed_at) = confirmed_at.filter(|at| *at <= now) else { return false };
        // A connection that first polls after the initial round has ended counts as a newcomer.
        let first_round = if now < confirmed_at + ROUND { now } else { now + NEWCOMER_DELAY };
        let start = self.rounds.entry((tenant.clone(), number)).or_insert(first_round);
        if now >= *start + ROUND_INTERVAL {
            *start = now;
        }
        (*start..*start + ROUND).contains(&now)
    }
}

pub(crate) fn behind() -> RequestError {
    RequestError::Behind
}

/// Returns whether this node knows a peer that is up to date and serves reads. A follower considers
/// only its leader or relay, because followers do not hear from each other regularly.
pub(crate) fn has_better_peer(node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    let (Some(replica), now) = (node.replica(), node.now()) else { return false };
    let serves = |it: &Condition| {
        it.lag_seconds.is_none() && !it.is_stuck && it.slow_read_millis < Some(READ_MILLIS_MAX)
    };
    let is_better = |id| id != node.id() && network.peers.condition(id, now).is_none_or(serves);
    if !replica.is_leading() {
        return replica.passes_on_to().is_some_and(is_better);
    }
    let heard = |id| network.peers.peer(id).and_then(|peer| peer.last_heard);
    let mut learners = replica.configurations().newest().learners();
    learners.any(|id| is_better(id) && heard(id).is_some_and(|at| now < at + HEARD_WITHIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls twice a second from the half-second `first` on. Returns when the polls are refused.
    fn refusals(first: u32, is_stale: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut polls = StalePolls::default();
        let tenant = Tenant::default();
        let is_refused = |step: &u32| {
            let now = Duration::from_millis(500) * *step;
            polls.update(is_stale(*step), now);
            *step >= first && polls.refuses((&tenant, 1), now)
        };
        (0..50).filter(is_refused).collect()
    }

    #[test]
    fn a_connection_has_one_round_of_refusals_in_ten_seconds() {
        assert_eq!(refusals(0, |_| true), [5, 6, 7, 25, 26, 27, 45, 46, 47]);
        assert_eq!(refusals(10, |_| true), [20, 21, 22, 40, 41, 42], "a newcomer");
        assert_eq!(refusals(0, |step| step % 8 < 7), [5, 6, 29, 30], "the fault comes and goes");
        assert_eq!(refusals(0, |step| step % 8 < 4), [0; 0], "the fault is too short");
    }
}

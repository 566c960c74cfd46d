//! Checks that the real clients that `scripts/nemesis --generated` runs get the service that the
//! nodes can give. The baseline is the small requests sent to each node's local socket, which
//! involve no client library and no failover. All times are in milliseconds.
//!
//! What a client can expect depends on its `Route`: `FirstNode` uses only one node, `AnyNode` and
//! `Sidecar` can fail over, and `Relay` makes one attempt at a node that reports a quorum.

use super::checker::{CLEARLY_FAST, Checker, Finding, Violation};
use super::history::{ClientHistory, Operation, Outcome, Request, Route};
use super::oracle::RECONNECTED_WITHIN;
use super::plan::{CLIENT_HOST, END, seconds};
use crate::scenarios::health::clients::TTL;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;
use std::ops::RangeInclusive;

/// The timeout of the clients' requests.
const TIMEOUT: u64 = 5_000;

/// A node must have worked for this long before a request. After a more recent failure, the client
/// may still be failing over.
const LOOK_BACK: u64 = 2_000;

/// If a node responds within this time, the client's request must succeed. The rest of the timeout
/// is slack for logging in, and for the differences between two requests.
const IN_TIME: u64 = 4_000;

/// A watch may be this stale before it must move to another node or warn. Two seconds are added as
/// slack.
const STALE_MAX: u64 = 15_000 + 2_000;

/// A sidecar that gets SIGTERM first finishes the requests of its own APIs, and then those of the
/// etcd API, which accepts new calls until then. It must then connect again.
const RESTARTED_WITHIN: u64 = 2 * TIMEOUT + 2_000;

impl Checker<'_> {
    /// Returns one finding for each kind of violation, which covers all affected clients.
    pub fn check_clients(&self) -> [(Violation, Option<Finding>); 3] {
        let check_each_client = |check: &dyn Fn(&ClientHistory) -> Option<Finding>| {
            let named = |client: &ClientHistory| {
                check(client).map(|(at, message)| (at, format!("{}: {message}", client.name)))
            };
            let findings = self.history.clients.iter().filter_map(named);
            findings
                .reduce(|(at, all), (next_at, next)| (at.min(next_at), format!("{all}, {next}")))
        };
        let silent = self.history.silent_watches;
        let silent = (silent > 0).then(|| (0, format!("{silent} idle watches are silent")));
        let streams = check_each_client(&|client| {
            self.check_watch_events(client).or(self.check_watch_freshness(client))
        });
        [
            (
                Violation::ClientRequest,
                check_each_client(&|client| self.check_client_requests(client)),
            ),
            (Violation::ClientStream, streams.or(silent)),
            (Violation::ClientLock, check_each_client(&|client| self.check_client_lock(client))),
        ]
    }

    pub fn sidecar_restarts_near(&self, at: u64) -> bool {
        let is_near = |restart| restart <= at + TIMEOUT && at <= restart + RESTARTED_WITHIN;
        self.plan.clients.sidecar_restart.is_some_and(is_near)
    }

    /// Returns whether a node ran throughout a period, and the clients' link to it had no fault.
    fn is_reachable(&self, node: NodeId, period: &RangeInclusive<u64>) -> bool {
        let is_disturbed = self.plan.clients.fault.is_some_and(|fault| {
            let links = [(CLIENT_HOST, node), (node, CLIENT_HOST)];
            links.into_iter().any(|link| fault.bottleneck_on(link).is_some())
                && fault.begins <= *period.end()
                && *period.start() <= END + RECONNECTED_WITHIN
        });
        let samples = self.history.between(*period.start(), *period.end());
        !is_disturbed
            && *period.end() <= self.history.end()
            && samples.iter().all(|sample| sample.report(node).is_some())
    }

    /// Returns whether a client that sends requests in this period must succeed. That is the case
    /// if whichever node it uses serves in time, or if one failover leads to a fast node.
    fn must_succeed(&self, route: Route, kind: Operation, sent: RangeInclusive<u64>) -> bool {
        let period = sent.start().saturating_sub(LOOK_BACK)..=sent.end() + TIMEOUT;
        let serves = |node, millis| {
            self.is_reachable(node, &period)
                && self.history.all_succeed(node, kind, period.clone(), millis)
        };
        if route == Route::FirstNode {
            return serves(self.plan.clients.first_node, IN_TIME);
        }
        let nodes = || self.plan.cluster.nodes();
        let fast = nodes().filter(|node| serves(*node, CLEARLY_FAST)).count() as u64;
        // One failover is enough if at most one node is not fast.
        (fast > 0 && fast + 1 >= self.plan.cluster.size())
            || nodes().all(|node| serves(node, IN_TIME))
    }

    /// Returns whether a client with `Route::Relay` may have chosen a node that cannot serve a
    /// request in time.
    fn may_choose_slow_node(&self, kind: Operation, sent: u64) -> bool {
        let period = sent.saturating_sub(LOOK_BACK)..=sent + TIMEOUT;
        let samples = self.history.between(*period.start(), *period.end());
        self.plan.cluster.nodes().any(|node| {
            let mut reports = samples.iter().filter_map(|sample| sample.report(node));
            reports.any(|report| report.health != Health::NoQuorum)
                && !(self.is_reachable(node, &period)
                    && self.history.all_succeed(node, kind, period.clone(), IN_TIME))
        })
    }

    /// A client's request must not fail if the nodes could serve it.
    fn check_client_requests(&self, client: &ClientHistory) -> Option<Finding> {
        let is_violation = |request: &&Request| {
            request.outcome != Outcome::Succeeded
                && !(client.route == Route::Sidecar && self.sidecar_restarts_near(request.sent))
                && !(client.route == Route::Relay
                    && self.may_choose_slow_node(request.operation, request.sent))
                && self.must_succeed(client.route, request.operation, request.sent..=request.sent)
        };
        let failed = Vec::from_iter(client.requests.iter().filter(is_violation));
        let Request { ended, outcome, .. } = failed.first()?;
        Some((*ended, format!("{} requests fail that a node serves ({outcome:?})", failed.len())))
    }

    /// A client must keep its lock if the nodes could serve its renewals, even if the sidecar
    /// restarts.
    fn check_client_lock(&self, client: &ClientHistory) -> Option<Finding> {
        let (at, why) = client.lost_lock.as_ref()?;
        let renewals = at.saturating_sub(TTL.as_millis() as u64)..=at.saturating_sub(TIMEOUT);
        let was_renewable = self.must_succeed(client.route, Operation::Write, renewals);
        was_renewable.then(|| (*at, format!("the lock is lost, although writes succeed ({why})")))
    }

    /// Returns the time and the revision of each acknowledged write to the watched key.
    fn changes(&self) -> impl Iterator<Item = (u64, u64)> {
        self.history.requests.iter().filter_map(|request| Some((request.ended, request.revision?)))
    }

    /// A watch must deliver revisions in increasing order, and skip none.
    fn check_watch_events(&self, client: &ClientHistory) -> Option<Finding> {
        let events = &client.events;
        let is_out_of_order =
            |pair: &&[(u64, u64)]| matches!(pair, [(_, first), (_, second)] if second <= first);
        if let Some([(_, before), (at, revision)]) = events.windows(2).find(is_out_of_order) {
            return Some((*at, format!("revision {revision} follows {before}")));
        }
        let (_, last) = events.last()?;
        let is_skipped =
            |revision| revision < *last && !events.iter().any(|(_, seen)| *seen == revision);
        let (at, revision) = self.changes().find(|(_, revision)| is_skipped(*revision))?;
        Some((at, format!("revision {revision} is skipped")))
    }

    /// A watch must deliver each change within `STALE_MAX`, or warn that it is behind.
    fn check_watch_freshness(&self, client: &ClientHistory) -> Option<Finding> {
        let events = &client.events;
        self.changes().find_map(|(changed, revision)| {
            let due = changed + STALE_MAX;
            let (delivered, newest) = events.iter().rfind(|(at, _)| *at <= due).unwrap_or(&(0, 0));
            // A stream that cannot move gets one warning, however long its node stays behind.
            let since = if client.route == Route::FirstNode { 0 } else { *delivered };
            let has_warned = client.warnings.iter().any(|(at, _)| (since..=due).contains(at));
            let is_violation = *newest < revision
                && !has_warned
                && self.must_notice_staleness(client.route, changed..=due);
            is_violation
                .then(|| (due, format!("the watch is silently {} behind", seconds(STALE_MAX))))
        })
    }

    /// Returns whether a stale stream had to move or to report it, because some node was current.
    /// A client that cannot move depends on its node, which must run and have a leader.
    fn must_notice_staleness(&self, route: Route, period: RangeInclusive<u64>) -> bool {
        let is_current = |node| {
            self.is_reachable(node, &period)
                && self.history.all_succeed(node, Operation::Read, period.clone(), CLEARLY_FAST)
        };
        let own = self.plan.clients.first_node;
        let samples = self.history.between(*period.start(), *period.end());
        let mut reports = samples.iter().filter_map(|sample| sample.report(own));
        self.plan.cluster.nodes().any(is_current)
            && (route != Route::FirstNode
                || (self.is_reachable(own, &period) && reports.all(|report| report.has_leader)))
    }
}

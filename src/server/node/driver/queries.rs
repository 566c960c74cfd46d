//! Driver methods for reads, watches, lease renewals and the history of past revisions.

use super::Driver;
use crate::disk::Log;
use crate::formats::peer::store_call::StoreCall;
use crate::node::health::stale_polls::has_better_peer;
use crate::node::raise::held::HeldRequest;
use crate::node::requests::compaction::HistoryBudget;
use crate::node::requests::job::Job;
use crate::node::requests::queries::FollowUp;
use crate::node::requests::upkeep::Needs;
use crate::node::state::events::Asked;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::telemetry::coordination_metrics::CoordinationMetrics;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::request::Request;
use std::time::Duration;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Applies the setting `history_bytes_max`, which limits the memory for the history of past
    /// revisions.
    pub fn set_history_limit(&mut self, bytes: u64) {
        self.history_limit = bytes;
    }

    pub(super) fn on_store_call(&mut self, from: NodeId, call: StoreCall, now: Duration) {
        let Driver { node, network, proposals, downstreams, .. } = self;
        network.peers.alive(from, now);
        if let StoreCall::Ask { token, patience: timeout, question: query } = call {
            // Until the cluster version is high enough, drop the query. The peer will resend it.
            if node.applied.is_raised()
                && let Some(job) = downstreams.start_query(from, token, timeout, query, node)
            {
                self.on_peer_query(job);
            }
        } else if let Some(response) =
            downstreams.on_call(from, call, node, &mut proposals.requests)
        {
            downstreams.send(from, response, network);
        }
    }

    pub(super) fn on_request(&mut self, call: Asked, now: Duration) {
        if call.request.properties().writes() {
            return self.on_write(self.queries.write_of(call), now);
        }
        // Hold the query until the cluster version is high enough. A node without a store leaves
        // that check to the peer to which it forwards the query.
        if self.node.applied.store().is_some() && self.held.must_hold(&self.node) {
            self.held.hold(HeldRequest::Query(Job::of(call)), now);
        } else {
            self.query_store(Job::of(call));
        }
    }

    pub(super) fn query_store(&mut self, mut job: Job) {
        if let Request::History(_) | Request::ImportStep(_) = job.query.request
            && let Some(budget) = self.history_budget()
        {
            job.query.context = budget.present(self.node.time());
        }
        self.queries.route(job, &self.node, &mut self.proposals.requests, &mut self.upstream);
    }

    /// Continues the queued reads.
    pub(super) fn serve_reads(&mut self) {
        for job in self.queries.reads.serve(&self.node) {
            self.query_store(job);
        }
    }

    /// Continues the requests that take several steps. When a step completes, its callback queues
    /// the next step, and this function runs the queued steps. Returns whether there were any.
    pub(super) fn run_follow_ups(&mut self) -> bool {
        let steps = self.queries.take_follow_ups();
        let has_steps = !steps.is_empty();
        for next in steps {
            match next {
                FollowUp::Route(job) => self.query_store(job),
                FollowUp::Serve(job) => self.queries.serve(job, &self.node, &mut self.upstream),
                FollowUp::SpaceChecked(ticket, result) => {
                    self.gate.on_check_result(ticket, result);
                    self.leave_gate(self.now());
                }
                FollowUp::Cleared { has_response } => {
                    self.proposals.requests.end_clearing(has_response)
                }
            }
        }
        has_steps
    }

    fn history_budget(&self) -> Option<HistoryBudget<'_>> {
        let memory = self.admission.store(&self.node);
        Some(HistoryBudget::new(self.store()?, self.history_limit, memory))
    }

    /// Drives the periodic maintenance, such as tracking the time and compacting the history.
    pub(super) fn tick_upkeep(&mut self) {
        self.proposals.arrivals.tick(&self.node, &mut self.network);
        let budget = self.history_budget();
        let is_urgent = budget.as_ref().is_some_and(HistoryBudget::is_urgent);
        let history = budget.and_then(|budget| budget.upkeep(self.history_keep, &self.node));
        let needs_memory_of_ids = self.admission.needs_memory_of_ids(&self.node);
        self.upkeep.tick(Needs { history, is_urgent, needs_memory_of_ids }, &mut self.node);
    }

    pub(super) fn tick_queries(&mut self, now: Duration) {
        self.node.applied.free_history();
        // Writes that timed out still count against the limit on writes in flight. Start a read
        // whose completion shows that they are no longer waiting to be applied.
        if self.proposals.requests.begin_clearing() {
            self.queries.clear_window(now);
        }
        let Driver { node, network, queries, readiness, .. } = self;
        queries.watches.stale.update(readiness.is_stale() && has_better_peer(node, network), now);
        // A lease renewal that timed out counts as a write timeout for this node's health.
        if queries.renewals.expire(now, || node.timeout_reason()) {
            self.proposals.requests.latencies.write_timeout.get_or_insert_default();
        }
        queries.reads.expire(now);
        if let Some((store, replica)) = node.applied.store().zip(node.replica()) {
            queries.watches.tick(store, replica.passes_on_to().is_some(), now);
        }
    }

    /// Updates the metrics for the history, watches, leases and quotas.
    pub(crate) fn measure(&self, metrics: &CoordinationMetrics) {
        let count = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let budget = self.history_budget();
        let now = self.node.time();
        let from_budget =
            |number: &dyn Fn(&HistoryBudget<'_>) -> u64| count(budget.as_ref().map_or(0, number));
        metrics.history_bytes.set(from_budget(&|budget| budget.bytes()));
        metrics.history_bytes_max.set(from_budget(&|budget| budget.bytes_max));
        metrics.history_seconds.set(from_budget(&|budget| budget.age(now).as_secs()));
        metrics.history_short.set(from_budget(&|budget| budget.is_short(now).into()));
        let top_writer =
            budget.as_ref().and_then(|budget| budget.crowded_by(self.history_keep, now));
        if top_writer.is_some() || metrics.history_crowded_by.load().is_some() {
            metrics.history_crowded_by.store(top_writer.map(|tenant| tenant.to_string().into()));
        }
        let store = self.store();
        metrics.history_oldest_revision.set(count(store.map_or(0, |s| s.history().oldest())));
        self.admission.quotas.measure(store, &metrics.quotas);
        let (watchers, lagging) = self.queries.watches.counts();
        metrics.watchers.set(count(watchers as u64));
        metrics.watchers_lagging.set(count(lagging as u64));
        let leases = store.map(|store| store.leases()).unwrap_or_default();
        metrics.leases.set(count(leases.count));
        metrics.leases_expired.inc_by(leases.expired.saturating_sub(metrics.leases_expired.get()));
    }
}

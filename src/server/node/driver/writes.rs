//! The methods of the driver (the node's event loop) that apply rate limits and admission control
//! to client writes.

use super::Driver;
use crate::config::tenants::TenantLimits;
use crate::disk::Log;
use crate::node::raise::held::HeldRequest;
use crate::node::requests::job::Job;
use crate::node::requests::write_window::Demand;
use crate::node::rollback::comparison::Standing;
use crate::node::state::events::{RequestError, Write};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::store::answer::Answer;
use paxos_ssh_interface::wire::client_request::is_stored_id;
use std::time::Duration;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Handles a write from a client of this node.
    pub(super) fn on_write(&mut self, mut write: Write, now: Duration) {
        if write.request_id.as_deref().is_some_and(is_stored_id) {
            let own_date = self.proposals.arrivals.date(&write.caller);
            write.sent_after = Some(write.sent_after.map_or(own_date, |date| date.min(own_date)));
        }
        if self.held.must_hold(&self.node) {
            self.held.hold(HeldRequest::Write(write), now);
        } else {
            self.enter_gate(write, now);
        }
    }

    /// Raises the cluster version if it is too low, and then continues the held requests.
    pub(super) fn follow_version(&mut self) {
        if !self.held.must_hold(&self.node) || self.histories.standing() != Standing::Serving {
            return;
        }
        if let Some(job) = self.raise.advance(&mut self.node, &mut self.proposals) {
            self.query_store(job);
        }
        for request in self.held.release(&self.node) {
            match request {
                HeldRequest::Write(write) => self.enter_gate(write, self.now()),
                HeldRequest::Query(job) => self.query_store(job),
            }
        }
    }

    /// After the store has spent a long time on one expensive write, holds back further expensive
    /// writes for a while.
    pub(super) fn update_cooldown(&mut self) {
        let is_paused = self.node.applied.is_paused();
        let now = self.now();
        let in_cooldown = self.cooldown.update(is_paused, now, || self.node.random());
        self.proposals.requests.set_cooldown(in_cooldown);
    }

    pub(super) fn set_tenant_limits(&mut self, limits: &TenantLimits) {
        self.admission.quotas.set(&limits.quotas);
        self.admission.quotas.metrics_by_prefix = limits.metrics_by_prefix;
        self.gate.set_rates(&limits.rates);
        self.tick_limits(self.now());
    }

    pub(super) fn tick_limits(&mut self, now: Duration) {
        self.node.applied.count_prefixes(self.admission.quotas.prefixes());
        self.held.expire(&self.node);
        self.gate.expire(now);
        self.leave_gate(now);
    }

    /// Admits a write, or queues it if it must wait.
    ///
    /// A write waits if its client is over the rate limit. It may also wait if this node has no
    /// store (copy of the data). Such a node cannot tell whether the write would exceed a quota or
    /// the free space, so it first asks a peer that has a store.
    #[inline]
    fn enter_gate(&mut self, write: Write, now: Duration) {
        let Driver { node, gate, admission, network, .. } = self;
        let store = node.applied.store();
        let needs_peer_check = store.is_none()
            && write
                .operation
                .request()
                .is_some_and(|it| admission.needs_peer_check(it, node, &network.peers));
        if !needs_peer_check && (gate.is_open() || gate.try_bypass(&write, store, now)) {
            self.admit(write, now);
        } else if let Some((ticket, write)) = gate.enqueue(write, needs_peer_check, now)
            && needs_peer_check
        {
            self.queries.check_space(ticket, write);
        }
    }

    /// Admits the queued writes that no longer have to wait.
    pub(super) fn leave_gate(&mut self, now: Duration) {
        while let Some(write) = self.gate.pop_ready(self.node.applied.store(), now) {
            self.admit(write, now);
        }
    }

    /// Handles a query from a peer that has no store. Such a peer may ask whether there is enough
    /// space for a write (see `enter_gate`). This node then checks the space on the peer's behalf.
    pub(super) fn on_peer_query(&mut self, job: Job) {
        match self.admission.check_for_peer(&job, &self.node, &self.network.peers) {
            Ok(()) => self.query_store(job),
            Err(error @ RequestError::NoSpace { .. }) => {
                (job.reply)(Ok(Answer::NoSpace(error.to_string())))
            }
            Err(error) => (job.reply)(Err(RequestError::Busy(error.to_string()))),
        }
    }

    fn admit(&mut self, write: Write, now: Duration) {
        if self.snapshots.stops_writes() {
            (write.reply)(Err(RequestError::stores_differ()));
        } else if self.log.is_full() {
            (write.reply)(Err(RequestError::Busy(
                "this node's disk cannot keep up with the writes to its log; nothing was applied: \
                 try again shortly"
                    .to_owned(),
            )));
        } else {
            let waiting = &self.proposals.requests;
            let peers = &self.network.peers;
            match self.admission.check(&write, waiting, &self.node, peers) {
                Ok(growth) => {
                    let demand = Demand::of(&write.operation, growth, &self.node);
                    let quotas = &mut self.admission.quotas;
                    let before = waiting.writes.len();
                    let reserved = if quotas.has_reservations() {
                        write.operation.request().cloned()
                    } else {
                        None
                    };
                    self.proposals.write(write, demand, now, &mut self.node);
                    // If the write did not become pending, it was refused, so release its quota
                    // reservation.
                    if let Some(refused) = reserved
                        && self.proposals.requests.writes.len() == before
                    {
                        quotas.release(&refused);
                    }
                }
                Err(error) => (write.reply)(Err(error)),
            }
        }
    }
}

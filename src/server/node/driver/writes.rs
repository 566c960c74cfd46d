//! The methods of the driver (the node's event loop) that admit, delay or refuse client writes.

use super::Driver;
use crate::config::tenants::TenantLimits;
use crate::disk::Log;
use crate::node::raise::held::HeldRequest;
use crate::node::requests::job::Job;
use crate::node::requests::waiting::overloaded;
use crate::node::requests::write_window::Demand;
use crate::node::rollback::comparison::Standing;
use crate::node::state::events::{RequestError, Write};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::store::answer::Answer;
use paxos_ssh_interface::wire::client_request::is_stored_id;
use std::time::Duration;

/// Where a write comes from: directly from its client, or from one of two queues. The *version
/// queue* (`Driver::held`) holds writes until the cluster version is high enough to serve them. The
/// *gate* holds writes for a rate limit or for a peer's check of the free space.
///
/// A write passes the version queue first, and then the gate. It never returns to a queue that it
/// has passed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Client,
    VersionQueue,
    Gate,
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Handles a write from a client of this node.
    pub(super) fn on_write(&mut self, mut write: Write, now: Duration) {
        // `sent_after` is a time before which no attempt of the write was sent. The store needs it
        // to refuse a delayed duplicate whose request id it has already dropped. Use this node's
        // own estimate, or the client's value if that is earlier.
        if write.request_id.as_deref().is_some_and(is_stored_id) {
            let own_date = self.proposals.arrivals.date(&write.caller);
            write.sent_after = Some(write.sent_after.map_or(own_date, |date| date.min(own_date)));
        }
        self.admit(write, Origin::Client, now);
    }

    /// Admits, delays or refuses a write. These are all the reasons, in the order of the checks:
    ///
    /// 1. *Delayed* until the cluster has reached the version that serves writes (`raise::held`).
    /// 2. *Delayed* in the gate (`admission::gate`) while the tenant is over its rate limit, or an
    ///    earlier write of the connection waits there. A node without a store also keeps the write
    ///    there while a peer checks the quotas and the tenant's share of a nearly full store.
    /// 3. *Refused* if the nodes' stores differ, or if this node's disk cannot keep up.
    /// 4. *Refused* if there is no space for it: on the disks, in the store, for the tenant's
    ///    leases, for its request id or outcome, or under a quota (`Admission::check`).
    /// 5. *Refused* if it would miss its deadline behind the connection's earlier writes, or if too
    ///    many writes are pending.
    /// 6. *Delayed* until it fits into the write window. An expensive write also waits for the
    ///    cooldown after the previous one (`requests::write_window`).
    ///
    /// A write is also refused if the queue in which it must wait is full, or if it waits too long.
    ///
    /// Before a write gets here, it has passed the limits that apply to reads too: those on the
    /// client's buffers (`tenants::buffers`, `api::load`) and on its pending requests
    /// (`requests::pools`), and the check that this node serves at all (`unless_refused`).
    /// Afterwards, only an overloaded leader (`ProposalQueue::rejected`) or a node to which the
    /// write is forwarded (`Admission::filter_forwarded`) can still turn it away for lack of
    /// capacity.
    fn admit(&mut self, write: Write, origin: Origin, now: Duration) {
        let Driver { node, gate, admission, proposals, network, .. } = self;
        let peers = &network.peers;
        let store = node.applied.store();
        if origin == Origin::Client && self.held.must_hold(node) {
            return self.held.hold(HeldRequest::Write(write), now);
        }
        if origin != Origin::Gate {
            let needs_check = store.is_none() && admission.needs_peer_check(&write, node, peers);
            if needs_check || !(gate.is_open() || gate.try_bypass(&write, store, now)) {
                if gate.is_full() {
                    return (write.reply)(Err(overloaded(&write.caller)));
                }
                let (ticket, write) = gate.enqueue(write, needs_check, now);
                if needs_check {
                    self.queries.check_space(ticket, write);
                }
                return;
            }
        }
        if self.snapshots.stops_writes() {
            return (write.reply)(Err(RequestError::stores_differ()));
        }
        if self.log.is_full() {
            let why = "this node's disk cannot keep up with the writes to its log; nothing was \
                       applied: try again shortly";
            return (write.reply)(Err(RequestError::Busy(why.to_owned())));
        }
        let demand = match admission.check(&write, &proposals.requests, node, peers) {
            Ok(growth) => Demand::of(&write.operation, growth, node),
            Err(error) => return (write.reply)(Err(error)),
        };
        if let Err(error) = proposals.check_backlog(&write, demand, now) {
            return (write.reply)(Err(error));
        }
        // For a node without a store, the peer that checked the write holds the reservation.
        if let (Some(request), Some(_)) = (write.operation.request(), store) {
            admission.quotas.reserve(request, write.deadline);
        }
        proposals.write(write, demand, now, node);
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
                HeldRequest::Write(write) => self.admit(write, Origin::VersionQueue, self.now()),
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

    /// Admits the queued writes that no longer have to wait.
    pub(super) fn leave_gate(&mut self, now: Duration) {
        while let Some(write) = self.gate.pop_ready(self.node.applied.store(), now) {
            self.admit(write, Origin::Gate, now);
        }
    }

    /// Handles a query from a peer that has no store. Such a peer may ask whether there is enough
    /// space for a write (see `admit`). This node then checks the space on the peer's behalf.
    pub(super) fn on_peer_query(&mut self, job: Job) {
        match self.admission.check_for_peer(&job, &self.node, &self.network.peers) {
            Ok(()) => self.query_store(job),
            Err(error @ RequestError::NoSpace { .. }) => {
                (job.reply)(Ok(Answer::NoSpace(error.to_string())))
            }
            Err(error) => (job.reply)(Err(RequestError::Busy(error.to_string()))),
        }
    }
}

//! Three simulated clients that use the same node: a reader, a writer and a lease holder.

use crate::world::World;
use crate::world::requests::{Pending, TIMEOUT, put};
use paxos_ssh_client::LeaseId;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::{CallResult, Event, Read};
use std::time::Duration;

/// Kept short, so that a new write quickly detects that the service has recovered.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The lease's TTL, which equals the default TTL of a lock.
pub const TTL: Duration = Duration::from_secs(15);

pub struct NodeClients {
    pub node: NodeId,
    /// When a read last succeeded.
    pub last_read: Duration,
    /// When a write last succeeded.
    pub last_write: Duration,
    /// When the last successful lease renewal was sent.
    pub last_renewal: Duration,
    lease: LeaseId,
    pending_read: Option<Pending<()>>,
    pending_write: Option<Pending<Outcome>>,
    /// The renewal in progress, and the time at which it was sent.
    pending_renewal: Option<(Duration, Pending<CallResult>)>,
}

impl NodeClients {
    /// Obtains a lease through `node`, and returns clients that have no request in progress.
    pub fn start(world: &mut World, node: NodeId) -> NodeClients {
        let now = world.now();
        let granted = world.send_request(node, Request::grant(TTL.as_secs())).wait(world);
        let Ok(Ok(Response::Lease(lease))) = granted else { panic!("[liveness] {granted:?}") };
        NodeClients {
            node,
            last_read: now,
            last_write: now,
            last_renewal: now,
            lease: lease.id,
            pending_read: None,
            pending_write: None,
            pending_renewal: None,
        }
    }

    /// Collects any responses, and sends the next requests.
    pub fn step(&mut self, world: &mut World) {
        let (node, now) = (self.node, world.now());
        if !world.is_up(node) {
            return;
        }
        // Once a request has finished, replace it with a new one, and record any success.
        if self.pending_read.as_ref().is_none_or(Pending::is_finished) {
            let (pending, reply) = Pending::new();
            let deadline = world.deadline_in(node, TIMEOUT);
            world.deliver_event(node, Event::Read(Read { deadline, reply }));
            if let Some(Ok(())) = self.pending_read.replace(pending).and_then(|last| last.take()) {
                self.last_read = now;
            }
        }
        if self.pending_write.as_ref().is_none_or(Pending::is_finished) {
            let pending = world.send_write(node, put("small", "v"), None, WRITE_TIMEOUT);
            if let Some(Ok(_)) = self.pending_write.replace(pending).and_then(|last| last.take()) {
                self.last_write = now;
            }
        }
        self.renew(world);
    }

    /// Renews the lease when due. Returns the latency of a renewal that has just completed.
    pub fn renew(&mut self, world: &mut World) -> Option<Duration> {
        let now = world.now();
        if let Some((sent, pending)) =
            self.pending_renewal.take_if(|(_, pending)| pending.is_finished())
        {
            if let Some(Ok(Ok(_))) = pending.take() {
                self.last_renewal = sent;
            }
            return Some(now - sent);
        }
        if self.pending_renewal.is_none() && now >= self.last_renewal + TTL / 3 {
            let (request, deadline) =
                (Request::RenewLease(self.lease), world.deadline_in(self.node, TTL));
            let pending = world.send_request_as(
                Caller::new("client", None),
                self.node,
                request,
                None,
                deadline,
            );
            self.pending_renewal = Some((now, pending));
        }
        None
    }
}

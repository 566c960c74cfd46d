//! Three simulated clients that use the same node: a reader, a writer and a lease holder.

use crate::world::World;
use crate::world::requests::{Pending, TIMEOUT, put};
use paxos_ssh::client::LeaseId;
use paxos_ssh::internal::node::{CallResult, Event, Read};
use paxos_ssh::node::state::caller::Caller;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::store::request::{Request, Response};
use std::time::Duration;

/// Kept short, so that a new write quickly detects that the service has recovered.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The lease's TTL, which equals the default TTL of a lock.
pub const TTL: Duration = Duration::from_secs(15);

pub struct Clients {
    pub at: NodeId,
    /// When a read last succeeded. The next two fields track writes and lease renewals.
    pub read: Duration,
    pub written: Duration,
    pub renewed: Duration,
    lease: LeaseId,
    reading: Option<Pending<()>>,
    writing: Option<Pending<Outcome>>,
    renewing: Option<(Duration, Pending<CallResult>)>,
}

impl Clients {
    pub fn start(world: &mut World, at: NodeId) -> Clients {
        let now = world.now();
        let granted = world.send_request(at, Request::grant(TTL.as_secs())).wait(world);
        let Ok(Ok(Response::Lease(lease))) = granted else { panic!("[liveness] {granted:?}") };
        let (reading, writing, renewing) = (None, None, None);
        let (read, written, renewed) = (now, now, now);
        Clients { at, read, written, renewed, lease: lease.id, reading, writing, renewing }
    }

    /// Collects any responses, and sends the next requests.
    pub fn work(&mut self, world: &mut World) {
        let (at, now) = (self.at, world.now());
        if !world.is_up(at) {
            return;
        }
        if self.reading.as_ref().is_none_or(Pending::is_finished) {
            let (pending, reply) = Pending::new();
            let deadline = world.deadline_in(at, TIMEOUT);
            world.deliver_event(at, Event::Read(Read { deadline, reply }));
            if let Some(Ok(())) = self.reading.replace(pending).and_then(|last| last.take()) {
                self.read = now;
            }
        }
        if self.writing.as_ref().is_none_or(Pending::is_finished) {
            let pending = world.send_write(at, put("small", "v"), None, WRITE_TIMEOUT);
            if let Some(Ok(_)) = self.writing.replace(pending).and_then(|last| last.take()) {
                self.written = now;
            }
        }
        self.renew(world);
    }

    /// Renews the lease when due. Returns the latency of a renewal that has just completed.
    pub fn renew(&mut self, world: &mut World) -> Option<Duration> {
        let now = world.now();
        if let Some((sent, pending)) = self.renewing.take_if(|(_, pending)| pending.is_finished()) {
            if let Some(Ok(Ok(_))) = pending.take() {
                self.renewed = sent;
            }
            return Some(now - sent);
        }
        if self.renewing.is_none() && now >= self.renewed + TTL / 3 {
            let (request, deadline) =
                (Request::RenewLease(self.lease), world.deadline_in(self.at, TTL));
            let pending = world.send_request_as(
                Caller::new("client", None),
                self.at,
                request,
                None,
                deadline,
            );
            self.renewing = Some((now, pending));
        }
        None
    }
}

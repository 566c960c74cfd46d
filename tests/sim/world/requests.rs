//! Sends individual client requests to a node, and computes their timeouts. The simulated clients
//! and the scripted scenarios both use these functions.

use crate::checks::Machine;
use crate::world::World;
use bytes::Bytes;
use paxos_ssh_core::store::command::{Condition, VALUE_BYTES_MAX};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::{
    Asked, CallResult, Event, Read, Reply, RequestError, Transfer, Write,
};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The default request timeout of the command-line tools.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// The base timeout of the simulated clients' requests.
const BASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout is extended by this many syncs of the slowest disk.
const TIMEOUT_SYNCS: u32 = 5;
/// With large values on slow links, it is also extended by the time to send this many of them.
const TIMEOUT_TRANSFERS: u64 = 8;

/// A handle that receives a node's response.
pub struct Pending<T>(Arc<Mutex<Option<Result<T, RequestError>>>>);

impl<T: Send + 'static> Pending<T> {
    /// Returns the handle, and the callback through which the node responds.
    pub fn new() -> (Pending<T>, Reply<T>) {
        let response = Arc::new(Mutex::new(None));
        let destination = Arc::clone(&response);
        (Pending(response), Box::new(move |result| *destination.lock().unwrap() = Some(result)))
    }

    /// Takes the response, if it has arrived.
    pub fn take(&self) -> Option<Result<T, RequestError>> {
        self.0.lock().unwrap().take()
    }

    /// Returns whether an error has arrived that satisfies `matches`. The response is not taken.
    pub fn has_failed_with(&self, matches: impl Fn(&RequestError) -> bool) -> bool {
        self.0.lock().unwrap().as_ref().is_some_and(|result| result.as_ref().is_err_and(matches))
    }

    /// Runs the simulation until the response arrives, and takes it. Returns `None` after `limit`.
    pub fn wait_at_most(
        &self,
        world: &mut World,
        limit: Duration,
    ) -> Option<Result<T, RequestError>> {
        world.run(world.now() + limit, |_| self.0.lock().unwrap().is_some());
        self.take()
    }

    /// Returns whether the node has responded or crashed.
    pub fn is_finished(&self) -> bool {
        // The callback holds the other reference, until it is called or dropped.
        Arc::strong_count(&self.0) == 1
    }

    /// Runs the simulation until the response arrives. Panics after twice the default timeout.
    pub fn wait(&self, world: &mut World) -> Result<T, RequestError> {
        let response = self.wait_at_most(world, 2 * TIMEOUT);
        response.unwrap_or_else(|| panic!("[liveness] no response: {:?}", world.statuses()))
    }
}

/// Builds an unconditional put.
pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
    Operation::put(key.into(), value.into(), Condition::Always)
}

impl World {
    /// Returns the time on a running process's clock at which `timeout` from now expires.
    pub fn deadline_in(&self, machine: Machine, timeout: Duration) -> Duration {
        self.nodes[&machine].driver.as_ref().expect("the node is running").now() + timeout
    }

    /// Sends a write to a node.
    pub fn send_write(
        &mut self,
        to: Machine,
        operation: Operation,
        request_id: Option<String>,
        timeout: Duration,
    ) -> Pending<Outcome> {
        self.checks.validity.record_operation(&operation);
        let (pending, reply) = Pending::new();
        let (caller, deadline) = (caller("client"), self.deadline_in(to, timeout));
        let write = Write { caller, operation, request_id, sent_after: None, deadline, reply };
        self.deliver_event(to, Event::Write(write));
        pending
    }

    /// Sends a write to a node, and waits for the response.
    pub fn write_at(&mut self, to: Machine, operation: Operation) -> Result<Outcome, RequestError> {
        self.send_write(to, operation, None, TIMEOUT).wait(self)
    }

    /// Waits until a node may serve a linearizable read.
    pub fn read_at(&mut self, at: Machine) -> Result<(), RequestError> {
        let (pending, reply) = Pending::new();
        let deadline = self.deadline_in(at, TIMEOUT);
        self.deliver_event(at, Event::Read(Read { deadline, reply }));
        pending.wait(self)
    }

    /// Transfers leadership to this node. The cluster must have no active faults.
    pub fn make_leader(&mut self, machine: Machine) {
        let until = self.now() + 4 * TIMEOUT;
        while self.newest_leader() != Some(machine) {
            assert!(self.now() < until, "[liveness] {machine} cannot lead: {:?}", self.statuses());
            let (pending, reply) = Pending::new();
            let (to, deadline) = (Some(machine), self.deadline_in(machine, TIMEOUT));
            self.deliver_event(machine, Event::Transfer(Transfer { to, deadline, reply }));
            // If the transfer has failed, the loop requests it again.
            drop(pending.wait(self));
            self.run_for(Duration::from_millis(10));
        }
    }

    /// Returns the request timeout for this simulation.
    pub fn request_timeout(&self) -> Duration {
        let rate = self.params.bytes_per_second.filter(|_| self.params.large_value_every.is_some());
        let transfer = rate.map_or(0, |rate| VALUE_BYTES_MAX as u64 * 1_000_000 / rate);
        let transfers = Duration::from_micros(transfer * TIMEOUT_TRANSFERS);
        BASE_TIMEOUT + self.slowest_sync() * TIMEOUT_SYNCS + transfers
    }

    /// Returns the deadline, on the machine's clock, for a request that is sent now with
    /// `request_timeout`.
    pub fn default_deadline(&self, machine: Machine) -> Duration {
        let driver = self.nodes[&machine].driver.as_ref();
        driver.map_or(Duration::ZERO, |driver| driver.now()) + self.request_timeout()
    }

    /// Returns a new token, which identifies a forwarded read or listing at this node.
    pub fn next_lookup_token(&mut self, machine: Machine) -> u64 {
        let node = self.nodes.get_mut(&machine).unwrap();
        node.lookups += 1;
        node.lookups
    }

    /// Sends a request of a client that may write all keys. Unlike `send_write`, it takes any kind
    /// of request, such as a transaction or a watch.
    pub fn send_request(&mut self, to: Machine, request: Request) -> Pending<CallResult> {
        let (caller, deadline) = (Caller::new("client", None), self.default_deadline(to));
        self.send_request_as(caller, to, request, None, deadline)
    }

    /// Sends a request as `caller`. The deadline refers to the receiving node's clock.
    pub fn send_request_as(
        &mut self,
        caller: Caller,
        to: Machine,
        request: Request,
        request_id: Option<String>,
        deadline: Duration,
    ) -> Pending<CallResult> {
        self.checks.validity.record_request(&request);
        let (pending, reply) = Pending::new();
        // `Asked` is the product's type for a client's request with its deadline and callback.
        let event = Event::Request(Asked {
            caller,
            request,
            request_id,
            sent_after: None,
            deadline,
            reply,
        });
        self.deliver_event(to, event);
        pending
    }
}

//! Helpers with which scripted scenarios send individual requests and query a node's status.

use crate::checks::Machine;
use crate::world::World;
use bytes::Bytes;
use paxos_ssh::internal::node::{
    Event, NodeStatus, Read, Reply, RequestError, Transfer, Write, caller,
};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::outcome::Outcome;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The default request timeout of the command-line tools.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// A handle that receives a node's response.
pub struct Pending<T>(Arc<Mutex<Option<Result<T, RequestError>>>>);

impl<T: Send + 'static> Pending<T> {
    pub fn new() -> (Pending<T>, Reply<T>) {
        let response = Arc::new(Mutex::new(None));
        let destination = Arc::clone(&response);
        (Pending(response), Box::new(move |result| *destination.lock().unwrap() = Some(result)))
    }

    /// Takes the response, if it has arrived.
    pub fn take(&self) -> Option<Result<T, RequestError>> {
        self.0.lock().unwrap().take()
    }

    /// Returns whether the node has responded or crashed.
    pub fn is_over(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Runs the simulation until the response arrives.
    pub fn wait(&self, world: &mut World) -> Result<T, RequestError> {
        let give_up_at = world.now() + 2 * TIMEOUT;
        world.run(give_up_at, |_| self.0.lock().unwrap().is_some());
        self.take().unwrap_or_else(|| panic!("[liveness] no answer: {:?}", world.statuses()))
    }
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
    Operation::put(key.into(), value.into(), Condition::Always)
}

impl World {
    /// Runs the simulation for `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now() + duration;
        self.run(end, |_| false);
    }

    pub fn deadline_in(&self, machine: Machine, timeout: Duration) -> Duration {
        self.nodes[&machine].driver.as_ref().expect("the node runs").now() + timeout
    }

    /// Sends a write to a node.
    pub fn send_write(
        &mut self,
        to: Machine,
        operation: Operation,
        request_id: Option<String>,
        timeout: Duration,
    ) -> Pending<Outcome> {
        self.checks.validity.asked(&operation);
        let (pending, reply) = Pending::new();
        let (caller, deadline) = (caller("client"), self.deadline_in(to, timeout));
        self.deliver_event(
            to,
            Event::Write(Write { caller, operation, request_id, deadline, reply }),
        );
        pending
    }

    /// Sends a write to a node, and waits for the response.
    pub fn write_at(&mut self, to: Machine, operation: Operation) -> Result<Outcome, RequestError> {
        self.send_write(to, operation, None, TIMEOUT).wait(self)
    }

    /// Waits until a node may serve a linearizable read.
    pub fn read_at(&mut self, at: Machine) -> Result<(), RequestError> {
        let (pending, reply) = Pending::new();
        self.deliver_event(
            at,
            Event::Read(Read { deadline: self.deadline_in(at, TIMEOUT), reply }),
        );
        pending.wait(self)
    }

    /// Transfers leadership to this node. The cluster must have no active faults.
    pub fn make_leader(&mut self, machine: Machine) {
        let give_up_at = self.now() + 4 * TIMEOUT;
        while self.newest_leader() != Some(machine) {
            assert!(
                self.now() < give_up_at,
                "[liveness] {machine} cannot lead: {:?}",
                self.statuses()
            );
            let (pending, reply) = Pending::new();
            let (to, deadline) = (Some(machine), self.deadline_in(machine, TIMEOUT));
            self.deliver_event(machine, Event::Transfer(Transfer { to, deadline, reply }));
            drop(pending.wait(self));
            self.run_for(Duration::from_millis(10));
        }
    }

    /// Returns what `paxos status` would show at a node, or `None` if the node is down.
    pub fn status_at(&self, machine: Machine) -> Option<NodeStatus> {
        let node = self.nodes.get(&machine)?;
        let (cluster, name) = ("sim".to_owned(), machine.to_string());
        let identity = Identity { cluster, cluster_id: None, node: name, id: node.id };
        Some(node.driver.as_ref()?.node_status(&identity))
    }

    /// Returns whether the node is reported as lagging, in its own status or in the leader's.
    pub fn is_reported_as_lagging(&self, machine: Machine) -> bool {
        let reports = |at: Machine, text: &str| {
            self.status_at(at).is_some_and(|status| status.why.contains(text))
        };
        let about_peer = format!("node{} is lagging", machine.0);
        self.newest_leader().is_some_and(|leader| reports(leader, &about_peer))
            || reports(machine, "this node is lagging")
    }
}

//! Single requests and questions, for schedules that say themselves what a client does.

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

/// The default timeout of the programs.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// What a node answers, once it does.
pub struct Pending<T>(Arc<Mutex<Option<Result<T, RequestError>>>>);

impl<T: Send + 'static> Pending<T> {
    pub fn new() -> (Pending<T>, Reply<T>) {
        let answer = Arc::new(Mutex::new(None));
        let told = Arc::clone(&answer);
        (Pending(answer), Box::new(move |result| *told.lock().unwrap() = Some(result)))
    }

    /// The answer, if it has come.
    pub fn take(&self) -> Option<Result<T, RequestError>> {
        self.0.lock().unwrap().take()
    }

    /// Whether the node has answered, or has died.
    pub fn is_over(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Runs the world until the answer has come.
    pub fn wait(&self, world: &mut World) -> Result<T, RequestError> {
        let bound = world.now() + 2 * TIMEOUT;
        world.run(bound, |_| self.0.lock().unwrap().is_some());
        self.take().unwrap_or_else(|| panic!("[liveness] no answer: {:?}", world.statuses()))
    }
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
    Operation::put(key.into(), value.into(), Condition::Always)
}

impl World {
    /// Lets time pass.
    pub fn rest(&mut self, length: Duration) {
        let end = self.now() + length;
        self.run(end, |_| false);
    }

    pub fn in_time(&self, machine: Machine, timeout: Duration) -> Duration {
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
        let (caller, deadline) = (caller("client"), self.in_time(to, timeout));
        self.event(to, Event::Write(Write { caller, operation, request_id, deadline, reply }));
        pending
    }

    /// Writes at a node, and waits for the answer.
    pub fn write_at(&mut self, to: Machine, operation: Operation) -> Result<Outcome, RequestError> {
        self.send_write(to, operation, None, TIMEOUT).wait(self)
    }

    /// Waits until a node may serve a linearizable read.
    pub fn read_at(&mut self, at: Machine) -> Result<(), RequestError> {
        let (pending, reply) = Pending::new();
        self.event(at, Event::Read(Read { deadline: self.in_time(at, TIMEOUT), reply }));
        pending.wait(self)
    }

    /// Has this node lead, in a calm cluster.
    pub fn make_leader(&mut self, machine: Machine) {
        let bound = self.now() + 4 * TIMEOUT;
        while self.newest_leader() != Some(machine) {
            assert!(self.now() < bound, "[liveness] {machine} cannot lead: {:?}", self.statuses());
            let (pending, reply) = Pending::new();
            let (to, deadline) = (Some(machine), self.in_time(machine, TIMEOUT));
            self.event(machine, Event::Transfer(Transfer { to, deadline, reply }));
            drop(pending.wait(self));
            self.rest(Duration::from_millis(10));
        }
    }

    /// What `paxos status` shows at a node; none if it does not run.
    pub fn status_at(&self, machine: Machine) -> Option<NodeStatus> {
        let node = self.nodes.get(&machine)?;
        let (cluster, name) = ("sim".to_owned(), machine.to_string());
        let identity = Identity { cluster, cluster_id: None, node: name, id: node.id };
        Some(node.driver.as_ref()?.node_status(&identity))
    }

    /// Whether the leader's status, or the node's own, says that it is behind.
    pub fn is_reported_as_lagging(&self, machine: Machine) -> bool {
        let says = |at: Machine, words: &str| {
            self.status_at(at).is_some_and(|status| status.why.contains(words))
        };
        let of_peer = format!("node{} is lagging", machine.0);
        self.newest_leader().is_some_and(|leader| says(leader, &of_peer))
            || says(machine, "this node is lagging")
    }
}

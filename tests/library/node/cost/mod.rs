//! Tests of the limits on the work and memory that requests can cost a node, and their fixture.
//!
//! The node is the only acceptor of its cluster, so it chooses entries on its own. The test runs
//! the node's background tasks itself. Work is counted in the units of `store::cost`, and not in
//! time.

mod leases;
mod memory;
mod random_requests;
mod reads;
mod tenants;
mod work;

use crate::driver_fixture::{
    Pending, TestDriver, all_roles, driver_parts, genesis, is_raised, new_disk,
};
use crate::fakes::{FakePeers, FakeWorld};
use paxos_ssh_core::paxos::ballot::{NodeId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Genesis, Roles};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::{Outcome, Refusal};
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::{Attach, Compare, Op, Relation, Target, Txn};
use paxos_ssh_server::config::StoreLimit;
use paxos_ssh_server::disk::Log;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::log::memory::MemoryDisk;
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::{Asked, CallResult, Event};
use paxos_ssh_server::node::state::world::TICK;
use std::time::Duration;
use support::old_log::chosen_records;

const ME: NodeId = NodeId(1);

/// A learner that stores data but does not vote.
const PEER: NodeId = NodeId(2);

/// Far longer than an election or a write takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How many operations or comparisons these tests put in one level of a transaction.
const TXN_WIDTH: usize = 42;

type PendingRequest = Pending<CallResult>;

struct Node {
    driver: TestDriver,
    disk: MemoryDisk,
    world: FakeWorld,
    peers: FakePeers,
    /// Whether background tasks run. While this is false, they stay queued.
    runs_tasks: bool,
    /// The most work done in one event loop iteration.
    peak_work: u64,
    /// The most memory used by the store and its history together.
    peak_memory: u64,
}

impl Node {
    /// Starts a leader, and waits until it serves requests.
    fn start() -> Node {
        Node::start_after(Vec::new())
    }

    /// Like `start`, on a log in which an earlier release has chosen these operations.
    fn start_after(operations: Vec<Operation>) -> Node {
        let roles =
            |id| if id == ME { all_roles(id) } else { Roles { learner: true, ..Roles::default() } };
        let genesis = Genesis { window: 4096, ..genesis(&[ME, PEER], roles) };
        let disk = new_disk(genesis, Some(VoterGeneration(ME.0)));
        disk.open().unwrap().0.append(chosen_records(operations));
        disk.sync();
        let (world, peers) = (FakeWorld::holding_tasks(), FakePeers::default());
        let driver = Driver::new(driver_parts(ME, &disk, &world, &peers)).unwrap();
        let mut node =
            Node { driver, disk, world, peers, runs_tasks: true, peak_work: 0, peak_memory: 0 };
        node.advance_until(|node| is_raised(&node.driver));
        node
    }

    fn set_store_limit(&mut self, bytes: u64) {
        self.driver.step(Event::StoreLimit(StoreLimit { bytes, is_default: false }));
        self.advance(Duration::from_millis(300));
    }

    fn store(&self) -> &Store<MemoryEngine> {
        self.driver.store().unwrap()
    }

    fn key_count(&self) -> u64 {
        self.store().view().count()
    }

    /// Runs one event loop iteration, and updates the peaks of work and memory.
    fn handle(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
        self.peak_work = self.peak_work.max(self.driver.turn_work());
        self.peak_memory =
            self.peak_memory.max(self.store().memory() + self.store().history_memory());
    }

    fn queued_tasks(&self) -> usize {
        self.world.task_count()
    }

    /// Advances one tick, syncs the disk, and runs the background tasks unless they are paused.
    fn tick(&mut self) {
        self.world.advance(TICK);
        self.handle(Event::Tick);
        let durable = self.disk.sync();
        self.handle(Event::Persisted(durable, Duration::ZERO));
        while let Some(task) = self.runs_tasks.then(|| self.world.take_task()).flatten() {
            task();
            self.handle(Event::Resume);
        }
    }

    #[track_caller]
    fn advance_until(&mut self, done: impl Fn(&Node) -> bool) {
        let end = self.driver.now() + 2 * WAIT_TIMEOUT;
        while !done(self) {
            assert!(self.driver.now() < end, "the condition did not hold in time");
            self.tick();
        }
    }

    fn advance(&mut self, time: Duration) {
        let end = self.driver.now() + time;
        self.advance_until(|node| node.driver.now() >= end);
    }

    /// Submits a request without finishing the current event loop iteration. The store uses the
    /// request ID `id` to recognize retries.
    fn begin_with(
        &mut self,
        caller: &Caller,
        request: Request,
        id: Option<&str>,
        timeout: Duration,
    ) -> PendingRequest {
        let (pending, reply) = Pending::new();
        self.driver.step(Event::Request(Asked {
            caller: caller.clone(),
            request,
            request_id: id.map(str::to_owned),
            sent_after: None,
            deadline: self.driver.now() + timeout,
            reply,
        }));
        pending
    }

    fn begin(&mut self, caller: &Caller, request: Request) -> PendingRequest {
        self.begin_with(caller, request, None, WAIT_TIMEOUT)
    }

    #[track_caller]
    fn wait_for_all(&mut self, requests: &[PendingRequest]) {
        self.advance_until(|_| requests.iter().all(Pending::is_complete));
    }

    /// Waits for the store's response. Panics if the node did not pass the request to the store.
    #[track_caller]
    fn wait_for(&mut self, pending: &PendingRequest) -> Result<Response, Refusal> {
        self.advance_until(|_| pending.is_complete());
        match pending.take() {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(Outcome::Refused(refusal))) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn request(&mut self, caller: &Caller, request: Request) -> Result<Response, Refusal> {
        let pending = self.begin(caller, request);
        self.wait_for(&pending)
    }

    fn grant_lease(&mut self, caller: &Caller, ttl_seconds: u64) -> LeaseId {
        match self.request(caller, Request::grant(ttl_seconds)) {
            Ok(Response::Lease(lease)) => lease.id,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, caller: &Caller, key: &str, lease: Attach) -> Result<(), Refusal> {
        self.request(caller, Request::txn(Txn::of(vec![Op::put_with(key, "v", lease)]))).map(drop)
    }

    /// Writes `count` keys, named with the prefix and a six-digit number, in large transactions.
    fn put_many(&mut self, prefix: &str, count: usize, value: &[u8], lease: Attach) {
        let put = |index| Op::put_with(format!("{prefix}{index:06}"), value, lease);
        let per_txn = ((1 << 20) / (prefix.len() + value.len() + 64)).clamp(1, 2_048);
        for first in (0..count).step_by(per_txn) {
            let puts = (first..count.min(first + per_txn)).map(put).collect();
            self.request(&admin(), Request::txn(nested_txn(puts))).unwrap();
        }
    }
}

fn admin() -> Caller {
    Caller::new("admin", None)
}

/// Returns a user who may write under the prefix `NAME/`.
fn user(name: &str) -> Caller {
    Caller::new(name, Some(&[KeyRange::prefix(format!("{name}/"))]))
}

/// Builds a transaction from these operations, nesting them if there are too many for one level.
fn nested_txn(mut operations: Vec<Op>) -> Txn {
    while operations.len() > TXN_WIDTH {
        operations =
            operations.chunks(TXN_WIDTH).map(|chunk| Op::Txn(Txn::of(chunk.to_vec()))).collect();
    }
    Txn::of(operations)
}

/// Returns a comparison that is true for every key under the prefix.
fn all_keys_exist(prefix: &str) -> Compare {
    Compare {
        keys: KeyRange::prefix(prefix),
        relation: Relation::Greater,
        target: Target::Version(0),
    }
}

/// Builds a transaction that evaluates `compares` in nested transactions, and also puts `key`.
fn compare_and_put(compares: &[Compare], key: &str) -> Request {
    let inner = |chunk: &[Compare]| Op::Txn(Txn { compares: chunk.to_vec(), ..Txn::default() });
    let operations = compares.chunks(TXN_WIDTH).map(inner).chain([Op::put(key, "")]);
    Request::txn(nested_txn(operations.collect()))
}

/// Returns an operation that rewrites a key with its current value. The request is small, but the
/// store's history must keep a copy of the value.
fn rewrite(key: String) -> Op {
    Op::Put { key: key.into(), value: None, lease: Attach::None, previous: false }
}

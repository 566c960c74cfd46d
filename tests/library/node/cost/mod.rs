//! Tests the bounds on the work and memory that requests can cost a node. The node is the only
//! acceptor of its cluster, and the test itself runs the node's background tasks.

mod leases;
mod memory;
mod reads;
mod shapes;
mod slots;
mod tenants;

use crate::fakes::{FakePeers, FakeWorld, Task};
use bytes::Bytes;
use paxos_ssh::config::StoreLimit;
use paxos_ssh::config::TimeoutBounds;
use paxos_ssh::disk::Log;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::NoSnapshots;
use paxos_ssh::internal::node::{Asked, CallResult, Event, RequestError, Write, caller};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::node::driver::{Driver, Parts};
use paxos_ssh::node::state::caller::Caller;
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::store::Store;
use paxos_ssh::store::outcome::{Outcome, Refusal};
use paxos_ssh::store::range::{KeyRange, LeaseId};
use paxos_ssh::store::request::{Request, Response};
use paxos_ssh::store::txn::{Attach, Compare, Op, Relation, Target, Txn};
use paxos_ssh::telemetry::metrics::ConsensusMetrics;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ME: NodeId = NodeId(1);

/// A learner that stores data but does not vote.
const PEER: NodeId = NodeId(2);

/// Far longer than an election or a write takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A request that was handed to the node.
#[derive(Clone, Default)]
struct Pending(Arc<Mutex<Option<Result<CallResult, RequestError>>>>);

impl Pending {
    fn is_answered(&self) -> bool {
        self.0.lock().unwrap().is_some()
    }

    fn take(&self) -> Result<CallResult, RequestError> {
        self.0.lock().unwrap().take().expect("the request is answered")
    }
}

struct Node {
    driver: Driver<MemoryLog, FakePeers, FakeWorld>,
    disk: MemoryDisk,
    world: FakeWorld,
    peers: FakePeers,
    /// Whether background tasks run. While this is false, they stay queued.
    threads_run: bool,
    /// The peak work of one event loop iteration. `memory_max` is the peak size of store and
    /// history.
    turn_work_max: u64,
    memory_max: u64,
}

fn driver_over(
    disk: &MemoryDisk,
    world: &FakeWorld,
    peers: &FakePeers,
) -> Driver<MemoryLog, FakePeers, FakeWorld> {
    let (log, recovered) = disk.open().unwrap();
    let parts = Parts {
        id: ME,
        cluster: "test".to_owned(),
        log,
        recovered,
        peers: peers.clone(),
        world: world.clone(),
        bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(1) },
        metrics: ConsensusMetrics::default(),
        judge: Box::new(|_, _| None),
        snapshots: Box::new(NoSnapshots),
        loaded: None,
        snapshot_after: u64::MAX,
    };
    Driver::new(parts).unwrap()
}

impl Node {
    /// The leader of a cluster at this version.
    fn at(version: u16) -> Node {
        let member = |id: NodeId| {
            let proposer = (id == ME).then(|| ProposerId::new(1).unwrap());
            let roles =
                Roles { proposer, acceptor: proposer.map(|_| VoterGeneration(1)), learner: true };
            (id, Member { name: format!("n{}", id.0), address: String::new(), roles })
        };
        let (members, quorums) =
            ([ME, PEER].map(member).into(), QuorumSystem::majority(1).unwrap());
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        let genesis = Genesis { cluster: ClusterId(1), configuration, window: 4096 };
        let (disk, world, peers) =
            (MemoryDisk::new(), FakeWorld::holding_tasks(), FakePeers::default());
        let generation = Some(VoterGeneration(1));
        disk.open().unwrap().0.append(vec![Record::Genesis { genesis, generation }]);
        disk.sync();
        let driver = driver_over(&disk, &world, &peers);
        let mut node =
            Node { driver, disk, world, peers, threads_run: true, turn_work_max: 0, memory_max: 0 };
        (2..=version).for_each(|to| node.raise(to));
        node
    }

    fn raise(&mut self, to: u16) {
        self.driver.step(Event::Write(Write {
            caller: caller("operator"),
            operation: Operation::RaiseVersion { to },
            request_id: None,
            deadline: self.driver.now() + WAIT_TIMEOUT,
            reply: Box::new(drop),
        }));
        self.pass_until(|node| node.store().cluster_version() == to);
    }

    fn limit(&mut self, bytes: u64) {
        self.driver.step(Event::StoreLimit(StoreLimit { bytes, is_default: false }));
        self.pass(Duration::from_millis(300));
    }

    fn store(&self) -> &Store<MemoryEngine> {
        self.driver.store().unwrap()
    }

    fn keys(&self) -> u64 {
        self.store().view().count()
    }

    fn turn(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
        self.turn_work_max = self.turn_work_max.max(self.driver.turn_work());
        self.memory_max =
            self.memory_max.max(self.store().memory() + self.store().history_memory());
    }

    fn next_task(&self) -> Option<Task> {
        self.world.take_task()
    }

    fn tasks(&self) -> usize {
        self.world.task_count()
    }

    /// Advances one tick and syncs the disk.
    fn tick(&mut self) {
        self.world.advance(TICK);
        self.turn(Event::Tick);
        let durable = self.disk.sync();
        self.turn(Event::Persisted(durable, Duration::ZERO));
        while let Some(task) = self.threads_run.then(|| self.next_task()).flatten() {
            task();
            self.turn(Event::Resume);
        }
    }

    #[track_caller]
    fn pass_until(&mut self, done: impl Fn(&Node) -> bool) {
        let end = self.driver.now() + 2 * WAIT_TIMEOUT;
        while !done(self) {
            assert!(self.driver.now() < end, "it does not happen");
            self.tick();
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.driver.now() + time;
        self.pass_until(|node| node.driver.now() >= end);
    }

    /// Submits a request without finishing the current event loop iteration.
    fn hand_in(
        &mut self,
        caller: &Caller,
        request: Request,
        id: Option<&str>,
        timeout: Duration,
    ) -> Pending {
        let pending = Pending::default();
        let answer = pending.clone();
        self.driver.step(Event::Request(Asked {
            caller: caller.clone(),
            request,
            request_id: id.map(str::to_owned),
            deadline: self.driver.now() + timeout,
            reply: Box::new(move |answered| *answer.0.lock().unwrap() = Some(answered)),
        }));
        pending
    }

    fn begin(&mut self, caller: &Caller, request: Request) -> Pending {
        self.hand_in(caller, request, None, WAIT_TIMEOUT)
    }

    #[track_caller]
    fn wait_for(&mut self, pending: &Pending) -> Result<Response, Refusal> {
        self.pass_until(|_| pending.is_answered());
        match pending.take() {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(Outcome::Refused(refusal))) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn ask(&mut self, caller: &Caller, request: Request) -> Result<Response, Refusal> {
        let pending = self.begin(caller, request);
        self.wait_for(&pending)
    }

    fn grant(&mut self, caller: &Caller, ttl_seconds: u64) -> LeaseId {
        match self.ask(caller, Request::grant(ttl_seconds)) {
            Ok(Response::Lease(lease)) => lease.id,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, caller: &Caller, key: &str, lease: Attach) -> Result<(), Refusal> {
        self.ask(caller, Request::txn(Txn::of(vec![Op::put_with(key, "v", lease)]))).map(drop)
    }

    /// Writes `count` keys under a prefix.
    fn fill(&mut self, prefix: &str, count: usize, value: &[u8], lease: Attach) {
        let put = |at| Op::put_with(format!("{prefix}{at:06}"), value, lease);
        let each = ((1 << 20) / (prefix.len() + value.len() + 64)).clamp(1, 2_048);
        for first in (0..count).step_by(each) {
            let puts = (first..count.min(first + each)).map(put).collect();
            self.ask(&admin(), Request::txn(nested(puts))).unwrap();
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
fn nested(mut operations: Vec<Op>) -> Txn {
    const WIDTH: usize = 42;
    while operations.len() > WIDTH {
        operations = operations.chunks(WIDTH).map(|some| Op::Txn(Txn::of(some.to_vec()))).collect();
    }
    Txn::of(operations)
}

/// Returns a comparison that is true for every key under the prefix.
fn all_exist(prefix: &str) -> Compare {
    Compare {
        keys: KeyRange::prefix(prefix),
        relation: Relation::Greater,
        target: Target::Version(0),
    }
}

/// Builds a transaction that evaluates `compares` in nested transactions, and puts `key`.
fn comparing(compares: &[Compare], key: &str) -> Request {
    let inner = |some: &[Compare]| Op::Txn(Txn { compares: some.to_vec(), ..Txn::default() });
    let operations = compares.chunks(42).map(inner).chain([Op::put(key, "")]);
    Request::txn(nested(operations.collect()))
}

/// Puts a key again with the value that it has.
fn keep(key: String) -> Op {
    Op::Put { key: key.into(), value: None, lease: Attach::None, previous: false }
}

//! A node that is alone in its cluster, over a data directory that an earlier program wrote.

use crate::fakes::{FakePeers, FakeWorld};
use paxos_ssh_core::paxos::ballot::{ClusterTime, NodeId};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::config::TimeoutBounds;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, open_stepped};
use paxos_ssh_server::disk::snapshots::thread;
use paxos_ssh_server::disk::{LogEvent, LogOwner, watched};
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::driver::{Driver, Parts};
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::{Asked, CallResult, Event, Reply, RequestError, Write};
use paxos_ssh_server::node::state::world::TICK;
use paxos_ssh_server::telemetry::metrics::{ConsensusMetrics, LogMetrics};
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::disk::SMALL;
pub(crate) use support::samples::{with_pattern, without_pattern};

/// The directories of a node's log and of its snapshots.
pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "store";

/// Ticks until something that works has happened: ten seconds.
const TICKS_MAX: u32 = 1_000;

/// `node1` of a cluster, in which it votes alone.
pub(crate) struct StoredNode {
    pub(crate) driver: Driver<DiskLog, FakePeers, FakeWorld>,
    writer: Writer,
    clock: FakeWorld,
}

impl StoredNode {
    /// Starts over what the directory holds: `log/`, and perhaps `store/`.
    pub(crate) fn start(directory: &Path, cluster: &str) -> StoredNode {
        StoredNode::start_as(directory, cluster, NodeId(1))
    }

    /// Like `start`, for any member of a larger cluster. Without its peers, it cannot write.
    pub(crate) fn start_as(directory: &Path, cluster: &str, id: NodeId) -> StoredNode {
        let owner = LogOwner { cluster_name: cluster.to_owned(), node: id };
        let (beat, kernel) = (Watchdog::default().watch(watched()), Arc::new(Kernel));
        let (log, metrics) = (directory.join(LOG), LogMetrics::default());
        let opened = open_stepped(&log, owner, SMALL, kernel.clone(), metrics, beat);
        let (log, writer, recovered) = opened.expect("the log is in order");
        let cluster_id = recovered.genesis.as_ref().expect("every log has a genesis").cluster;
        let store = directory.join(SNAPSHOTS);
        fs::create_dir_all(&store).unwrap();
        let keeps_store = recovered.members().is_some_and(|members| members.keeps_store(id));
        let opened = thread::open_stepped(&store, cluster_id, keeps_store, kernel);
        let (snapshots, _worker) = opened.expect("the snapshots can be read");
        let loaded = snapshots.load_newest(recovered.chosen).expect("the snapshot is in order");
        let clock = FakeWorld::default();
        let parts = Parts {
            id,
            cluster: cluster.to_owned(),
            log,
            recovered,
            peers: FakePeers::default(),
            world: clock.clone(),
            bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(2) },
            metrics: ConsensusMetrics::default(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(snapshots),
            loaded,
            snapshot_after: u64::MAX,
        };
        let driver = Driver::new(parts).expect("the store can be rebuilt");
        StoredNode { driver, writer, clock }
    }

    /// Draws other numbers from now on, so that its session is not that of an earlier life.
    pub(crate) fn with_new_session(self) -> StoredNode {
        self.clock.skip_random(1 << 48);
        self
    }

    /// Time passes, and the disk does what it was asked to.
    pub(crate) fn tick(&mut self) {
        self.clock.advance(TICK);
        self.driver.step(Event::Tick);
        self.driver.finish();
        loop {
            let step = self.writer.step().expect("the disk is in order");
            if step == Step::Idle {
                return;
            }
            let mut events = Vec::new();
            self.writer.report(step, Duration::ZERO, &mut |event| events.push(event));
            for event in events {
                if let LogEvent::Durable { position, took } = event {
                    self.driver.step(Event::Persisted(position, took));
                    self.driver.finish();
                }
            }
        }
    }

    /// The principal `operator` writes.
    pub(crate) fn write(&mut self, request_id: Option<&str>, operation: Operation) -> Outcome {
        let (answer, reply) = mailbox();
        self.driver.step(Event::Write(Write {
            caller: caller("operator"),
            operation,
            request_id: request_id.map(str::to_owned),
            sent_after: None,
            deadline: self.driver.now() + TICK * TICKS_MAX,
            reply,
        }));
        self.wait_for(&answer)
    }

    /// The same principal sends a write whose first copy was sent after `sent_after`.
    pub(crate) fn write_dated(
        &mut self,
        request_id: &str,
        sent_after: ClusterTime,
        operation: Operation,
    ) -> Result<Outcome, RequestError> {
        let (answer, reply) = mailbox();
        self.driver.step(Event::Write(Write {
            caller: caller("operator"),
            operation,
            request_id: Some(request_id.to_owned()),
            sent_after: Some(sent_after),
            deadline: self.driver.now() + TICK * TICKS_MAX,
            reply,
        }));
        self.wait_for_result(&answer)
    }

    /// The same principal makes a request that succeeds.
    pub(crate) fn ask(&mut self, request: Request) -> Response {
        self.ask_as(&Caller::new("operator", None), request, None).expect("the store accepts it")
    }

    pub(crate) fn ask_as(
        &mut self,
        caller: &Caller,
        request: Request,
        id: Option<&str>,
    ) -> CallResult {
        let ((answer, reply), deadline) = (mailbox(), self.driver.now() + TICK * TICKS_MAX);
        self.driver.step(Event::Request(Asked {
            caller: caller.clone(),
            request,
            request_id: id.map(str::to_owned),
            sent_after: None,
            deadline,
            reply,
        }));
        self.wait_for(&answer)
    }

    fn wait_for<T>(&mut self, answer: &Mailbox<T>) -> T {
        self.wait_for_result(answer).expect("a node that is alone can write")
    }

    fn wait_for_result<T>(&mut self, answer: &Mailbox<T>) -> Result<T, RequestError> {
        for _ in 0..2 * TICKS_MAX {
            if let Some(outcome) = answer.lock().unwrap().take() {
                return outcome;
            }
            self.tick();
        }
        panic!("the write has no answer");
    }
}

type Mailbox<T> = Arc<Mutex<Option<Result<T, RequestError>>>>;

fn mailbox<T: Send + 'static>() -> (Mailbox<T>, Reply<T>) {
    let answer = Mailbox::default();
    let kept = Arc::clone(&answer);
    (answer, Box::new(move |outcome| *kept.lock().unwrap() = Some(outcome)))
}

pub(crate) fn put(key: &'static str, value: &'static str) -> Operation {
    Operation::put(key.into(), value.into(), Condition::Always)
}

pub(crate) fn delete(key: &'static str) -> Operation {
    Operation::delete(key.into(), Condition::Always)
}

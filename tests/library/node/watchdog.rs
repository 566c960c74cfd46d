//! Tests the watchdog, which detects threads that are stalled.
//!
//! The first test runs a complete node without a network. Its status must report a stall even when
//! the node's main thread is the one that hangs, and must then report the recovery.

use crate::fakes::FakePeers;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_server::api::node::Backend;
use paxos_ssh_server::api::server::Api;
use paxos_ssh_server::config::TimeoutBounds;
use paxos_ssh_server::disk::files::Handle;
use paxos_ssh_server::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh_server::disk::log::open_with;
use paxos_ssh_server::disk::snapshots::NoSnapshots;
use paxos_ssh_server::disk::{Log, LogError};
use paxos_ssh_server::network::server::session::{ExecRequest, ExecSession, OutputEvent};
use paxos_ssh_server::node::driver::{Driver, Parts};
use paxos_ssh_server::node::observe::report::Identity;
use paxos_ssh_server::node::runtime::clock::SystemWorld;
use paxos_ssh_server::node::runtime::event_loop::Runner;
use paxos_ssh_server::node::runtime::handle::NodeHandle;
use paxos_ssh_server::node::runtime::inbox::Inbox;
use paxos_ssh_server::node::runtime::runner;
use paxos_ssh_server::node::state::events::{Event, RequestError};
use paxos_ssh_server::telemetry::metrics::{LogMetrics, Metrics};
use paxos_ssh_server::telemetry::watchdog::{Watchdog, Watched, Watcher, Work};
use serde_json::Value;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use support::disk::{Barrier, Faults, SMALL, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};

/// A stall threshold shorter than in production, to keep the tests fast.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);

/// A log whose sync does not return while the barrier is closed, which a log must never do.
struct HangingLog {
    log: MemoryLog,
    disk: MemoryDisk,
    inbox: Arc<Inbox>,
    barrier: Arc<Barrier>,
}

impl Log for HangingLog {
    fn append(&mut self, records: Vec<Record<Bytes>>) {
        self.log.append(records);
    }

    fn sync(&mut self) {
        self.barrier.pass();
        self.inbox.push_news(Event::Persisted(self.disk.sync(), Duration::ZERO));
    }

    fn is_full(&self) -> bool {
        self.log.is_full()
    }

    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError> {
        self.log.read(first, last, bytes_max)
    }
}

/// The only member of a cluster, running on its own threads.
struct Node {
    barrier: Arc<Barrier>,
    inbox: Arc<Inbox>,
    handle: NodeHandle,
    api: Api<NodeHandle>,
    thread: Option<JoinHandle<()>>,
    _watcher: Watcher,
}

impl Node {
    fn start() -> Node {
        let (inbox, barrier) = (Arc::new(Inbox::default()), Arc::new(Barrier::default()));
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        log.append(vec![genesis()]);
        disk.sync();
        let (log, recovered) = disk.open().unwrap();
        let log =
            HangingLog { log, disk, inbox: Arc::clone(&inbox), barrier: Arc::clone(&barrier) };
        let metrics = Arc::new(Metrics::new("test", "node1"));
        let watchdog = Watchdog::new(metrics.loops.clone());
        let world = SystemWorld::start();
        let bounds =
            TimeoutBounds { min: Duration::from_millis(50), max: Duration::from_millis(200) };
        let parts = Parts {
            id: NodeId(1),
            cluster: "test".into(),
            log,
            recovered,
            peers: FakePeers::default(),
            world,
            bounds,
            metrics: metrics.consensus.clone(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(NoSnapshots),
            loaded: None,
            snapshot_after: u64::MAX,
        };
        let driver = Driver::new(parts).unwrap();
        let identity = Identity {
            cluster: "test".into(),
            cluster_id: None,
            node: "node1".into(),
            id: NodeId(1),
        };
        let status = Arc::new(arc_swap::ArcSwap::from_pointee(driver.node_status(&identity)));
        let handle = NodeHandle::for_node(
            Arc::clone(&inbox),
            driver.views(),
            Arc::clone(&status) as _,
            Arc::clone(&metrics),
            watchdog.clone(),
            world.started(),
        );
        let api = Api::new(handle.clone(), Arc::clone(&metrics), PathBuf::from("/nonexistent"));
        let beat = watchdog.watch(Watched { limit: STALL_THRESHOLD, ..runner::watched() });

        let runner = Runner { driver, inbox: Arc::clone(&inbox), identity, status, metrics, beat };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let thread = Some(std::thread::spawn(move || drop(runtime.block_on(runner.run()))));
        let watcher = watchdog.start().unwrap();
        Node { barrier, inbox, handle, api, thread, _watcher: watcher }
    }

    /// Runs a `paxos` command as an SSH session would. Returns its exit code and standard output.
    async fn run(&self, command: &str) -> (u32, String) {
        let request = ExecRequest::Exec(command.as_bytes().to_vec());
        let client_address = SocketAddr::from(([127, 0, 0, 1], 1));
        let (session, mut client) =
            ExecSession::detached(Principal::Local, client_address, request);
        let api = self.api.clone();
        tokio::spawn(async move { api.serve(session).await });
        let mut stdout = Vec::new();
        let read_output = async {
            loop {
                match client.next().await.expect("a session should end with an exit status") {
                    OutputEvent::Stdout(bytes) => stdout.extend_from_slice(&bytes),
                    OutputEvent::Stderr(_) => {}
                    OutputEvent::Exit(code) => return code,
                }
            }
        };
        let code =
            tokio::time::timeout(WAIT_TIMEOUT, read_output).await.expect("the session hangs");
        (code, String::from_utf8(stdout).unwrap())
    }

    /// Polls `paxos status` until `condition` holds. Returns the exit code and the status.
    async fn wait_for_status(
        &self,
        what: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> (u32, Value) {
        let started = Instant::now();
        loop {
            let (code, text) = self.run("paxos status -o json").await;
            let status: Value = serde_json::from_str(&text).unwrap();
            if condition(&status) {
                return (code, status);
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "expected that {what}, got {status}");
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.barrier.close(false);
        self.inbox.close();
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

fn put() -> Operation {
    let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
    Operation::put(key, value, Condition::Always)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_main_thread_is_reported_until_it_recovers() {
    let node = Node::start();
    let serves = |status: &Value| status["state"] == "leader" && status["cluster_version"] == 8;
    let (code, healthy) = node.wait_for_status("the node leads and serves", serves).await;
    assert_eq!(
        (code, &healthy["stalled"], &healthy["health"]),
        (0, &Value::Array(vec![]), &"healthy".into())
    );

    // The next write blocks the node's main thread.
    node.barrier.close(true);
    let (handle, deadline) = (node.handle.clone(), Instant::now() + WAIT_TIMEOUT);
    let writing =
        tokio::spawn(async move { Backend::replicate(&handle, "local", put(), deadline).await });
    let is_stalled = |status: &Value| status["stalled"][0]["loop"] == "node";
    let (code, stalled) = node.wait_for_status("the stall is reported", is_stalled).await;
    assert_eq!((code, &stalled["health"]), (2, &"degraded".into()));
    assert!(
        stalled["why"].as_str().unwrap().contains("the loop node has been blocked for"),
        "{stalled}"
    );
    assert!(stalled["next"].as_str().unwrap().contains("check the disk"), "{stalled}");
    assert!(
        stalled["stalled"][0]["for_seconds"].as_f64().unwrap() >= STALL_THRESHOLD.as_secs_f64(),
        "{stalled}"
    );
    assert!(
        stalled["age_seconds"].as_f64().unwrap() >= STALL_THRESHOLD.as_secs_f64() / 2.0,
        "{stalled}"
    );
    assert_eq!(node.run("paxos health").await, (0, "degraded\n".to_owned()));
    let (code, health) = node.run("paxos health -o json").await;
    let health: Value = serde_json::from_str(&health).expect("the output should be JSON");
    assert_eq!((code, &health["stalled"][0]["loop"]), (0, &"node".into()));
    assert!(
        health["why"].as_str().unwrap().contains("the loop node has been blocked for"),
        "{health}"
    );
    let (_, metrics) = node.run("paxos metrics").await;
    for line in ["paxos_loop_stalled 1", "paxos_loop_stalls_total{loop=\"node\"} 1"] {
        assert!(metrics.lines().any(|actual| actual == line), "{line} is missing in\n{metrics}");
    }
    // A leader's shutdown waits for this transfer, so the transfer must time out.
    let transfer = Backend::transfer(&node.handle, None, Instant::now());
    let transferred =
        tokio::time::timeout(WAIT_TIMEOUT, transfer).await.expect("the transfer hangs");
    assert!(matches!(transferred, Err(RequestError::UnknownOutcome(_))), "{transferred:?}");

    node.barrier.close(false);
    writing.await.unwrap().expect("the blocked write should succeed");
    // The stall ends at once, and the status is renewed at the next tick.
    let has_recovered = |status: &Value| {
        status["stalled"] == Value::Array(vec![])
            && status["age_seconds"].as_f64() < stalled["age_seconds"].as_f64()
    };
    let (code, recovered) = node.wait_for_status("the stall has ended", has_recovered).await;
    assert_eq!((code, &recovered["health"], &recovered["why"]), (0, &"healthy".into(), &"".into()));
}

/// A disk whose syncs do not return while the barrier is closed.
struct HangingDisk(Arc<Barrier>);

impl Faults for HangingDisk {
    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        self.0.pass();
        file.sync()
    }
}

#[test]
fn a_hung_disk_sync_is_reported_until_it_returns() {
    let watchdog = Watchdog::default();
    let _watcher = watchdog.start().unwrap();
    let wait_until = |what: &str, condition: &dyn Fn() -> bool| {
        let started = Instant::now();
        while !condition() {
            assert!(
                started.elapsed() < WAIT_TIMEOUT,
                "expected that {what}, got {:?}",
                watchdog.stalls()
            );
            std::thread::yield_now();
        }
    };
    let directory = tempfile::tempdir().unwrap();
    let barrier = Arc::new(Barrier::default());
    let files = faulty(Arc::new(HangingDisk(Arc::clone(&barrier))));
    // The threshold is above one second, because an idle log writer wakes up only once a second.
    let beat = beat_of(&watchdog, Duration::from_millis(1_500));
    let metrics = LogMetrics::default();
    let (mut log, _) =
        open_with(directory.path(), owner(), SMALL, files, metrics, beat, |_| {}).unwrap();
    barrier.close(true);
    log.append(vec![genesis()]);
    log.sync();
    wait_until("the stall is reported", &|| !watchdog.stalls().is_empty());
    let stall = watchdog.stalls().remove(0);
    assert_eq!((stall.name.as_str(), stall.work), ("log-writer", Work::Syncing));
    barrier.close(false);
    wait_until("the stall ends", &|| watchdog.stalls().is_empty());
}

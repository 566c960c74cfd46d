//! Tests of snapshots, and their fixture: one node of a cluster of four, with fake snapshot
//! storage.
//!
//! The test plays the node's peers. A [`ClusterLog`] holds the entries that the cluster has chosen,
//! from which the node catches up or gets a snapshot.

mod installing;
mod rebuild;
mod set_aside;
mod taking;
mod transfer;
mod views;

use crate::driver_fixture::{
    Pending, TestDriver, all_roles, driver_parts, genesis, identity, new_disk, voter_response,
    write_event,
};
use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::{
    Ballot, ClusterTime, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Configurations, Genesis, Roles};
use paxos_ssh_core::paxos::message::{DiskHealth, Entry, Message, Payload, Statement};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::log::memory::MemoryDisk;
use paxos_ssh_server::disk::snapshots::set_aside::SetAsideRequest;
use paxos_ssh_server::disk::snapshots::{
    Loaded, PieceWanted, Snapshot, SnapshotEvent, SnapshotHead, SnapshotPiece, Snapshots,
};
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::internal::node::encode_command;
use paxos_ssh_server::node::driver::{Driver, Parts, RebuildError};
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::{TICK, World};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ME: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);
const PEER: NodeId = NodeId(3);
/// A node that votes but stores no data.
const WITNESS: NodeId = NodeId(4);

/// The digest (a hash of the data) of every snapshot that [`ClusterLog`] produces.
const DIGEST: u64 = 5;

/// A time in the log by which all sessions have expired, because they last ten minutes.
const AFTER_SESSION_EXPIRY: ClusterTime = ClusterTime(11 * 60 * 1_000_000_000);

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The bytes of log entries between snapshots in these tests.
const SNAPSHOT_AFTER: u64 = 4096;

/// The node's requests to its snapshot storage, which the test may complete or ignore.
#[derive(Default)]
struct StorageRequests {
    /// The snapshots to write.
    taken: Vec<Snapshot>,
    /// The chunks to read for peers.
    wanted: Vec<PieceWanted>,
    /// The chunks from peers to write.
    received: Vec<SnapshotPiece>,
    /// The slots before which snapshots may be deleted.
    kept_from: Vec<Slot>,
    /// Whether the node has removed the log and store that it had set aside before it started.
    is_copy_removed: bool,
    /// How often the node has set its log and store aside.
    copies: usize,
}

/// Snapshot storage that only records the node's requests.
#[derive(Clone, Default)]
struct FakeStorage(Arc<Mutex<StorageRequests>>);

impl Snapshots for FakeStorage {
    fn take(&mut self, snapshot: Snapshot) {
        self.0.lock().unwrap().taken.push(snapshot);
    }

    fn read_for_peer(&mut self, wanted: PieceWanted) {
        self.0.lock().unwrap().wanted.push(wanted);
    }

    fn receive(&mut self, chunk: SnapshotPiece) {
        self.0.lock().unwrap().received.push(chunk);
    }

    fn keep_from(&mut self, slot: Slot) {
        self.0.lock().unwrap().kept_from.push(slot);
    }

    /// Records the request. A copy needs no event, because there are no files.
    fn set_aside(&mut self, request: SetAsideRequest) -> bool {
        let mut requests = self.0.lock().unwrap();
        match request {
            SetAsideRequest::Write(..) => requests.copies += 1,
            SetAsideRequest::Remove => requests.is_copy_removed = true,
        }
        false
    }

    fn set_aside_at(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }
}

fn initial_members() -> Genesis {
    let roles = |id| match id {
        WITNESS => Roles { proposer: None, learner: false, ..all_roles(id) },
        _ => all_roles(id),
    };
    genesis(&[ME, LEADER, PEER, WITNESS], roles)
}

/// The entries that the simulated cluster has chosen. The node learns them only when told to.
#[derive(Default)]
struct ClusterLog {
    entries: Vec<Arc<Entry<Bytes>>>,
    /// The session of the test's own client, or 0 before it is opened.
    session: u64,
    sequence: u64,
    /// The timestamp of new entries.
    time: ClusterTime,
}

impl ClusterLog {
    fn last_slot(&self) -> Slot {
        Slot(self.entries.len() as u64)
    }

    fn push(&mut self, payload: Payload<Bytes>) {
        self.entries.push(Arc::new(Entry { stamp: self.time, payload }));
    }

    fn append_command(&mut self, command: &Command) {
        self.push(Payload::Command(encode_command(command)));
    }

    /// Appends an operation from the test's own client.
    fn append_operation(&mut self, operation: Operation) {
        let command = |session, sequence, operation| Command {
            session: SessionId(session),
            sequence,
            acknowledged_below: sequence,
            principal: "operator".to_owned(),
            requester: None,
            request_id: None,
            operation,
        };
        if self.session == 0 {
            self.append_command(&command(0, 0, Operation::OpenSession { nonce: 7 }));
            self.session = self.last_slot().0;
        }
        self.sequence += 1;
        self.append_command(&command(self.session, self.sequence, operation));
    }

    fn append_puts(&mut self, count: usize) {
        for number in 0..count {
            self.append_operation(put(&format!("k{:03}", number % 100)));
        }
    }

    /// Raises the cluster version to 3, which enables snapshots.
    fn enable_snapshots(&mut self) {
        self.append_operation(Operation::RaiseVersion { to: 2 });
        self.append_operation(Operation::RaiseVersion { to: 3 });
    }

    /// Raises the cluster to the version at which nodes accept writes.
    fn enable_writes(&mut self) {
        (2..=SERVING_VERSION).for_each(|to| self.append_operation(Operation::RaiseVersion { to }));
    }

    /// Builds the store that results from the entries up to this slot.
    fn store(&self, up_to: Slot) -> Store<MemoryEngine> {
        let mut store = Store::new(MemoryEngine::new());
        for (slot, entry) in (1..=up_to.0).zip(&self.entries) {
            let command = match &entry.payload {
                Payload::Command(bytes) => decode_command(bytes).ok(),
                _ => None,
            };
            apply(&mut store, Slot(slot), entry.stamp, command);
        }
        store
    }

    /// Builds a snapshot of all entries up to this slot, as if loaded from disk.
    fn snapshot(&self, slot: Slot) -> Loaded {
        let store = self.store(slot);
        let configurations = Configurations::new(&initial_members()).after(slot);
        let head = SnapshotHead {
            cluster: initial_members().cluster,
            point: SnapshotPoint { slot, configurations },
            time: store.time(),
            cluster_version: store.cluster_version(),
            bundles: store.bundles(),
            counted: 0,
            entry_checksums: Bytes::new(),
        };
        Loaded { head, store: Some(store), digest: DIGEST }
    }
}

fn put(key: &str) -> Operation {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from_static(b"value"));
    Operation::put(key, value, Condition::Always)
}

/// Gives a snapshot the checksum of its last entry, so that a node that continues from it can be
/// compared. Any value will do, because the peers respond with the node's own digests.
fn with_checksum(mut loaded: Loaded) -> Loaded {
    loaded.head.entry_checksums = Bytes::from_static(b"last");
    loaded
}

struct Node {
    driver: TestDriver,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
    storage: FakeStorage,
}

/// Starts a node that accepts writes, and returns it with the entries that it has applied.
fn start_node() -> (Node, ClusterLog) {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.enable_writes();
    node.catch_up(&cluster_log);
    (node, cluster_log)
}

impl Node {
    /// Starts a node on an empty disk.
    fn start(id: NodeId) -> Node {
        let disk = new_disk(initial_members(), Some(VoterGeneration(id.0)));
        Node::restart(id, disk, None).unwrap()
    }

    /// Starts a node from the log on `disk` and, optionally, a snapshot.
    fn restart(id: NodeId, disk: MemoryDisk, loaded: Option<Loaded>) -> Result<Node, RebuildError> {
        let (clock, peers, storage) =
            (FakeWorld::default(), FakePeers::default(), FakeStorage::default());
        let parts = Parts {
            snapshots: Box::new(storage.clone()),
            loaded: loaded.map(with_checksum),
            snapshot_after: SNAPSHOT_AFTER,
            ..driver_parts(id, &disk, &clock, &peers)
        };
        let driver = Driver::new(parts)?;
        Ok(Node { driver, disk, clock, peers, storage })
    }

    fn handle(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
        for response in self.peers.take_comparisons() {
            self.handle(response);
        }
    }

    /// Makes all written records durable.
    fn sync(&mut self) {
        let durable = self.disk.sync();
        self.handle(Event::Persisted(durable, Duration::ZERO));
    }

    /// Advances the clock and delivers a heartbeat from the leader.
    fn advance(&mut self, time: Duration) {
        self.clock.advance(time);
        let number = ProposalNumber::from_raw(100 + LEADER.0);
        let ballot = Ballot { number, incarnation: Incarnation(5) };
        let (chosen, configuration) = (Slot(0), ConfigurationNumber(1));
        let heartbeat = Statement::Heartbeat { ballot, round: 1, chosen, configuration };
        self.handle(Event::Peer(LEADER, Message::Statement(heartbeat)));
        self.handle(Event::Tick);
    }

    /// Advances time while the peers vote for this node. Returns the node's proposals.
    fn run_as_leader(&mut self, time: Duration) -> Vec<Payload<Bytes>> {
        let (until, mut proposed) = (self.clock.now() + time, Vec::new());
        while self.clock.now() < until {
            self.clock.advance(TICK);
            self.handle(Event::Tick);
            self.sync();
            for (to, message) in self.take_sent() {
                let PeerMessage::Paxos(Message::Statement(statement)) = message else { continue };
                if let Statement::Accept { entries, .. } = &statement {
                    proposed.extend(entries.iter().map(|entry| entry.payload.clone()));
                }
                for peer in to {
                    if let Some(response) = follower_response(peer, &statement) {
                        self.handle(Event::Peer(peer, response));
                    }
                }
            }
        }
        proposed
    }

    /// Delivers `entries` from the leader, which has chosen all slots up to `chosen` and has
    /// truncated its log before `truncation_point`.
    fn receive_entries(
        &mut self,
        entries: &[Arc<Entry<Bytes>>],
        chosen: Slot,
        truncation_point: Slot,
    ) {
        let (first, entries) = (self.driver.applied().next(), entries.to_vec());
        let fetched = Statement::Fetched { first, entries, chosen, truncation_point, more: false };
        self.handle(Event::Peer(LEADER, Message::Statement(fetched)));
    }

    /// Delivers the entries that the node is missing, one slot at a time.
    fn catch_up(&mut self, cluster_log: &ClusterLog) {
        self.catch_up_in_batches(cluster_log, 1);
    }

    /// Delivers the entries that the node is missing, `batch_size` slots at a time.
    fn catch_up_in_batches(&mut self, cluster_log: &ClusterLog, batch_size: usize) {
        while self.driver.applied() < cluster_log.last_slot() {
            let from = usize::try_from(self.driver.applied().0).unwrap();
            let to = cluster_log.entries.len().min(from + batch_size);
            self.receive_entries(&cluster_log.entries[from..to], cluster_log.last_slot(), Slot(1));
            self.sync();
        }
    }

    /// Informs the node that its peers have truncated their logs up to this slot.
    fn fall_behind(&mut self, up_to: Slot) {
        self.receive_entries(&[], up_to, up_to.next());
    }

    fn install_snapshot(&mut self, loaded: Loaded) {
        let is_ahead = loaded.head.point.slot > self.driver.applied();
        let loaded = if is_ahead { with_checksum(loaded) } else { loaded };
        self.handle(Event::Snapshot(SnapshotEvent::Loaded(Box::new(loaded))));
    }

    fn begin_put(&mut self, key: &str) -> Pending<Outcome> {
        let (event, pending) = write_event(put(key), self.clock.now() + 30 * MINUTE);
        self.handle(event);
        pending
    }

    fn take_sent(&mut self) -> Vec<(Vec<NodeId>, PeerMessage)> {
        self.peers.take().into_iter().map(|sent| (sent.to, sent.message)).collect()
    }

    /// Returns the snapshot messages that the node has sent since the last check.
    fn take_snapshot_messages(&mut self) -> Vec<(Vec<NodeId>, SnapshotMessage)> {
        let messages = self.take_sent().into_iter().filter_map(|(to, message)| match message {
            PeerMessage::Snapshot(message) => Some((to, message)),
            _ => None,
        });
        messages.collect()
    }

    /// Opens a session for the node and starts writes of these keys. Returns the pending results
    /// and the commands, none of which has been executed yet.
    fn begin_puts_in_session<const N: usize>(
        &mut self,
        cluster_log: &mut ClusterLog,
        keys: [&str; N],
    ) -> ([Pending<Outcome>; N], [Command; N]) {
        self.advance(TICK);
        // The first write makes the node forward two commands: one opens the session.
        let first = self.begin_put("first");
        for _ in 0..2 {
            let commands = self.peers.take_forwarded();
            assert_eq!(commands.len(), 1, "{commands:?}");
            cluster_log.append_command(&commands[0]);
            self.catch_up(cluster_log);
        }
        assert!(first.is_written());
        let writes = keys.map(|key| self.begin_put(key));
        (writes, self.peers.take_forwarded().try_into().expect("each write should be forwarded"))
    }

    /// Returns the headers of the snapshots that the node has started to write.
    fn snapshots_taken(&self) -> Vec<SnapshotHead> {
        let requests = self.storage.0.lock().unwrap();
        requests.taken.iter().map(|snapshot| snapshot.head.clone()).collect()
    }

    /// Returns each slot before which the node has allowed snapshots to be deleted.
    fn kept_from(&self) -> Vec<Slot> {
        self.storage.0.lock().unwrap().kept_from.clone()
    }

    /// Reports to the node that the snapshot of this slot is on disk.
    fn finish_snapshot(&mut self, slot: Slot, digest: u64) {
        let (bytes, took) = (1000, SECOND);
        self.handle(Event::Snapshot(SnapshotEvent::Taken { slot, digest, bytes, took }));
    }

    fn first_log_slot(&self) -> Slot {
        self.driver.replica().unwrap().truncation_point()
    }

    fn status_reason(&self) -> String {
        self.driver.node_status(&identity(ME)).why
    }
}

/// Like [`voter_response`], but also acknowledges heartbeats.
fn follower_response(peer: NodeId, request: &Statement<Bytes>) -> Option<Message<Bytes>> {
    let Statement::Heartbeat { ballot, round, chosen, .. } = *request else {
        return voter_response(peer, request);
    };
    let (generation, promised, disk) = (Some(VoterGeneration(peer.0)), ballot, DiskHealth::Healthy);
    Some(
        Statement::HeartbeatAck { ballot, round, generation, promised, hears: None, disk, chosen }
            .into(),
    )
}

//! Building blocks for tests that feed events to a node's `Driver` by hand.
//!
//! The driver is the node's event loop. It runs the consensus core and the key-value store, but
//! does no I/O itself, so these tests give it an in-memory disk, a fake clock and a fake network.

use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{
    Ballot, ClusterId, ClusterTime, NodeId, ProposerId, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::message::{Message, Pledge, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_server::config::TimeoutBounds;
use paxos_ssh_server::disk::Log;
use paxos_ssh_server::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh_server::disk::snapshots::NoSnapshots;
use paxos_ssh_server::formats::peer::store_call::{StoreAnswer, TimeReport};
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::driver::{Driver, Parts};
use paxos_ssh_server::node::observe::report::Identity;
use paxos_ssh_server::node::state::events::{Event, RequestError, Write};
use paxos_ssh_server::telemetry::metrics::ConsensusMetrics;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) type TestDriver = Driver<MemoryLog, FakePeers, FakeWorld>;

/// Returns the roles of a node that is a proposer, an acceptor and a learner.
pub(crate) fn all_roles(id: NodeId) -> Roles {
    let proposer = Some(ProposerId::new(id.0).unwrap());
    Roles { proposer, acceptor: Some(VoterGeneration(id.0)), learner: true }
}

/// Builds a membership of the nodes `ids`, named `n1`, `n2` and so on, with majority quorums.
pub(crate) fn configuration(
    number: u64,
    ids: impl IntoIterator<Item = NodeId>,
    roles: impl Fn(NodeId) -> Roles,
) -> Configuration {
    let member = |id: NodeId| {
        (id, Member { name: format!("n{}", id.0), address: String::new(), roles: roles(id) })
    };
    let members: BTreeMap<_, _> = ids.into_iter().map(member).collect();
    let acceptors = members.values().filter(|member| member.roles.acceptor.is_some()).count();
    let quorums = QuorumSystem::majority(acceptors as u16).unwrap();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

/// Builds the genesis, which is the first record of every log and holds the initial membership.
pub(crate) fn genesis(ids: &[NodeId], roles: impl Fn(NodeId) -> Roles) -> Genesis {
    let configuration = configuration(1, ids.iter().copied(), roles);
    Genesis { cluster: ClusterId(1), configuration, window: 64 }
}

/// Creates a disk whose log holds only the genesis. The voter generation identifies this log.
pub(crate) fn new_disk(genesis: Genesis, generation: Option<VoterGeneration>) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let (mut log, _) = disk.open().unwrap();
    log.append(vec![Record::Genesis { genesis, generation }]);
    disk.sync();
    disk
}

/// Opens the log on `disk`, and returns the arguments of `Driver::new`. Snapshots are disabled.
pub(crate) fn driver_parts(
    id: NodeId,
    disk: &MemoryDisk,
    world: &FakeWorld,
    peers: &FakePeers,
) -> Parts<MemoryLog, FakePeers, FakeWorld> {
    let (log, recovered) = disk.open().unwrap();
    Parts {
        id,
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
    }
}

/// Handles an event, then syncs the disk four times, because each sync can cause further writes.
pub(crate) fn handle_and_sync(driver: &mut TestDriver, disk: &MemoryDisk, event: Event) {
    driver.step(event);
    driver.finish();
    for _ in 0..4 {
        driver.step(Event::Persisted(disk.sync(), Duration::ZERO));
        driver.finish();
    }
}

/// Returns whether the node's store is at the cluster version at which the node serves requests.
pub(crate) fn is_raised(driver: &TestDriver) -> bool {
    driver.store().is_some_and(|store| store.cluster_version() == SERVING_VERSION)
}

/// Returns the report with which a learner tells a node without a store that it may serve requests.
pub(crate) fn version_report(learner: NodeId) -> Event {
    let report = TimeReport { time: ClusterTime(0), cluster_version: SERVING_VERSION };
    Event::StoreResponse(learner, StoreAnswer::Time(report))
}

/// Returns the identity that `Driver::node_status` needs.
pub(crate) fn identity(id: NodeId) -> Identity {
    Identity { cluster: "test".to_owned(), cluster_id: None, node: format!("n{}", id.0), id }
}

/// Returns the event for a client's write, and a handle to its result.
pub(crate) fn write_event(operation: Operation, deadline: Duration) -> (Event, Pending<Outcome>) {
    let (pending, reply) = Pending::new();
    let write = Write {
        caller: caller("alice"),
        operation,
        request_id: None,
        sent_after: None,
        deadline,
        reply,
    };
    (Event::Write(write), pending)
}

/// Returns the response of a peer that supports every campaign and accepts every proposal.
pub(crate) fn voter_response(peer: NodeId, request: &Statement<Bytes>) -> Option<Message<Bytes>> {
    let generation = VoterGeneration(peer.0);
    Some(match *request {
        Statement::PreVoteRequest { round } => {
            let (generation, promised, chosen) = (Some(generation), Ballot::ZERO, Slot(0));
            Statement::PreVoteAnswer { round, generation, promised, hears: None, chosen }.into()
        }
        Statement::Prepare { ballot, .. } => {
            let (first_unchosen, votes) = (Slot(1), Vec::new());
            Pledge::Promise { ballot, generation, first_unchosen, votes, part: 0, parts: 1 }.into()
        }
        Statement::Accept { ballot, first, ref entries, .. } => {
            let last = Slot(first.0 + entries.len() as u64 - 1);
            Pledge::Accepted { ballot, generation, first, last }.into()
        }
        _ => return None,
    })
}

/// The callback through which the driver reports the result of a request.
type Reply<T> = Box<dyn FnOnce(Result<T, RequestError>) + Send>;

/// The result of a request that was submitted to a driver. It is empty until the driver responds.
pub(crate) struct Pending<T>(Arc<Mutex<Option<Result<T, RequestError>>>>);

impl<T: Send + 'static> Pending<T> {
    /// Returns an empty result, and the callback that fills it.
    pub(crate) fn new() -> (Pending<T>, Reply<T>) {
        let cell = Arc::new(Mutex::new(None));
        let pending = Pending(Arc::clone(&cell));
        (pending, Box::new(move |result| *cell.lock().unwrap() = Some(result)))
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.0.lock().unwrap().is_some()
    }

    /// Returns a copy of the result, if there is one.
    pub(crate) fn result(&self) -> Option<Result<T, RequestError>>
    where
        T: Clone,
    {
        self.0.lock().unwrap().clone()
    }

    pub(crate) fn try_take(&self) -> Option<Result<T, RequestError>> {
        self.0.lock().unwrap().take()
    }

    #[track_caller]
    pub(crate) fn take(&self) -> Result<T, RequestError> {
        self.try_take().expect("the request should be complete")
    }
}

impl Pending<Outcome> {
    pub(crate) fn is_written(&self) -> bool {
        matches!(self.result(), Some(Ok(Outcome::Written { .. })))
    }

    /// Whether the write failed with an error that says that it may have been applied.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        matches!(self.result(), Some(Err(RequestError::UnknownOutcome(_))))
    }
}

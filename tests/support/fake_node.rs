//! A fake node: an in-memory map behind the same trait as the real node. Tests can make it lose its
//! quorum, become overloaded, or block a write until they release it.

use bytes::Bytes;
use paxos_ssh_core::internal::read_result;
use paxos_ssh_core::paxos::ballot::{Ballot, ClusterId, Incarnation, NodeId, ProposalNumber, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::range::{Item, RangeRead};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::{Op, TxnResult};
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_interface::command::show::event::ProtocolEvent;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_server::api::node::{Backend, Reads};
use paxos_ssh_server::api::server::Api;
use paxos_ssh_server::config::autopilot::AutopilotMode;
use paxos_ssh_server::config::live::LiveSettings;
use paxos_ssh_server::formats::peer::store_call::Found;
use paxos_ssh_server::internal::node::user_of;
use paxos_ssh_server::network::keyring::SignedBundle;
use paxos_ssh_server::node::observe::node_status::NodeStatus;
use paxos_ssh_server::node::observe::recorder::{Recalled, Recorded};
use paxos_ssh_server::node::observe::status::{
    AutopilotStatus, Health, MemberStatus, NodeState, PeerState, RoleName, SnapshotStatus,
};
use paxos_ssh_server::node::observe::trace::Traced;
use paxos_ssh_server::node::runtime::handle::SnapshotStream;
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::{CallResult, RequestError};
use paxos_ssh_server::telemetry::metrics::Metrics;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// How the fake node responds to requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Behaviour {
    /// Serves every request.
    #[default]
    Healthy,
    /// Reports that it has no quorum.
    NoQuorum,
    /// Reports that the outcome of a write is unknown.
    Unknown,
    /// Refuses a write as too late.
    Late,
    /// Reports that it is overloaded.
    Busy,
    /// Never responds.
    Silent,
}

/// The fake node. Clones share their state.
#[derive(Clone)]
pub struct FakeNode {
    inner: Arc<Mutex<Inner>>,
    /// Writes to keys that start with `held` wait for a permit.
    pub gate: Arc<Semaphore>,
}

#[derive(Default)]
struct Inner {
    keys: BTreeMap<Bytes, Record>,
    revision: u64,
    outcomes: BTreeMap<(String, String), (Operation, Outcome)>,
    behaviour: Behaviour,
    health: Option<Health>,
    running: usize,
    peak_running: usize,
    proposed: usize,
    transfers: Vec<Option<NodeId>>,
    changes: Vec<MemberChange>,
    /// The recorded protocol events. `forgotten` counts the older events that were dropped.
    events: Vec<Recorded>,
    forgotten: u64,
    /// The events that members return for a slot trace.
    traced: Vec<ProtocolEvent>,
}

/// The most events that one call of `recall` returns. It is small, so that tests exercise paging.
const EVENTS_PER_RECALL: usize = 2;

/// A copy of the node's keys at one revision.
pub struct View {
    keys: BTreeMap<Bytes, Record>,
    revision: u64,
}

impl View {
    /// Returns the result of a transaction that only reads a range.
    fn read(&self, read: &RangeRead) -> TxnResult {
        let is_wanted = |key: &Bytes| read.keys.contains(key) && Some(key) > read.after.as_ref();
        let found = self.keys.values().filter(|record| is_wanted(&record.key));
        let limit = read.limit.unwrap_or(u64::MAX);
        let count = found.clone().count() as u64;
        let items = found.take(limit as usize).cloned().map(|record| {
            let Record { key, value, revision, create_revision, version } = record;
            Item::new(key, value.unwrap_or_default(), revision, create_revision, version, None)
        });
        read_result(self.revision, items.collect(), count)
    }
}

impl Reads for View {
    async fn get(&self, key: &Bytes) -> Result<Option<Record>, RequestError> {
        Ok(self.keys.get(key).cloned())
    }

    async fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        _keys_only: bool,
    ) -> Result<Found, RequestError> {
        let wanted = |key: &Bytes| key.starts_with(prefix) && after.is_none_or(|after| key > after);
        let mut found = self.keys.iter().filter(|(key, _)| wanted(key));
        let records = found.by_ref().take(limit).map(|(_, record)| record.clone()).collect();
        Ok(Found { revision: self.revision, records, ended: found.next().is_none() })
    }
}

impl FakeNode {
    /// Creates a healthy node without keys.
    #[expect(clippy::new_without_default, reason = "no test needs `Default`")]
    pub fn new() -> FakeNode {
        FakeNode { inner: Arc::default(), gate: Arc::new(Semaphore::new(0)) }
    }

    /// Returns the real client API on top of this node.
    pub fn api(&self) -> Api<FakeNode> {
        self.api_with_log(PathBuf::from("/nonexistent/paxos.log"))
    }

    /// Like `api`, with the log file that `paxos logs` reads.
    pub fn api_with_log(&self, log: PathBuf) -> Api<FakeNode> {
        Api::new(self.clone(), Arc::new(Metrics::new("local", "node1")), log)
    }

    /// Sets how the node responds from now on.
    pub fn set_behaviour(&self, behaviour: Behaviour) {
        self.inner.lock().unwrap().behaviour = behaviour;
    }

    /// Sets the health that the node reports.
    pub fn health(&self, health: Health) {
        self.inner.lock().unwrap().health = Some(health);
    }

    /// Stores a value, bypassing all checks.
    pub fn set(&self, key: &[u8], value: &[u8]) {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.inner.lock().unwrap().put(key, value);
    }

    /// Returns the stored value of a key.
    pub fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.inner.lock().unwrap().keys.get(key).and_then(|record| record.value.clone())
    }

    /// Records an event.
    pub fn record(&self, recorded: Recorded) {
        self.inner.lock().unwrap().events.push(recorded);
    }

    /// Drops the oldest events, as a full ring buffer does.
    pub fn forget(&self, count: usize) {
        let mut inner = self.inner.lock().unwrap();
        inner.events.drain(..count);
        inner.forgotten += count as u64;
    }

    /// Records events and drops the oldest in one step, so that no reader sees the dropped events.
    pub fn overrun(&self, events: Vec<Recorded>, dropped: usize) {
        let mut inner = self.inner.lock().unwrap();
        inner.events.extend(events);
        inner.events.drain(..dropped);
        inner.forgotten += dropped as u64;
    }

    /// Sets the events that members return for a slot trace.
    pub fn traced(&self, events: Vec<ProtocolEvent>) {
        self.inner.lock().unwrap().traced = events;
    }

    /// Returns how many writes were proposed.
    pub fn proposed(&self) -> usize {
        self.inner.lock().unwrap().proposed
    }

    /// Returns the peak number of concurrent writes.
    pub fn peak_running(&self) -> usize {
        self.inner.lock().unwrap().peak_running
    }

    /// Returns the targets of the leadership transfers that were requested.
    pub fn transfers(&self) -> Vec<Option<NodeId>> {
        self.inner.lock().unwrap().transfers.clone()
    }

    /// Returns the membership changes that were requested.
    pub fn changes(&self) -> Vec<MemberChange> {
        self.inner.lock().unwrap().changes.clone()
    }

    /// Applies a write, or returns the stored outcome if its request ID is a retry.
    async fn write(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
    ) -> Result<Outcome, RequestError> {
        {
            let mut inner = self.inner.lock().unwrap();
            inner.proposed += 1;
            inner.running += 1;
            inner.peak_running = inner.peak_running.max(inner.running);
        }
        let held = match &operation {
            Operation::Request(Request::Put { key, .. }) => key.starts_with(b"held"),
            _ => false,
        };
        if held {
            self.gate.acquire().await.unwrap().forget();
        } else {
            // Let other requests run, as a real node would.
            tokio::task::yield_now().await;
        }
        self.refuse().await?;
        let mut inner = self.inner.lock().unwrap();
        inner.running -= 1;
        let id = request_id.map(|id| (principal.to_owned(), id));
        if let Some((first, outcome)) = id.as_ref().and_then(|id| inner.outcomes.get(id)) {
            let same = *first == operation;
            return Ok(if same { *outcome } else { Outcome::RequestIdReused });
        }
        let outcome = inner.apply(operation.clone());
        inner.outcomes.extend(id.map(|id| (id, (operation, outcome))));
        Ok(outcome)
    }

    /// Returns the error, if any, that the current [`Behaviour`] calls for.
    async fn refuse(&self) -> Result<(), RequestError> {
        let behaviour = self.inner.lock().unwrap().behaviour;
        match behaviour {
            Behaviour::Healthy => Ok(()),
            Behaviour::NoQuorum => Err(RequestError::NoQuorum("1 of 3 acceptors answer".into())),
            Behaviour::Unknown => {
                Err(RequestError::UnknownOutcome("time ran out under way".into()))
            }
            Behaviour::Late => Err(RequestError::TooLate),
            Behaviour::Busy => Err(RequestError::Busy("4096 writes wait already".into())),
            Behaviour::Silent => std::future::pending().await,
        }
    }
}

impl Inner {
    fn put(&mut self, key: Bytes, value: Bytes) -> u64 {
        self.revision += 1;
        let revision = self.revision;
        let record = self.keys.entry(key.clone()).or_insert(Record {
            key,
            value: None,
            revision,
            create_revision: revision,
            version: 0,
        });
        record.value = Some(value);
        record.revision = revision;
        record.version += 1;
        revision
    }

    fn check_condition(&self, key: &Bytes, condition: &Condition) -> Result<(), Outcome> {
        let current = self.keys.get(key);
        let is_met = match condition {
            Condition::Always => true,
            Condition::Absent => current.is_none(),
            Condition::Value(value) => {
                current.is_some_and(|current| current.value.as_ref() == Some(value))
            }
            Condition::Revision(revision) => {
                current.is_some_and(|current| current.revision == *revision)
            }
        };
        match is_met {
            true => Ok(()),
            false => {
                Err(Outcome::ConditionFailed { revision: current.map(|current| current.revision) })
            }
        }
    }

    fn apply(&mut self, operation: Operation) -> Outcome {
        match operation {
            Operation::Request(Request::Put { key, value, condition, .. }) => {
                match self.check_condition(&key, &condition) {
                    Ok(()) => Outcome::Written { revision: self.put(key, value) },
                    Err(outcome) => outcome,
                }
            }
            Operation::Request(Request::Delete { key, condition }) => {
                match self.check_condition(&key, &condition) {
                    Ok(()) if self.keys.remove(&key).is_none() => Outcome::NotFound,
                    Ok(()) => {
                        self.revision += 1;
                        Outcome::Deleted { revision: self.revision }
                    }
                    Err(outcome) => outcome,
                }
            }
            Operation::RaiseVersion { to } => Outcome::ClusterVersion(to),
            Operation::PublishBundle { epoch, .. } => Outcome::BundleEpoch(epoch),
            other => panic!("the fake node does not support {other:?}"),
        }
    }
}

impl Backend for FakeNode {
    type View = View;

    async fn replicate(
        &self,
        principal: &str,
        operation: Operation,
        _deadline: Instant,
    ) -> Result<Outcome, RequestError> {
        self.write(principal, operation, None).await
    }

    fn start_write(
        &self,
        caller: &Caller,
        request: ClientRequest,
        _deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        let (node, caller) = (self.clone(), caller.clone());
        let operation = Operation::Request(request.request);
        tokio::spawn(async move {
            reply(node.write(user_of(&caller), operation, request.request_id).await);
        });
    }

    fn start_request(
        &self,
        _caller: &Caller,
        request: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<CallResult, RequestError>) + Send + 'static,
    ) {
        // JSON output reads keys in a transaction, to get their leases.
        let unsupported = || RequestError::Internal("the fake node only has plain keys".into());
        let Request::Txn { txn, consistency } = request.request else {
            return reply(Err(unsupported()));
        };
        let [Op::Get(read)] = &txn.then[..] else { return reply(Err(unsupported())) };
        let read = read.clone();
        let node = self.clone();
        tokio::spawn(async move {
            let view = node.view(consistency, deadline).await;
            reply(view.map(|view| Ok(Response::Txn(view.read(&read)))));
        });
    }

    fn start_read(
        &self,
        _caller: &Caller,
        key: Bytes,
        consistency: Consistency,
        deadline: Instant,
        reply: impl FnOnce(Result<Option<KeyValue>, RequestError>) + Send + 'static,
    ) {
        let node = self.clone();
        tokio::spawn(async move {
            let view = node.view(consistency, deadline).await;
            reply(view.map(|mut view| view.keys.remove(&key).map(KeyValue::from)));
        });
    }

    fn settings(&self) -> Option<Arc<LiveSettings>> {
        None
    }

    fn bundle(&self) -> Option<Arc<SignedBundle>> {
        Some(Arc::new(SignedBundle { epoch: 3, text: "the bundle\n".to_owned() }))
    }

    async fn view(
        &self,
        consistency: Consistency,
        _deadline: Instant,
    ) -> Result<View, RequestError> {
        if consistency == Consistency::Linearizable {
            self.refuse().await?;
        }
        let inner = self.inner.lock().unwrap();
        Ok(View { keys: inner.keys.clone(), revision: inner.revision })
    }

    /// Reports node1 as the leader of three members, of which node3 is down.
    fn status(&self) -> Arc<NodeStatus> {
        let inner = self.inner.lock().unwrap();
        let health = inner.health.unwrap_or(Health::Healthy);
        let roles = vec![RoleName::Proposer, RoleName::Acceptor, RoleName::Learner];
        let member = |id: u64| MemberStatus {
            name: format!("node{id}"),
            id: NodeId(id),
            roles: roles.clone(),
            address: format!("127.0.0.1:710{id}"),
            state: if id == 3 { PeerState::Down } else { PeerState::Up },
            round_trip: (id == 2).then_some(Duration::from_micros(180)),
            chosen: Some(Slot(10)),
            applied: (id == 1).then_some(Slot(9)),
            last_heard: Some(Duration::from_secs(if id == 3 { 12 } else { 0 })),
            error: (id == 3).then(|| "connection refused".to_owned()),
        };
        Arc::new(NodeStatus {
            time: None,
            cluster: "local".into(),
            cluster_id: Some(ClusterId(0xabc)),
            node: "node1".into(),
            id: NodeId(1),
            roles: roles.clone(),
            state: NodeState::Leader,
            leader: (health != Health::NoQuorum).then(|| (NodeId(1), "node1".to_owned())),
            ballot: Ballot { number: ProposalNumber::from_raw(301), incarnation: Incarnation(7) },
            chosen: Slot(10),
            applied: Slot(9),
            durable: Slot(8),
            revision: Some(inner.revision),
            phase1: 2,
            phase2: 2,
            acceptors: 3,
            reachable: 2,
            margin: None,
            voteless: Vec::new(),
            members: (1..=3).map(member).collect(),
            gossip: Arc::default(),
            disk: DiskHealth::Healthy,
            snapshots: SnapshotStatus::default(),
            store: None,
            no_space: None,
            autopilot: Some(AutopilotStatus {
                mode: AutopilotMode::On,
                decision: "all acceptors are responding".to_owned(),
                last_change: Some((Duration::from_secs(120), "node3 lost its vote".to_owned())),
            }),
            stopping: false,
            http: None,
            unready: None,
            relay: None,
            placement: None,
            health,
            fails_with_leader: false,
            is_ailing: false,
            vote_wait: None,
            differing_history: None,
            why: "node3 cannot be reached".into(),
            next: "start node3".into(),
            uptime: Duration::from_millis(61_500),
            age: Duration::ZERO,
            stalled: Vec::new(),
            keys: None,
            version: "0.1.0",
            cluster_version: Some(1),
        })
    }

    async fn transfer(
        &self,
        to: Option<NodeId>,
        _deadline: Instant,
    ) -> Result<NodeId, RequestError> {
        self.refuse().await?;
        self.inner.lock().unwrap().transfers.push(to);
        Ok(to.unwrap_or(NodeId(2)))
    }

    async fn change_members(
        &self,
        change: MemberChange,
        _deadline: Instant,
    ) -> Result<Result<MembersChanged, Failure>, RequestError> {
        self.refuse().await?;
        self.inner.lock().unwrap().changes.push(change);
        let restart = Some("node4".to_owned());
        Ok(Ok(MembersChanged { configuration: ConfigurationNumber(2), restart }))
    }

    async fn take_snapshot(
        &self,
        _consistency: Consistency,
        _deadline: Instant,
    ) -> Result<Option<SnapshotStream>, RequestError> {
        self.refuse().await?;
        Ok(None)
    }

    async fn recall(&self, since: u64) -> Result<Recalled, RequestError> {
        self.refuse().await?;
        let inner = self.inner.lock().unwrap();
        let oldest = inner.forgotten;
        let end = oldest + inner.events.len() as u64;
        let first = since.clamp(oldest, end);
        let from = usize::try_from(first - oldest).unwrap();
        let events = inner.events[from..].iter().take(EVENTS_PER_RECALL).cloned().collect();
        Ok(Recalled { first, events, end })
    }

    async fn trace(&self, slot: u64, _deadline: Instant) -> Result<Traced, RequestError> {
        self.refuse().await?;
        let mut events = self.inner.lock().unwrap().traced.clone();
        events.retain(|event| event.covers(slot));
        let forgotten = vec!["node4".to_owned()];
        Ok(Traced { events, silent: vec!["node3".to_owned()], forgotten })
    }

    async fn find_slot(&self, _: u64, _: Instant) -> Result<Option<Slot>, RequestError> {
        Ok(None)
    }

    fn metrics(&self) -> String {
        "# TYPE paxos_has_leader gauge\npaxos_has_leader 1\n# EOF\n".to_owned()
    }
}

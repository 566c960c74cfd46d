//! Backward-compatible versions of `api::Api` and `api::backend`. They keep the signatures that
//! earlier releases of `paxos-ssh` exposed, and call the current implementation.

use super::node_event::unsupported_request;
use super::settings::live::LiveSettings;
use super::store_command::{Operation, Outcome};
use super::v0_4::event::{Answered, RequestError};
use super::v0_4::handle::{Reads, ViewAdapter};
use crate::api::access::Access;
use crate::api::{node, server};
use crate::config;
use crate::node::observe::node_status;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{NodeHandle, ReadView, SnapshotStream, Stored};
use crate::node::state::caller::Caller;
use crate::node::state::events;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::members::change::MemberChange;
use crate::released::v0_4::status::NodeStatus;
use crate::released::wire_failure::Failure;
use crate::store::request::Consistency;
use crate::store::{KeyValue, operation, outcome};
use crate::telemetry::metrics::Metrics;
use crate::transport::pki::keyring::SignedBundle;
use crate::transport::server::Sessions;
use crate::transport::server::session::ExecSession;
use crate::wire::client_request::ClientRequest;
use crate::wire::error;
use crate::wire::peer::member_call::MembersChanged;
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

/// The server for a node's client sessions.
#[derive(Debug)]
pub struct Api<B>(server::Api<Adapter<B>>);

impl<B> Clone for Api<B> {
    fn clone(&self) -> Api<B> {
        Api(self.0.clone())
    }
}

impl<B: Backend> Api<B> {
    /// Creates a server that passes requests to `backend`. `log_path` is the log file that
    /// `paxos logs` reads.
    pub fn new(backend: B, metrics: Arc<Metrics>, log_path: PathBuf) -> Api<B> {
        Api(server::Api::new(Adapter(backend), metrics, log_path))
    }

    /// Serves one session until it closes.
    pub async fn serve(&self, session: ExecSession) {
        self.0.serve(session).await;
    }
}

impl<B: Backend> Sessions for Api<B> {
    fn start(&self, session: ExecSession) {
        self.0.start(session);
    }
}

/// The operations that the API server needs from a node.
pub trait Backend: Clone + Send + Sync + 'static {
    /// An immutable view of the store.
    type View: Reads;

    /// Proposes a write and waits until this node has applied it or the deadline has passed.
    fn write(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send;

    /// Returns a view of the store. A linearizable view includes every write acknowledged before
    /// this call. Otherwise the view may be stale.
    fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::View, RequestError>> + Send;

    /// Takes a snapshot of this node's store at the requested consistency. Returns `None` if the
    /// node stores no data.
    fn take_snapshot(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<SnapshotStream>, RequestError>> + Send;

    /// Returns the node's status, including its view of the other nodes.
    fn status(&self) -> Arc<NodeStatus>;

    /// Transfers leadership to `to`, or to the best candidate if `to` is `None`. Returns the
    /// resulting leader.
    fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeId, RequestError>> + Send;

    /// Changes the cluster membership. Returns the new configuration, or the reason why the change
    /// was rejected.
    fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<MembersChanged, Failure>, RequestError>> + Send;

    /// Returns a bounded batch of recorded protocol events, starting at event number `since`. If
    /// that event has been discarded, starts at the oldest retained event.
    fn recall(&self, since: u64) -> impl Future<Output = Result<Recalled, RequestError>> + Send;

    /// Collects the protocol events that the members recorded for a slot.
    fn trace(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Traced, RequestError>> + Send;

    /// Returns the metrics in the Prometheus text format.
    fn metrics(&self) -> String;

    /// Returns the active trust bundle (the signed list of trusted CAs), or `None` if the node has
    /// no keys.
    fn bundle(&self) -> Option<Arc<SignedBundle>>;

    /// Returns the settings, or `None` if the node has no settings file.
    fn settings(&self) -> Option<Arc<LiveSettings>> {
        None
    }
}

impl Backend for NodeHandle {
    type View = ReadView;

    fn write(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send {
        NodeHandle::write(self, principal, operation, request_id, deadline)
    }

    fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<ReadView, RequestError>> + Send {
        self.sight(consistency == Consistency::Linearizable, deadline)
    }

    fn take_snapshot(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<SnapshotStream>, RequestError>> + Send {
        NodeHandle::take_snapshot(self, consistency == Consistency::Linearizable, deadline)
    }

    fn status(&self) -> Arc<NodeStatus> {
        NodeHandle::status(self)
    }

    fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeId, RequestError>> + Send {
        NodeHandle::transfer(self, to, deadline)
    }

    fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<MembersChanged, Failure>, RequestError>> + Send {
        NodeHandle::change_members(self, change, deadline)
    }

    fn recall(&self, since: u64) -> impl Future<Output = Result<Recalled, RequestError>> + Send {
        NodeHandle::recall(self, since)
    }

    fn trace(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Traced, RequestError>> + Send {
        NodeHandle::trace(self, slot, deadline)
    }

    fn metrics(&self) -> String {
        NodeHandle::metrics(self)
    }

    fn bundle(&self) -> Option<Arc<SignedBundle>> {
        NodeHandle::bundle(self)
    }

    fn settings(&self) -> Option<Arc<LiveSettings>> {
        NodeHandle::settings(self)
    }
}

/// Implements the current `node::Backend` trait for a type that implements the older [`Backend`].
/// Requests that the older trait cannot express are rejected.
#[derive(Debug, Clone)]
struct Adapter<B>(B);

impl<B: Backend> node::Backend for Adapter<B> {
    type View = ViewAdapter<B::View>;

    async fn replicate(
        &self,
        principal: &str,
        operation: operation::Operation,
        deadline: Instant,
    ) -> Result<outcome::Outcome, events::RequestError> {
        let operation = Operation::of(operation).ok_or_else(unsupported_request)?;
        Ok(self.0.write(principal, operation, None, deadline).await?.read(None))
    }

    fn start_write(
        &self,
        caller: &Caller,
        ClientRequest { request, request_id, .. }: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<outcome::Outcome, events::RequestError>) + Send + 'static,
    ) {
        let Some(operation) = Operation::of(operation::Operation::Request(request.clone())) else {
            return reply(Err(unsupported_request()));
        };
        let (node, principal) = (self.0.clone(), Arc::clone(caller.user()));
        tokio::spawn(async move {
            let outcome = node.write(&principal, operation, request_id, deadline).await;
            reply(outcome.map(|outcome| outcome.read(Some(&request))).map_err(Into::into));
        });
    }

    fn start_request(
        &self,
        _caller: &Caller,
        _request: ClientRequest,
        _deadline: Instant,
        reply: impl FnOnce(Result<Answered, events::RequestError>) + Send + 'static,
    ) {
        reply(Err(unsupported_request()));
    }

    fn start_read(
        &self,
        _caller: &Caller,
        key: Bytes,
        consistency: Consistency,
        deadline: Instant,
        reply: impl FnOnce(Stored) + Send + 'static,
    ) {
        let node = self.0.clone();
        let reading = async move {
            let found = node.view(consistency, deadline).await?.get(&key).await?;
            Ok(found.map(KeyValue::from))
        };
        tokio::spawn(async move { reply(reading.await) });
    }

    async fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Self::View, events::RequestError> {
        Ok(ViewAdapter(self.0.view(consistency, deadline).await?))
    }

    async fn take_snapshot(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Option<SnapshotStream>, events::RequestError> {
        Ok(self.0.take_snapshot(consistency, deadline).await?)
    }

    fn status(&self) -> Arc<node_status::NodeStatus> {
        Arc::new(self.0.status().current())
    }

    async fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, events::RequestError> {
        Ok(self.0.transfer(to, deadline).await?)
    }

    async fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Result<MembersChanged, error::Failure>, events::RequestError> {
        Ok(self.0.change_members(change, deadline).await?.map_err(|failure| failure.current()))
    }

    async fn recall(&self, since: u64) -> Result<Recalled, events::RequestError> {
        Ok(self.0.recall(since).await?)
    }

    async fn trace(&self, slot: u64, deadline: Instant) -> Result<Traced, events::RequestError> {
        Ok(self.0.trace(slot, deadline).await?)
    }

    async fn find_slot(&self, _: u64, _: Instant) -> Result<Option<Slot>, events::RequestError> {
        Ok(None)
    }

    fn metrics(&self) -> String {
        self.0.metrics()
    }

    fn bundle(&self) -> Option<Arc<SignedBundle>> {
        self.0.bundle()
    }

    fn settings(&self) -> Option<Arc<config::live::LiveSettings>> {
        self.0.settings().map(|settings| settings.current())
    }
}

impl Access {
    /// Checks that the client may read `key`.
    ///
    /// # Errors
    /// Returns `denied` if the client lacks permission.
    pub fn read(&self, key: &[u8]) -> Result<(), Failure> {
        Ok(self.check_read(key)?)
    }

    /// Checks that the client may read every key under `prefix`.
    ///
    /// # Errors
    /// Returns `denied` if the client lacks permission.
    pub fn list(&self, prefix: &[u8]) -> Result<(), Failure> {
        Ok(self.check_list(prefix)?)
    }

    /// Checks that the client may write `key`.
    ///
    /// # Errors
    /// Returns `denied` if the client lacks permission.
    pub fn write(&self, key: &[u8]) -> Result<(), Failure> {
        Ok(self.check_write(key)?)
    }

    /// Checks that the client is an administrator. `what` describes the operation in the error
    /// message.
    ///
    /// # Errors
    /// Returns `denied` if the client lacks permission.
    pub fn administer(&self, what: &str) -> Result<(), Failure> {
        Ok(self.check_admin(what)?)
    }
}

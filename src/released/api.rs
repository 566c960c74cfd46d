//! `api::Api` and `api::backend` as they were released.

use super::node_event::newer_than_adapter;
use super::settings::live::LiveSettings;
use super::store_command::{Operation, Outcome};
use super::v0_4::event::{Answered, RequestError};
use super::v0_4::handle::{Reads, ViewAdapter};
use crate::api::access::Access;
use crate::api::{node, server};
use crate::config;
use crate::node::observe::node_status;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::status::NodeStatus;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{NodeHandle, Sight, SnapshotStream, Stored};
use crate::node::state::caller::Caller;
use crate::node::state::events;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::members::change::MemberChange;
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

/// Answers the sessions of clients.
#[derive(Debug)]
pub struct Api<B>(server::Api<Adapter<B>>);

impl<B> Clone for Api<B> {
    fn clone(&self) -> Api<B> {
        Api(self.0.clone())
    }
}

impl<B: Backend> Api<B> {
    /// Answers from `backend`; `log_path` is the node's own log, for `paxos logs`.
    pub fn new(backend: B, metrics: Arc<Metrics>, log_path: PathBuf) -> Api<B> {
        Api(server::Api::new(Adapter(backend), metrics, log_path))
    }

    /// Answers one session, to its end.
    pub async fn serve(&self, session: ExecSession) {
        self.0.serve(session).await;
    }
}

impl<B: Backend> Sessions for Api<B> {
    fn start(&self, session: ExecSession) {
        self.0.start(session);
    }
}

/// A node.
pub trait Backend: Clone + Send + Sync + 'static {
    /// A picture of the store.
    type View: Reads;

    /// Proposes a change and waits until it is applied here, or the deadline is over.
    fn write(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send;

    /// The store: with everything acknowledged before this call in it, or as this node has it.
    fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::View, RequestError>> + Send;

    /// A snapshot of the node's own store, as fresh as asked; none if it keeps no store.
    fn take_snapshot(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<SnapshotStream>, RequestError>> + Send;

    /// What the node knows of itself and the others.
    fn status(&self) -> Arc<NodeStatus>;

    /// Hands leadership to that node, or to the best-placed one; answers which node leads.
    fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeId, RequestError>> + Send;

    /// Changes the members; answers the configuration that has the change, or why it is not made.
    fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<MembersChanged, Failure>, RequestError>> + Send;

    /// Events of the protocol from number `since` on, or from the oldest one kept: a bounded part.
    fn recall(&self, since: u64) -> impl Future<Output = Result<Recalled, RequestError>> + Send;

    /// What the members' recorders hold of a slot.
    fn trace(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Traced, RequestError>> + Send;

    /// The page of metrics.
    fn metrics(&self) -> String;

    /// The active trust bundle, if the node has keys.
    fn bundle(&self) -> Option<Arc<SignedBundle>>;

    /// The settings, if the node has a file of them.
    fn settings(&self) -> Option<Arc<LiveSettings>> {
        None
    }
}

impl Backend for NodeHandle {
    type View = Sight;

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
    ) -> impl Future<Output = Result<Sight, RequestError>> + Send {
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

/// Serves the requests that a [`Backend`] knows, and refuses newer ones.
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
        let operation = Operation::of(operation).ok_or_else(newer_than_adapter)?;
        Ok(self.0.write(principal, operation, None, deadline).await?.read(None))
    }

    fn start_write(
        &self,
        caller: &Caller,
        ClientRequest { request, request_id }: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<outcome::Outcome, events::RequestError>) + Send + 'static,
    ) {
        let Some(operation) = Operation::of(operation::Operation::Request(request.clone())) else {
            return reply(Err(newer_than_adapter()));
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
        _asked: ClientRequest,
        _deadline: Instant,
        reply: impl FnOnce(Result<Answered, events::RequestError>) + Send + 'static,
    ) {
        reply(Err(newer_than_adapter()));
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
        Arc::new(self.0.status().today())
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
        self.0.settings().map(|settings| settings.today())
    }
}

impl Access {
    /// # Errors
    /// `denied`.
    pub fn read(&self, key: &[u8]) -> Result<(), Failure> {
        Ok(self.check_read(key)?)
    }

    /// # Errors
    /// `denied`, unless every key under the prefix may be read.
    pub fn list(&self, prefix: &[u8]) -> Result<(), Failure> {
        Ok(self.check_list(prefix)?)
    }

    /// # Errors
    /// `denied`.
    pub fn write(&self, key: &[u8]) -> Result<(), Failure> {
        Ok(self.check_write(key)?)
    }

    /// # Errors
    /// `denied`.
    pub fn administer(&self, what: &str) -> Result<(), Failure> {
        Ok(self.check_admin(what)?)
    }
}

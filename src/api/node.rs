//! All that a node is to its clients, as a trait: a handful of things, no more.
//!
//! The node implements it; so does the small imitation in the tests, which can be told to be slow,
//! without a quorum, or full.

use crate::config::live::LiveSettings;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{NodeHandle, Sight, SnapshotStream, Stored, ViewOrigin};
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Answered, RequestError};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::members::change::MemberChange;
use crate::store::operation::Operation;
use crate::store::outcome::Outcome;
use crate::transport::pki::keyring::SignedBundle;
use crate::wire::client_request::ClientRequest;
use crate::wire::error::Failure;
use crate::wire::peer::member_call::MembersChanged;
use crate::wire::peer::store_call::{Found, Query};
use crate::wire::show::answer::Record;
use crate::wire::words::request::Consistency;
use bytes::Bytes;
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

/// A node.
pub trait Backend: Clone + Send + Sync + 'static {
    /// A picture of the store.
    type View: Reads;

    /// Proposes an operator's change and waits until it is applied here, or the deadline is over.
    fn replicate(
        &self,
        principal: &str,
        operation: Operation,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send;

    /// The store: with everything acknowledged before this call in it, or as this node has it.
    fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::View, RequestError>> + Send;

    /// Begins a client's write, and calls `reply` once.
    fn start_write(
        &self,
        caller: &Caller,
        asked: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    );

    /// Begins any other request, and calls `reply` once.
    fn start_request(
        &self,
        caller: &Caller,
        asked: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Answered, RequestError>) + Send + 'static,
    );

    /// Begins to read one key, and calls `reply` once.
    fn start_read(
        &self,
        caller: &Caller,
        key: Bytes,
        consistency: Consistency,
        deadline: Instant,
        reply: impl FnOnce(Stored) + Send + 'static,
    );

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

    /// The slot that produced a recent revision, if this node applied that slot itself.
    fn find_slot(
        &self,
        revision: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<Slot>, RequestError>> + Send;

    /// The page of metrics.
    fn metrics(&self) -> String;

    /// The active trust bundle, if the node has keys.
    fn bundle(&self) -> Option<Arc<SignedBundle>>;

    /// The settings, if the node has a file of them.
    fn settings(&self) -> Option<Arc<LiveSettings>>;
}

/// An unchanging picture of the store, here or on another node.
pub trait Reads: Send + Sync + 'static {
    /// What is stored under the key.
    fn get(&self, key: &Bytes)
    -> impl Future<Output = Result<Option<Record>, RequestError>> + Send;

    /// Some keys that start with `prefix` and come behind `after`, in order, with their values: at
    /// most `limit`, and fewer if they are large. At least one, if there is one. Values may be
    /// missing if only keys are wanted.
    fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        keys_only: bool,
    ) -> impl Future<Output = Result<Found, RequestError>> + Send;

    /// Which store it shows, and of when, if it keeps rows in this node's memory.
    fn origin(&self) -> Option<ViewOrigin> {
        None
    }

    /// The store itself, if it is this node's.
    fn here(&self) -> Option<Arc<StoreView>> {
        None
    }
}

impl Backend for NodeHandle {
    type View = Sight;

    fn start_write(
        &self,
        caller: &Caller,
        asked: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        NodeHandle::start_write(self, caller, asked, deadline, reply);
    }

    fn start_request(
        &self,
        caller: &Caller,
        asked: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Answered, RequestError>) + Send + 'static,
    ) {
        NodeHandle::start_request(self, caller, asked, deadline, reply);
    }

    fn start_read(
        &self,
        caller: &Caller,
        key: Bytes,
        consistency: Consistency,
        deadline: Instant,
        reply: impl FnOnce(Stored) + Send + 'static,
    ) {
        NodeHandle::start_read(self, caller, key, consistency, deadline, reply);
    }

    fn replicate(
        &self,
        principal: &str,
        operation: Operation,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send {
        NodeHandle::replicate(self, principal, operation, None, deadline)
    }

    fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Sight, RequestError>> + Send {
        self.store_view(consistency == Consistency::Linearizable, deadline)
    }

    fn take_snapshot(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<SnapshotStream>, RequestError>> + Send {
        NodeHandle::snapshot(self, consistency == Consistency::Linearizable, deadline)
    }

    fn status(&self) -> Arc<NodeStatus> {
        NodeHandle::node_status(self)
    }

    fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeId, RequestError>> + Send {
        NodeHandle::transfer_leadership(self, to, deadline)
    }

    fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<MembersChanged, Failure>, RequestError>> + Send {
        NodeHandle::request_change(self, change, deadline)
    }

    fn recall(&self, since: u64) -> impl Future<Output = Result<Recalled, RequestError>> + Send {
        NodeHandle::recorded_events(self, since)
    }

    fn trace(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Traced, RequestError>> + Send {
        NodeHandle::trace_slot(self, slot, deadline)
    }

    fn find_slot(
        &self,
        revision: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<Slot>, RequestError>> + Send {
        NodeHandle::find_slot(self, revision, deadline)
    }

    fn metrics(&self) -> String {
        NodeHandle::metrics(self)
    }

    fn bundle(&self) -> Option<Arc<SignedBundle>> {
        NodeHandle::bundle(self)
    }

    fn settings(&self) -> Option<Arc<LiveSettings>> {
        self.live_settings()
    }
}

impl Reads for Sight {
    fn here(&self) -> Option<Arc<StoreView>> {
        match self {
            Sight::Here(view) => Some(Arc::clone(view)),
            Sight::Elsewhere(_) => None,
        }
    }

    fn origin(&self) -> Option<ViewOrigin> {
        match self {
            Sight::Here(view) => Some(view.rows().origin()),
            Sight::Elsewhere(_) => None,
        }
    }

    async fn get(&self, key: &Bytes) -> Result<Option<Record>, RequestError> {
        match self {
            Sight::Here(view) => {
                Ok(view.get(key).map(|stored| Record::new(Bytes::copy_from_slice(key), stored)))
            }
            Sight::Elsewhere(view) => {
                let mut found = view.query(Query::Get { key: key.clone() }).await?;
                Ok(found.records.pop())
            }
        }
    }

    async fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        keys_only: bool,
    ) -> Result<Found, RequestError> {
        match self {
            Sight::Here(view) => {
                let mut rows =
                    view.list(prefix, after.map(|after| &after[..]), limit.saturating_add(1));
                let ended = rows.len() <= limit;
                rows.truncate(limit);
                let records = rows.into_iter().map(|(key, stored)| Record::new(key, stored));
                Ok(Found { revision: view.revision(), records: records.collect(), ended })
            }
            Sight::Elsewhere(view) => {
                let (prefix, after) = (prefix.clone(), after.cloned());
                view.query(Query::List { prefix, after, limit: limit as u64, keys_only }).await
            }
        }
    }
}

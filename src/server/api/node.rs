//! The interface through which the client API uses a node.
//!
//! The real node implements this interface. The tests also have a fake implementation, which can
//! simulate a node that is slow, has no quorum, or is full.

use crate::config::live::LiveSettings;
use crate::formats::peer::store_call::{Found, Query};
use crate::network::keyring::SignedBundle;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{NodeHandle, ReadView, SnapshotStream, Stored, ViewOrigin};
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::{CallResult, RequestError};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_interface::command::show::access::AccessReport;
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::client_request::LeaseId;
use paxos_ssh_interface::wire::error::Failure;
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

/// The operations that a node offers to the client API.
pub trait Backend: Clone + Send + Sync + 'static {
    /// An immutable view of the store.
    type View: Reads;

    /// Proposes an administrative operation, and waits until this node has applied it or the
    /// deadline passes.
    fn replicate(
        &self,
        principal: &str,
        operation: Operation,
        deadline: Instant,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send;

    /// Returns a view of the store. A linearizable view includes every write acknowledged before
    /// the call; a local view may be stale.
    fn view(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::View, RequestError>> + Send;

    /// Starts a simple write for a client, such as a plain put or delete. The result of such a
    /// write is just an `Outcome`, with no keys or values. Calls `reply` once.
    fn start_write(
        &self,
        caller: &Caller,
        request: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    );

    /// Starts a request that neither `start_write` nor `start_read` handles, and calls `reply`
    /// once.
    fn start_request(
        &self,
        caller: &Caller,
        request: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<CallResult, RequestError>) + Send + 'static,
    );

    /// Starts a read of one key, and calls `reply` once.
    fn start_read(
        &self,
        caller: &Caller,
        key: Bytes,
        consistency: Consistency,
        deadline: Instant,
        reply: impl FnOnce(Stored) + Send + 'static,
    );

    /// Returns whether this node stores data, so that `lease_of` usually has a result.
    fn has_store(&self) -> bool {
        true
    }

    /// Looks up the lease of `key`, which the caller has read with the modification revision
    /// `revision`. Returns `Some(None)` if the key has no lease, as the default implementation
    /// always does. Returns `None` if this node cannot tell, because it has no store, or its store
    /// does not have that revision of the key.
    fn lease_of(&self, _key: &[u8], _revision: u64) -> Option<Option<LeaseId>> {
        Some(None)
    }

    /// Returns true if this node knows that `revision` has detached no key from its lease.
    fn has_kept_leases(&self, _revision: u64) -> bool {
        false
    }

    /// Takes a snapshot of this node's store with the requested consistency. Returns `None` if the
    /// node stores no data.
    fn take_snapshot(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<SnapshotStream>, RequestError>> + Send;

    /// Returns the node's status, including its view of the other members.
    fn status(&self) -> Arc<NodeStatus>;

    /// Returns the ID of the node's cluster, if it is known. This is much cheaper than `status`.
    fn cluster_id(&self) -> Option<ClusterId> {
        None
    }

    /// Returns the replicated time, if the node knows a recent value.
    fn replicated_time(&self) -> Option<ClusterTime> {
        None
    }

    /// Transfers leadership to `to`, or to the best candidate if `to` is `None`. Returns the new
    /// leader.
    fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeId, RequestError>> + Send;

    /// Changes the membership. Returns the resulting configuration, or the reason why the change
    /// was rejected.
    fn change_members(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<MembersChanged, Failure>, RequestError>> + Send;

    /// Lets this node vote although its log may be an old copy. Such a node normally does not vote
    /// until it has checked its log with its peers. Returns whether the node was waiting for that
    /// check.
    fn accept_log(
        &self,
        _deadline: Instant,
    ) -> impl Future<Output = Result<bool, RequestError>> + Send {
        std::future::ready(Ok(false))
    }

    /// Returns one page of the protocol events that this node has recorded. The events are
    /// numbered, and the page starts at event number `since`. If that event has been discarded, the
    /// page starts at the oldest remaining event.
    fn recall(&self, since: u64) -> impl Future<Output = Result<Recalled, RequestError>> + Send;

    /// Collects the protocol events that the members have recorded for a log slot.
    fn trace(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Traced, RequestError>> + Send;

    /// Returns the log slot whose command created `revision`. Returns `None` if the revision is too
    /// old, or if this node did not apply that slot itself. The latter happens, for example, if the
    /// node caught up from a snapshot.
    fn find_slot(
        &self,
        revision: u64,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<Slot>, RequestError>> + Send;

    /// Renders the node's metrics.
    fn metrics(&self) -> String;

    /// Returns the active trust bundle (trusted CAs and revocations), or `None` if the node has no
    /// credentials.
    fn bundle(&self) -> Option<Arc<SignedBundle>>;

    /// Summarizes who may log in, or returns `None` if the node has no credentials.
    fn access_report(&self) -> Option<AccessReport> {
        None
    }

    /// Returns the reloadable settings, or `None` if the node has no settings file.
    fn settings(&self) -> Option<Arc<LiveSettings>>;
}

/// An immutable view of the store. On a node that stores no data, the view reads from another node.
pub trait Reads: Send + Sync + 'static {
    /// Returns the record stored under `key`.
    fn get(&self, key: &Bytes)
    -> impl Future<Output = Result<Option<Record>, RequestError>> + Send;

    /// Returns one page of the keys that start with `prefix` and sort after `after`, in order and
    /// with their values. With `keys_only`, the values may be omitted.
    ///
    /// The page has at most `limit` keys, and may have fewer if the records are large. The page is
    /// empty only if no key matches.
    fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        keys_only: bool,
    ) -> impl Future<Output = Result<Found, RequestError>> + Send;

    /// Returns which store this view was taken from, and at what point in that store's history.
    /// Returns `None` if the view's data is not in this node's memory.
    fn origin(&self) -> Option<ViewOrigin> {
        None
    }

    /// Returns the underlying store view, or `None` if it is on another node.
    fn here(&self) -> Option<Arc<StoreView>> {
        None
    }
}

impl Backend for NodeHandle {
    type View = ReadView;

    fn start_write(
        &self,
        caller: &Caller,
        request: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        NodeHandle::start_write(self, caller, request, deadline, reply);
    }

    fn start_request(
        &self,
        caller: &Caller,
        request: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<CallResult, RequestError>) + Send + 'static,
    ) {
        NodeHandle::start_request(self, caller, request, deadline, reply);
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

    fn has_store(&self) -> bool {
        self.with_view(|_| ()).is_some()
    }

    fn lease_of(&self, key: &[u8], revision: u64) -> Option<Option<LeaseId>> {
        self.with_view(|view| view.lease_at(key, revision))?
    }

    fn has_kept_leases(&self, revision: u64) -> bool {
        self.with_view(|view| view.has_kept_leases(revision)).unwrap_or(false)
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
    ) -> impl Future<Output = Result<ReadView, RequestError>> + Send {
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
        NodeHandle::requested_status(self)
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        NodeHandle::cluster_id(self)
    }

    fn replicated_time(&self) -> Option<ClusterTime> {
        NodeHandle::replicated_time(self)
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

    fn accept_log(
        &self,
        deadline: Instant,
    ) -> impl Future<Output = Result<bool, RequestError>> + Send {
        NodeHandle::end_wait(self, deadline)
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

    fn access_report(&self) -> Option<AccessReport> {
        self.keyring.as_ref().map(|keyring| keyring.access_report())
    }

    fn settings(&self) -> Option<Arc<LiveSettings>> {
        self.live_settings()
    }
}

impl Reads for ReadView {
    fn here(&self) -> Option<Arc<StoreView>> {
        match self {
            ReadView::Here(view) => Some(Arc::clone(view)),
            ReadView::Elsewhere(_) => None,
        }
    }

    fn origin(&self) -> Option<ViewOrigin> {
        match self {
            ReadView::Here(view) => Some(view.rows().origin()),
            ReadView::Elsewhere(_) => None,
        }
    }

    async fn get(&self, key: &Bytes) -> Result<Option<Record>, RequestError> {
        match self {
            ReadView::Here(view) => {
                Ok(view.get(key).map(|stored| Record::new(Bytes::copy_from_slice(key), stored)))
            }
            ReadView::Elsewhere(view) => {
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
            ReadView::Here(view) => {
                // Read one row more than `limit`, to find out whether the list ends here.
                let mut rows =
                    view.list(prefix, after.map(|after| &after[..]), limit.saturating_add(1));
                let ended = rows.len() <= limit;
                rows.truncate(limit);
                let records = rows.into_iter().map(|(key, stored)| Record::new(key, stored));
                Ok(Found { revision: view.revision(), records: records.collect(), ended })
            }
            ReadView::Elsewhere(view) => {
                let prefix = prefix.clone();
                let after = after.cloned();
                view.query(Query::List { prefix, after, limit: limit as u64, keys_only }).await
            }
        }
    }
}

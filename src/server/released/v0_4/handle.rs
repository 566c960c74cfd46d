//! The version 0.4 methods for sending requests to a running node. They convert errors to the
//! released `RequestError` type.

use super::event::RequestError;
use crate::api::node;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{Borrowed, NodeHandle, ReadView, SnapshotStream, ViewOrigin};
use crate::node::state::applied::StoreView;
use crate::node::state::events;
use crate::paxos::ballot::NodeId;
use crate::wire::peer::store_call::{Found, Query};
use crate::wire::show::answer::Record;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Instant;

impl NodeHandle {
    /// Returns a view of the store, which may be held by this node or by another node. If
    /// `linearizable` is set, the view includes every write acknowledged by any node before the
    /// call. Otherwise it may be stale.
    pub async fn sight(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<ReadView, RequestError> {
        Ok(self.store_view(linearizable, deadline).await?)
    }

    /// Takes a snapshot of this node's store, with the same consistency as [`NodeHandle::sight`].
    /// Returns `None` if the node stores no data.
    pub async fn take_snapshot(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Option<SnapshotStream>, RequestError> {
        Ok(self.snapshot(linearizable, deadline).await?)
    }

    /// Transfers leadership to `to`, or to the best candidate if `to` is `None`. Returns the
    /// resulting leader.
    pub async fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, RequestError> {
        Ok(self.transfer_leadership(to, deadline).await?)
    }

    /// Returns a bounded batch of recorded protocol events, starting at event number `since`.
    pub async fn recall(&self, since: u64) -> Result<Recalled, RequestError> {
        Ok(self.recorded_events(since).await?)
    }

    /// Traces how a slot was chosen, using the events that the members recorded.
    pub async fn trace(&self, slot: u64, deadline: Instant) -> Result<Traced, RequestError> {
        Ok(self.trace_slot(slot, deadline).await?)
    }
}

impl Borrowed {
    /// Sends the query to the remote node that holds the view.
    pub async fn look_up(&self, query: Query) -> Result<Found, RequestError> {
        Ok(self.query(query).await?)
    }
}

/// An immutable view of the store, held by this node or by another node.
pub trait Reads: Send + Sync + 'static {
    /// Returns the record stored under `key`.
    fn get(&self, key: &Bytes)
    -> impl Future<Output = Result<Option<Record>, RequestError>> + Send;

    /// Returns a page of records in key order. It contains only keys that start with `prefix` and
    /// sort after `after`.
    ///
    /// The page has at most `limit` records. It may have fewer if the records are large, but it has
    /// at least one if any key matches. Values may be omitted if `keys_only` is set.
    fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        keys_only: bool,
    ) -> impl Future<Output = Result<Found, RequestError>> + Send;

    /// Returns which store the view was taken from, and at which point in time. Returns `None` if
    /// the view's data is not in this node's memory.
    fn origin(&self) -> Option<ViewOrigin> {
        None
    }

    /// Returns the underlying store view, or `None` if it is on another node.
    fn here(&self) -> Option<Arc<StoreView>> {
        None
    }
}

impl Reads for ReadView {
    async fn get(&self, key: &Bytes) -> Result<Option<Record>, RequestError> {
        Ok(node::Reads::get(self, key).await?)
    }

    async fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        keys_only: bool,
    ) -> Result<Found, RequestError> {
        Ok(node::Reads::list(self, prefix, after, limit, keys_only).await?)
    }

    fn origin(&self) -> Option<ViewOrigin> {
        node::Reads::origin(self)
    }

    fn here(&self) -> Option<Arc<StoreView>> {
        node::Reads::here(self)
    }
}

/// Adapts an implementation of the released `Reads` trait to the current trait.
pub(crate) struct ViewAdapter<V>(pub(crate) V);

impl<V: Reads> node::Reads for ViewAdapter<V> {
    async fn get(&self, key: &Bytes) -> Result<Option<Record>, events::RequestError> {
        Ok(Reads::get(&self.0, key).await?)
    }

    async fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: usize,
        keys_only: bool,
    ) -> Result<Found, events::RequestError> {
        Ok(Reads::list(&self.0, prefix, after, limit, keys_only).await?)
    }

    fn origin(&self) -> Option<ViewOrigin> {
        Reads::origin(&self.0)
    }

    fn here(&self) -> Option<Arc<StoreView>> {
        Reads::here(&self.0)
    }
}

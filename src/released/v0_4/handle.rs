//! The requests to a running node that return the released `RequestError`.

use super::event::RequestError;
use crate::api::node;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{Borrowed, NodeHandle, Sight, SnapshotStream, ViewOrigin};
use crate::node::state::applied::StoreView;
use crate::node::state::events;
use crate::paxos::ballot::NodeId;
use crate::wire::peer::store_call::{Found, Query};
use crate::wire::show::answer::Record;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Instant;

impl NodeHandle {
    /// The store, on this node or on another: as new as anything that was acknowledged, anywhere,
    /// before the call, or as this node has applied it.
    pub async fn sight(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Sight, RequestError> {
        Ok(self.store_view(linearizable, deadline).await?)
    }

    /// A snapshot of this node's store, as new as [`NodeHandle::sight`] would show it; none on a
    /// node that keeps no store.
    pub async fn take_snapshot(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Option<SnapshotStream>, RequestError> {
        Ok(self.snapshot(linearizable, deadline).await?)
    }

    /// Has leadership passed to `to`, or to the best-placed node; answers which node leads then.
    pub async fn transfer(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, RequestError> {
        Ok(self.transfer_leadership(to, deadline).await?)
    }

    /// What the recorder holds from number `since` on: a bounded part of it.
    pub async fn recall(&self, since: u64) -> Result<Recalled, RequestError> {
        Ok(self.recorded_events(since).await?)
    }

    /// How a slot was chosen, as far as the members' recorders tell.
    pub async fn trace(&self, slot: u64, deadline: Instant) -> Result<Traced, RequestError> {
        Ok(self.trace_slot(slot, deadline).await?)
    }
}

impl Borrowed {
    /// Asks the node that keeps the view.
    pub async fn look_up(&self, query: Query) -> Result<Found, RequestError> {
        Ok(self.query(query).await?)
    }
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

impl Reads for Sight {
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

/// Makes a released view usable by today's API.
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

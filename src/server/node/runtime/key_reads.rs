//! The fast path for reading a single key. It needs no task, channel or timer.
//!
//! Reads use a *view*: an immutable version of the store, published by the driver (the node's event
//! loop). No view is available while the driver applies slots.
//!
//! * A linearizable read runs on the driver's thread, once a quorum has confirmed it.
//! * A local (possibly stale) read normally uses the view directly. If no view is available, it is
//!   queued for the driver's thread too.
//! * A node without a store forwards both kinds of read to another node.

use super::inbox::Inbox;
use crate::formats::peer::store_call::{Found, Query};
use crate::node::observe::node_status::StatusCell;
use crate::node::state::applied::StoreView;
use crate::node::state::events::{Event, Lookup, Read, Reply, RequestError};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::request::Consistency;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The result of reading a key. `Ok(None)` means that the key does not exist.
pub(crate) type Stored = Result<Option<KeyValue>, RequestError>;

/// Submits single-key reads to the driver.
pub(super) struct KeyReads {
    inbox: Arc<Inbox>,
    views: Arc<ArcSwapOption<StoreView>>,
    status: Arc<dyn StatusCell>,
    tokens: AtomicU64,
}

impl KeyReads {
    pub(super) fn new(
        inbox: Arc<Inbox>,
        views: Arc<ArcSwapOption<StoreView>>,
        status: Arc<dyn StatusCell>,
    ) -> KeyReads {
        KeyReads { inbox, views, status, tokens: AtomicU64::new(0) }
    }

    /// Returns whether this node has a store. The view is temporarily absent while the driver
    /// applies slots, so this falls back to the node's status if there is no view.
    pub(super) fn has_store(&self) -> bool {
        self.views.load().is_some() || self.status.latest().revision.is_some()
    }

    /// Allocates an ID for a read that is forwarded to another node.
    pub(super) fn token(&self) -> u64 {
        self.tokens.fetch_add(1, Ordering::Relaxed)
    }

    /// Queues a read. The driver calls `reply` exactly once with the result. `deadline` is a time
    /// on the node's clock.
    ///
    /// The read bypasses the queue's size limit, so the caller must limit the number of reads. It
    /// does so by acquiring a request permit and moving the permit into `reply`.
    pub(super) fn read(
        self: &Arc<KeyReads>,
        key: Bytes,
        consistency: Consistency,
        deadline: Duration,
        reply: impl FnOnce(Stored) + Send + 'static,
    ) {
        let linearizable = consistency == Consistency::Linearizable;
        if !self.has_store() {
            return self.forward(key, linearizable, deadline, Box::new(reply));
        }
        let reads = Arc::clone(self);
        // This closure runs on the driver's thread, so no slot is being applied. A missing view
        // therefore means that this node has dropped its store.
        let respond = move |allowed: Result<(), RequestError>| match (allowed, &*reads.views.load())
        {
            (Err(error), _) => reply(Err(error)),
            (Ok(()), Some(view)) => reply(Ok(view.get(&key))),
            (Ok(()), None) => reads.forward(key, linearizable, deadline, Box::new(reply)),
        };
        self.inbox.push_admitted(if linearizable {
            Event::Read(Read { deadline, reply: Box::new(respond) })
        } else {
            Event::View(Box::new(move |view| respond(view.map(drop))))
        });
    }

    fn forward(
        &self,
        key: Bytes,
        linearizable: bool,
        deadline: Duration,
        reply: Reply<Option<KeyValue>>,
    ) {
        let stored = |mut found: Found| found.records.pop().map(KeyValue::from);
        let reply: Reply<Found> = Box::new(move |found| reply(found.map(stored)));
        let token = self.token();
        let query = Query::Get { key };
        let lookup = Lookup { token, linearizable, page: 0, query, deadline, reply };
        self.inbox.push_admitted(Event::Lookup(lookup));
    }
}

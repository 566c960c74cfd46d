//! Reads one key for a client, without a task, a channel or a timer.
//!
//! A linearizable read is answered on the driver's thread, once a quorum has confirmed it. So is a
//! local one that found the view withdrawn. A node without a store passes both on.

use super::inbox::Inbox;
use crate::node::observe::node_status::StatusCell;
use crate::node::state::applied::StoreView;
use crate::node::state::events::{Event, Lookup, Read, Reply, RequestError};
use crate::store::KeyValue;
use crate::store::request::Consistency;
use crate::wire::peer::store_call::{Found, Query};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What a key holds, if it exists.
pub(crate) type Stored = Result<Option<KeyValue>, RequestError>;

/// The reads of one key that wait for their round.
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

    /// Whether this node keeps a store. The view is withdrawn while the driver applies slots.
    pub(super) fn has_store(&self) -> bool {
        self.views.load().is_some() || self.status.latest().revision.is_some()
    }

    /// Names a look-up at another node.
    pub(super) fn token(&self) -> u64 {
        self.tokens.fetch_add(1, Ordering::Relaxed)
    }

    /// Has the driver call `reply` once, which holds a place in the pools. The deadline is on the
    /// node's clock.
    pub(super) fn read(
        self: &Arc<KeyReads>,
        key: Bytes,
        consistency: Consistency,
        deadline: Duration,
        reply: impl FnOnce(Stored) + Send + 'static,
    ) {
        let linearizable = consistency == Consistency::Linearizable;
        if !self.has_store() {
            return self.pass_on(key, linearizable, deadline, Box::new(reply));
        }
        let reads = Arc::clone(self);
        // On the driver's thread, where only a node that has lost its store meanwhile has no view.
        let answer = move |allowed: Result<(), RequestError>| match (allowed, &*reads.views.load())
        {
            (Err(error), _) => reply(Err(error)),
            (Ok(()), Some(view)) => reply(Ok(view.get(&key))),
            (Ok(()), None) => reads.pass_on(key, linearizable, deadline, Box::new(reply)),
        };
        self.inbox.push_admitted(if linearizable {
            Event::Read(Read { deadline, reply: Box::new(answer) })
        } else {
            Event::View(Box::new(move |view| answer(view.map(drop))))
        });
    }

    fn pass_on(
        &self,
        key: Bytes,
        linearizable: bool,
        deadline: Duration,
        reply: Reply<Option<KeyValue>>,
    ) {
        let stored = |mut found: Found| found.records.pop().map(KeyValue::from);
        let reply: Reply<Found> = Box::new(move |found| reply(found.map(stored)));
        let (token, query) = (self.token(), Query::Get { key });
        let lookup = Lookup { token, linearizable, page: 0, query, deadline, reply };
        self.inbox.push_admitted(Event::Lookup(lookup));
    }
}

//! Lets a client retry a write after the sidecar has cancelled it.
//!
//! To cancel a write whose outcome is unknown, the sidecar sends a no-op write with the same
//! request id (see `pending`). If the no-op is applied first, the original write can never be
//! applied. But the cluster would then also refuse the client's retry, because the id now belongs
//! to the no-op.
//!
//! The sidecar therefore picks a replacement id, and sends every retry of the write under that id.
//! The write is still applied at most once: the cancelled attempt was never applied, and all
//! retries share the replacement id.

use crate::sidecar::delegate::Delegate;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The cluster keeps a used id for at least this long. Afterwards, the id may name a new request.
const KEPT: Duration = Duration::from_secs(120);

/// The most replacements that are kept. A retry whose replacement was dropped is refused.
const REPLACEMENTS_MAX: usize = 4_096;

/// A request id, and the user to whom it is scoped.
type ScopedId = (Option<Arc<str>>, String);

#[derive(Default)]
pub(super) struct ReplacedIds {
    replacements: HashMap<ScopedId, String>,
    /// The keys of `replacements`, oldest first, each with the time at which it is dropped.
    order: VecDeque<(ScopedId, Instant)>,
}

impl ReplacedIds {
    /// Chooses a replacement for `id`, unless it already has one.
    pub(super) fn replace(&mut self, user: Option<&Delegate>, id: String) {
        let key = (user.map(Delegate::subsystem), id);
        if !self.replacements.contains_key(&key) {
            self.replacements.insert(key.clone(), format!("{:032x}", rand::random::<u128>()));
            self.order.push_back((key, Instant::now() + KEPT));
        }
        self.drop_old();
    }

    /// Returns the id under which to send a write with `id`, if that is another one.
    pub(super) fn replacement(&mut self, user: Option<&Delegate>, id: &str) -> Option<String> {
        self.drop_old();
        let user = user.map(Delegate::subsystem);
        let next = |id: &str| self.replacements.get(&(user.clone(), id.to_owned()));
        // A retry may have been cancelled too.
        std::iter::successors(next(id), |id| next(id)).last().cloned()
    }

    fn drop_old(&mut self) {
        let now = Instant::now();
        while let Some((key, until)) = self.order.front()
            && (*until <= now || self.order.len() > REPLACEMENTS_MAX)
        {
            self.replacements.remove(key);
            self.order.pop_front();
        }
    }
}

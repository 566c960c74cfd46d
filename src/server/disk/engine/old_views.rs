//! Limits the memory that old views of a store keep alive.
//!
//! A *view* is a copy-on-write snapshot. When the store replaces a row, the old row stays in memory
//! for as long as a view contains it. A reader that may stall, such as a listing or a backup,
//! therefore holds its view in an [`OldView`], which the node can revoke.
//!
//! All views together may retain as much memory as the store itself uses, plus [`SPARE_BYTES`].
//! Above that limit, the oldest view is revoked. One view retains at most one copy of the store, so
//! a single reader never reaches the limit, however slow it is.
//!
//! The retained memory is only estimated. Each replaced row is charged to the last view that was
//! taken before the replacement. A view's total is capped at the size that the store had when the
//! view was taken.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The memory that views may retain in addition to the size of the store. It corresponds to a few
/// seconds of writes on a busy cluster.
const SPARE_BYTES: u64 = 32 << 20;

/// The error message for a client whose view was revoked.
pub(crate) const VIEW_REVOKED: &str = "this read was cancelled: either it was the oldest of \
    several slow reads that kept too much old data in memory, or the node replaced its store";

/// The registry of a store's revocable views. It is shared by the store and all of its views.
#[derive(Debug, Default)]
pub(crate) struct OldViews(Mutex<ViewRegistry>);

#[derive(Debug, Default)]
struct ViewRegistry {
    /// The registered views, oldest first.
    held: Vec<(Age, Weak<dyn Revocable>)>,
    /// Whether the node has dropped the store.
    is_closed: bool,
}

/// The store's memory counters at the time a view was taken.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Age {
    /// The total size of all rows that the store had replaced or deleted up to that time.
    pub replaced: u64,
    /// The memory used by the store.
    pub memory: u64,
}

/// Identifies the store and the point in its history from which a view was taken.
#[derive(Debug, Clone)]
pub struct ViewOrigin {
    pub(super) views: Arc<OldViews>,
    pub(super) age: Age,
}

trait Revocable: Send + Sync {
    /// Marks the view as revoked, without blocking or freeing memory.
    fn revoke(&self);
    /// Drops the view's data, waiting first for any reader that is using it.
    fn free(&self);
}

struct SharedView<T> {
    is_revoked: AtomicBool,
    view: Mutex<Option<T>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<T: Send> Revocable for SharedView<T> {
    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
    }

    fn free(&self) {
        let view = lock(&self.view).take();
        drop(view);
    }
}

/// Holds a view of the store until the node revokes it to free memory.
pub(crate) struct OldView<T>(Arc<SharedView<T>>);

impl<T: Send + 'static> OldView<T> {
    /// Wraps `view`, and registers it with the store that `origin` identifies. If the data came
    /// from another node, `origin` is `None` and the view is never revoked.
    pub(crate) fn new(view: T, origin: Option<ViewOrigin>) -> OldView<T> {
        let held = SharedView { is_revoked: AtomicBool::new(false), view: Mutex::new(Some(view)) };
        let held = Arc::new(held);
        if let Some(ViewOrigin { views, age }) = origin {
            let mut registry = lock(&views.0);
            if registry.is_closed {
                held.revoke();
            }
            let position =
                registry.held.partition_point(|(other, _)| other.replaced <= age.replaced);
            registry.held.insert(position, (age, Arc::<SharedView<T>>::downgrade(&held)));
        }
        OldView(held)
    }

    /// Returns whether the view has been revoked. A long-running reader must poll this, and stop
    /// when it returns `true`.
    pub(crate) fn is_revoked(&self) -> bool {
        self.0.is_revoked.load(Ordering::Relaxed)
    }

    /// Runs `action` on the view, or returns `None` if the view has been revoked.
    pub(crate) fn with<R>(&self, action: impl FnOnce(&mut T) -> R) -> Option<R> {
        if self.is_revoked() {
            return None;
        }
        lock(&self.0.view).as_mut().map(action)
    }
}

/// A set of revoked views. Dropping it frees their memory, which may take seconds.
pub(crate) struct RevokedViews(Vec<Arc<dyn Revocable>>);

impl Drop for RevokedViews {
    fn drop(&mut self) {
        self.0.iter().for_each(|holder| holder.free());
    }
}

impl ViewRegistry {
    fn revoke_oldest(&mut self, count: usize) -> Option<RevokedViews> {
        let revoked: Vec<_> = self.held.drain(..count).filter_map(|(_, h)| h.upgrade()).collect();
        revoked.iter().for_each(|holder| holder.revoke());
        (!revoked.is_empty()).then(|| RevokedViews(revoked))
    }
}

impl ViewOrigin {
    /// Revokes the oldest views until the rest fit within the limit. `self` must describe the
    /// store's current state.
    pub(crate) fn trim(&self) -> Option<RevokedViews> {
        let mut registry = lock(&self.views.0);
        registry.held.retain(|(_, holder)| holder.strong_count() > 0);
        // Walk from the newest view to the oldest, and add up the memory that they retain.
        let mut replaced_at_newer_view = self.age.replaced;
        let mut retained = 0;
        let mut largest_store = self.age.memory;
        let too_old = registry.held.iter().rposition(|(age, _)| {
            retained += replaced_at_newer_view.saturating_sub(age.replaced).min(age.memory);
            replaced_at_newer_view = age.replaced;
            largest_store = largest_store.max(age.memory);
            retained > largest_store + SPARE_BYTES
        })?;
        registry.revoke_oldest(too_old + 1)
    }

    /// Revokes all views. Call this when the node drops the store.
    pub(crate) fn close(&self) -> Option<RevokedViews> {
        let mut registry = lock(&self.views.0);
        registry.is_closed = true;
        let count = registry.held.len();
        registry.revoke_oldest(count)
    }

    /// Returns whether both origins belong to the same store.
    pub(crate) fn is_of_same_store(&self, other: &ViewOrigin) -> bool {
        Arc::ptr_eq(&self.views, &other.views)
    }
}

/// Drops `memory` on a background thread. Freeing a store of several gigabytes takes seconds, which
/// would otherwise delay this node's votes.
pub(crate) fn drop_in_background(memory: impl Send + 'static) {
    // If the thread cannot be started, the memory is freed on the current thread.
    let _thread =
        std::thread::Builder::new().name("free-memory".into()).spawn(move || drop(memory));
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: u64 = 100 << 20;

    #[test]
    fn the_oldest_views_end_once_all_keep_more_than_a_store() {
        let views = Arc::<OldViews>::default();
        let at = |replaced| ViewOrigin {
            views: Arc::clone(&views),
            age: Age { replaced, memory: STORE },
        };
        let rows = Arc::new(());
        let hold = |replaced| OldView::new(Arc::clone(&rows), Some(at(replaced)));
        let first = hold(0);
        assert!(at(50 * STORE).trim().is_none(), "one view keeps one store at most");
        let later = [hold(50 * STORE), hold(50 * STORE)];
        assert!(at(50 * STORE + SPARE_BYTES).trim().is_none());
        drop(at(50 * STORE + SPARE_BYTES + 1).trim());
        assert!(first.with(|_| ()).is_none() && later.iter().all(|v| v.with(|_| ()).is_some()));
        assert_eq!(Arc::strong_count(&rows), 3, "the reader of the first still holds its rows");
        drop(at(0).close());
        assert_eq!(Arc::strong_count(&rows), 1);
        assert!(hold(0).with(|_| ()).is_none());
    }
}

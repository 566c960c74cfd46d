//! Reports the progress of operations on individual hosts, for display to the operator.
//!
//! One deployment step may involve several hosts at once, or an upload that takes minutes. These
//! reports show what is happening within such a step.
//!
//! A callback runs on the thread that performs the operation, which cannot continue until the
//! callback returns. A callback that waited for a later report could therefore deadlock.

use std::fmt;
use std::sync::Arc;

/// Receives progress reports about operations on hosts.
pub trait Watch: Send + Sync {
    /// Called when the operation `what` starts on a node's host.
    fn begins(&self, node: &str, what: &str);

    /// Called when the node's operation has finished, whether or not it succeeded.
    fn ends(&self, node: &str);

    /// Reports how many bytes of an executable were sent to a node's host.
    fn sent(&self, node: &str, sent: u64, total: u64);
}

/// An optional receiver of progress reports. By default, reports are discarded.
#[derive(Clone, Default)]
pub struct Watched(Option<Arc<dyn Watch>>);

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watched").field(&self.0.is_some()).finish()
    }
}

impl Watched {
    pub fn by(watch: Arc<dyn Watch>) -> Watched {
        Watched(Some(watch))
    }

    /// Runs `act`, and reports its start and its end as the operation `what` on `node`.
    pub(crate) fn during<T>(&self, node: &str, what: &str, act: impl FnOnce() -> T) -> T {
        let Some(watch) = &self.0 else { return act() };
        watch.begins(node, what);
        let done = act();
        watch.ends(node);
        done
    }

    /// Reports how many bytes of an executable were sent.
    pub(crate) fn sent(&self, node: &str, sent: u64, total: u64) {
        if let Some(watch) = &self.0 {
            watch.sent(node, sent, total);
        }
    }
}

//! Limits the number of open connections on a listener. Each connection holds a permit, and the
//! limit can be changed at run time.
//!
//! At the limit, a new connection evicts the connection that has been idle longest. The new
//! connection has to wait only if no connection is idle. Clients that hold idle connections
//! therefore cannot lock others out.
//!
//! A connection may look idle while a request is already on its way from the client. To protect
//! such requests, a connection can be given a *grace period* that must pass before it counts as
//! idle.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// The open connections of one listener.
#[derive(Debug)]
pub struct Connections {
    state: Mutex<OpenConnections>,
    /// Wakes the listener's task when it is waiting for a permit or for all connections to close.
    changed: Notify,
    /// Notified when a new connection starts waiting for a permit.
    contended: Notify,
}

#[derive(Debug)]
struct OpenConnections {
    max: usize,
    /// A counter for sequence numbers. A connection takes one number when it opens, and another
    /// each time it becomes idle.
    next: u64,
    /// The open connections, keyed by sequence number.
    open: BTreeMap<u64, Open>,
    /// Whether a new connection is waiting for a permit.
    is_contended: bool,
}

#[derive(Debug)]
struct Open {
    /// The time from which the connection counts as idle, or `None` while it is busy. During a
    /// grace period, this time is in the future. The sequence number orders connections with equal
    /// times.
    idle_since: Option<(Instant, u64)>,
    /// Cancelled when the connection is evicted.
    lost: CancellationToken,
}

/// The permit of one connection, released on drop. The connection starts out as busy.
#[derive(Debug)]
pub struct HttpPermit {
    connections: Arc<Connections>,
    /// The connection's key in `OpenConnections::open`.
    number: u64,
    lost: CancellationToken,
}

impl Connections {
    /// Creates a limiter for `max` connections.
    pub fn new(max: usize) -> Arc<Connections> {
        let state = OpenConnections { max, next: 0, open: BTreeMap::new(), is_contended: false };
        Arc::new(Connections {
            state: Mutex::new(state),
            changed: Notify::new(),
            contended: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, OpenConnections> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the limit. This does not close any connection.
    pub fn set_max(&self, max: usize) {
        self.state().max = max;
        self.changed.notify_one();
    }

    /// Waits for a permit. Only the listener's task may call this.
    pub async fn enter(self: &Arc<Connections>) -> HttpPermit {
        loop {
            match self.try_enter().inspect_err(|_| self.contended.notify_waiters()) {
                Ok(permit) => return permit,
                Err(Some(grace_end)) => _ = timeout_at(grace_end, self.changed.notified()).await,
                Err(None) => self.changed.notified().await,
            }
        }
    }

    /// Takes a permit, evicting an idle connection if necessary. If no connection can be evicted
    /// yet, the error holds the time at which the next grace period ends, or `None` if all
    /// connections are busy.
    fn try_enter(self: &Arc<Connections>) -> Result<HttpPermit, Option<Instant>> {
        let mut state = self.state();
        while state.open.len() >= state.max {
            state.is_contended = true;
            let idle =
                state.open.iter().filter_map(|(number, open)| Some((open.idle_since?, *number)));
            let ((since, _), idlest) = idle.min().ok_or(None)?;
            if since > Instant::now() {
                return Err(Some(since));
            }
            if let Some(open) = state.open.remove(&idlest) {
                open.lost.cancel();
            }
        }
        state.is_contended = false;
        let number = state.next_number();
        let lost = CancellationToken::new();
        state.open.insert(number, Open { idle_since: None, lost: lost.clone() });
        Ok(HttpPermit { connections: Arc::clone(self), number, lost })
    }

    /// Resolves when a new connection is waiting for a permit.
    pub(crate) async fn contended(&self) {
        let contended = self.contended.notified();
        if !self.state().is_contended {
            contended.await;
        }
    }

    /// Waits until all permits have been released. Only the listener's task may call this.
    pub async fn ended(&self) {
        while !self.state().open.is_empty() {
            self.changed.notified().await;
        }
    }
}

impl OpenConnections {
    fn next_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

impl HttpPermit {
    /// Marks the connection as busy, which protects it from eviction. Returns false if it has
    /// already been evicted, in which case the caller must not start a request.
    pub fn set_used(&self) -> bool {
        match self.connections.state().open.get_mut(&self.number) {
            Some(open) => {
                open.idle_since = None;
                true
            }
            None => false,
        }
    }

    /// Marks the connection as idle.
    pub fn set_idle(&self) {
        self.set_idle_after(Duration::ZERO);
    }

    /// Marks the connection as idle after `grace` has passed.
    pub(crate) fn set_idle_after(&self, grace: Duration) {
        let mut state = self.connections.state();
        let since = (Instant::now() + grace, state.next_number());
        if let Some(open) = state.open.get_mut(&self.number) {
            open.idle_since = Some(since);
        }
        drop(state);
        self.connections.changed.notify_one();
    }

    /// Returns whether a new connection is waiting for a permit.
    pub(crate) fn has_waiter(&self) -> bool {
        self.connections.state().is_contended
    }

    /// Resolves when this connection is evicted. The caller must then close it.
    pub async fn lost(&self) {
        self.lost.cancelled().await;
    }
}

impl Drop for HttpPermit {
    fn drop(&mut self) {
        self.connections.state().open.remove(&self.number);
        self.connections.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn the_idlest_connection_makes_room_and_one_in_use_does_not() {
        let connections = Connections::new(2);
        let first = connections.enter().await;
        let second = connections.enter().await;
        assert!(connections.enter().now_or_never().is_none(), "both are in use");
        first.set_idle();
        second.set_idle();
        assert!(first.set_used(), "a request arrived");
        first.set_idle();
        let third = connections.enter().await;
        assert!(second.lost().now_or_never().is_some() && !second.set_used());
        assert!(first.lost().now_or_never().is_none());
        drop(second);
        assert!(first.set_used());
        assert!(connections.enter().now_or_never().is_none(), "the freed permit is already taken");
        drop((first, third));
        connections.ended().await;
    }

    #[tokio::test]
    async fn a_connection_keeps_its_place_during_its_grace_period() {
        let connections = Connections::new(1);
        let first = connections.enter().await;
        first.set_idle_after(Duration::from_secs(3600));
        assert!(connections.enter().now_or_never().is_none() && first.has_waiter());
        first.set_idle_after(Duration::from_millis(10));
        let second = connections.enter().await;
        assert!(!first.set_used() && !second.has_waiter());
    }

    #[tokio::test]
    async fn another_limit_holds_from_the_next_connection_on() {
        let connections = Connections::new(1);
        let first = connections.enter().await;
        let waiting = connections.enter();
        tokio::pin!(waiting);
        assert!(waiting.as_mut().now_or_never().is_none());
        connections.set_max(2);
        let second = waiting.await;
        connections.set_max(1);
        drop(first);
        assert!(connections.enter().now_or_never().is_none(), "still at the new limit of one");
        drop(second);
        assert!(connections.enter().now_or_never().is_some());
    }
}

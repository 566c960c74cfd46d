//! Bounds on the memory of calls, in bytes.
//!
//! Each stream, each connection and the sidecar have an account, and bytes count in all three for
//! as long as they are held. A request that finds an account full is refused. An answer counts
//! until its client has taken it, and no more answers are made for a full account. A connection
//! that holds little goes on while the sidecar's account is full, so that no client stops another.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// When an account is full. One connection can fill only a part of the sidecar's.
pub(super) struct Limits {
    pub(super) sidecar: usize,
    pub(super) connection: usize,
}

pub(super) const REQUESTS: Limits = Limits { sidecar: 256 << 20, connection: 96 << 20 };
pub(super) const ANSWERS: Limits = Limits { sidecar: 128 << 20, connection: 32 << 20 };

/// What each connection may hold although the sidecar's account is full.
pub(super) const RESERVE_BYTES: usize = 512 << 10;

/// Of the answers of one stream: a few pages of events.
pub(super) const STREAM_BYTES: usize = 1 << 20;

/// What a call and a watch count beside their bytes: their tasks and tables.
pub(super) const CALL_BYTES: usize = 8 << 10;
pub(super) const WATCH_BYTES: usize = 2 << 10;

/// What each piece of an answer counts beside its bytes.
pub(super) const PIECE_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Account {
    parent: Option<Arc<Account>>,
    limit: usize,
    /// While it holds less, it has room even if its parent has none.
    reserve: usize,
    used: AtomicUsize,
    /// All bytes that were given back.
    released: AtomicUsize,
    has_room_again: Notify,
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

struct Charged {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Account {
    pub(super) fn new(limit: usize) -> Arc<Account> {
        Arc::new(Account { limit, ..Account::default() })
    }

    /// An account within this one.
    pub(super) fn part(self: &Arc<Account>, limit: usize, reserve: usize) -> Arc<Account> {
        Arc::new(Account { parent: Some(Arc::clone(self)), limit, reserve, ..Account::default() })
    }

    fn chain(&self) -> impl Iterator<Item = &Account> {
        std::iter::successors(Some(self), |account| account.parent.as_deref())
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::SeqCst)
    }

    pub(super) fn released(&self) -> usize {
        self.released.load(Ordering::Relaxed)
    }

    pub(super) fn has_room(&self) -> bool {
        let used = self.used();
        used < self.limit
            && (used < self.reserve || self.parent.as_ref().is_none_or(|it| it.has_room()))
    }

    /// Resolves when it has room. Cancelling is safe.
    pub(super) async fn room(&self) {
        while !self.has_room() {
            let again = self.chain().map(|account| Box::pin(account.has_room_again.notified()));
            let again = futures::future::select_all(again);
            if !self.has_room() {
                again.await;
            }
        }
    }

    pub(super) fn charge(self: &Arc<Account>, bytes: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), bytes: 0 };
        charge.raise_to(bytes);
        charge
    }

    /// The bytes, which count until they are written.
    pub(super) fn hold(self: &Arc<Account>, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(Charged { _charge: self.charge(PIECE_BYTES + bytes.capacity()), bytes })
    }
}

impl Charge {
    pub(super) fn raise_to(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.bytes);
        self.account.chain().for_each(|account| _ = account.used.fetch_add(more, Ordering::SeqCst));
        self.bytes += more;
    }

    pub(super) fn account(&self) -> &Arc<Account> {
        &self.account
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for account in self.account.chain() {
            let before = account.used.fetch_sub(self.bytes, Ordering::SeqCst);
            account.released.fetch_add(self.bytes, Ordering::Relaxed);
            let has_passed = |mark| before >= mark && before - self.bytes < mark;
            if has_passed(account.limit) || has_passed(account.reserve) {
                account.has_room_again.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_full_part_stops_only_itself_and_a_full_whole_only_parts_beyond_their_reserve() {
        let whole = Account::new(2000);
        let (slow, other) = (whole.part(1000, 10), whole.part(1000, 10));
        let unread = slow.hold(vec![0; 1000]);
        assert!(!slow.has_room() && other.has_room());
        let more = slow.charge(1000);
        assert!(other.has_room());
        let own = other.charge(10);
        let mut waiting = Box::pin(other.room());
        assert!((&mut waiting).now_or_never().is_none());
        drop(more);
        assert!(waiting.now_or_never().is_some());
        drop((unread, own));
        assert_eq!((slow.has_room(), whole.used()), (true, 0));
    }
}

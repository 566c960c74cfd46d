//! Limits the memory used by requests and responses.
//!
//! An *account* counts bytes against a limit. Accounts form a tree, and bytes charged to an account
//! are also charged to all its ancestors. An account admits new work whenever it is below its
//! limit, so it can exceed the limit by one request or response. A child account can have a
//! *reserve*: an amount that it may use even when its parent is full.
//!
//! A node builds its tree in [`buffers`](super::buffers), and a sidecar builds its trees in
//! `sidecar::budget` and `sidecar::etcd`.

use bytes::Bytes;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

/// Requests and responses up to this size never wait for memory, so that large requests cannot
/// delay a lease renewal or a health probe. The memory for small messages is still bounded, because
/// the number of connections is limited: 256 connections use 4 MiB.
pub const SMALL_BYTES: usize = 16 << 10;

/// A client that has stopped sending or reading is disconnected after this long, if other requests
/// are waiting for the memory that it holds. This is longer than the usual request timeout, so that
/// a single burst of load does not disconnect clients.
pub const STALL_MAX: Duration = Duration::from_secs(10);

/// A client counts as stalled if it reads fewer response bytes than this during the `period` given
/// to `Account::stalled`.
const PROGRESS_BYTES_MIN: usize = 1 << 20;

/// How often to check whether other requests need a stalled client's memory.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a request may wait for memory to hold its body. This exceeds `STALL_MAX`, so stalled
/// clients are disconnected, and their memory is freed, before the wait times out.
pub const BODY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Responses are written in chunks of this size, so that a client's read progress can be tracked.
const OUTPUT_CHUNK_BYTES: usize = 64 << 10;

/// The overhead charged for each response chunk, in addition to its contents.
pub const CHUNK_OVERHEAD_BYTES: usize = 256;

/// Enforces a hard limit on memory by disconnecting clients.
pub(super) trait Evictor: Send + Sync {
    fn evict_to_limit(&self);
}

/// Tracks the memory used by one kind of work or by one client.
#[derive(Debug, Default)]
pub struct Account {
    /// The lock is held while `used` changes, so that `move_to` moves exactly the bytes that the
    /// old ancestors have counted.
    parent: RwLock<Option<Arc<Account>>>,
    /// Called after each increase of a charge to this account.
    evictor: Option<Weak<dyn Evictor>>,
    limit: usize,
    /// Below this usage, the account admits work even if its parent is full.
    reserve: usize,
    used: AtomicUsize,
    /// A running count of the bytes that have been sent to the client or freed. `Account::stalled`
    /// uses its growth to measure the client's progress.
    released: AtomicUsize,
    capacity_freed: Notify,
    /// A fair mutex that makes the callers of the method `reserve` wait in arrival order.
    queue: Mutex<()>,
}

/// A guard that charges bytes to an account until it is dropped.
#[derive(Debug, Default)]
pub struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

struct Charged<T> {
    buffer: T,
    _charge: Charge,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Charged<T> {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_ref()
    }
}

/// A chunk of a response buffer. The buffer stays charged until all its chunks are dropped.
struct Slice {
    bytes: Bytes,
    whole: Arc<Charge>,
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Slice {
    fn drop(&mut self) {
        self.whole.account.released.fetch_add(self.bytes.len(), Ordering::Relaxed);
    }
}

impl Account {
    pub fn new(limit: usize) -> Arc<Account> {
        Arc::new(Account { limit, ..Account::default() })
    }

    /// Creates a child account.
    pub fn child(self: &Arc<Account>, limit: usize, reserve: usize) -> Arc<Account> {
        let parent = RwLock::new(Some(Arc::clone(self)));
        Arc::new(Account { parent, limit, reserve, ..Account::default() })
    }

    /// Creates an account with no limit of its own, whose growth `evictor` watches.
    pub(super) fn evictable(evictor: Weak<dyn Evictor>) -> Arc<Account> {
        Arc::new(Account { evictor: Some(evictor), limit: usize::MAX, ..Account::default() })
    }

    fn parent(&self) -> RwLockReadGuard<'_, Option<Arc<Account>>> {
        self.parent.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves this account, with its current usage, to another parent or out of the tree.
    pub(super) fn move_to(&self, new: Option<&Arc<Account>>) {
        let mut parent = self.parent.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(old) = &*parent {
            old.subtract(self.used());
        }
        if let Some(new) = new {
            new.add(self.used());
        }
        *parent = new.cloned();
    }

    fn add(&self, bytes: usize) {
        let parent = self.parent();
        self.used.fetch_add(bytes, Ordering::SeqCst);
        if let Some(parent) = &*parent {
            parent.add(bytes);
        }
    }

    fn subtract(&self, bytes: usize) {
        let parent = self.parent();
        let before = self.used.fetch_sub(bytes, Ordering::SeqCst);
        self.released.fetch_add(bytes, Ordering::Relaxed);
        // Wake the waiters only when the usage drops below one of the two thresholds.
        let has_passed = |mark| before >= mark && before - bytes < mark;
        if has_passed(self.limit) || has_passed(self.reserve) {
            self.capacity_freed.notify_waiters();
        }
        if let Some(parent) = &*parent {
            parent.subtract(bytes);
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::SeqCst)
    }

    pub(super) fn released(&self) -> usize {
        self.released.load(Ordering::Relaxed)
    }

    pub fn has_capacity(&self) -> bool {
        let used = self.used();
        used < self.limit
            && (used < self.reserve || self.parent().as_ref().is_none_or(|it| it.has_capacity()))
    }

    /// Waits until the account has free capacity. This method is cancel-safe.
    pub async fn wait_for_capacity(&self) {
        while !self.has_capacity() {
            // Subscribe before checking again, so that no wakeup is missed in between.
            let ancestors: Vec<_> =
                std::iter::successors(self.parent().clone(), |it| it.parent().clone()).collect();
            let chain = std::iter::once(self).chain(ancestors.iter().map(Arc::as_ref));
            let again = chain.map(|account| Box::pin(account.capacity_freed.notified()));
            let again = futures::future::select_all(again);
            if !self.has_capacity() {
                again.await;
            }
        }
    }

    /// Charges `bytes` at once, even if the account is full.
    pub fn charge(self: &Arc<Account>, bytes: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Charges `bytes` if the account has free capacity and no other caller is waiting for it.
    pub fn try_reserve(self: &Arc<Account>, bytes: usize) -> Option<Charge> {
        let _guard = self.queue.try_lock().ok()?;
        self.has_capacity().then(|| self.charge(bytes))
    }

    /// Waits for free capacity, in arrival order, and then charges `bytes`. Fails with `busy` if
    /// `wait_max` elapses first.
    pub async fn reserve(
        self: &Arc<Account>,
        bytes: usize,
        wait_max: Duration,
    ) -> Result<Charge, Failure> {
        let waiting = async {
            let _guard = self.queue.lock().await;
            self.wait_for_capacity().await;
            self.charge(bytes)
        };
        timeout(wait_max, waiting).await.map_err(|_| {
            let message =
                "other large requests and responses are using all of the sidecar's memory";
            let hint = "nothing was changed; retry in a second, or send fewer requests at a time";
            Failure::new(Code::Busy, message, hint)
        })
    }

    /// Returns whether any caller of the method `reserve` is waiting for free capacity.
    pub(crate) fn is_waited_for(&self) -> bool {
        !self.has_capacity() && self.queue.try_lock().is_err()
    }

    /// Waits until this account's client is stalled and `is_needed` returns true. A client is
    /// stalled if it has held at least `held_min` bytes for `period` without making progress.
    pub async fn stalled(&self, held_min: usize, period: Duration, is_needed: impl Fn() -> bool) {
        loop {
            let held = self.used();
            let released = self.released();
            sleep(period).await;
            while held.min(self.used()) >= held_min
                && self.released().wrapping_sub(released) < PROGRESS_BYTES_MIN
            {
                if is_needed() {
                    return;
                }
                sleep(STALL_POLL_INTERVAL).await;
            }
        }
    }

    /// Creates a child account for one client's unread responses. The account is full once they
    /// reach `SMALL_BYTES`.
    pub fn client(self: &Arc<Account>) -> Arc<Account> {
        self.child(SMALL_BYTES, SMALL_BYTES)
    }

    /// Waits until the client must be disconnected because it is stalled and other requests need
    /// its memory. Call this on an account created by [`Account::client`].
    pub async fn blocks_others(&self) {
        let is_needed = || self.parent().as_ref().is_some_and(|all| all.is_waited_for());
        self.stalled(SMALL_BYTES, STALL_MAX, is_needed).await;
        warn!(
            "disconnected a client that was not reading its responses while others waited for \
             memory"
        );
    }

    /// Splits a response into chunks without copying it. The whole response stays charged until the
    /// last chunk is written and dropped.
    pub fn hold_in_chunks(self: &Arc<Account>, response: &Bytes) -> Vec<Bytes> {
        let whole = Arc::new(self.charge(CHUNK_OVERHEAD_BYTES + response.len()));
        let slice = |chunk| Slice { bytes: response.slice_ref(chunk), whole: Arc::clone(&whole) };
        response.chunks(OUTPUT_CHUNK_BYTES).map(slice).map(Bytes::from_owner).collect()
    }

    /// Wraps `bytes` so that the buffer stays charged until it is written and dropped.
    pub fn hold(self: &Arc<Account>, bytes: Vec<u8>) -> Bytes {
        self.charge(CHUNK_OVERHEAD_BYTES + bytes.capacity()).attach(bytes)
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the number of charged bytes at once, even if the account is full.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes < before {
            self.account.subtract(before - bytes);
        } else if bytes > before {
            self.account.add(bytes - before);
            if let Some(evictor) = self.account.evictor.as_ref().and_then(Weak::upgrade) {
                evictor.evict_to_limit();
            }
        }
    }

    /// Wraps `buffer` so that this charge lasts until the last slice of the buffer is dropped.
    pub(super) fn attach(self, buffer: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        Bytes::from_owner(Charged { buffer, _charge: self })
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Awaits `next`, which reads the next chunk of the request that holds this charge. Returns
    /// `None` if the client stalls while other requests are waiting for memory.
    pub async fn unless_stalled<T>(&self, next: impl Future<Output = T>) -> Option<T> {
        let mut next = pin!(next);
        let mut wait = STALL_MAX;
        loop {
            match timeout(wait, &mut next).await {
                Ok(chunk) => return Some(chunk),
                Err(_) if self.account.is_waited_for() => return None,
                Err(_) => wait = STALL_POLL_INTERVAL,
            }
        }
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Buffers a request body. Once the body exceeds `SMALL_BYTES`, its maximum size is charged to the
/// account in one step. If bodies were charged gradually, several half-read bodies could fill the
/// account, and none could finish.
pub struct RequestBuffer<'a> {
    /// The account to charge, or `None` if no memory limit applies.
    account: Option<&'a Arc<Account>>,
    bytes_max: usize,
    bytes: Vec<u8>,
    reserved: Option<Charge>,
}

impl RequestBuffer<'_> {
    pub fn new(account: Option<&Arc<Account>>, bytes_max: usize) -> RequestBuffer<'_> {
        RequestBuffer { account, bytes_max, bytes: Vec::new(), reserved: None }
    }

    pub fn is_too_large(&self) -> bool {
        self.bytes.len() > self.bytes_max
    }

    /// Like [`Charge::unless_stalled`], but waits indefinitely if no memory has been reserved yet.
    pub async fn unless_stalled<T>(&self, next: impl Future<Output = T>) -> Option<T> {
        match &self.reserved {
            Some(reserved) => reserved.unless_stalled(next).await,
            None => Some(next.await),
        }
    }

    /// Appends a chunk to the body. Fails with `busy` if no memory becomes free in time.
    pub async fn push(&mut self, chunk: &[u8]) -> Result<(), Failure> {
        if let (Some(account), None) = (self.account, &self.reserved)
            && self.bytes.len() + chunk.len() > SMALL_BYTES
        {
            self.reserved = Some(account.reserve(self.bytes_max, BODY_WAIT_MAX).await?);
            self.bytes.reserve_exact(self.bytes_max.saturating_sub(self.bytes.len()));
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    /// Returns the body, and its charge if memory was reserved for it.
    pub fn finish(mut self) -> (Vec<u8>, Option<Charge>) {
        if let Some(reserved) = &mut self.reserved {
            self.bytes.shrink_to_fit();
            reserved.set(self.bytes.len());
        }
        (self.bytes, self.reserved)
    }
}

/// Buffers a response in chunks. Each chunk stays charged until it is written and dropped.
pub struct ResponseBuffer<'a> {
    account: &'a Arc<Account>,
    /// The completed chunks.
    full: Vec<Bytes>,
    /// The chunk that is being filled. It is not charged yet.
    open: Vec<u8>,
}

impl ResponseBuffer<'_> {
    pub fn new(account: &Arc<Account>) -> ResponseBuffer<'_> {
        ResponseBuffer { account, full: Vec::new(), open: Vec::new() }
    }

    pub fn push(&mut self, mut bytes: &[u8]) {
        while let Some((first, rest)) = bytes.split_at_checked(OUTPUT_CHUNK_BYTES - self.open.len())
        {
            self.open.extend_from_slice(first);
            let full = std::mem::replace(&mut self.open, Vec::with_capacity(OUTPUT_CHUNK_BYTES));
            self.full.push(self.account.hold(full));
            bytes = rest;
        }
        self.open.extend_from_slice(bytes);
    }

    pub fn finish(mut self) -> Vec<Bytes> {
        if !self.open.is_empty() {
            self.full.push(self.account.hold(self.open));
        }
        self.full
    }
}

impl io::Write for ResponseBuffer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_full_parent_blocks_only_children_beyond_their_reserve() {
        let whole = Account::new(2000);
        let slow = whole.child(1000, 10);
        let other = whole.child(1000, 10);
        let unread = slow.hold(vec![0; 1000]);
        assert!(!slow.has_capacity() && other.has_capacity());
        let more = slow.charge(1000);
        assert!(other.has_capacity());
        let own = other.charge(10);
        let mut waiting = Box::pin(other.wait_for_capacity());
        assert!((&mut waiting).now_or_never().is_none());
        drop(more);
        assert!(waiting.now_or_never().is_some());
        drop((unread, own));
        assert_eq!((slow.has_capacity(), whole.used()), (true, 0));
    }

    #[tokio::test]
    async fn reservations_wait_in_order_and_small_bodies_do_not_wait() {
        let account = Account::new(100);
        let first = account.try_reserve(150).unwrap();
        let mut second = Box::pin(account.reserve(10, BODY_WAIT_MAX));
        assert!((&mut second).now_or_never().is_none() && account.is_waited_for());
        assert_eq!(account.reserve(1, Duration::ZERO).await.unwrap_err().code, Code::Busy);
        let mut body = RequestBuffer::new(Some(&account), 2 * SMALL_BYTES);
        body.push(&[0; SMALL_BYTES]).await.unwrap();
        assert!(body.push(b"x").now_or_never().is_none());
        drop(first);
        assert!(account.try_reserve(1).is_none(), "the second comes first");
        drop(second.await.unwrap());
        body.push(b"x").await.unwrap();
        assert_eq!(account.used(), 2 * SMALL_BYTES);
        let (bytes, _charge) = body.finish();
        assert_eq!((bytes.len(), account.used()), (SMALL_BYTES + 1, SMALL_BYTES + 1));
    }

    #[test]
    fn a_response_is_freed_chunk_by_chunk() {
        let account = Account::new(100);
        let response: Vec<u8> = (0..=250).cycle().take(3 * OUTPUT_CHUNK_BYTES).collect();
        let mut out = ResponseBuffer::new(&account);
        response.chunks(70_001).for_each(|part| out.push(part));
        let mut chunks = out.finish();
        assert_eq!((chunks.len(), chunks.concat()), (3, response));
        let before = account.used();
        chunks.pop();
        assert!(account.used() + OUTPUT_CHUNK_BYTES <= before);
        drop(chunks);
        assert_eq!(account.used(), 0);
    }

    #[test]
    fn a_split_response_is_charged_until_its_last_chunk() {
        let account = Account::new(100);
        let response = vec![7; OUTPUT_CHUNK_BYTES + 1].into();
        let mut chunks = account.hold_in_chunks(&response);
        assert_eq!(chunks.concat(), response);
        chunks.remove(0);
        assert!(account.used() > response.len() && account.released() == OUTPUT_CHUNK_BYTES);
        drop(chunks);
        assert_eq!(account.used(), 0);
    }
}

//! Guards for leases and locks. Each guard has a background task that renews the underlying lease
//! until the guard is dropped.

use super::error::Error;
use super::kv::{Client, copy, mismatch};
use bytes::Bytes;
use paxos_ssh_interface::command::words::coordination::LOCK_TTL_SECONDS;
use paxos_ssh_interface::command::words::operands::whole_seconds;
use paxos_ssh_interface::command::words::recipe::LockPlan;
use paxos_ssh_interface::recipes::lease::{HeldLease, lost, note_of_this_program};
use paxos_ssh_interface::recipes::lock::HeldLock;
use paxos_ssh_interface::wire::client_request::{Compare, LeaseId, LeaseInfo, Request, Response};
use paxos_ssh_interface::wire::error::Failure;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// A lease that is renewed until it is dropped; then it is revoked in the background.
#[derive(Debug)]
pub struct Lease {
    held_lease: Arc<HeldLease>,
    /// Receives the reason when the lease is lost.
    lost: watch::Receiver<Option<Failure>>,
    /// Dropping this guard makes `task` stop renewing the lease and revoke it.
    stop: DropGuard,
    task: JoinHandle<Result<(), Failure>>,
}

impl Lease {
    /// Returns the lease's id, for use with [`Attach::Lease`](super::Attach::Lease).
    pub fn id(&self) -> LeaseId {
        self.held_lease.id
    }

    /// Returns whether the holder must stop relying on the lease.
    ///
    /// If renewals fail, this becomes true some time before the cluster can expire the lease. That
    /// safety margin is a fifth of the TTL, up to 5 seconds. The check uses the local clock, so it
    /// works even if no node is reachable.
    pub fn is_lost(&self) -> bool {
        self.lost.borrow().is_some() || self.held_lease.stop_at().left().is_zero()
    }

    /// Waits until the lease is lost, and returns [`Error::Lost`]. This method is cancel safe.
    pub async fn lost(&self) -> Error {
        let why =
            self.lost.clone().wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        Error::Lost(why.unwrap_or_else(|| lost("its runtime has shut down")).into())
    }

    /// Revokes the lease, which deletes its keys.
    ///
    /// # Errors
    /// If the cluster cannot be reached. The lease then expires after its TTL.
    pub async fn revoke(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.unwrap_or_else(|_| Err(lost("its runtime has shut down")))?)
    }
}

/// A lock that is held until it is dropped; then it is released in the background.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    key: Bytes,
    token: u64,
}

impl Lock {
    /// Returns the fencing token, which is higher than that of every previous holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns a comparison that is true only while this lock is held. Add it to a transaction to
    /// make the transaction conditional on the lock.
    ///
    /// The comparison requires that the lock's key is unchanged since its creation, and so still
    /// has its lease and its position in the queue. Any write to that key makes it false.
    pub fn is_held(&self) -> Compare {
        Compare::revision(&self.key, self.token)
    }

    /// Returns the lock's lease. Keys attached to it are deleted when the lock is released or
    /// expires.
    pub fn lease(&self) -> LeaseId {
        self.lease.id()
    }

    /// Like [`Lease::is_lost`], but also true if the lock's key was deleted.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Waits until the lock is lost, like [`Lease::lost`].
    pub async fn lost(&self) -> Error {
        self.lease.lost().await
    }

    /// Releases the lock, so that the next waiter can acquire it.
    ///
    /// # Errors
    /// The same as [`Lease::revoke`].
    pub async fn release(self) -> Result<(), Error> {
        self.lease.revoke().await
    }
}

/// Options for acquiring a lock. The defaults are a TTL of 15 seconds, one holder, and no limit on
/// the wait.
#[derive(Debug, Clone, Default)]
pub struct LockOptions {
    ttl: Option<Duration>,
    wait: Option<Duration>,
    holders: Option<u64>,
}

impl LockOptions {
    /// Sets how long a disconnected holder keeps the lock. The TTL is in whole seconds, with a
    /// minimum of two.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> LockOptions {
        LockOptions { ttl: Some(ttl), ..self }
    }

    /// Sets how long to wait for the lock. With zero, the call fails immediately if the lock is
    /// taken.
    #[must_use]
    pub fn wait(self, wait: Duration) -> LockOptions {
        LockOptions { wait: Some(wait), ..self }
    }

    /// Makes the lock a semaphore that allows `holders` concurrent holders, from 1 to 1024. All
    /// clients must use the same number. The result of `Lock::token` cannot then be used for
    /// fencing, because several holders with different tokens are valid at the same time.
    #[must_use]
    pub fn holders(self, holders: u64) -> LockOptions {
        LockOptions { holders: Some(holders), ..self }
    }
}

impl Client {
    /// Creates a lease and renews it in the background. The TTL is in whole seconds, with a minimum
    /// of two.
    ///
    /// # Errors
    /// [`Error::Denied`] if the client has no write permission at all.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let held_lease =
            Arc::new(HeldLease::grant(self, whole_seconds(ttl), &note_of_this_program()).await?);
        let stop = CancellationToken::new();
        let (lost_tx, lost) = watch::channel(None);
        let client = self.clone();
        let kept = Arc::clone(&held_lease);
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            lost_tx.send_replace(stopped.run_until_cancelled(kept.keep(&client)).await);
            stopped.cancelled().await;
            kept.revoke(&client).await
        });
        Ok(Lease { held_lease, lost, stop: stop.drop_guard(), task })
    }

    /// Returns the details and keys of the lease `id`, which need not belong to this client.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the lease has expired or was revoked.
    pub async fn lease_info(&self, id: LeaseId) -> Result<LeaseInfo, Error> {
        match self.call(Request::ShowLease { id, keys: true }).await? {
            Response::Lease(lease) => Ok(lease),
            _ => Err(mismatch()),
        }
    }

    /// Revokes the lease `id`, which deletes its keys. The lease need not belong to this client.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the lease has expired or was revoked.
    pub async fn revoke(&self, id: LeaseId) -> Result<(), Error> {
        self.write(Request::RevokeLease(id)).await.map(drop)
    }

    /// Acquires a lock. Waiters get the lock in order of arrival, and dropping the future removes
    /// this client from the queue.
    ///
    /// ```no_run
    /// # async fn work(token: u64) {}
    /// # use paxos_ssh_client::{Client, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let lock = client.lock("locks/report", Default::default()).await?;
    /// tokio::select! {
    ///     () = work(lock.token()) => {}
    ///     error = lock.lost() => return Err(error),
    /// }
    /// lock.release().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::NotAcquired`] if the time set with [`LockOptions::wait`] runs out.
    pub async fn lock(&self, name: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, Error> {
        self.hold(copy(name), None, options).await
    }

    /// Waits until this client is the leader of the election `name`. Other clients can then see
    /// `value` with [`Client::observe`].
    ///
    /// # Errors
    /// The same as [`Client::lock`].
    pub async fn elect(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: LockOptions,
    ) -> Result<Lock, Error> {
        self.hold(copy(name), Some(copy(value)), options).await
    }

    async fn hold(
        &self,
        name: Bytes,
        value: Option<Bytes>,
        LockOptions { ttl, wait, holders }: LockOptions,
    ) -> Result<Lock, Error> {
        let plan = LockPlan { holders: holders.unwrap_or(1), wait, ..LockPlan::new(name, value) };
        plan.check()?;
        let ttl_seconds = ttl.map_or(LOCK_TTL_SECONDS, whole_seconds);
        let stopped = CancellationToken::new();
        let (lost_tx, lost) = watch::channel(None);
        let client = self.clone();
        let stop = stopped.clone().drop_guard();
        let (held_tx, held) = oneshot::channel();
        // Use a separate task, so that the client leaves the lock's queue even if this future is
        // dropped.
        let task = tokio::spawn(async move {
            let note = note_of_this_program();
            let acquired =
                HeldLock::acquire(&client, &plan, ttl_seconds, &note, stopped.cancelled());
            let Some(mut holder) = acquired.await? else { return Ok(()) };
            let key = holder.entry.key().clone();
            // Sending fails if the caller has dropped its future.
            let _ = held_tx.send((Arc::clone(&holder.lease), key, holder.entry.token));
            lost_tx.send_replace(stopped.run_until_cancelled(holder.keep(&client)).await);
            // Do not release the lock until the guard is dropped, even after reporting the lock as
            // lost. A loss can be reported before the lease expires, which gives the application
            // time to stop working. Releasing the lock now would let the next holder start during
            // that time.
            stopped.cancelled().await;
            holder.release(&client, Duration::ZERO).await
        });
        match held.await {
            Ok((held_lease, key, token)) => {
                Ok(Lock { lease: Lease { held_lease, lost, stop, task }, key, token })
            }
            // The task exited without acquiring the lock, and its result holds the reason.
            Err(_ended) => {
                Err(task.await.ok().and_then(Result::err).map_or_else(mismatch, Error::from))
            }
        }
    }
}

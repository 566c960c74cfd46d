//! Leases, registrations and locks that a task renews in the background.

use super::error::Error;
use super::kv::{Client, copy, mismatch};
use crate::recipes::lease::{Tenure, lost, note_of_this_program};
use crate::recipes::lock::HeldLock;
use crate::recipes::register::Registrar;
use crate::wire::client_request::{Compare, LeaseId, LeaseInfo, Request, Response};
use crate::wire::error::Failure;
use crate::wire::words::coordination::LOCK_TTL_SECONDS;
use crate::wire::words::operands::whole_seconds;
use crate::wire::words::recipe::LockPlan;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// A lease that is renewed until it is dropped; then it is revoked in the background.
#[derive(Debug)]
pub struct Lease {
    tenure: Arc<Tenure>,
    lost: watch::Receiver<Option<Failure>>,
    stop: DropGuard,
    task: JoinHandle<Result<(), Failure>>,
}

impl Lease {
    /// For [`Attach::Lease`](super::Attach::Lease).
    pub fn id(&self) -> LeaseId {
        self.tenure.id
    }

    /// Whether its holder must stop. That is so a fifth of the TTL before the cluster can end the
    /// lease, at most 5 s before, also if no node answers.
    pub fn is_lost(&self) -> bool {
        self.lost.borrow().is_some() || self.tenure.stops().left().is_zero()
    }

    /// Resolves when it is lost, with [`Error::Lost`]. Cancelling is safe.
    pub async fn lost(&self) -> Error {
        let why =
            self.lost.clone().wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        Error::Lost(why.unwrap_or_else(|| lost("its runtime has ended")).into())
    }

    /// Ends it, and removes its keys.
    ///
    /// # Errors
    /// If the cluster cannot be reached. The lease then ends by its TTL.
    pub async fn revoke(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.unwrap_or_else(|_| Err(lost("its runtime has ended")))?)
    }
}

/// A key that is kept until this is dropped; then it is removed in the background, unless another
/// client has taken it over.
#[derive(Debug)]
pub struct Registration {
    stop: DropGuard,
    task: JoinHandle<Result<(), Failure>>,
}

impl Registration {
    /// Ends it.
    ///
    /// # Errors
    /// As [`Lease::revoke`].
    pub async fn withdraw(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.unwrap_or_else(|_| Err(lost("its runtime has ended")))?)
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
    /// The fencing token: higher than that of every holder before.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Holds only while this lock is held, for transactions that need it.
    pub fn is_held(&self) -> Compare {
        Compare::create_revision(&self.key, self.token)
    }

    /// Its lease, for keys that are to end with the lock.
    pub fn lease(&self) -> LeaseId {
        self.lease.id()
    }

    /// As [`Lease::is_lost`]; also if its key was removed.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// As [`Lease::lost`].
    pub async fn lost(&self) -> Error {
        self.lease.lost().await
    }

    /// Lets the next one in.
    ///
    /// # Errors
    /// As [`Lease::revoke`].
    pub async fn release(self) -> Result<(), Error> {
        self.lease.revoke().await
    }
}

/// How a lock is taken. By default: a TTL of 15 s, one holder, and no limit on the wait.
#[derive(Debug, Clone, Default)]
pub struct LockOptions {
    ttl: Option<Duration>,
    wait: Option<Duration>,
    holders: Option<u64>,
}

impl LockOptions {
    /// A holder that is cut off loses the lock after this long; whole seconds, at least two.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> LockOptions {
        LockOptions { ttl: Some(ttl), ..self }
    }

    /// Gives up after this long; zero only tries.
    #[must_use]
    pub fn wait(self, wait: Duration) -> LockOptions {
        LockOptions { wait: Some(wait), ..self }
    }

    /// A semaphore with 1 to 1024 holders. All must name the same number. Its tokens do not fence.
    #[must_use]
    pub fn holders(self, holders: u64) -> LockOptions {
        LockOptions { holders: Some(holders), ..self }
    }
}

impl Client {
    /// Makes a lease of whole seconds, at least two, and renews it in the background.
    ///
    /// # Errors
    /// [`Error::Denied`] without any right to write.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let tenure =
            Arc::new(Tenure::grant(self, whole_seconds(ttl), &note_of_this_program()).await?);
        let (stop, (tell, lost)) = (CancellationToken::new(), watch::channel(None));
        let (client, kept, stopped) = (self.clone(), Arc::clone(&tenure), stop.clone());
        let task = tokio::spawn(async move {
            tell.send_replace(stopped.run_until_cancelled(kept.keep(&client)).await);
            stopped.cancelled().await;
            kept.revoke(&client).await
        });
        Ok(Lease { tenure, lost, stop: stop.drop_guard(), task })
    }

    /// Puts a key under a lease of its own, and puts it back whenever it is absent, also after an
    /// outage.
    ///
    /// # Errors
    /// Those of the first put.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let key = crate::wire::words::operands::parse_key(key.as_ref())?;
        let mut registrar =
            Registrar::new(key, copy(value), whole_seconds(ttl), note_of_this_program());
        registrar.put(self).await?;
        let (client, stopped) = (self.clone(), CancellationToken::new());
        let stop = stopped.clone().drop_guard();
        let task = tokio::spawn(async move {
            stopped.run_until_cancelled(Box::pin(registrar.keep(&client))).await;
            registrar.withdraw(&client).await
        });
        Ok(Registration { stop, task })
    }

    /// Tells of any lease, with its keys.
    ///
    /// # Errors
    /// [`Error::NotFound`] if it has ended.
    pub async fn lease_info(&self, id: LeaseId) -> Result<LeaseInfo, Error> {
        match self.call(Request::ShowLease { id, keys: true }).await? {
            Response::Lease(lease) => Ok(lease),
            _ => Err(mismatch()),
        }
    }

    /// Ends any lease, and removes its keys.
    ///
    /// # Errors
    /// [`Error::NotFound`] if it has ended.
    pub async fn revoke(&self, id: LeaseId) -> Result<(), Error> {
        self.write(Request::RevokeLease(id)).await.map(drop)
    }

    /// Waits for a lock, in the order of arrival. Dropping the future leaves the queue.
    ///
    /// ```no_run
    /// # async fn work(token: u64) {}
    /// # use paxos_ssh::client::{Client, Error};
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
    /// [`Error::NotAcquired`] after [`LockOptions::wait`].
    pub async fn lock(&self, name: impl AsRef<[u8]>, options: LockOptions) -> Result<Lock, Error> {
        self.hold(copy(name), None, options).await
    }

    /// Waits until it leads an election, with a value for [`Client::observe`].
    ///
    /// # Errors
    /// As [`Client::lock`].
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
        let (stopped, (tell, lost)) = (CancellationToken::new(), watch::channel(None));
        let (client, stop, (give, held)) =
            (self.clone(), stopped.clone().drop_guard(), oneshot::channel());
        // In a task, so that the queue is left also if this future is dropped.
        let task = tokio::spawn(async move {
            let note = note_of_this_program();
            let acquired =
                HeldLock::acquire(&client, &plan, ttl_seconds, &note, stopped.cancelled());
            let Some(mut holder) = acquired.await? else { return Ok(()) };
            let key = holder.place.key().clone();
            let _may_be_dropped = give.send((Arc::clone(&holder.tenure), key, holder.place.token));
            tell.send_replace(stopped.run_until_cancelled(holder.keep(&client)).await);
            // A holder that has lost it may still be at work.
            stopped.cancelled().await;
            holder.release(&client, Duration::ZERO).await
        });
        match held.await {
            Ok((tenure, key, token)) => {
                Ok(Lock { lease: Lease { tenure, lost, stop, task }, key, token })
            }
            Err(_ended) => {
                Err(task.await.ok().and_then(Result::err).map_or_else(mismatch, Error::from))
            }
        }
    }
}

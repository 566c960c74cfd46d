//! Registers an instance of a service. A background task keeps its key in the store.

use super::error::Error;
use super::kv::{Client, copy};
use futures::FutureExt;
use futures::future::BoxFuture;
use paxos_ssh_interface::command::words::operands::{parse_key, whole_seconds};
use paxos_ssh_interface::command::words::recipe::CheckSchedule;
use paxos_ssh_interface::recipes::lease::{lost, note_of_this_program};
use paxos_ssh_interface::recipes::paced::Paced;
use paxos_ssh_interface::recipes::register::Registrar;
use paxos_ssh_interface::wire::error::Failure;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Keeps a key in the store. When this guard is dropped, the key is deleted in the background,
/// unless another client has since taken over the key, for example by registering it too.
#[derive(Debug)]
pub struct Registration {
    stop: DropGuard,
    task: JoinHandle<Result<(), Failure>>,
}

impl Registration {
    /// Ends the registration as dropping it would, but waits for the result.
    ///
    /// # Errors
    /// The same as [`Lease::revoke`](super::Lease::revoke).
    pub async fn withdraw(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.unwrap_or_else(|_| Err(lost("its runtime has shut down")))?)
    }
}

/// Decides whether a registered service is healthy. By default it runs every two seconds, and one
/// failure removes the key. A run also fails if it takes longer than five seconds or the interval,
/// whichever is longer, or if it panics.
pub struct HealthCheck {
    run: Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
    schedule: CheckSchedule,
}

impl HealthCheck {
    /// Creates a check from an async function that returns whether the service is healthy.
    pub fn new<F>(check: impl Fn() -> F + Send + Sync + 'static) -> HealthCheck
    where
        F: Future<Output = bool> + Send + 'static,
    {
        HealthCheck { run: Box::new(move || check().boxed()), schedule: CheckSchedule::default() }
    }

    /// Creates a check from a function that may block.
    pub fn blocking(check: impl Fn() -> bool + Send + Sync + 'static) -> HealthCheck {
        let check = Arc::new(check);
        // A run cannot be cancelled, so the next one waits for it instead of taking another thread.
        let turn = Arc::new(Semaphore::new(1));
        HealthCheck::new(move || {
            let (check, turn) = (Arc::clone(&check), Arc::clone(&turn));
            async move {
                let permit = turn.acquire_owned().await;
                let running = tokio::task::spawn_blocking(move || {
                    let _permit = permit;
                    check()
                });
                running.await.unwrap_or(false)
            }
        })
    }

    /// Sets the pause between two runs.
    #[must_use]
    pub fn interval(mut self, interval: Duration) -> HealthCheck {
        self.schedule.interval = interval;
        self
    }

    /// Sets how many runs must fail in a row before the key is removed.
    #[must_use]
    pub fn failures(mut self, failures: u64) -> HealthCheck {
        self.schedule.failures = failures;
        self
    }

    async fn keep(&self, registrar: &mut Registrar, client: &Client) -> ! {
        let check = || {
            let running = AssertUnwindSafe(async { (self.run)().await }).catch_unwind();
            running
                .map(|result| match result {
                    Ok(true) => Ok(()),
                    Ok(false) => Err("failed".to_owned()),
                    Err(_) => Err("panicked".to_owned()),
                })
                .boxed()
        };
        registrar.keep_while_healthy(client, &check, self.schedule).await
    }
}

impl fmt::Debug for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HealthCheck").field("schedule", &self.schedule).finish_non_exhaustive()
    }
}

impl Client {
    /// Writes a key with its own lease, and recreates the key whenever it disappears, including
    /// after an outage. If the cluster later refuses that, a warning is logged through `tracing`.
    ///
    /// # Errors
    /// Any error from the initial write.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let mut registrar = registrar(key.as_ref(), value.as_ref(), ttl)?;
        registrar.put(&Paced::new(self)).await?;
        Ok(self.keep_registered(registrar, None))
    }

    /// Like [`Client::register`], but the key exists only while `check` finds the service healthy.
    /// The call does not wait for the first check.
    ///
    /// # Errors
    /// [`Error::Denied`] if the client may not write the key, and [`Error::Invalid`] if the check's
    /// interval or number of failures is zero.
    pub async fn register_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
        check: HealthCheck,
    ) -> Result<Registration, Error> {
        if check.schedule.interval.is_zero() || check.schedule.failures == 0 {
            let message = "the interval or the number of failures of the health check is zero";
            return Err(Failure::usage(message, "give a value above zero").into());
        }
        let registrar = registrar(key.as_ref(), value.as_ref(), ttl)?;
        registrar.check_permissions(self).await?;
        Ok(self.keep_registered(registrar, Some(check)))
    }

    fn keep_registered(
        &self,
        mut registrar: Registrar,
        check: Option<HealthCheck>,
    ) -> Registration {
        let client = self.clone();
        let stopped = CancellationToken::new();
        let stop = stopped.clone().drop_guard();
        let task = tokio::spawn(async move {
            let keeping = async {
                match &check {
                    Some(check) => check.keep(&mut registrar, &client).await,
                    None => registrar.keep(&client).await,
                }
            };
            stopped.run_until_cancelled(Box::pin(keeping)).await;
            registrar.withdraw(&client).await
        });
        Registration { stop, task }
    }
}

fn registrar(key: &[u8], value: &[u8], ttl: Duration) -> Result<Registrar, Failure> {
    Ok(Registrar::new(parse_key(key)?, copy(value), whole_seconds(ttl), note_of_this_program()))
}

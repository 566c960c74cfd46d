//! Registers an instance of a service: creates a key with a lease of its own, and makes sure that
//! the key continues to exist.
//!
//! The first put overwrites any existing value. Later, a newer instance of the service may take
//! over the key in the same way, and this instance must not disturb it. So after the first put,
//! this instance writes the key only if it is missing. To remove the key, it revokes its own lease,
//! and never sends a delete.

use super::lease::HeldLease;
use super::lock::changed;
use super::origin::Origin;
use super::watch::{Pages, WatchCursor};
use super::{KvClient, is_transient, pause, txn};
use crate::advice::rounded;
use crate::command::show::escape::printable;
use crate::command::words::recipe::CheckSchedule;
use crate::wire::client_request::{Attach, Compare, KeyRange, Op, Txn};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The retry delay after an error that an operator must fix, such as a full store.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);

/// The timeout for a health check. If the check interval is longer, the interval is used instead.
const CHECK_TIME: Duration = Duration::from_secs(5);

/// Starts one run of a health check. The error completes the sentence "the check …".
pub type Check<'a> = &'a (dyn Fn() -> BoxFuture<'a, Result<(), String>> + Sync);

async fn run_check(check: Check<'_>, schedule: CheckSchedule) -> Result<(), String> {
    let limit = CHECK_TIME.max(schedule.interval);
    let result = timeout(limit, check()).await;
    result.unwrap_or_else(|_| Err(format!("took longer than {}", rounded(limit))))
}

/// Repeats the check until it has failed too often in a row, and returns its last error.
async fn until_unhealthy(check: Check<'_>, schedule: CheckSchedule) -> String {
    let mut failures = 0;
    loop {
        sleep(schedule.interval).await;
        match run_check(check, schedule).await {
            Ok(()) => failures = 0,
            Err(why) if failures + 1 >= schedule.failures => return why,
            Err(_) => failures += 1,
        }
    }
}

/// The state of one registered key.
#[derive(Debug)]
pub struct Registrar {
    key: Bytes,
    value: Bytes,
    ttl_seconds: u64,
    note: String,
    lease: Option<Arc<HeldLease>>,
    /// Whether a put has been applied or may have been, so that later puts must not overwrite.
    has_put: bool,
    /// The revision that the key had before the first put. Cleared once a put succeeds.
    ///
    /// Later puts normally do not overwrite the key. The exception is a retry after the first put
    /// had an unknown outcome. The retry overwrites the key if it still has this revision, which
    /// shows that neither the first put nor another instance has written it.
    replaces: Option<u64>,
    /// The code of the last error that was shown as a warning, so that the same warning is not
    /// repeated. A successful put clears it.
    reported: Option<Code>,
}

impl Registrar {
    pub fn new(key: Bytes, value: Bytes, ttl_seconds: u64, note: String) -> Registrar {
        Registrar {
            key,
            value,
            ttl_seconds,
            note,
            lease: None,
            has_put: false,
            replaces: None,
            reported: None,
        }
    }

    /// Checks, without writing, that the put would be allowed. Returns `Ok` for errors that may go
    /// away later: transient errors, and a full store.
    pub async fn check_permissions(&self, cluster: &dyn KvClient) -> Result<(), Failure> {
        // Without comparisons, `otherwise` never runs, but its permissions are still checked.
        let untaken = Txn { otherwise: vec![Op::put(&self.key, &self.value)], ..Txn::default() };
        match txn(cluster, untaken).await {
            Err(failure) if !is_transient(&failure) && failure.code != Code::NoSpace => {
                Err(failure)
            }
            _ => Ok(()),
        }
    }

    async fn lease(&mut self, cluster: &dyn KvClient) -> Result<Arc<HeldLease>, Failure> {
        if let Some(lease) = &self.lease {
            return Ok(Arc::clone(lease));
        }
        let granted = HeldLease::grant(cluster, self.ttl_seconds, &self.note).await?;
        Ok(Arc::clone(self.lease.insert(granted.into())))
    }

    /// Ensures that the key exists, and returns the store's revision at that point.
    pub async fn put(&mut self, cluster: &dyn KvClient) -> Result<u64, Failure> {
        let lease = Attach::Lease(self.lease(cluster).await?.id);
        let mut put = Txn::of(vec![Op::put_with(&self.key, &self.value, lease)]);
        if self.has_put {
            // Write the key if it is absent, or else if it still has the revision in `replaces`.
            let put_if_revision = |revision| Txn {
                compares: vec![Compare::revision(&self.key, revision)],
                ..put.clone()
            };
            put.otherwise = Vec::from_iter(self.replaces.map(put_if_revision).map(Op::Txn));
            put.compares.push(Compare::absent(&self.key));
        } else {
            let found = Pages::new(KeyRange::Key(self.key.clone()), None).next(cluster).await?;
            self.replaces = found.into_iter().flatten().next().map(|item| item.revision);
        }

        // Set `has_put` before sending. If this future is dropped while it waits for the response,
        // the cluster may still apply the put.
        let had_put = std::mem::replace(&mut self.has_put, true);
        let result = txn(cluster, put).await;
        match &result {
            Ok(_) => {
                self.replaces = None;
                self.reported = None;
            }
            Err(failure) if failure.code == Code::UnknownOutcome => {}
            // If the first put has certainly failed, the next attempt counts as the first again.
            Err(_) => self.has_put = had_put,
        }
        Ok(result?.revision)
    }

    async fn put_after_each_change(&mut self, cluster: &dyn KvClient) -> Result<!, Failure> {
        let mut changes = WatchCursor::new(KeyRange::Key(self.key.clone()), false);
        loop {
            let revision = self.put(cluster).await?;
            changes.skip_to(revision + 1, Origin::of(cluster));
            changed(cluster, &mut changes, |_| true).await?;
            pause().await;
        }
    }

    /// Keeps the key present, retrying after every failure. Cancel safe.
    pub async fn keep(&mut self, cluster: &dyn KvClient) -> ! {
        loop {
            let failure = match self.lease(cluster).await {
                Err(failure) => failure,
                Ok(lease) => tokio::select! {
                    failure = lease.renew(cluster) => failure,
                    Err(failure) = self.put_after_each_change(cluster) => failure,
                },
            };
            if failure.code == Code::NoLease {
                self.lease = None;
            } else if is_transient(&failure) {
                cluster.on_retry(&failure);
            } else {
                if self.reported.replace(failure.code) != Some(failure.code) {
                    let Failure { message, hint, .. } = failure;
                    cluster
                        .warn(&format!("cannot keep the key registered: {message}; {hint}"))
                        .await;
                }
                sleep(REFUSED_PAUSE).await;
            }
            pause().await;
        }
    }

    /// Like [`Registrar::keep`], but only while the service is healthy. The key is first written
    /// when the check succeeds. Cancel safe.
    pub async fn keep_while_healthy(
        &mut self,
        cluster: &dyn KvClient,
        check: Check<'_>,
        schedule: CheckSchedule,
    ) -> ! {
        let mut failure = run_check(check, schedule).await.err();
        loop {
            if let Some(why) = failure {
                let key = printable(&self.key);
                let text =
                    format!("the check {why}; {key} is unregistered until the check succeeds");
                cluster.warn(&text).await;
                self.withdraw_or_notify(cluster).await;
                loop {
                    sleep(schedule.interval).await;
                    if run_check(check, schedule).await.is_ok() {
                        break;
                    }
                    let _was_reported = self.withdraw(cluster).await;
                }
                cluster.notify("the check succeeded").await;
            }
            failure = tokio::select! {
                why = until_unhealthy(check, schedule) => Some(why),
                never = self.keep(cluster) => match never {},
            };
        }
    }

    /// Like [`Registrar::withdraw`], but shows a failure to the user.
    pub async fn withdraw_or_notify(&mut self, cluster: &dyn KvClient) {
        if let Err(Failure { message, .. }) = self.withdraw(cluster).await {
            let key = printable(&self.key);
            let text = format!("cannot remove {key}, which will expire after its TTL: {message}");
            cluster.warn(&text).await;
        }
    }

    /// Revokes the lease, which deletes the key if it is still attached to that lease. If the
    /// request fails, the lease expires after its TTL.
    pub async fn withdraw(&mut self, cluster: &dyn KvClient) -> Result<(), Failure> {
        if let Some(lease) = &self.lease {
            lease.revoke(cluster).await?;
        }
        self.lease = None;
        Ok(())
    }
}

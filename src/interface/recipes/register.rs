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
use crate::wire::client_request::{Attach, Compare, KeyRange, Op, Txn};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// The retry delay after an error that an operator must fix, such as a full store.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);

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
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            pause().await;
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

//! Keeps a key present, attached to a dedicated lease.
//!
//! The first put overwrites any existing value. After that, the key is only recreated if it is
//! missing. The key is never deleted directly or overwritten again, because it may by then belong
//! to a newer instance of the service.

use super::deployment::{Origin, may_be_deploying};
use super::lease::Tenure;
use super::lock::changed;
use super::watch::{Follower, Pages};
use super::{Ask, is_passing, pause, txn};
use crate::wire::client_request::{Attach, Compare, KeyRange, Op, Txn};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The retry delay after an error that an operator must fix, such as a full store.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Registrar {
    key: Bytes,
    value: Bytes,
    ttl_seconds: u64,
    note: String,
    tenure: Option<Arc<Tenure>>,
    has_put: bool,
    /// The revision that the key had before our first put, kept until a put succeeds. If that put
    /// must be retried, the retry may overwrite this revision, but not a newer one.
    replaces: Option<u64>,
    /// The last error reported since a successful put, used to avoid repeating the warning.
    reported: Option<Code>,
}

impl Registrar {
    pub(crate) fn new(key: Bytes, value: Bytes, ttl_seconds: u64, note: String) -> Registrar {
        Registrar {
            key,
            value,
            ttl_seconds,
            note,
            tenure: None,
            has_put: false,
            replaces: None,
            reported: None,
        }
    }

    /// Checks, without writing, that the put would be allowed. Ignores transient errors, a full
    /// store and an unfinished deployment.
    pub(crate) async fn try_rights(&self, cluster: &impl Ask) -> Result<(), Failure> {
        let untaken = Txn { otherwise: vec![Op::put(&self.key, &self.value)], ..Txn::default() };
        match txn(cluster, untaken).await {
            Err(failure) if may_be_deploying(&failure) => Ok(()),
            Err(failure) if !is_passing(&failure) && failure.code != Code::NoSpace => Err(failure),
            _ => Ok(()),
        }
    }

    async fn lease(&mut self, cluster: &impl Ask) -> Result<Arc<Tenure>, Failure> {
        if let Some(tenure) = &self.tenure {
            return Ok(Arc::clone(tenure));
        }
        let granted = Tenure::grant(cluster, self.ttl_seconds, &self.note).await?;
        Ok(Arc::clone(self.tenure.insert(granted.into())))
    }

    /// Ensures that the key exists, and returns the store's revision at that point.
    pub(crate) async fn put(&mut self, cluster: &impl Ask) -> Result<u64, Failure> {
        let lease = Attach::Lease(self.lease(cluster).await?.id);
        let mut put = Txn::of(vec![Op::put_with(&self.key, &self.value, lease)]);
        if self.has_put {
            let again =
                |at| Txn { compares: vec![Compare::revision(&self.key, at)], ..put.clone() };
            put.otherwise = Vec::from_iter(self.replaces.map(again).map(Op::Txn));
            put.compares.push(Compare::absent(&self.key));
        } else {
            let found = Pages::new(KeyRange::Key(self.key.clone()), None).next(cluster).await?;
            self.replaces = found.into_iter().flatten().next().map(|item| item.revision);
        }
        // Set `has_put` before sending, because the put may be applied even if we are cancelled.
        let had_put = std::mem::replace(&mut self.has_put, true);
        let result = txn(cluster, put).await;
        self.replaces.take_if(|_| result.is_ok());
        self.has_put =
            had_put || result.as_ref().err().is_none_or(|it| it.code == Code::UnknownOutcome);
        self.reported.take_if(|_| result.is_ok());
        Ok(result?.revision)
    }

    async fn put_after_each_change(&mut self, cluster: &impl Ask) -> Result<Infallible, Failure> {
        let mut changes = Follower::new(KeyRange::Key(self.key.clone()), false);
        loop {
            let revision = self.put(cluster).await?;
            changes.skip_to(revision + 1, Origin::of(cluster));
            changed(cluster, &mut changes, |_| true).await?;
            pause().await;
        }
    }

    /// Keeps the key present, retrying after every failure. Cancel safe.
    pub(crate) async fn keep(&mut self, cluster: &impl Ask) -> Infallible {
        loop {
            let failure = match self.lease(cluster).await {
                Err(failure) => failure,
                Ok(tenure) => tokio::select! {
                    failure = tenure.renew(cluster) => failure,
                    Err(failure) = self.put_after_each_change(cluster) => failure,
                },
            };
            if failure.code == Code::NoLease {
                self.tenure = None;
            } else if is_passing(&failure) || may_be_deploying(&failure) {
                cluster.tries_again(&failure);
            } else {
                if self.reported.replace(failure.code) != Some(failure.code) {
                    let Failure { message, hint, .. } = failure;
                    cluster.warn(&format!("cannot keep the key: {message}; {hint}")).await;
                }
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            pause().await;
        }
    }

    /// Revokes the lease, which deletes the key if it is still attached to that lease. If the
    /// request fails, the lease expires after its TTL.
    pub(crate) async fn withdraw(&mut self, cluster: &impl Ask) -> Result<(), Failure> {
        if let Some(tenure) = &self.tenure {
            tenure.revoke(cluster).await?;
        }
        self.tenure = None;
        Ok(())
    }
}

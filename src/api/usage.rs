//! `paxos usage`: combines the store's report with the quotas in this node's settings.
//!
//! The use of a quota comes from ordinary usage queries, so it is also available on a node without
//! a store, and reveals nothing that the client could not query itself.

use super::access::Access;
use super::executor::Executor;
use super::node::Backend;
use crate::store::request::{Request, Response};
use crate::store::usage::{QuotaUsage, Usage};
use crate::wire::error::Failure;
use crate::wire::show::answer::Answer;
use bytes::Bytes;
use futures::future::join_all;
use std::time::Instant;

/// The maximum number of quotas that one command queries concurrently.
const QUERIES_MAX: usize = 8;

/// Returns the bytes under `prefix`, if the report has a row for exactly these keys.
fn listed_bytes(usage: &Usage, prefix: &Bytes) -> Option<u64> {
    // A part is a single key unless it has a slash after the first byte below the report's prefix.
    let is_group = prefix.ends_with(b"/") && prefix.len() > usage.total.name.len() + 1;
    let mut rows = usage.parts.iter().filter(|_| is_group).chain([&usage.total]);
    rows.find(|row| row.name == *prefix).map(|row| row.bytes)
}

impl<B: Backend> Executor<B> {
    pub(super) async fn usage(
        &self,
        access: &Access,
        prefix: Bytes,
        deadline: Instant,
    ) -> Result<Answer, Failure> {
        let mut quotas = self.quotas_affecting(access, &prefix);
        let request = Request::Usage(prefix);
        let mut response = self.ask(access, request.clone().into(), deadline).await?;
        if let Response::Usage(usage) = &mut response {
            // Leave time to send the report, even if some quotas cannot be counted.
            let now = Instant::now();
            let deadline = now + deadline.saturating_duration_since(now) / 2;
            for chunk in quotas.chunks_mut(QUERIES_MAX) {
                join_all(chunk.iter_mut().map(|it| self.count_quota(access, it, usage, deadline)))
                    .await;
            }
            usage.quotas = quotas;
        }
        Ok(Answer::of(request, response, false))
    }

    /// Returns the quotas above and below `prefix` that cover a key which the client may read.
    fn quotas_affecting(&self, access: &Access, prefix: &[u8]) -> Vec<QuotaUsage> {
        let Some(live) = self.backend().settings() else { return Vec::new() };
        let standing = live.standing();
        let quotas = standing.loaded.settings.tenants.quotas.iter();
        quotas
            .map(|(name, &bytes_max)| QuotaUsage {
                prefix: name.clone().into(),
                bytes_max,
                bytes: None,
            })
            .filter(|quota| quota.prefix.starts_with(prefix) || prefix.starts_with(&quota.prefix))
            .filter(|quota| access.may_read_some(&quota.prefix))
            .collect()
    }

    async fn count_quota(
        &self,
        access: &Access,
        quota: &mut QuotaUsage,
        report: &Usage,
        deadline: Instant,
    ) {
        if !access.may_list(&quota.prefix) {
            return;
        }
        quota.bytes = listed_bytes(report, &quota.prefix);
        if quota.bytes.is_none() && Instant::now() < deadline {
            let request = Request::Usage(quota.prefix.clone());
            if let Ok(Response::Usage(usage)) = self.ask(access, request.into(), deadline).await {
                quota.bytes = Some(usage.total.bytes);
            }
        }
    }
}

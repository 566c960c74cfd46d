//! `paxos usage`: reports how much data is stored under a key prefix, together with the quotas from
//! this node's settings. A quota is a limit on the bytes under a prefix.
//!
//! To find out how full a quota is, the node runs an ordinary usage query with the client's
//! permissions. The client therefore learns nothing that it could not query itself. This also works
//! on a node that stores no data, because such a node forwards the query.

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

/// Returns the bytes stored under `prefix`, if the report already has a row for that prefix.
fn listed_bytes(usage: &Usage, prefix: &Bytes) -> Option<u64> {
    // A row describes either a group of keys or a single key, and only a group's row can be used.
    // In a report on `app/`, the row `app/x/` is a group, but `app/x` and `app//` are single keys.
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
            // Spend at most half of the remaining time on quotas, so that the report is still sent
            // in time if their queries are slow.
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

    /// Returns the quotas whose prefixes overlap `prefix`. A quota is included only if the client
    /// has read permission for some part of it.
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

//! `paxos usage`: reports how much data is stored under a key prefix, together with the quotas from
//! this node's settings. A quota limits the number of bytes that may be stored under a prefix.
//!
//! To find out how much of a quota is used, the node runs an additional usage query for the quota's
//! prefix. That query runs with the client's permissions, so it reveals nothing that the client is
//! not allowed to see. A node that stores no data forwards the query to a node that does.

use super::access::Access;
use super::executor::Executor;
use super::node::Backend;
use bytes::Bytes;
use futures::future::join_all;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::usage::{QuotaUsage, Usage};
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::wire::error::Failure;
use std::time::Instant;

/// The maximum number of quotas that one command queries concurrently.
const QUERIES_MAX: usize = 8;

/// Returns the bytes stored under `prefix`, if the report already has a row for that prefix.
fn listed_bytes(usage: &Usage, prefix: &Bytes) -> Option<u64> {
    // The report is like a directory listing. In a report on `app/`, the row `app/x/` is a group
    // that covers all keys under that prefix. The row `app/x` is a single key and does not include
    // `app/xy`, so it cannot be used here. A group needs a non-empty name, so `app//` is a single
    // key too.
    let is_group = prefix.ends_with(b"/") && prefix.len() > usage.total.name.len() + 1;
    let parts = if is_group { usage.parts.as_slice() } else { &[] };
    let mut rows = parts.iter().chain([&usage.total]);
    rows.find(|row| row.name == *prefix).map(|row| row.bytes)
}

impl<B: Backend> Executor<B> {
    pub(super) async fn usage(
        &self,
        access: &Access,
        prefix: Bytes,
        deadline: Instant,
    ) -> Result<CommandResult, Failure> {
        let mut quotas = self.quotas_affecting(access, &prefix);
        let request = Request::Usage(prefix);
        let mut response = self.request(access, request.clone().into(), deadline).await?;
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
        Ok(CommandResult::of(request, response, false))
    }

    /// Returns the quotas whose prefixes overlap `prefix`. A quota is included only if the client
    /// may read at least some keys under the quota's prefix.
    fn quotas_affecting(&self, access: &Access, prefix: &[u8]) -> Vec<QuotaUsage> {
        let Some(live) = self.backend().settings() else { return Vec::new() };
        let current = live.standing();
        let quotas = current.loaded.settings.tenants.quotas.iter();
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

    /// Fills in how much of `quota` is used. Leaves it unset if the client may not list the prefix,
    /// or if the query fails.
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
            if let Ok(Response::Usage(usage)) = self.request(access, request.into(), deadline).await
            {
                quota.bytes = Some(usage.total.bytes);
            }
        }
    }
}

//! Revokes leases in bulk: either leases that have no keys, or the leases of one user.

use super::KvClient;
use super::paced::Paced;
use crate::command::show::answer::CommandResult;
use crate::command::show::escape::visible;
use crate::command::show::fields::Fields;
use crate::wire::client_request::{LeaseFilter, LeaseId, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use futures::{StreamExt, TryStreamExt};

/// The maximum number of concurrent revocations.
const CONCURRENCY_MAX: usize = 128;

/// Counts the leases that match `filter`, and revokes them if `is_confirmed` is set.
pub(super) async fn prune(
    cluster: &dyn KvClient,
    filter: &LeaseFilter,
    is_confirmed: bool,
) -> Result<CommandResult, Failure> {
    let cluster = &Paced::new(cluster);
    let mut count = 0;
    let mut after = None;
    loop {
        let request = Request::FindLeases(Box::new(filter.clone()), after);
        let response = cluster.send(request, cluster.timeout());
        let Response::Leases { leases, .. } = response.await? else { return Err(mismatch()) };
        let ids: Vec<LeaseId> = leases.iter().map(|lease| lease.id).collect();
        let Some(last) = ids.last() else { break };
        count += ids.len() as u64;
        after = Some(*last);
        if is_confirmed {
            let revoking = futures::stream::iter(ids).map(|id| revoke(cluster, id));
            revoking.buffer_unordered(CONCURRENCY_MAX).try_collect::<()>().await?;
        }
    }

    let mut leases = format!("{count} {}", if count == 1 { "lease" } else { "leases" });
    leases.extend(filter.ttl_seconds.map(|seconds| format!(" of {seconds}s")));
    leases.extend(filter.user.iter().map(|user| format!(" of {}", visible(user.as_bytes()))));
    leases += if filter.with_keys { " with or without keys" } else { " without keys" };
    let line = match is_confirmed {
        _ if count == 0 && filter.user.as_ref().is_some_and(|it| !it.starts_with("via:")) => {
            format!("there are {leases}; specify a sidecar user as via:CERTIFICATE/NAME")
        }
        true => format!("revoked {leases}"),
        false if count == 0 => format!("there are {leases}"),
        false if filter.with_keys => {
            format!(
                "would revoke {leases}, deleting their keys and releasing their locks; repeat \
                 with --yes"
            )
        }
        false => format!(
            "would revoke {leases}; an empty lease may be the idle session of a client; \
             repeat with --yes"
        ),
    };
    Ok(CommandResult::Short(
        Fields::default().with("count", count).with("revoked", is_confirmed),
        line,
    ))
}

async fn revoke(cluster: &dyn KvClient, id: LeaseId) -> Result<(), Failure> {
    match cluster.send(Request::RevokeLease(id), cluster.timeout()).await {
        // The lease has already expired.
        Err(failure) if failure.code == Code::NoLease => Ok(()),
        revoked => revoked.map(drop),
    }
}

//! Revokes leases without keys, such as those that `put --ttl` leaves behind below cluster
//! version 5.

use super::Ask;
use crate::wire::client_request::{LeaseId, Request, Response};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use crate::wire::show::answer::Answer;
use crate::wire::show::fields::Fields;
use futures::{StreamExt, TryStreamExt};

/// Revocations under way at once.
const AT_ONCE: usize = 128;

/// Counts the empty leases of so many seconds, and revokes them if that is confirmed.
pub(super) async fn prune(
    cluster: &impl Ask,
    ttl_seconds: u64,
    is_confirmed: bool,
) -> Result<Answer, Failure> {
    let (mut count, mut after) = (0, None);
    loop {
        let asked = cluster.ask(Request::FindEmptyLeases { ttl_seconds, after }, cluster.timeout());
        let Response::Leases { leases, .. } = asked.await? else { return Err(mismatch()) };
        let ids: Vec<LeaseId> = leases.iter().map(|lease| lease.id).collect();
        let Some(last) = ids.last() else { break };
        (count, after) = (count + ids.len() as u64, Some(*last));
        if is_confirmed {
            let revoking = futures::stream::iter(ids).map(|id| revoke(cluster, id));
            revoking.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        }
    }
    let leases = format!(
        "{count} {} of {ttl_seconds}s without keys",
        if count == 1 { "lease" } else { "leases" }
    );
    let line = match is_confirmed {
        true => format!("revoked {leases}"),
        false if count == 0 => format!("there are {leases}"),
        false => format!(
            "would revoke {leases}; an empty lease may be the idle session of a client; \
             repeat with --yes"
        ),
    };
    Ok(Answer::Short(Fields::default().with("count", count).with("revoked", is_confirmed), line))
}

async fn revoke(cluster: &impl Ask, id: LeaseId) -> Result<(), Failure> {
    match cluster.ask(Request::RevokeLease(id), cluster.timeout()).await {
        // It has run out meanwhile.
        Err(failure) if failure.code == Code::NoLease => Ok(()),
        revoked => revoked.map(drop),
    }
}

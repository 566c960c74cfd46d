//! Collects the usage statistics of each [tenant](crate::tenants) from all nodes, for `paxos users`
//! and the users tab of `paxos top`. The combined result is called a census.
//!
//! A client without the admin permission must never see the statistics of clients that log in with
//! another certificate.

use super::census::{Census, NodeTenants};
use super::samples::{CACHE_TTL, Samples};
use crate::api::access::Access;
use crate::api::executor::{Executor, with_deadline};
use crate::api::node::Backend;
use crate::node::state::caller::Caller;
use crate::tenants::activity::stats;
use crate::top::report::{ROWS_MAX, Sample};
use paxos_ssh_core::store::leases::filter::LeaseCount;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::command::show::users::UsersReport;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// The timeout for counting leases. If it expires, the report omits the lease counts.
const LEASES_TIMEOUT: Duration = Duration::from_millis(1200);

impl<B: Backend> Executor<B> {
    /// Returns the busiest tenants that the client may see. `rows_max` limits an admin's report.
    /// For any other client, the limit is always `ROWS_MAX`.
    pub(in crate::api) async fn users(
        &self,
        access: &Access,
        rows_max: usize,
        deadline: Instant,
    ) -> Result<UsersReport, Failure> {
        // Run the census in a separate task, because it takes a lock that all clients share. The
        // current future is suspended whenever its client stops reading output. If that future held
        // the lock, one slow client could block all others.
        let samples = Arc::clone(&self.samples);
        let backend = self.backend().clone();
        let gathering = tokio::spawn(async move { shared_census(&samples, &backend).await });
        let late = || Failure::new(Code::Busy, "timed out collecting user statistics", "try again");
        let census = async { gathering.await.ok().flatten().ok_or_else(late) };
        let census = with_deadline(deadline, census, late).await?;
        let is_admin = *access.caller().visibility() == Visibility::Admin;
        let own = (!is_admin).then(|| access.tenant().to_string());
        // `paxos users` sets no limit, and only an admin may get a report of that size. Other
        // clients see only their own certificate, but that can still mean many rows: each user of a
        // sidecar has a row, and any client can claim to act for any user.
        let rows_max = if is_admin { rows_max } else { ROWS_MAX };
        Ok(self.workers.run(access.tenant(), move || census.report(own.as_deref(), rows_max)).await)
    }

    /// Returns this node's statistics as JSON. Any client can make this request, even without the
    /// admin permission. The per-tenant statistics are therefore included only if `requester` is
    /// another node.
    pub(in crate::api) async fn sample_for(&self, requester: &Principal) -> Vec<u8> {
        #[derive(serde::Serialize)]
        struct ForPeer {
            #[serde(flatten)]
            sample: Sample,
            #[serde(flatten)]
            tenants: NodeTenants,
        }
        let sample = self.samples.own(self.backend());
        if !matches!(requester, Principal::Node { .. }) {
            return serde_json::to_vec(&sample).unwrap_or_default();
        }
        let encode = || serde_json::to_vec(&ForPeer { sample, tenants: NodeTenants::new(stats()) });
        spawn_blocking(encode).await.ok().and_then(Result::ok).unwrap_or_default()
    }
}

/// Returns a recent census. Concurrent callers share one result, which is cached for `CACHE_TTL`.
async fn shared_census(samples: &Samples, backend: &impl Backend) -> Option<Arc<Census>> {
    let mut last = samples.census.lock().await;
    if let Some((_, census)) = last.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TTL) {
        return Some(Arc::clone(census));
    }
    let (peers, leases) = tokio::join!(samples.of_all_peers(backend), count_leases(backend));
    let own = backend.status().node.clone();
    let current = backend.settings().map(|live| live.standing());
    let summing = spawn_blocking(move || {
        let rates = current.map(|it| it.loaded.settings.tenants.rates.clone());
        let peers =
            peers.into_iter().map(|(name, text)| (name, serde_json::from_slice(&text).ok()));
        Census::new(
            peers.chain([(own, Some(NodeTenants::new(stats())))]),
            leases,
            &rates.unwrap_or_default(),
        )
    });
    let census = Arc::new(summing.await.ok()?);
    *last = Some((Instant::now(), Arc::clone(&census)));
    Some(census)
}

/// Counts the leases of each tenant. This expensive request is made in the node's own name.
/// Otherwise, the operator who requests the report would appear in it as the busiest tenant.
async fn count_leases(backend: &impl Backend) -> Option<Vec<LeaseCount>> {
    let (sender, response) = oneshot::channel();
    let deadline = Instant::now() + LEASES_TIMEOUT;
    let reply = |response| drop(sender.send(response));
    backend.start_request(&Caller::named(""), Request::CountLeases.into(), deadline, reply);
    match tokio::time::timeout(LEASES_TIMEOUT, response).await.ok()?.ok()? {
        Ok(Ok(Response::LeaseCounts(counts))) => Some(counts),
        _ => None,
    }
}

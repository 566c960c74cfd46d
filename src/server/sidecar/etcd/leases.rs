//! Implements etcd's Lease service.

use super::Etcd;
use super::bodies::{Input, Sink};
use super::server::{Connection, InUse};
use crate::etcd::messages::{
    Done, Empty, GrantRequest, Lease, LeasesResponse, Renewed, TimeToLiveRequest,
    TimeToLiveResponse,
};
use crate::etcd::status::Status;
use futures::stream::{FuturesOrdered, StreamExt};
use paxos_ssh_core::store::leases::{LeaseInfo, TTL_SECONDS_MAX};
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::remainder;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::sync::Arc;
use std::time::Instant;

/// The maximum number of concurrent renewals on one stream. This many renewals fit into one entry
/// of the replicated log.
const RENEWALS_MAX: usize = 1024;

/// The number of bytes that each pending renewal counts towards its connection's memory limit for
/// requests.
const RENEWAL_BYTES: usize = 2 << 10;

/// Extracts the lease from a response. Returns `None` if the lease does not exist.
fn lease_in(result: Result<Response, Failure>) -> Result<Option<LeaseInfo>, Failure> {
    match result {
        Ok(Response::Lease(lease)) => Ok(Some(lease)),
        Ok(_) => Err(mismatch()),
        Err(failure) if failure.code == Code::NoLease => Ok(None),
        Err(failure) => Err(failure),
    }
}

impl Etcd {
    /// Builds the response to a grant or renewal. The cluster starts counting down the TTL when it
    /// processes the request, but the client starts only when the response arrives. To keep the
    /// client from overestimating the remaining time, subtract the duration of the request from the
    /// reported TTL.
    fn renewed(&self, lease: &LeaseInfo, started: Instant) -> Result<Renewed, Status> {
        match lease.ttl_seconds.saturating_sub(started.elapsed().as_secs()) {
            0 => Err(Status::TIMED_OUT),
            ttl => Ok(Renewed { header: self.header(), id: lease.id.0, ttl: ttl.cast_signed() }),
        }
    }

    pub(super) async fn grant(&self, request: GrantRequest) -> Result<Renewed, Status> {
        let ttl_seconds = u64::try_from(request.ttl).unwrap_or(0);
        let started = Instant::now();
        if ttl_seconds > TTL_SECONDS_MAX {
            return Err(Status::TTL_TOO_LARGE);
        }
        let id = (request.id != 0).then_some(LeaseId(request.id));
        match lease_in(
            self.send(Request::GrantLease { id, ttl_seconds, note: String::new() }).await,
        ) {
            Ok(lease) => self.renewed(&lease.ok_or_else(mismatch)?, started),
            // A failed condition without a reason means that the id is in use. The same code with a
            // reason means that the cluster version is too low for leases.
            Err(failure) if failure.code == Code::ConditionFailed && failure.reason.is_none() => {
                Err(Status::LEASE_EXISTS)
            }
            Err(failure) => Err(failure.into()),
        }
    }

    pub(super) async fn revoke(&self, lease: Lease) -> Result<Done, Status> {
        self.send(Request::RevokeLease(LeaseId(lease.id))).await?;
        Ok(Done { header: self.header() })
    }

    /// Renews a lease. Renewals bypass the limit on concurrent requests, so that other requests
    /// cannot delay them.
    async fn renew(&self, Lease { id }: Lease) -> Result<Renewed, Status> {
        let cluster = self.cluster_handle();
        let started = Instant::now();
        match lease_in(cluster.send(Request::RenewLease(LeaseId(id)), cluster.timeout()).await)? {
            Some(lease) => self.renewed(&lease, started),
            // etcd reports a missing lease with a TTL of 0, and not with an error.
            None => Ok(Renewed { header: self.header(), id, ttl: 0 }),
        }
    }

    /// Serves a keep-alive stream. Renewals run concurrently, and their responses are sent in
    /// order.
    pub(super) async fn keep_alive(
        &self,
        connection: &Arc<Connection>,
        input: &mut Input,
        sink: &Sink,
    ) -> Result<(), Status> {
        let mut renewing = FuturesOrdered::new();
        let mut is_open = true;
        while is_open || !renewing.is_empty() {
            let has_capacity = renewing.is_empty() || input.account().has_capacity();
            let may_read = is_open && has_capacity && renewing.len() < RENEWALS_MAX;
            tokio::select! {
                Some(renewed) = renewing.next() => sink.send(&renewed?)?,
                next = async {
                    sink.account.wait_for_capacity().await;
                    input.next().await
                }, if may_read => {
                    let Some(lease) = next? else {
                        is_open = false;
                        continue;
                    };
                    let in_use = InUse::of(Arc::clone(connection)).ok_or(Status::STOPPED)?;
                    let held = (in_use, input.account().charge(RENEWAL_BYTES));
                    // The future keeps `held` alive until the renewal has finished.
                    renewing.push_back(async move { (self.renew(lease).await, held).0 });
                }
            }
        }
        Ok(())
    }

    /// Sends a query, and fetches the rest of its response if the node has truncated it.
    async fn read_whole(&self, request: Request) -> Result<Response, Failure> {
        let mut response = self.send(request.clone()).await?;
        remainder::complete(self, &request, &mut response, remainder::SERVED_BYTES_MAX).await?;
        Ok(response)
    }

    pub(super) async fn time_to_live(
        &self,
        TimeToLiveRequest { id, keys }: TimeToLiveRequest,
    ) -> Result<TimeToLiveResponse, Status> {
        let lease = lease_in(self.read_whole(Request::ShowLease { id: LeaseId(id), keys }).await)?;
        let unknown =
            TimeToLiveResponse { header: self.header(), id, ttl: -1, ..Default::default() };
        let Some(lease) = lease else { return Ok(unknown) };
        // Report at most the granted TTL minus one second, to match etcd, which rounds the
        // remaining time down. `remaining_seconds` can still equal the full TTL, because the
        // cluster's clock advances only when a log entry is written.
        let ttl = lease.remaining_seconds.min(lease.ttl_seconds - 1).cast_signed();
        let granted_ttl = lease.ttl_seconds.cast_signed();
        let keys = lease.keys;
        Ok(TimeToLiveResponse { ttl, granted_ttl, keys, ..unknown })
    }

    pub(super) async fn leases(&self, _: Empty) -> Result<LeasesResponse, Status> {
        let Response::Leases { leases, .. } = self.read_whole(Request::ListLeases).await? else {
            return Err(mismatch().into());
        };
        let leases = leases.iter().map(|lease| Lease { id: lease.id.0 }).collect();
        Ok(LeasesResponse { header: self.header(), leases })
    }
}

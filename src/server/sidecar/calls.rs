//! Serves binary RPC channels on the sidecar's local socket. The `paxos` command uses such a
//! channel for watches and locks. The sidecar forwards the requests of all clients over its single
//! channel to a node.
//!
//! A client's channel stays open for as long as the client runs. The sidecar limits such long-lived
//! connections with permits (see `waits.rs`). If no permit is free, the channel serves a single
//! request and then closes. That request is rejected unless it renews or revokes a lease. A client
//! can therefore keep its lease even when all permits are taken, by reconnecting for each renewal.

use super::budget::{AS_BYTES, RequestLimits};
use super::cluster::Cluster;
use super::limiter::RequestLimiter;
use super::metrics::{Interface, Metrics};
use crate::api::send_all;
use crate::network::server::session::{Output, Stdin};
use crate::tenants::memory::{Account, BODY_WAIT_MAX, Charge, SMALL_BYTES};
use crate::tenants::revocable::RevocablePermit;
use bytes::{Buf, Bytes};
use futures::stream::{self, StreamExt, TryStreamExt};
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_interface::wire::client_request::{Effect, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::frame::FrameDecoder;
use paxos_ssh_interface::wire::rpc::{self, RequestFrame};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// The maximum number of concurrent requests from one client; a lock needs only a few. At the
/// limit, the sidecar stops reading from the client.
const IN_FLIGHT_MAX: usize = 64;

/// Decodes the requests of one client.
struct Requests<'a> {
    stdin: Stdin,
    /// Input that has been received, but not yet passed to `decoder`.
    unread: Bytes,
    decoder: FrameDecoder,
    memory: &'a Arc<Account>,
}

impl Requests<'_> {
    /// Reads the next request. A large request is returned with its memory reservation. If the
    /// input ends or cannot be read, returns `Err` with the exit status for the channel.
    async fn next(&mut self) -> Result<(RequestFrame, Option<Charge>), u8> {
        let mut charge = None;
        loop {
            let mut input = &self.unread[..];
            let frame = self.decoder.next(&mut input).map_err(|_| Code::Corrupt.exit())?;
            let taken = self.unread.len() - input.len();
            self.unread.advance(taken);
            if let Some(frame) = frame {
                let request = rpc::decode_framed(&frame.body).map_err(|_| Code::Corrupt.exit())?;
                return Ok((request, charge));
            }
            let bytes = self.decoder.awaited();
            if charge.is_none() && bytes > SMALL_BYTES {
                let reserved = self.memory.reserve(bytes, BODY_WAIT_MAX).await;
                charge = Some(reserved.map_err(|busy| busy.code.exit())?);
            }
            let chunk = match &charge {
                Some(held) => {
                    held.unless_stalled(self.stdin.next()).await.ok_or(Code::Busy.exit())?
                }
                None => self.stdin.next().await,
            };
            // At the end of the input, the exit status is 0.
            self.unread = chunk.ok_or(0)?;
        }
    }
}

/// Serves the channel until the client disconnects, and returns the exit status. Each response
/// counts against the memory account `unread` until the client has read it.
pub(super) async fn serve(
    (cluster, limiter, metrics): (&Cluster, &RequestLimiter, &Metrics),
    permit: Result<RevocablePermit, Failure>,
    stdin: Stdin,
    output: &Output,
    unread: &Arc<Account>,
) -> u8 {
    // The greeting tells the client the cluster's ID.
    let announced = cluster.id();
    let greeting = rpc::greeting(announced, None, None);
    let _gone = send_all(output, unread.hold_in_chunks(&greeting)).await;
    // The mutex `writer` ensures that responses are written one at a time. It also stores the
    // cluster ID that was last sent to the client, so that a new greeting can be sent when the ID
    // changes. A response that is waiting for the mutex already counts against `unread`.
    let writer = &Mutex::new(announced);

    let budget = &limiter.budget;
    let refusal = permit.as_ref().err();
    let respond = |(RequestFrame { id, timeout, client_request: mut call, .. }, body): (
        RequestFrame,
        Option<Charge>,
    )| async move {
        let started = Instant::now();
        let is_poll = matches!(call.request.properties().effect, Effect::Watch(_));
        let limits = RequestLimits::of_call(timeout.min(TIMEOUT_MAX), AS_BYTES);
        let is_lease_upkeep =
            matches!(call.request, Request::RenewLease(_) | Request::RevokeLease(_));
        let entered = match refusal {
            Some(busy) if !is_lease_upkeep => Err(busy.clone()),
            // A watch request only waits for events, so it is exempt from the limit on concurrent
            // requests (`requests_max`).
            _ => (!is_poll).then(|| limiter.enter_for(&call.request)).transpose(),
        };
        let result = match entered {
            Ok(_permit) => budget.send(cluster, &mut call, limits).await,
            Err(busy) => Err(busy),
        };
        if !is_poll {
            metrics.count_response(Interface::Socket, result.as_ref().err(), started.elapsed());
        }

        let cluster_id = cluster.id();
        let mut out = Vec::new();
        rpc::put_response(id, result.as_ref().map(|(response, _)| response), &mut out);
        let chunks = unread.hold_in_chunks(&out.into());
        // Free the request, the response and their memory reservations before waiting for the
        // client to read. Only the encoded `chunks` are still needed.
        drop((result, call, body));

        let mut announced = writer.lock().await;
        if std::mem::replace(&mut *announced, cluster_id) != cluster_id {
            let greeting = rpc::greeting(cluster_id, None, None);
            let _gone = send_all(output, unread.hold_in_chunks(&greeting)).await;
        }
        send_all(output, chunks).await.map_err(|_gone| Code::Interrupted.exit())
    };

    let decoder = FrameDecoder::new();
    let memory = &budget.requests;
    let requests = Requests { stdin, unread: Bytes::new(), decoder, memory };
    let requests = stream::try_unfold(requests, |mut requests| async move {
        let next = requests.next().await?;
        Ok::<_, u8>(Some((next, requests)))
    });
    let requests = requests.take(if permit.is_ok() { usize::MAX } else { 1 });
    requests.try_for_each_concurrent(IN_FLIGHT_MAX, respond).await.err().unwrap_or(0)
}

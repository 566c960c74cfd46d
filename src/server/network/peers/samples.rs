//! Fetches statistics (*samples*) from peers while `paxos top` is running.
//!
//! The requests use dedicated connections, so a peer that is slow cannot delay other traffic. A
//! request opens the subsystem [`SAMPLE_SUBSYSTEM`], and the peer responds with one JSON object.

use super::PeerAddress;
use super::call_back::DialMode;
use super::dial::LinkContext;
use crate::network::SAMPLE_SUBSYSTEM;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::client::{ChannelError, ChannelEvent, Connection};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

/// A connection is closed after this long without a request.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The timeout for one request, including the dial.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait before retrying a peer that rejected the subsystem. Such a peer runs an older
/// version and logs every rejection, so frequent retries would flood its log.
const AFTER_REFUSAL: Duration = Duration::from_secs(30);

/// The maximum age of a sample that `SampleLinks::fetch` returns. If a peer does not respond in
/// time, its previous sample is returned instead, unless that sample is older than this.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(2);

/// The size limit of a response. Even a sample from the largest possible cluster is much smaller.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A peer's latest sample and its time of arrival, or `None` if the last request failed.
type LatestSample = Option<(Instant, Bytes)>;

/// The connections to peers for `paxos top`.
pub struct SampleLinks {
    context: Arc<LinkContext>,
    runtime: Handle,
    /// For each peer, the queue of requests to its `serve` task, and that task's latest result.
    links: BTreeMap<NodeId, (mpsc::Sender<PeerAddress>, watch::Receiver<LatestSample>)>,
}

impl SampleLinks {
    pub(super) fn new(context: Arc<LinkContext>, runtime: Handle) -> SampleLinks {
        SampleLinks { context, runtime, links: BTreeMap::new() }
    }

    /// Queries `peers` concurrently and waits up to `limit`. Returns the name and sample of each
    /// peer that responded.
    pub async fn fetch(&mut self, peers: &[PeerAddress], limit: Duration) -> Vec<(String, Bytes)> {
        self.links.retain(|_, (requests, _)| !requests.is_closed());
        let mut waiting = Vec::new();
        for peer in peers {
            let (requests, responses) = self.links.entry(peer.id).or_insert_with(|| {
                let (requests, incoming) = mpsc::channel(1);
                let (responder, responses) = watch::channel(None);
                self.runtime.spawn(serve(Arc::clone(&self.context), incoming, responder));
                (requests, responses)
            });
            responses.mark_unchanged();
            // If the queue is full, a request is already pending.
            let _ = requests.try_send(peer.clone());
            waiting.push((peer.name.clone(), responses.clone()));
        }
        let deadline = tokio::time::Instant::now() + limit;
        let mut found = Vec::new();
        for (name, mut responses) in waiting {
            let _ = tokio::time::timeout_at(deadline, responses.changed()).await;
            let fresh =
                responses.borrow().clone().filter(|(at, _)| at.elapsed() < RESPONSE_AGE_MAX);
            found.extend(fresh.map(|(_, bytes)| (name, bytes)));
        }
        found
    }
}

/// Fetches a sample from one peer for each queued request. Exits when idle.
async fn serve(
    context: Arc<LinkContext>,
    mut incoming: mpsc::Receiver<PeerAddress>,
    responder: watch::Sender<LatestSample>,
) {
    let mut connection = None;
    let mut refused_at = None::<Instant>;
    while let Ok(Some(peer)) = tokio::time::timeout(IDLE_MAX, incoming.recv()).await {
        let mut sample = None;
        if refused_at.is_none_or(|at| at.elapsed() >= AFTER_REFUSAL) {
            let fetching = Box::pin(fetch(&context, &peer, &mut connection));
            match tokio::time::timeout(REQUEST_TIMEOUT, fetching).await {
                Ok(Ok(bytes)) => sample = Some((Instant::now(), bytes)),
                Ok(Err(SampleError::Refused)) => refused_at = Some(Instant::now()),
                Ok(Err(SampleError::Broken)) | Err(_) => {}
            }
        }
        // After a failure, close the connection, so that the next request dials again.
        if sample.is_none() {
            connection.take().inspect(Connection::cut);
        }
        responder.send_replace(sample);
    }
    connection.inspect(Connection::cut);
}

enum SampleError {
    Refused,
    Broken,
}

async fn fetch(
    context: &LinkContext,
    peer: &PeerAddress,
    connection: &mut Option<Connection>,
) -> Result<Bytes, SampleError> {
    let connection = match connection {
        Some(connection) => connection,
        None => {
            let logged_in =
                context.log_in(peer, DialMode::Both, &context.settings.load_full()).await;
            connection.insert(logged_in.map_err(|_| SampleError::Broken)?.0)
        }
    };
    let opened = connection.subsystem(SAMPLE_SUBSYSTEM).await;
    let mut channel = opened.map_err(|error| match error {
        ChannelError::Refused { .. } => SampleError::Refused,
        ChannelError::Gone { .. } => SampleError::Broken,
    })?;
    let mut sample = Vec::new();
    while sample.len() <= RESPONSE_BYTES_MAX {
        match channel.next().await {
            ChannelEvent::Stdout(bytes) => sample.extend_from_slice(&bytes),
            ChannelEvent::Stderr(_) => {}
            ChannelEvent::Exit(0) => return Ok(sample.into()),
            ChannelEvent::Exit(_) | ChannelEvent::Closed(_) => break,
        }
    }
    Err(SampleError::Broken)
}

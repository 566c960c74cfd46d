//! Concludes from a channel's traffic why a response has not arrived yet: the link may be slow, the
//! node may be busy, or it may have gone silent.

use super::{GRACE, RpcClient};
use paxos_ssh_interface::transport::client::{Connection, Upload};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum time between pings. Calls that check whether the node is silent share one ping.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// What has recently moved on a channel.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// The progress of the bytes that the connection is sending.
    pub(super) upload: Upload,
    /// Increases whenever bytes arrive.
    arrivals: u64,
    /// The highest id that has had a response.
    newest_answered: u64,
    /// The id of the last response that arrived in parts, and when its latest part arrived.
    arriving: Option<(u64, Instant)>,
    pinged: Option<Instant>,
    ping_answered: Option<Instant>,
}

impl Traffic {
    pub(super) fn on_response(&mut self, id: u64) {
        self.arrivals += 1;
        self.newest_answered = self.newest_answered.max(id);
    }

    pub(super) fn on_partial_response(&mut self, id: Option<u64>) {
        self.arrivals += 1;
        self.arriving = id.map(|id| (id, Instant::now()));
    }

    /// Returns the id of the response that is being received.
    pub(super) fn arriving(&self, now: Instant) -> Option<u64> {
        self.arriving.filter(|(_, at)| now < *at + GRACE).map(|(id, _)| id)
    }

    /// Returns whether a slow link explains why the call `id` has no response yet. That is the case
    /// if its request may still be uploading, or if the response to this call or to an earlier call
    /// is arriving.
    ///
    /// Responses to later calls do not count, because a stalled node still serves local reads. The
    /// exception is the response with the id `ahead`, which was already arriving when the call `id`
    /// was first checked for being late.
    pub(super) fn delays(&self, id: u64, ahead: u64, now: Instant) -> bool {
        let is_downloading =
            self.arriving(now).is_some_and(|arriving| arriving <= id || arriving == ahead);
        let is_uploading = || self.newest_answered < id && self.upload.has_advanced_within(GRACE);
        is_downloading || is_uploading()
    }
}

impl RpcClient {
    /// Waits for `GRACE`, and returns whether the node has sent nothing in that time, although it
    /// was pinged over `connection`.
    pub(crate) async fn is_silent(&self, connection: Option<&Arc<Connection>>) -> bool {
        let started = Instant::now();
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at + PING_INTERVAL > started);
        let (arrivals, must_ping) = {
            let traffic = &mut self.shared.lock().traffic;
            let must_ping = !is_recent(traffic.pinged);
            if must_ping {
                traffic.pinged = Some(started);
            }
            (traffic.arrivals, must_ping)
        };
        if must_ping && let Some(connection) = connection.cloned() {
            let shared = Arc::clone(&self.shared);
            // Other calls rely on this ping, so it must continue even if this call is cancelled.
            tokio::spawn(async move {
                if tokio::time::timeout(2 * GRACE, connection.receipt(&[])).await == Ok(true) {
                    shared.lock().traffic.ping_answered = Some(Instant::now());
                }
            });
        }
        tokio::time::sleep(GRACE).await;
        let traffic = &self.shared.lock().traffic;
        traffic.arrivals == arrivals && !is_recent(traffic.ping_answered)
    }
}

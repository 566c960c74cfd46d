//! Writes the messages in an outbox (send queue) to the connection with a peer, and collects
//! acknowledgements. Each *lane*, or class of traffic, has its own connection and writer.
//!
//! The writer is the only task that writes to its channel. Messages that are queued during one
//! write are batched into the next, so batching needs no timer.
//!
//! **Receipts.** A completed write only means that the kernel has the bytes. To confirm delivery,
//! the writer follows the data with an SSH global request. Every SSH server responds to global
//! requests in order, even if it rejects them (RFC 4254, section 4). The response, called a
//! *receipt*, therefore proves that the data arrived. All three lanes use receipts:
//!
//! * The *bulk* lane, for large values, requests a receipt after each full SSH packet, and at
//!   the end of a large write. On a new or idle connection it sends a *probe*, which is a request
//!   padded to several full IP packets.
//! * The *consensus* lane carries values of up to 64 KiB, which can saturate a slow link. For small
//!   writes it requests receipts at a limited rate, to keep the overhead low.
//! * On the *snapshot* lane, receipts show that the connection is alive. An SSH keepalive could
//!   time out while it is queued behind snapshot data.

use super::outbox::Outbox;
use crate::network::Lane;
use crate::telemetry::watchdog::{Beat, Work};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::transport::client::channel::RawChannel;
use paxos_ssh_interface::transport::client::{Connection, PROBE};
use paxos_ssh_interface::transport::settings::PACKET_BYTES;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Dispatch;
use tracing::instrument::WithSubscriber as _;

/// A snapshot connection is closed when nothing has been queued for this long. Closing may discard
/// data that is still in flight, but the receiver has stopped waiting for that data by then: its
/// timeout for a snapshot chunk is half of this value.
const UNUSED_MAX: Duration = Duration::from_secs(128);

/// The reason reported when an idle snapshot connection is closed. It does not count as a failure.
pub(super) const UNUSED: &str = "it is no longer needed";

/// A snapshot chunk is written in slices of this size, separated by [`SLICE_PAUSE`]. Encrypting a
/// whole chunk at once would delay votes and client requests on the same thread by a millisecond or
/// two.
const SLICE_BYTES: usize = 128 << 10;

/// The pause between slices. It does not slow a transfer down. Even if timer granularity extends it
/// to two milliseconds, slices can be written at twice the rate at which nodes send snapshots.
const SLICE_PAUSE: Duration = Duration::from_millis(1);

/// A receipt is requested each time this many bytes have been written. On a link of 100 KB/s, that
/// is three times a second. SSH flow control limits the bytes in flight, and thus also the number
/// of outstanding receipts.
const RECEIPT_AFTER_BYTES: usize = PACKET_BYTES as usize;

/// A large write on an idle bulk lane begins with a small slice of this size, which fits into one
/// IP packet. The slice arrives quickly, and shows the peer that a message is on its way. The peer
/// then waits for the message instead of requesting the same data from another node.
const FIRST_BYTES: usize = 1024;

/// The bulk lane is probed if no receipt has been requested for this long. If the network drops
/// large packets, the node thus finds out before it has to send a large value.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// How often receipts are requested while the consensus lane is busy. The lane counts as busy if at
/// least [`FIRST_BYTES`] bytes have been written since the last request for a receipt. The interval
/// is about one election timeout.
const BUSY_RECEIPT_INTERVAL: Duration = Duration::from_millis(250);

/// The interval between receipts on a congested consensus lane, where several receipts are already
/// outstanding. Frequent receipts show that data is still getting through, even on a very slow
/// link. The value equals the default interval between heartbeats.
const QUEUED_RECEIPT_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between receipts while the consensus lane carries little more than heartbeats.
const QUIET_RECEIPT_INTERVAL: Duration = Duration::from_secs(2);

/// The sending end of one connection.
pub(super) struct Writer<'a> {
    lane: Lane,
    connection: &'a Connection,
    channel: &'a RawChannel,
    outbox: &'a Outbox,
    /// The outstanding receipts. Each future returns whether the peer responded.
    awaited: FuturesUnordered<BoxFuture<'a, bool>>,
    /// The number of bytes written since the last request for a receipt.
    bytes: usize,
    next_probe: Instant,
    /// When the last receipt was requested.
    requested: Instant,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        lane: Lane,
        connection: &'a Connection,
        channel: &'a RawChannel,
        outbox: &'a Outbox,
    ) -> Writer<'a> {
        let awaited = FuturesUnordered::new();
        let next_probe = Instant::now();
        Writer {
            lane,
            connection,
            channel,
            outbox,
            awaited,
            bytes: 0,
            next_probe,
            requested: next_probe,
        }
    }

    /// Sends messages until a write fails or stalls for `limit`, and returns the reason.
    pub(super) async fn run(mut self, limit: Duration, beat: &Beat) -> String {
        loop {
            if self.lane == Lane::Bulk && self.next_probe <= Instant::now() {
                self.probe();
            }
            let outcome = match self.outbox.take() {
                None => {
                    beat.idle();
                    self.wait().await
                }
                Some(bytes) => self.write(bytes, limit, beat).await,
            };
            if let Err(why) = outcome {
                return why;
            }
        }
    }

    /// Waits, possibly forever, until there is something to send. The caller of `run` is
    /// responsible for detecting a closed connection.
    async fn wait(&mut self) -> Result<(), String> {
        let busy = self.outbox.until_busy();
        match self.lane {
            Lane::Consensus if self.awaited.is_empty() => busy.await,
            Lane::Consensus => self.collect_during(busy).await,
            Lane::Bulk => _ = self.collect_during(timeout_at(self.next_probe, busy)).await,
            Lane::Snapshots => {
                self.collect_during(timeout(UNUSED_MAX, busy)).await.map_err(|_| UNUSED)?;
            }
        }
        Ok(())
    }

    async fn write(
        &mut self,
        mut bytes: Bytes,
        limit: Duration,
        beat: &Beat,
    ) -> Result<(), String> {
        let slice_bytes = match self.lane {
            Lane::Consensus | Lane::Bulk => RECEIPT_AFTER_BYTES,
            Lane::Snapshots => SLICE_BYTES,
        };
        let is_large_bulk = self.lane == Lane::Bulk && bytes.len() > slice_bytes;
        // Announce a large write on an idle bulk lane with a small first slice.
        let mut first = (is_large_bulk && self.awaited.is_empty()).then_some(FIRST_BYTES);
        while !bytes.is_empty() {
            beat.busy(Work::Sending);
            let slice = bytes.split_to(first.take().unwrap_or(slice_bytes).min(bytes.len()));
            self.bytes = self.bytes.saturating_add(slice.len());
            // The write needs a timeout, because a peer can respond to keepalives without reading
            // any data.
            let writing = self.channel.write.data_bytes(slice);
            let written = if self.awaited.is_empty() {
                timeout(limit, writing).await.ok()
            } else {
                self.while_confirmed(writing, limit, beat).await
            };
            written
                .ok_or_else(|| format!("the peer has not read any data for {}", rounded(limit)))?
                .map_err(|error| error.to_string())?;
            // Without a final receipt, the bulk lane would seem idle while the end of a message is
            // still in transit. On a slow link, the node would then send the whole message again.
            // Skip this receipt after a small write, because requesting it postpones the probe.
            if self.is_receipt_due() || (is_large_bulk && bytes.is_empty()) {
                self.request_receipt(&[]);
            }
            if self.lane == Lane::Snapshots && !bytes.is_empty() {
                tokio::time::sleep(SLICE_PAUSE).await;
            }
        }
        Ok(())
    }

    fn is_receipt_due(&self) -> bool {
        // `RECEIPT_AFTER_BYTES` applies to every lane, and the intervals only to the consensus
        // lane.
        let interval = match self.bytes {
            RECEIPT_AFTER_BYTES.. => return true,
            FIRST_BYTES.. if self.awaited.len() > 1 => QUEUED_RECEIPT_INTERVAL,
            FIRST_BYTES.. => BUSY_RECEIPT_INTERVAL,
            _ if self.awaited.is_empty() => QUIET_RECEIPT_INTERVAL,
            _ => return false,
        };
        self.lane == Lane::Consensus && self.requested.elapsed() >= interval
    }

    /// Sends a probe, unless an outstanding receipt is already testing the lane.
    fn probe(&mut self) {
        if self.awaited.is_empty() {
            self.request_receipt(&PROBE);
        }
        self.next_probe = Instant::now() + PROBE_INTERVAL;
    }

    /// Requests a receipt. This only creates a future. The SSH request is sent when
    /// [`Writer::next_receipt_or`] first polls that future, which happens before any more data is
    /// written.
    fn request_receipt(&mut self, padding: &'static [u8]) {
        self.requested = Instant::now();
        self.outbox.receipts().requested(self.requested);
        // Disable logging for this future. Otherwise russh would log an error for each outstanding
        // request when a connection closes.
        let receipt = self.connection.receipt(padding).with_subscriber(Dispatch::none());
        self.awaited.push(Box::pin(receipt));
        self.bytes = 0;
        self.next_probe = self.requested + PROBE_INTERVAL;
    }

    /// Waits for `write` to complete. Returns `None` after `limit` has passed without any progress.
    /// Each receipt counts as progress, and restarts the timeout.
    ///
    /// A fixed timeout would not work on a low-bandwidth link. The write may be blocked until the
    /// peer extends the SSH flow-control window. The peer does so only after it has received half a
    /// window of data, which can take longer than `limit`.
    async fn while_confirmed<T>(
        &mut self,
        write: impl Future<Output = T>,
        limit: Duration,
        beat: &Beat,
    ) -> Option<T> {
        let mut write = pin!(write);
        loop {
            if let Some(outcome) =
                timeout(limit, self.next_receipt_or(write.as_mut())).await.ok()?
            {
                return Some(outcome);
            }
            beat.busy(Work::Sending);
        }
    }

    /// Waits for `work`, and records the receipts that arrive meanwhile.
    async fn collect_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if let Some(outcome) = self.next_receipt_or(work.as_mut()).await {
                return outcome;
            }
        }
    }

    /// Returns the result of `work`, or `None` if an outstanding receipt completes first.
    async fn next_receipt_or<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            Some(is_confirmed) = self.awaited.next() => {
                if is_confirmed {
                    self.outbox.receipts().received(Instant::now());
                }
                None
            }
            outcome = work => Some(outcome),
        }
    }
}

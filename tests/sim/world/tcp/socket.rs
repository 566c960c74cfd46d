//! One direction of a TCP connection. It delivers SSH packets in order, so a packet that is lost
//! blocks all later packets until its retransmission succeeds.
//!
//! Connections share a bottleneck equally. Random loss limits the congestion window to about
//! `1.22 / sqrt(loss)` packets. Slow start and the bandwidth of acknowledgements are not modelled.

use super::lane::Packet;
use super::paths::{Paths, SEGMENT_BYTES};
use crate::world::network::Link;
use std::collections::VecDeque;

/// The IP and TCP headers of a packet.
const HEADER_BYTES: u64 = 52;

/// To save events, a socket sends as many IP packets at once as its path carries in this time.
const BURST_MICROS: u64 = 2_000;

/// Linux's minimum retransmission timeout, and how often the timeout may double.
const TIMEOUT_MIN_MICROS: u64 = 200_000;
const DOUBLINGS_MAX: u32 = 9;

/// If few packets follow a lost packet, the sender notices the loss this much later.
const TAIL_LOSS_MICROS: u64 = 50_000;

/// Consecutive bytes that arrive together.
pub struct Burst {
    pub(super) bytes: u64,
    /// The SSH packets whose last byte is in this burst.
    pub(super) packets: Vec<Packet>,
}

#[derive(Default)]
pub(super) struct Socket {
    /// The queued packets, each with the number of its unsent bytes.
    queue: VecDeque<(u64, Packet)>,
    pub(super) queued_bytes: u64,
    /// The earliest time for the next burst.
    pub(super) next_send: u64,
    /// Whether a `Step::Send` is scheduled.
    pub(super) is_scheduled: bool,
    /// The time at which the last burst that was sent arrives, in microseconds.
    pub(super) last_arrival: u64,
    /// How many times in a row the first queued bytes were lost.
    losses: u32,
}

impl Socket {
    pub(super) fn write(&mut self, packet: Packet) {
        self.queued_bytes += packet.wire_bytes();
        self.queue.push_back((packet.wire_bytes(), packet));
    }

    /// Sends the next burst if it is due, and returns it with its arrival time.
    pub(super) fn send(&mut self, link: Link, paths: &mut Paths, now: u64) -> Option<(u64, Burst)> {
        if self.queued_bytes == 0 || now < self.next_send {
            return None;
        }
        let path = paths.get(link);
        // The congestion window in packets: 1.22 / sqrt(loss) is about sqrt(1500 / loss per mille).
        // It is `None`, or unlimited, on a lossless path.
        let window = 1_500_u64.checked_div(path.loss_per_mille).map(|window| window.isqrt().max(1));
        let packets = path.bytes_per_second * BURST_MICROS / 1_000_000 / SEGMENT_BYTES;
        // A retransmission is a single packet.
        let packets =
            if self.losses > 0 { 1 } else { packets.clamp(1, window.unwrap_or(u64::MAX)) };
        let bytes = self.queued_bytes.min(packets * SEGMENT_BYTES);
        if !paths.delivers(link, bytes) {
            self.next_send = now + self.retransmission_delay(paths.round_trip(link, now));
            self.losses += 1;
            return None;
        }
        // Send at most one window per round trip.
        let pause =
            window.map_or(0, |window| paths.round_trip(link, now) * bytes / SEGMENT_BYTES / window);
        let sent = paths.enqueue(&path, bytes + bytes.div_ceil(SEGMENT_BYTES) * HEADER_BYTES, now);
        self.losses = 0;
        // Send again once the bottleneck's queue has drained to its maximum waiting time.
        self.next_send = sent.saturating_sub(path.queue_micros).max(now + pause);
        self.last_arrival = self.last_arrival.max(sent + path.delay_micros);
        Some((self.last_arrival, self.take(bytes)))
    }

    /// Returns the delay before lost bytes are sent again. The first loss causes a fast retransmit
    /// if enough packets follow. Further losses cause timeouts with exponential backoff.
    fn retransmission_delay(&self, round_trip: u64) -> u64 {
        match self.losses {
            0 if self.queued_bytes > 3 * SEGMENT_BYTES => round_trip,
            0 => round_trip + TAIL_LOSS_MICROS,
            losses => (round_trip + TIMEOUT_MIN_MICROS) << (losses - 1).min(DOUBLINGS_MAX),
        }
    }

    /// Removes `bytes` from the front of the queue.
    fn take(&mut self, bytes: u64) -> Burst {
        self.queued_bytes -= bytes;
        let (mut left, mut packets) = (bytes, Vec::new());
        while let Some((unsent, packet)) = self.queue.pop_front() {
            if unsent > left {
                self.queue.push_front((unsent - left, packet));
                break;
            }
            left -= unsent;
            packets.push(packet);
        }
        Burst { bytes, packets }
    }
}

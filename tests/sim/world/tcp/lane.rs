//! The sending and the receiving end of an open connection: the send queue, SSH flow control, and
//! receipts. A node has three connections to each peer, called *lanes*: for small consensus
//! messages, for bulk data, and for snapshots. Times are in microseconds.
//!
//! A *receipt* is an acknowledgement that the sender requests after some data. From receipts, a
//! node learns whether its messages are getting through. The results are published to the driver in
//! a `BulkLane`, which is a set of counters for one peer.
//!
//! [`Sender`] mirrors `outbox.rs`, `writer.rs` and `receipts.rs` in `src/server/network/peers`,
//! which explain the constants. [`Receiver`] mirrors the counters in
//! `src/server/node/runtime/links.rs`. Keep the model consistent with those files.

use super::socket::Socket;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_interface::transport::settings::{PACKET_BYTES, Settings, WINDOW_BYTES};
use paxos_ssh_interface::wire::frame::HEADER_BYTES;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::network::Lane;
use std::collections::VecDeque;

/// A receipt is requested after this many bytes.
const RECEIPT_AFTER_BYTES: u64 = PACKET_BYTES as u64;
/// A large message starts with a packet of this size, which shows the peer early that the message
/// is on its way.
const FIRST_BYTES: u64 = 1_024;
/// An idle bulk lane is tested with a padded request of this size, at the following interval.
const PROBE_BYTES: u64 = 4_096;
const PROBE_EVERY_MICROS: u64 = 5_000_000;
/// The intervals between receipts on the consensus lane: while it carries data, while several
/// receipts are outstanding, and while it carries little more than heartbeats.
const BUSY_RECEIPT_MICROS: u64 = 250_000;
const QUEUED_RECEIPT_MICROS: u64 = 50_000;
const QUIET_RECEIPT_MICROS: u64 = 2_000_000;
/// A receipt is overdue after twice the shortest round trip plus this time.
const OVERDUE_SLACK_MICROS: u64 = 40_000;

/// The header, padding and authentication tag of an SSH packet.
const SSH_OVERHEAD_BYTES: u64 = 40;

/// A message with its size on the wire.
pub(super) struct Frame {
    message: PeerMessage,
    bytes: u64,
}

/// An SSH packet. The last three kinds travel from the receiver to the sender.
pub(super) enum Packet {
    /// A part of a frame, with its size in bytes. Only the last part carries the frame itself.
    Data(u64, Option<Box<Frame>>),
    ReceiptRequest {
        padding: u64,
    },
    Keepalive,
    Receipt,
    KeepaliveResponse,
    /// Allows the sender to send this many more bytes.
    WindowAdjustment(u64),
}

impl Packet {
    pub(super) fn wire_bytes(&self) -> u64 {
        match self {
            Packet::Data(bytes, _) | Packet::ReceiptRequest { padding: bytes } => {
                SSH_OVERHEAD_BYTES + bytes
            }
            _ => SSH_OVERHEAD_BYTES,
        }
    }
}

/// The end of a connection at the node that dialled it.
#[derive(Default)]
pub(super) struct Sender {
    /// The queued frames, each with the number of its unwritten bytes.
    outbox: VecDeque<(u64, Box<Frame>)>,
    pub(super) outbox_bytes: u64,
    /// The sent bytes for which no window adjustment has arrived yet.
    window_used: u64,
    /// The bytes written since the last request for a receipt.
    bytes_since_request: u64,
    /// When each outstanding receipt was requested.
    awaited_receipts: VecDeque<u64>,
    last_request_at: u64,
    /// The shortest time that a receipt has taken.
    quickest_receipt: Option<u64>,
    /// When the lane counts as idle, and is tested with a padded request.
    next_probe: u64,
}

impl Sender {
    /// Queues a message, or drops it if the outbox is full.
    pub(super) fn push(&mut self, message: &PeerMessage, bytes: usize) {
        let bytes = (bytes + HEADER_BYTES) as u64;
        let fits = self.outbox_bytes + bytes <= Settings::default().outbox_bytes_max as u64;
        if fits || self.outbox.is_empty() {
            self.outbox_bytes += bytes;
            self.outbox.push_back((bytes, Box::new(Frame { message: message.clone(), bytes })));
        }
    }

    /// Writes as much to the socket as the SSH window allows, and requests receipts.
    pub(super) fn write(&mut self, lane: Lane, socket: &mut Socket, now: u64) {
        if lane == Lane::Bulk && now >= self.next_probe {
            self.next_probe = now + PROBE_EVERY_MICROS;
            if self.awaited_receipts.is_empty() {
                self.request_receipt(PROBE_BYTES, socket, now);
            }
        }
        while self.window_used < u64::from(WINDOW_BYTES)
            && let Some((unwritten, frame)) = self.outbox.pop_front()
        {
            let is_large_bulk = lane == Lane::Bulk && frame.bytes > RECEIPT_AFTER_BYTES;
            let starts_with_small_packet =
                is_large_bulk && self.awaited_receipts.is_empty() && unwritten == frame.bytes;
            let bytes = unwritten.min(if starts_with_small_packet {
                FIRST_BYTES
            } else {
                PACKET_BYTES.into()
            });
            if bytes < unwritten {
                self.outbox.push_front((unwritten - bytes, frame));
                socket.write(Packet::Data(bytes, None));
            } else {
                socket.write(Packet::Data(bytes, Some(frame)));
            }
            self.outbox_bytes -= bytes;
            self.window_used += bytes;
            self.bytes_since_request += bytes;
            if self.needs_receipt(lane, now) || (is_large_bulk && bytes == unwritten) {
                self.request_receipt(0, socket, now);
            }
        }
    }

    /// Returns whether a request for a receipt follows the data that was just written.
    fn needs_receipt(&self, lane: Lane, now: u64) -> bool {
        let interval = match self.bytes_since_request {
            RECEIPT_AFTER_BYTES.. => return true,
            FIRST_BYTES.. if self.awaited_receipts.len() > 1 => QUEUED_RECEIPT_MICROS,
            FIRST_BYTES.. => BUSY_RECEIPT_MICROS,
            _ if self.awaited_receipts.is_empty() => QUIET_RECEIPT_MICROS,
            _ => return false,
        };
        lane == Lane::Consensus && now >= self.last_request_at + interval
    }

    fn request_receipt(&mut self, padding: u64, socket: &mut Socket, now: u64) {
        socket.write(Packet::ReceiptRequest { padding });
        self.awaited_receipts.push_back(now);
        self.last_request_at = now;
        (self.bytes_since_request, self.next_probe) = (0, now + PROBE_EVERY_MICROS);
    }

    /// Handles a response. `counters` are what this node's driver sees of the peer.
    pub(super) fn read(&mut self, packet: &Packet, lane: Lane, counters: &mut BulkLane, now: u64) {
        match packet {
            Packet::Receipt => {
                let took =
                    now - self.awaited_receipts.pop_front().expect("a receipt was requested");
                self.quickest_receipt = Some(took.min(self.quickest_receipt.unwrap_or(took)));
                counters.consensus_receipts += u64::from(lane == Lane::Consensus);
                counters.receipts += u64::from(lane == Lane::Bulk);
            }
            Packet::WindowAdjustment(bytes) => self.window_used -= bytes,
            _ => {}
        }
    }

    /// Updates the fields of `counters` that describe the current state of the lane.
    pub(super) fn report(&self, lane: Lane, is_open: bool, counters: &mut BulkLane, now: u64) {
        if lane == Lane::Bulk {
            counters.is_waiting = !is_open || !self.awaited_receipts.is_empty();
        } else if lane == Lane::Consensus {
            let expected = 2 * self.quickest_receipt.unwrap_or(0) + OVERDUE_SLACK_MICROS;
            counters.is_consensus_overdue =
                self.awaited_receipts.front().is_some_and(|requested| now > requested + expected);
        }
    }
}

/// The end of a connection at the node that accepted it.
#[derive(Default)]
pub(super) struct Receiver {
    /// The bytes received since the last window adjustment.
    window_used: u64,
}

impl Receiver {
    /// Handles a packet, writes any response to `socket`, and returns a completed message.
    pub(super) fn read(
        &mut self,
        packet: Packet,
        lane: Lane,
        socket: &mut Socket,
        counters: &mut BulkLane,
    ) -> Option<PeerMessage> {
        let Packet::Data(bytes, frame) = packet else {
            let is_keepalive = matches!(packet, Packet::Keepalive);
            socket.write(if is_keepalive { Packet::KeepaliveResponse } else { Packet::Receipt });
            return None;
        };
        self.window_used += bytes;
        if self.window_used >= u64::from(WINDOW_BYTES / 2) {
            socket.write(Packet::WindowAdjustment(std::mem::take(&mut self.window_used)));
        }
        match lane {
            Lane::Consensus => {}
            Lane::Snapshots => counters.snapshot_bytes += bytes,
            Lane::Bulk => {
                // Only Paxos messages count. The kind of a message is known when it is complete, so
                // subtract the others then.
                let non_paxos =
                    frame.as_ref().filter(|frame| !matches!(frame.message, PeerMessage::Paxos(_)));
                counters.received_bytes += bytes;
                counters.received_bytes -= non_paxos.map_or(0, |frame| frame.bytes);
                counters.is_in_message = frame.is_none();
            }
        }
        frame.map(|frame| frame.message)
    }
}

//! The IP network below the simulated TCP connections: latency, bandwidth and packet loss. Times
//! are in microseconds.

use crate::world::network::Link;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::BTreeMap;
use support::random::Random;

/// The payload of a full IP packet.
pub const SEGMENT_BYTES: u64 = 1_448;

/// A queue that limits bandwidth. All connections that pass through it share its rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bottleneck {
    Uplink(NodeId),
    Downlink(NodeId),
    Link(Link),
}

/// The conditions for packets in one direction between two nodes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Path {
    pub delay_micros: u64,
    pub bottleneck: Bottleneck,
    pub bytes_per_second: u64,
    /// How long packets wait in the bottleneck's queue while it is saturated.
    pub queue_micros: u64,
    pub loss_per_mille: u64,
    /// Packets with a larger payload are lost. It is 0 if the path is cut.
    pub packet_bytes_max: u64,
}

impl Path {
    /// Returns a lossless path of 1 Gbit/s within one site.
    pub fn local(link: Link) -> Path {
        Path {
            delay_micros: 100,
            bottleneck: Bottleneck::Link(link),
            bytes_per_second: 125_000_000,
            queue_micros: 1_000,
            loss_per_mille: 0,
            packet_bytes_max: SEGMENT_BYTES,
        }
    }
}

/// The paths between all nodes.
pub struct Paths {
    paths: BTreeMap<Link, Path>,
    /// The time at which each bottleneck's queue becomes empty.
    busy_until: BTreeMap<Bottleneck, u64>,
    pub(super) random: Random,
}

impl Paths {
    pub(super) fn new(seed: u64) -> Paths {
        Paths { paths: BTreeMap::new(), busy_until: BTreeMap::new(), random: Random::new(seed) }
    }

    pub fn set(&mut self, link: Link, path: Path) {
        self.paths.insert(link, path);
    }

    pub(super) fn get(&self, link: Link) -> Path {
        self.paths.get(&link).copied().unwrap_or_else(|| Path::local(link))
    }

    /// Returns the microseconds until a small packet that is sent now arrives.
    pub(super) fn latency(&self, link: Link, now: u64) -> u64 {
        let path = self.get(link);
        let queued =
            self.busy_until.get(&path.bottleneck).map_or(0, |until| until.saturating_sub(now));
        queued + path.delay_micros
    }

    pub(super) fn round_trip(&self, (from, to): Link, now: u64) -> u64 {
        self.latency((from, to), now) + self.latency((to, from), now)
    }

    /// Draws whether all packets that carry `bytes` arrive. A cut in the reverse direction counts
    /// as a loss, because TCP stops sending when it gets no acknowledgements.
    pub(super) fn delivers(&mut self, (from, to): Link, bytes: u64) -> bool {
        let Path { packet_bytes_max, loss_per_mille, .. } = self.get((from, to));
        let mut packets = 0..bytes.div_ceil(SEGMENT_BYTES);
        bytes.min(SEGMENT_BYTES) <= packet_bytes_max
            && self.get((to, from)).packet_bytes_max > 0
            && (loss_per_mille == 0 || !packets.any(|_| self.random.per_mille(loss_per_mille)))
    }

    /// Queues `bytes` at the path's bottleneck, and returns the time at which they leave it.
    pub(super) fn enqueue(&mut self, path: &Path, bytes: u64, now: u64) -> u64 {
        let until = self.busy_until.entry(path.bottleneck).or_default();
        *until = now.max(*until) + bytes * 1_000_000 / path.bytes_per_second;
        *until
    }
}

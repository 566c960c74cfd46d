//! The partial failures that the health scenarios inject, and the text that `paxos status` must
//! show for each.

use crate::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

const LOW_BYTES_PER_SECOND: u64 = 100_000;

const SLOW_SYNC_MICROS: u64 = 900_000;

/// A CPU-starved process runs only during the first tenth of each period.
const PERIOD: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Large packets are lost both to and from the node.
    LargePacketsLost,
    /// Large packets are lost only from the node.
    OutgoingLargePacketsLost,
    LowBandwidth,
    SlowDisk,
    HungDisk,
    FullDisk,
    CpuStarvation,
}

impl Fault {
    pub const ALL: [Fault; 7] = [
        Fault::LargePacketsLost,
        Fault::OutgoingLargePacketsLost,
        Fault::LowBandwidth,
        Fault::SlowDisk,
        Fault::HungDisk,
        Fault::FullDisk,
        Fault::CpuStarvation,
    ];

    /// Returns whether the status text `why` describes this fault.
    pub fn is_described_by(self, why: &str) -> bool {
        match self {
            Fault::LargePacketsLost | Fault::OutgoingLargePacketsLost => {
                why.contains("large packets are lost")
            }
            Fault::LowBandwidth => why.contains("KB/s"),
            Fault::SlowDisk => why.contains("ms to sync"),
            Fault::HungDisk => {
                why.contains("not finished a write") || why.contains("stalled on a write")
            }
            Fault::FullDisk => why.contains("is full"),
            Fault::CpuStarvation => why.contains("CPU time"),
        }
    }

    /// Injects the fault at the node `at`. A hung disk recovers after `length`, CPU starvation is
    /// applied by `run_period`, and the other faults last until `end_faults`.
    pub fn begin(self, world: &mut World, at: NodeId, length: Duration) {
        world.trace(&format!("{self:?} at {at}"));
        let peers: Vec<NodeId> = world.nodes.keys().copied().filter(|id| *id != at).collect();
        let lossy = &mut world.network.loses_large_packets;
        match self {
            Fault::LargePacketsLost => {
                lossy.extend(peers.iter().flat_map(|peer| [(at, *peer), (*peer, at)]));
            }
            Fault::OutgoingLargePacketsLost => lossy.extend(peers.iter().map(|peer| (at, *peer))),
            Fault::LowBandwidth => {
                world.network.downlink_limits.insert(at, LOW_BYTES_PER_SECOND);
                world.network.uplink_limits.insert(at, LOW_BYTES_PER_SECOND);
            }
            Fault::SlowDisk => _ = world.params.slow_disks.insert(at.0, SLOW_SYNC_MICROS),
            Fault::HungDisk => {
                _ = world
                    .disk_hangs_until
                    .insert(at, world.now_micros() + length.as_micros() as u64)
            }
            Fault::FullDisk => world.nodes[&at].disk.set_full(true),
            Fault::CpuStarvation => {}
        }
    }

    /// Runs the simulation for one `PERIOD` with the fault active.
    pub fn run_period(self, world: &mut World, at: NodeId) {
        world.run_for(PERIOD / 10);
        if self == Fault::CpuStarvation {
            world.pause(at);
        }
        world.run_for(PERIOD * 9 / 10);
        world.resume(at);
    }
}

pub fn end_faults(world: &mut World) {
    world.trace("the fault ends");
    world.network.loses_large_packets.clear();
    world.network.remove_bandwidth_limits();
    world.params.slow_disks.clear();
    world.heal_disks();
}

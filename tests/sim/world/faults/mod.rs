//! Injects random faults. Several faults may be active at once, and each ends by itself after a
//! while, unless it destroys data.
//!
//! This file implements the process and network faults, and `disks` implements the disk faults.
//! `episodes` has scripted sequences of faults, and `restores` gives nodes copies of their data
//! directories. `damage` limits how much data may be lost.

pub mod damage;
mod disks;
pub mod episodes;
pub mod long_delays;
pub mod raise;
pub mod restores;

use crate::checks::Machine;
use crate::world::network::Link;
use crate::world::network::partitions::Partition;
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::node::state::events::{Event, Transfer};

/// A kind of fault. Message loss, delay, duplication, reordering and clock drift are not listed,
/// because they are continuous. `Params` sets their rates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// One process crashes.
    Crash,
    /// One process crashes and stays down long enough to fall far behind.
    LongCrash,
    /// All processes crash at once.
    CrashAll,
    /// One process is paused, as if by SIGSTOP.
    Pause,
    /// One link is cut, perhaps in one direction only.
    CutLink,
    /// The network is partitioned.
    Partition,
    /// A link repeatedly goes down and up.
    FlappingLink,
    /// A link adds a long delay.
    SlowLink,
    /// A link holds messages back, and delivers them in a burst.
    StalledLink,
    /// A connection breaks and is re-established. The first attempt may be refused even though the
    /// peer is running.
    ConnectionReset,
    /// Connections that carry a snapshot break, again and again.
    BrokenTransfers,
    /// An operator requests a leadership transfer.
    LeaderTransfer,
    /// A machine's wall clock jumps.
    WallClockJump,
    /// The power fails in the middle of a disk operation.
    PowerCut,
    /// A sync fails.
    SyncFails,
    /// A disk is full for a while.
    DiskFull,
    /// Syncs hang for a while.
    DiskHang,
    /// Damage that a node detects at startup: a bit flip, a misdirected write or a wiped data
    /// directory.
    Damage,
    /// Silent data loss: a disk ignores syncs, or an old backup is restored.
    SilentLoss,
    /// Two machines are given each other's directories.
    SwappedDirectories,
    /// Memory corruption changes a value in one store.
    MemoryCorruption,
}

impl FaultKind {
    pub const ALL: [FaultKind; 21] = [
        FaultKind::Crash,
        FaultKind::LongCrash,
        FaultKind::CrashAll,
        FaultKind::Pause,
        FaultKind::CutLink,
        FaultKind::Partition,
        FaultKind::FlappingLink,
        FaultKind::SlowLink,
        FaultKind::StalledLink,
        FaultKind::ConnectionReset,
        FaultKind::BrokenTransfers,
        FaultKind::LeaderTransfer,
        FaultKind::WallClockJump,
        FaultKind::PowerCut,
        FaultKind::SyncFails,
        FaultKind::DiskFull,
        FaultKind::DiskHang,
        FaultKind::Damage,
        FaultKind::SilentLoss,
        FaultKind::SwappedDirectories,
        FaultKind::MemoryCorruption,
    ];

    /// Returns the name under which the statistics count this fault.
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Crash => "crash",
            FaultKind::LongCrash => "long crash",
            FaultKind::CrashAll => "all crash",
            FaultKind::Pause => "pause",
            FaultKind::CutLink => "cut",
            FaultKind::Partition => "partition",
            FaultKind::FlappingLink => "flap",
            FaultKind::SlowLink => "slow link",
            FaultKind::StalledLink => "stalled link",
            FaultKind::ConnectionReset => "reset",
            FaultKind::BrokenTransfers => "broken transfers",
            FaultKind::LeaderTransfer => "transfer",
            FaultKind::WallClockJump => "wall clock jump",
            FaultKind::PowerCut => "power cut",
            FaultKind::SyncFails => "failed sync",
            FaultKind::DiskFull => "full disk",
            FaultKind::DiskHang => "stalled disk",
            FaultKind::Damage => "damaged log",
            FaultKind::SilentLoss => "silent loss",
            FaultKind::SwappedDirectories => "swapped directories",
            FaultKind::MemoryCorruption => "damaged memory",
        }
    }
}

/// The range of fault durations.
const DURATION_MICROS: (u64, u64) = (20_000, 2_000_000);

/// The range of durations for `FaultKind::LongCrash`.
const LONG_CRASH_MICROS: (u64, u64) = (2_000_000, 6_000_000);

/// `FaultKind::BrokenTransfers` lasts this many times as long as other faults.
const BROKEN_TRANSFERS_FACTOR: u64 = 4;

/// The range of extra delays on a slow link.
const EXTRA_DELAY_MICROS: (u64, u64) = (20_000, 400_000);

/// During a `BrokenTransfers` fault, the probability that a chunk breaks its connection.
const BREAK_PER_MILLE: u64 = 300;

/// The range of durations for which such a connection stays broken.
const BREAK_MICROS: (u64, u64) = (1_000, 50_000);

impl World {
    /// Injects a random fault of one of the enabled kinds, and schedules the next fault.
    pub fn inject_random_fault(&mut self) {
        if !self.faults_enabled || self.params.fault_kinds.is_empty() {
            return;
        }
        let every = self.params.fault_every_millis * 1_000;
        let wait = self.random.between(every / 2, every * 2);
        self.schedule(wait, Action::Fault);
        let index = self.random.below(self.params.fault_kinds.len() as u64) as usize;
        let kind = self.params.fault_kinds[index];
        let duration_micros = self.random.between(DURATION_MICROS.0, DURATION_MICROS.1);
        let was_injected = match kind {
            // While a store is corrupted in memory, no disk may lose data, because the correct
            // copies are needed for the repair.
            FaultKind::Damage | FaultKind::SilentLoss if !self.memory.corrupted.is_empty() => false,
            FaultKind::MemoryCorruption => self.damage_memory(),
            FaultKind::Damage => self.inject_damage(duration_micros),
            FaultKind::SilentLoss => self.inject_silent_loss(duration_micros),
            FaultKind::SwappedDirectories => self.swap_directories(duration_micros),
            kind => self.inject_transient_fault(kind, duration_micros),
        };
        if was_injected {
            *self.stats.faults.entry(kind.name()).or_default() += 1;
        }
    }

    /// Injects a fault that causes no permanent damage. Returns false if there was no suitable
    /// target.
    fn inject_transient_fault(&mut self, kind: FaultKind, duration_micros: u64) -> bool {
        let is_link_fault = matches!(
            kind,
            FaultKind::CutLink
                | FaultKind::Partition
                | FaultKind::FlappingLink
                | FaultKind::SlowLink
                | FaultKind::StalledLink
                | FaultKind::ConnectionReset
        );
        if is_link_fault && self.params.roles.len() == 1 {
            return false;
        }
        match kind {
            FaultKind::Crash => {
                let machine = self.random_machine();
                return self.crash_for(machine, duration_micros);
            }
            FaultKind::LongCrash => {
                let machine = self.random_machine();
                let duration_micros = self.random.between(LONG_CRASH_MICROS.0, LONG_CRASH_MICROS.1);
                return self.crash_for(machine, duration_micros);
            }
            FaultKind::CrashAll => return self.crash_all(duration_micros),
            FaultKind::Pause => return self.pause_random_process(duration_micros),
            FaultKind::CutLink => {
                let is_bidirectional = self.random.per_mille(500);
                let (from, to) = self.random_link();
                let suffix = if is_bidirectional { " and back" } else { "" };
                self.trace(&format!("cut {from} -> {to}{suffix}"));
                self.cut_for((from, to), duration_micros);
                if is_bidirectional {
                    self.cut_for((to, from), duration_micros);
                }
            }
            FaultKind::Partition => self.partition_network(duration_micros),
            FaultKind::FlappingLink => {
                let link = self.random_link();
                let toggles_left = self.random.between(3, 20);
                self.trace(&format!("{} -> {} flaps", link.0, link.1));
                self.flap(link, toggles_left, false);
            }
            FaultKind::SlowLink => {
                let link = self.random_link();
                let micros = self.random.between(EXTRA_DELAY_MICROS.0, EXTRA_DELAY_MICROS.1);
                self.trace(&format!("{} -> {} is slower by {micros} µs", link.0, link.1));
                self.network.set_extra_delay(link, micros);
                self.schedule(duration_micros, Action::RemoveExtraDelay(link));
            }
            FaultKind::StalledLink => {
                let link = self.random_link();
                self.trace(&format!("{} -> {} stalls", link.0, link.1));
                self.network.stall(link);
                self.schedule(duration_micros, Action::Unstall(link));
            }
            FaultKind::ConnectionReset => self.reset_random_connection(duration_micros),
            FaultKind::BrokenTransfers => {
                self.trace("connections that carry snapshots break");
                self.break_transfers_until =
                    self.now_micros() + BROKEN_TRANSFERS_FACTOR * duration_micros;
            }
            FaultKind::LeaderTransfer => return self.request_leader_transfer(),
            FaultKind::WallClockJump => {
                let machine = self.random_machine();
                // The offset is in microseconds, and can amount to years.
                let offset = self.random.below(1 << 50);
                self.trace(&format!("the wall clock of {machine} jumps"));
                self.wall_offsets.insert(machine, offset);
            }
            FaultKind::PowerCut
            | FaultKind::SyncFails
            | FaultKind::DiskFull
            | FaultKind::DiskHang => {
                self.inject_disk_fault(kind, duration_micros);
            }
            // These faults are not transient. `inject_random_fault` handles them.
            FaultKind::Damage
            | FaultKind::SilentLoss
            | FaultKind::SwappedDirectories
            | FaultKind::MemoryCorruption => return false,
        }
        true
    }

    fn random_node_id(&mut self) -> NodeId {
        NodeId(self.random.between(1, self.params.roles.len() as u64))
    }

    fn random_link(&mut self) -> Link {
        let from = self.random_node_id();
        // Pick a different node, unless the cluster has only one.
        let others = (self.params.roles.len() as u64).saturating_sub(1);
        let to = (from.0 + self.random.below(others)) % self.params.roles.len() as u64 + 1;
        (from, NodeId(to))
    }

    /// Crashes all machines at once, and restarts each after a random delay.
    fn crash_all(&mut self, duration_micros: u64) -> bool {
        let machines = self.machines();
        let mut has_crashed_any = false;
        for machine in machines {
            if self.crash(machine) {
                has_crashed_any = true;
                let micros = self.random.below(duration_micros / 4);
                self.schedule(micros, Action::Restart(machine));
            }
        }
        has_crashed_any
    }

    fn pause_random_process(&mut self, duration_micros: u64) -> bool {
        let machine = self.random_machine();
        let is_paused = self.pause(machine);
        if is_paused {
            self.schedule(duration_micros, Action::Resume(machine));
        }
        is_paused
    }

    /// Cuts every link to and from a machine for `duration_micros`.
    pub fn isolate(&mut self, machine: Machine, duration_micros: u64) {
        self.trace(&format!("{machine} is cut off"));
        for other in self.peers_of(machine) {
            self.cut_for((machine, other), duration_micros);
            self.cut_for((other, machine), duration_micros);
        }
    }

    pub fn cut_for(&mut self, link: Link, duration_micros: u64) {
        self.network.cut(link);
        self.schedule(duration_micros, Action::RestoreLink(link));
    }

    /// Applies a random partition. Some layouts treat the first node as the leader, so the current
    /// leader, if there is one, is put first.
    fn partition_network(&mut self, duration_micros: u64) {
        let mut order: Vec<NodeId> = (1..=self.params.roles.len() as u64).map(NodeId).collect();
        // Shuffle the nodes.
        for index in (1..order.len()).rev() {
            let other = self.random.below(index as u64 + 1) as usize;
            order.swap(index, other);
        }
        if let Some(leader) = self.newest_leader() {
            let index = order.iter().position(|id| *id == leader).unwrap_or(0);
            order.swap(0, index);
        }
        let choice = self.random.below(Partition::ALL.len() as u64) as usize;
        let partition = Partition::ALL[choice];
        self.trace(&format!("partition {partition:?} over {order:?}"));
        for link in partition.cuts(&order) {
            self.cut_for(link, duration_micros);
        }
    }

    /// Toggles a flapping link, and schedules the next toggle. `is_cut` is the link's current
    /// state.
    pub fn flap(&mut self, link: Link, toggles_left: u64, is_cut: bool) {
        if is_cut {
            self.network.restore(link);
        }
        if toggles_left == 0 || !self.faults_enabled {
            return;
        }
        if !is_cut {
            self.network.cut(link);
        }
        let micros = self.random.between(5_000, 150_000);
        let next = Action::Flap { link, toggles_left: toggles_left - 1, is_cut: !is_cut };
        self.schedule(micros, next);
    }

    fn reset_random_connection(&mut self, duration_micros: u64) {
        let link = self.random_link();
        self.break_connection(link, duration_micros / 20);
    }

    /// Breaks a connection, and re-establishes it after `micros`.
    pub fn break_connection(&mut self, (at, peer): Link, micros: u64) {
        // The first attempt to reconnect is sometimes refused, although the peer is running.
        let refused = self.random.per_mille(200);
        self.trace(&format!("the connection of {at} and {peer} breaks"));
        let error = "connection reset by peer".to_owned();
        self.deliver_event(at, Event::LinkDown { peer, refused, error: error.clone() });
        self.deliver_event(peer, Event::LinkDown { peer: at, refused: false, error });
        for link in [(at, peer), (peer, at)] {
            self.cut_for(link, micros);
            self.schedule(micros, Action::LinkUp(link));
        }
    }

    fn request_leader_transfer(&mut self) -> bool {
        let machine = self.random_machine();
        if !self.is_awake(machine) {
            return false;
        }
        let to = self.random.per_mille(500).then(|| self.random_node_id());
        self.trace(&format!("a leadership transfer is requested at {machine}"));
        let deadline = self.default_deadline(machine);
        let transfer = Transfer { to, deadline, reply: Box::new(|_| ()) };
        self.deliver_event(machine, Event::Transfer(transfer));
        true
    }

    /// During a `BrokenTransfers` fault, randomly breaks the connection that carries a snapshot
    /// chunk.
    pub fn maybe_break_transfer(&mut self, link: (Machine, Machine), message: &PeerMessage) {
        let is_chunk = matches!(message, PeerMessage::Snapshot(SnapshotMessage::Piece { .. }));
        if is_chunk
            && self.now_micros() < self.break_transfers_until
            && self.random.per_mille(BREAK_PER_MILLE)
        {
            let duration_micros = self.random.between(BREAK_MICROS.0, BREAK_MICROS.1);
            self.schedule(0, Action::BreakConnection { link, duration_micros });
        }
    }
}

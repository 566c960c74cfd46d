//! Injects random faults. Each fault heals by itself after a while, and several may be active at
//! once. This file implements process faults, while `network.rs` and `disk_faults.rs` implement the
//! rest.

use crate::checks::Machine;
use crate::world::network::{Link, Partition};
use crate::world::{Action, World};
use paxos_ssh::internal::node::{Event, Transfer};
use paxos_ssh::paxos::ballot::NodeId;

/// A kind of fault. Message loss, delay, duplication, reordering and clock drift are not listed,
/// because they are continuous. `Shape` sets their rates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// One process crashes.
    Crash,
    /// One process crashes and stays down long enough to fall far behind.
    Absence,
    /// All processes crash at once.
    Storm,
    /// One process is paused, as if by SIGSTOP.
    Pause,
    /// One link is cut, perhaps in one direction only.
    Cut,
    /// The network is partitioned.
    Partition,
    /// A link repeatedly goes down and up.
    Flap,
    /// A link adds a long delay.
    Slow,
    /// A link holds messages back, and delivers them in a burst.
    Stall,
    /// A connection breaks and is re-established. The first attempt may be refused even though the
    /// peer is running.
    Reset,
    /// Connections that carry a snapshot break, again and again.
    CutTransfers,
    /// An operator requests a leadership transfer.
    Transfer,
    /// A machine's wall clock jumps.
    Wall,
    /// The power fails in the middle of a disk operation.
    PowerCut,
    /// A sync fails.
    SyncFails,
    /// A disk is full for a while.
    DiskFull,
    /// Syncs hang for a while.
    DiskStall,
    /// Damage that a node detects at startup: a bit flip, a misdirected write or a wiped data
    /// directory.
    Damage,
    /// Silent data loss: a disk ignores syncs, or an old backup is restored.
    Forget,
    /// Two machines are given each other's directories.
    Swap,
    /// Memory corruption changes a value in one store.
    Memory,
}

impl Kind {
    pub const ALL: [Kind; 21] = [
        Kind::Crash,
        Kind::Absence,
        Kind::Storm,
        Kind::Pause,
        Kind::Cut,
        Kind::Partition,
        Kind::Flap,
        Kind::Slow,
        Kind::Stall,
        Kind::Reset,
        Kind::CutTransfers,
        Kind::Transfer,
        Kind::Wall,
        Kind::PowerCut,
        Kind::SyncFails,
        Kind::DiskFull,
        Kind::DiskStall,
        Kind::Damage,
        Kind::Forget,
        Kind::Swap,
        Kind::Memory,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Crash => "crash",
            Kind::Absence => "absence",
            Kind::Storm => "all crash",
            Kind::Pause => "pause",
            Kind::Cut => "cut",
            Kind::Partition => "partition",
            Kind::Flap => "flap",
            Kind::Slow => "slow link",
            Kind::Stall => "stalled link",
            Kind::Reset => "reset",
            Kind::CutTransfers => "cut transfers",
            Kind::Transfer => "transfer",
            Kind::Wall => "wall clock jump",
            Kind::PowerCut => "power cut",
            Kind::SyncFails => "failed sync",
            Kind::DiskFull => "full disk",
            Kind::DiskStall => "stalled disk",
            Kind::Damage => "damaged log",
            Kind::Forget => "forgotten log",
            Kind::Swap => "swapped directories",
            Kind::Memory => "damaged memory",
        }
    }
}

/// The range of fault durations.
const LENGTH_MICROS: (u64, u64) = (20_000, 2_000_000);

/// The range of durations for `Kind::Absence`.
const ABSENCE_MICROS: (u64, u64) = (2_000_000, 6_000_000);

/// `Kind::CutTransfers` lasts this many times as long as other faults.
const CUTS_TRANSFERS_TIMES: u64 = 4;

/// The range of extra delays on a slow link.
const SLOW_MICROS: (u64, u64) = (20_000, 400_000);

impl World {
    /// Injects a random fault of one of the enabled kinds, and schedules the next fault.
    pub fn fault(&mut self) {
        if !self.faulty || self.shape.kinds.is_empty() {
            return;
        }
        let every = self.shape.fault_every_millis * 1_000;
        let wait = self.random.between(every / 2, every * 2);
        self.after(wait, Action::Fault);
        let at = self.random.below(self.shape.kinds.len() as u64) as usize;
        let kind = self.shape.kinds[at];
        let length = self.random.between(LENGTH_MICROS.0, LENGTH_MICROS.1);
        let happens = match kind {
            Kind::Damage | Kind::Forget if !self.memory.tainted.is_empty() => false,
            Kind::Memory => self.damage_memory(),
            Kind::Damage => self.damage(length),
            Kind::Forget => self.make_forget(length),
            Kind::Swap => self.swap(length),
            kind => self.passing(kind, length),
        };
        if happens {
            *self.stats.faults.entry(kind.name()).or_default() += 1;
        }
    }

    /// Injects a fault that causes no permanent damage. Returns false if there was no suitable
    /// target.
    fn passing(&mut self, kind: Kind, length: u64) -> bool {
        let is_of_links = matches!(
            kind,
            Kind::Cut | Kind::Partition | Kind::Flap | Kind::Slow | Kind::Stall | Kind::Reset
        );
        if is_of_links && self.shape.roles.len() == 1 {
            return false;
        }
        match kind {
            Kind::Crash => {
                let machine = self.any_machine();
                return self.crash_for(machine, length);
            }
            Kind::Absence => {
                let machine = self.any_machine();
                let length = self.random.between(ABSENCE_MICROS.0, ABSENCE_MICROS.1);
                return self.crash_for(machine, length);
            }
            Kind::Storm => return self.storm(length),
            Kind::Pause => return self.pause(length),
            Kind::Cut => {
                let both = self.random.per_mille(500);
                let (from, to) = self.any_link();
                self.note(&format!("cut {from} -> {to}{}", if both { " and back" } else { "" }));
                self.cut_for((from, to), length);
                if both {
                    self.cut_for((to, from), length);
                }
            }
            Kind::Partition => self.partition(length),
            Kind::Flap => {
                let link = self.any_link();
                let left = self.random.between(3, 20);
                self.note(&format!("{} -> {} flaps", link.0, link.1));
                self.flap(link, left, false);
            }
            Kind::Slow => {
                let link = self.any_link();
                let micros = self.random.between(SLOW_MICROS.0, SLOW_MICROS.1);
                self.note(&format!("{} -> {} is slower by {micros} µs", link.0, link.1));
                self.network.slow(link, micros);
                self.after(length, Action::Quicken(link));
            }
            Kind::Stall => {
                let link = self.any_link();
                self.note(&format!("{} -> {} stalls", link.0, link.1));
                self.network.stall(link);
                self.after(length, Action::Unstall(link));
            }
            Kind::Reset => self.reset(length),
            Kind::CutTransfers => {
                self.note("connections that carry snapshots break");
                self.cuts_transfers = self.micros() + CUTS_TRANSFERS_TIMES * length;
            }
            Kind::Transfer => return self.want_leader(),
            Kind::Wall => {
                let machine = self.any_machine();
                // The offset is in microseconds, and can amount to years.
                let offset = self.random.below(1 << 50);
                self.note(&format!("the time of day of {machine} jumps"));
                self.wall_offsets.insert(machine, offset);
            }
            Kind::PowerCut | Kind::SyncFails | Kind::DiskFull | Kind::DiskStall => {
                self.disk_fault(kind, length);
            }
            Kind::Damage | Kind::Forget | Kind::Swap | Kind::Memory => return false,
        }
        true
    }

    fn any_id(&mut self) -> NodeId {
        NodeId(self.random.between(1, self.shape.roles.len() as u64))
    }

    fn any_link(&mut self) -> Link {
        let from = self.any_id();
        // Pick a different node, unless the cluster has only one.
        let others = (self.shape.roles.len() as u64).saturating_sub(1);
        let to = (from.0 + self.random.below(others)) % self.shape.roles.len() as u64 + 1;
        (from, NodeId(to))
    }

    /// Crashes a machine, and restarts it after `length` microseconds. Returns whether it was
    /// running.
    pub fn crash_for(&mut self, machine: Machine, length: u64) -> bool {
        if !self.crash(machine) {
            return false;
        }
        self.after(length, Action::Restart(machine));
        let others: Vec<Machine> = self.nodes.keys().copied().filter(|at| *at != machine).collect();
        for at in others {
            if self.random.per_mille(500) {
                self.after(2_000, Action::Evidence { at, about: machine });
            }
        }
        true
    }

    /// Crashes all machines at once, and restarts each after a random delay.
    fn storm(&mut self, length: u64) -> bool {
        let machines: Vec<Machine> = self.nodes.keys().copied().collect();
        let mut anybody = false;
        for machine in machines {
            if self.crash(machine) {
                anybody = true;
                let micros = self.random.below(length / 4);
                self.after(micros, Action::Restart(machine));
            }
        }
        anybody
    }

    fn pause(&mut self, length: u64) -> bool {
        let machine = self.any_machine();
        let is_frozen = self.freeze(machine);
        if is_frozen {
            self.after(length, Action::Resume(machine));
        }
        is_frozen
    }

    /// Pauses a process until `resume` is called. Returns false if it was already paused or down.
    pub fn freeze(&mut self, machine: Machine) -> bool {
        let is_awake = self.is_awake(machine);
        if is_awake {
            self.note(&format!("pause {machine}"));
            self.nodes.get_mut(&machine).unwrap().paused = true;
        }
        is_awake
    }

    /// Cuts every link of a machine.
    pub fn isolate(&mut self, machine: Machine, length: u64) {
        self.note(&format!("{machine} is cut off"));
        let others: Vec<Machine> = self.nodes.keys().copied().filter(|at| *at != machine).collect();
        for other in others {
            self.cut_for((machine, other), length);
            self.cut_for((other, machine), length);
        }
    }

    pub fn cut_for(&mut self, link: Link, length: u64) {
        self.network.cut(link);
        self.after(length, Action::Mend(link));
    }

    /// Applies a random partition. The current leader, if there is one, gets the leader's position
    /// in the partition's layout.
    fn partition(&mut self, length: u64) {
        let mut order: Vec<NodeId> = (1..=self.shape.roles.len() as u64).map(NodeId).collect();
        for at in (1..order.len()).rev() {
            let other = self.random.below(at as u64 + 1) as usize;
            order.swap(at, other);
        }
        if let Some(leader) = self.newest_leader() {
            let at = order.iter().position(|id| *id == leader).unwrap_or(0);
            order.swap(0, at);
        }
        let which = self.random.below(Partition::ALL.len() as u64) as usize;
        let partition = Partition::ALL[which];
        self.note(&format!("partition {partition:?} over {order:?}"));
        for link in partition.cuts(&order) {
            self.cut_for(link, length);
        }
    }

    /// Toggles a flapping link, and schedules the next toggle.
    pub fn flap(&mut self, link: Link, left: u64, is_cut: bool) {
        if is_cut {
            self.network.mend(link);
        }
        if left == 0 || !self.faulty {
            return;
        }
        if !is_cut {
            self.network.cut(link);
        }
        let micros = self.random.between(5_000, 150_000);
        self.after(micros, Action::Flap { link, left: left - 1, is_cut: !is_cut });
    }

    fn reset(&mut self, length: u64) {
        let link = self.any_link();
        self.sever(link, length / 20);
    }

    /// Breaks a connection, and re-establishes it after `micros`.
    pub fn sever(&mut self, (at, peer): Link, micros: u64) {
        let refused = self.random.per_mille(200);
        self.note(&format!("the connection of {at} and {peer} breaks"));
        let error = "connection reset by peer".to_owned();
        self.event(at, Event::LinkDown { peer, refused, error: error.clone() });
        self.event(peer, Event::LinkDown { peer: at, refused: false, error });
        for link in [(at, peer), (peer, at)] {
            self.cut_for(link, micros);
            self.after(micros, Action::LinkUp(link));
        }
    }

    fn want_leader(&mut self) -> bool {
        let machine = self.any_machine();
        if !self.is_awake(machine) {
            return false;
        }
        let to = self.random.per_mille(500).then(|| self.any_id());
        self.note(&format!("{machine} asks for another leader"));
        let deadline = self.deadline(machine);
        let transfer = Transfer { to, deadline, reply: Box::new(|_| ()) };
        self.event(machine, Event::Transfer(transfer));
        true
    }
}

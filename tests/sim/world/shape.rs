//! The parameters of a simulation, called its *shape*: the nodes, the quorums, the load and the
//! faults. A shape is usually generated from the seed.
//!
//! Generation follows swarm testing (Groce et al., "Swarm Testing", 2012). Instead of mixing a
//! little of every fault, each seed omits some kinds entirely and has more of the others. Faults
//! that would mask each other then occur separately in many seeds, and together in some.

use crate::world::aftermath::Aftermath;
use crate::world::episodes::Episode;
use crate::world::faults::Kind;
use paxos_ssh::node::snapshots::schedule::SNAPSHOT_AFTER;
use paxos_ssh::wire::build::{CLUSTER_VERSIONS, SNAPSHOTS_VERSION};
use std::collections::BTreeMap;
use support::random::Random;

/// The roles of a node. A node without roles only serves clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mix {
    pub proposes: bool,
    pub accepts: bool,
    pub learns: bool,
}

impl Mix {
    pub const ALL: Mix = Mix { proposes: true, accepts: true, learns: true };
    pub const PROPOSER: Mix = Mix { proposes: true, accepts: false, learns: false };
    pub const ACCEPTOR: Mix = Mix { proposes: false, accepts: true, learns: false };
    pub const LEARNER: Mix = Mix { proposes: false, accepts: false, learns: true };
    pub const CLIENT: Mix = Mix { proposes: false, accepts: false, learns: false };

    fn draw(random: &mut Random) -> Mix {
        let mut has = || random.per_mille(500);
        Mix { proposes: has(), accepts: has(), learns: has() }
    }
}

/// The kind of membership changes that operators make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changes {
    /// Roles and quorums change, and nodes are removed.
    Any,
    /// A voter loses its disk, and is replaced.
    Replacement,
    /// Members gain and lose the learner role, so running nodes build and drop their stores.
    Learners,
}

/// The number of clients of each kind for transactions, watches, leases and locks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    pub transactors: u64,
    pub watchers: u64,
    /// Clients that compact, and then watch from near the compaction revision.
    pub replayers: u64,
    /// Clients that read with a short timeout, and switch nodes when it expires.
    pub readers: u64,
    /// Clients that undo the writes of the `transactors`.
    pub undoers: u64,
    /// Clients that send requests which must be rejected.
    pub intruders: u64,
    pub lessees: u64,
    /// Clients that put keys with a TTL.
    pub announcers: u64,
    /// Clients that compete for one lock, which allows `holders` holders at a time.
    pub contenders: u64,
    pub holders: u64,
    /// The `history_bytes_max` setting, or `None` for the default.
    pub history_limit: Option<u64>,
}

impl Load {
    fn draw(random: &mut Random) -> Load {
        let mut some = |least, most| random.below(2) * random.between(least, most);
        let (transactors, watchers, lessees) = (some(1, 2), some(1, 2), some(1, 2));
        let announcers = some(1, 1);
        let (contenders, holders) = (some(3, 4), random.between(1, 2));
        let history_limit = random.per_mille(500).then(|| draw_size((2 << 10, 64 << 10), random));
        Load {
            transactors,
            watchers,
            lessees,
            announcers,
            contenders,
            holders,
            history_limit,
            ..Load::default()
        }
    }
}

/// The simulated CPU speed of the nodes, and how they schedule their work.
#[derive(Debug, Clone, Copy)]
pub struct Speed {
    /// Nanoseconds per unit of work on the event loop's thread. The next field applies to
    /// background threads.
    pub turn_nanos: u64,
    pub offloaded_nanos: u64,
    /// The work budget of an event loop iteration, or `None` for the production value.
    pub turn_work_max: Option<u64>,
    /// About one slot in this many is applied on a background thread. The slots differ between
    /// nodes.
    pub large_slot_every: Option<u64>,
}

impl Speed {
    pub const REAL: Speed = Speed { turn_nanos: 1_500, offloaded_nanos: 1_500, ..Speed::INSTANT };

    const INSTANT: Speed =
        Speed { turn_nanos: 0, offloaded_nanos: 0, turn_work_max: None, large_slot_every: None };

    /// Picks a random speed. Half of the results make chosen slots wait often, either for the next
    /// loop iteration or for a background thread.
    fn draw(random: &mut Random) -> Speed {
        if random.per_mille(500) {
            return Speed::REAL;
        }
        Speed {
            offloaded_nanos: [20_000, 200_000, 1_000_000][random.below(3) as usize],
            turn_work_max: Some([1, 16, 256][random.below(3) as usize]),
            large_slot_every: Some([3, 8, 32][random.below(3) as usize]),
            ..Speed::REAL
        }
    }
}

/// The parameters of one simulation.
#[derive(Debug, Clone)]
pub struct Shape {
    /// The roles of each node, starting with node 1.
    pub roles: Vec<Mix>,
    pub phase1: u16,
    pub phase2: u16,
    pub window: u32,
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    pub delay_max_micros: u64,
    /// Whether a message may overtake another one of the same link.
    pub reorders: bool,
    pub sync_max_micros: u64,
    /// The approximate interval between faults. `u64::MAX` disables faults.
    pub fault_every_millis: u64,
    /// The enabled kinds of faults. Listing a kind several times makes it more likely.
    pub kinds: Vec<Kind>,
    /// Scripted fault sequences, each with its start time in milliseconds.
    pub episodes: Vec<(u64, Episode)>,
    /// The maximum clock drift in either direction, in parts per thousand.
    pub drift_per_mille: u64,
    pub clients: u64,
    pub coordination: Load,
    pub speed: Speed,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The cluster version that operators try to reach, starting at `raised_after_millis`.
    pub version: u16,
    pub raised_after_millis: u64,
    /// How the membership changes. This needs cluster version 3 or later.
    pub changes: Option<Changes>,
    /// The number of nodes, at the end of `roles`, that join the cluster later.
    pub joining: u64,
    /// `store_bytes_max` of all nodes.
    pub store_limit: Option<u64>,
    /// The minimum bytes of log entries between two snapshots.
    pub snapshot_after: u64,
    /// The approximate size of the chunks in which snapshots are written and sent.
    pub part_bytes: usize,
    /// Whether stores count as large, in which case a node frees its store before it loads a peer's
    /// snapshot.
    pub large_stores: bool,
    /// The longest time for which a process collects events into one batch. With 0, each event is
    /// its own batch.
    pub batch_max_micros: u64,
    /// One value in this many has the maximum size. With `None`, all values are small.
    pub large_every: Option<u64>,
    /// Whether disk damage may exceed what the cluster can tolerate.
    pub beyond: bool,
    /// The bandwidth of each link, or `None` for unlimited.
    pub bytes_per_second: Option<u64>,
    /// The minimum sync time of each slow disk in microseconds, by node id.
    pub slow_disks: BTreeMap<u64, u64>,
    /// A node that also runs on a second machine, from a copy of its data directory.
    pub cloned: Option<u64>,
    /// The round-trip time from each node to a hub through which all links pass. Empty for a single
    /// site.
    pub site_millis: Vec<u64>,
    /// Whether operators request membership changes concurrently, and right after elections.
    pub are_operators_hasty: bool,
    /// The tests to run after the faults are healed, in order.
    pub aftermath: Vec<Aftermath>,
    /// Whether each step of a process is checked: see `checks::conduct`.
    pub judges_conduct: bool,
    /// Whether messages travel over ordered connections: see `world::tcp`.
    pub has_tcp: bool,
}

/// The first cluster version with transactions, watches and leases.
pub const COORDINATION: u16 = 4;

/// The newest cluster version. Most random simulations and scripted scenarios use it.
pub const NEWEST: u16 = CLUSTER_VERSIONS.1;

/// The probability of a small store size limit, which the load often reaches.
const LIMITED_PER_MILLE: u64 = 100;
const STORE_LIMIT: (u64, u64) = (32 << 10, 256 << 10);

/// The store size limit for simulations with large values, which always have a limit, as real nodes
/// do.
const BULKY_STORE_LIMIT: u64 = 96 << 20;

/// If the membership changes: the probability of using the production proposal window. Each change
/// then takes 4096 slots.
const REAL_WINDOW_PER_MILLE: u64 = 60;

/// The minimum snapshot interval with the production window: the size of the no-ops of one
/// membership change. The check on log size assumes that these no-ops fit between two snapshots, as
/// they easily do in production.
const REAL_WINDOW_SNAPSHOT_AFTER: u64 = 4096 * 64;

/// If a proposer is not also an acceptor: the probability that it runs on two machines.
const CLONED_PER_MILLE: u64 = 100;

/// With at least four acceptors: the probability of quorums that tolerate silent data loss at one
/// acceptor. Such quorums must overlap in two acceptors and leave one spare, which random sizes
/// rarely do.
const FORGETFUL_PER_MILLE: u64 = 300;

/// The weight of `Kind::Forget` when the quorums are sized to tolerate it.
const FORGETS: usize = 8;

/// The probability of large values. It is low, because they are slow to simulate.
const BULKY_PER_MILLE: u64 = 10;

/// In a simulation with large values, one value in this many is large.
const LARGE_EVERY: u64 = 16;

/// A segment size that fits three records of the maximum size.
pub const BULKY_SEGMENT_BYTES: u64 = 4 << 20;

/// The snapshot interval and chunk size for simulations with large values.
const BULKY_SNAPSHOT_AFTER: u64 = 8 << 20;
const BULKY_PART_BYTES: usize = 1 << 20;

/// The probability of membership changes, if the cluster version supports them.
const CHANGES_PER_MILLE: u64 = 300;

/// The minimum snapshot interval and chunk size for simulations with slow disks.
const SLOW_SNAPSHOT_AFTER: u64 = 256 << 10;
const SLOW_PART_BYTES: usize = 256 << 10;

/// The probability of a permanently slow disk and, in that case, the probability of several.
const SLOW_DISK_PER_MILLE: u64 = 150;
const SLOW_DISKS_PER_MILLE: u64 = 300;

/// The range of sync times of a slow disk, from a busy hard disk to a failing one.
const SLOW_SYNC_MICROS: (u64, u64) = (10_000, 2_000_000);

/// The probability of limited bandwidth.
const NARROW_PER_MILLE: u64 = 150;

/// The range of bandwidths: 1 Mbit/s to 1 Gbit/s. With large values the minimum is 30 Mbit/s,
/// because a megabyte would otherwise take longer than the clients' timeout.
const BYTES_PER_SECOND: (u64, u64) = (125_000, 125_000_000);
const BULKY_BYTES_PER_SECOND_MIN: u64 = 3_750_000;

/// Returns a random size in the range, distributed roughly log-uniformly.
fn draw_size((least, most): (u64, u64), random: &mut Random) -> u64 {
    let doublings = (most / least).ilog2();
    let size = least << random.below(u64::from(doublings) + 1);
    random.between(size, (2 * size).min(most))
}

/// Generates the nodes' roles. In half of the clusters every node has all roles, in a quarter each
/// node has at most one role, and in the rest the roles are random.
fn draw_roles(random: &mut Random) -> Vec<Mix> {
    match random.below(4) {
        0 | 1 => vec![Mix::ALL; [1, 2, 3, 3, 3, 3, 5, 5, 7][random.below(9) as usize]],
        2 => {
            let mut roles = vec![Mix::PROPOSER; random.between(1, 3) as usize];
            roles.extend(vec![Mix::ACCEPTOR; [1, 3, 3, 5][random.below(4) as usize]]);
            roles.extend(vec![Mix::LEARNER; random.between(1, 2) as usize]);
            roles.extend(vec![Mix::CLIENT; random.below(2) as usize]);
            roles
        }
        _ => {
            let mut roles: Vec<Mix> =
                (0..random.between(2, 6)).map(|_| Mix::draw(random)).collect();
            // Ensure that each of the three roles is present.
            let last = roles.len() - 1;
            roles[0].proposes |= !roles.iter().any(|mix| mix.proposes);
            roles[last].accepts |= !roles.iter().any(|mix| mix.accepts);
            roles[last].learns |= !roles.iter().any(|mix| mix.learns);
            roles
        }
    }
}

/// Generates quorum sizes: usually majorities, and otherwise any sizes that intersect.
fn draw_quorums(acceptors: u16, random: &mut Random) -> (u16, u16) {
    let majority = acceptors / 2 + 1;
    if random.per_mille(600) {
        return (majority, majority);
    }
    let phase1 = random.between(1, u64::from(acceptors)) as u16;
    let least = acceptors + 1 - phase1;
    (phase1, random.between(u64::from(least), u64::from(acceptors)) as u16)
}

fn draw_kinds(random: &mut Random) -> Vec<Kind> {
    let mut kinds = Vec::new();
    for kind in Kind::ALL {
        if random.per_mille(500) {
            kinds.extend(std::iter::repeat_n(kind, random.between(1, 4) as usize));
        }
    }
    kinds
}

impl Shape {
    /// Generates a random shape, which scenarios may then adjust.
    pub fn draw(random: &mut Random) -> Shape {
        let roles = draw_roles(random);
        let acceptors = roles.iter().filter(|mix| mix.accepts).count() as u16;
        let (phase1, phase2) = draw_quorums(acceptors, random);
        let mut shape = Shape {
            roles,
            phase1,
            phase2,
            window: [4, 64, 4096][random.below(3) as usize],
            loss_per_mille: [0, 10, 100, 250][random.below(4) as usize],
            duplicate_per_mille: [0, 10, 200][random.below(3) as usize],
            delay_max_micros: [500, 5_000, 40_000][random.below(3) as usize],
            reorders: random.per_mille(500),
            sync_max_micros: [300, 5_000, 60_000][random.below(3) as usize],
            fault_every_millis: [100, 300, 900][random.below(3) as usize],
            kinds: draw_kinds(random),
            episodes: Vec::new(),
            drift_per_mille: [0, 0, 50, 400][random.below(4) as usize],
            clients: random.between(1, 6),
            coordination: Load::default(),
            speed: Speed::INSTANT,
            segment_bytes: [8, 16, 64][random.below(3) as usize] * 1024,
            version: [1, 2, 3, 4, 5, 6].get(random.below(12) as usize).copied().unwrap_or(NEWEST),
            changes: None,
            joining: 0,
            store_limit: None,
            raised_after_millis: [0, 0, 1_000, 4_000][random.below(4) as usize],
            snapshot_after: [2, 4, 8, 16][random.below(4) as usize] * 1024,
            part_bytes: [1, 4, 64][random.below(3) as usize] * 1024,
            large_stores: false,
            batch_max_micros: [0, 50, 300, 300, 2_000][random.below(5) as usize],
            large_every: None,
            beyond: false,
            bytes_per_second: None,
            slow_disks: BTreeMap::new(),
            cloned: None,
            site_millis: Vec::new(),
            are_operators_hasty: false,
            aftermath: Vec::new(),
            judges_conduct: false,
            has_tcp: false,
        };
        let is_apt = |mix: &Mix| mix.proposes && !mix.accepts;
        let apt = (1..).zip(&shape.roles).find(|(_, mix)| is_apt(mix)).map(|(id, _)| id);
        if random.per_mille(CLONED_PER_MILLE) {
            shape.cloned = apt;
        }
        if acceptors >= 4 && random.per_mille(FORGETFUL_PER_MILLE) {
            let share_two = (acceptors + 2).div_ceil(2);
            (shape.phase1, shape.phase2) = (share_two, share_two);
            shape.kinds.extend([Kind::Forget; FORGETS]);
        }
        if random.per_mille(LIMITED_PER_MILLE) {
            shape.store_limit = Some(draw_size(STORE_LIMIT, random));
        }
        if random.per_mille(BULKY_PER_MILLE) {
            shape.store_limit = Some(BULKY_STORE_LIMIT);
            shape.large_every = Some(LARGE_EVERY);
            shape.segment_bytes = BULKY_SEGMENT_BYTES;
            shape.snapshot_after = BULKY_SNAPSHOT_AFTER;
            shape.part_bytes = BULKY_PART_BYTES;
        }
        if shape.store_limit.is_some() {
            // In earlier versions, nodes without a store never learn that the stores are full.
            shape.version = shape.version.max(SNAPSHOTS_VERSION);
        }
        shape.draw_slowness(random);
        let may_change = shape.version >= SNAPSHOTS_VERSION && shape.roles.len() >= 3;
        if may_change && random.per_mille(CHANGES_PER_MILLE) {
            shape.change_members(random);
        }
        if shape.version >= COORDINATION {
            shape.coordination = Load::draw(random);
        }
        shape.speed = Speed::draw(random);
        shape
    }

    /// Enables membership changes. This disables silent data loss, because the membership
    /// determines which disks may safely lose data. `losses.rs` decides what is required after
    /// detectable damage.
    pub(super) fn change_members(&mut self, random: &mut Random) {
        self.changes = Some([Changes::Any, Changes::Replacement][random.below(2) as usize]);
        self.raised_after_millis = 0;
        self.window = [4, 16, 64][random.below(3) as usize];
        if random.per_mille(REAL_WINDOW_PER_MILLE) {
            self.window = 4096;
            self.snapshot_after = self.snapshot_after.max(REAL_WINDOW_SNAPSHOT_AFTER);
        }
        if self.changes == Some(Changes::Any) {
            self.joining = random.below(3);
            self.roles.extend(vec![Mix::CLIENT; self.joining as usize]);
        }
        let replaces = self.changes == Some(Changes::Replacement);
        self.kinds.retain(|kind| *kind != Kind::Forget && !(replaces && *kind == Kind::Damage));
        self.cloned = None;
    }

    /// Randomly makes disks and links permanently slow.
    fn draw_slowness(&mut self, random: &mut Random) {
        if random.per_mille(NARROW_PER_MILLE) {
            let (least, most) = BYTES_PER_SECOND;
            let least = if self.large_every.is_some() { BULKY_BYTES_PER_SECOND_MIN } else { least };
            self.bytes_per_second = Some(draw_size((least, most), random));
        }
        if random.per_mille(SLOW_DISK_PER_MILLE) {
            let count = self.roles.len() as u64;
            let several = random.per_mille(SLOW_DISKS_PER_MILLE);
            let slow = if several { random.between(1, count) } else { 1 };
            for _ in 0..slow {
                let micros = draw_size(SLOW_SYNC_MICROS, random);
                self.slow_disks.insert(random.between(1, count), micros);
            }
            // Snapshot transfers are slow with slow disks, so the log must keep its entries for
            // longer.
            self.snapshot_after = self.snapshot_after.max(SLOW_SNAPSHOT_AFTER);
            self.part_bytes = self.part_bytes.max(SLOW_PART_BYTES);
        }
    }

    /// Returns whether the nodes use the peer protocol of older releases. Clusters that stay below
    /// cluster version 4 do, unless they run on the model of the current transport.
    pub fn has_old_protocol(&self) -> bool {
        self.version < COORDINATION && !self.has_tcp
    }

    /// Returns a shape without faults or clients, in which every node has all roles.
    pub fn calm(nodes: u64) -> Shape {
        let majority = nodes as u16 / 2 + 1;
        Shape {
            roles: vec![Mix::ALL; nodes as usize],
            phase1: majority,
            phase2: majority,
            window: 4096,
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            delay_max_micros: 500,
            reorders: false,
            sync_max_micros: 500,
            fault_every_millis: u64::MAX,
            kinds: Vec::new(),
            episodes: Vec::new(),
            drift_per_mille: 0,
            clients: 0,
            coordination: Load::default(),
            speed: Speed::INSTANT,
            segment_bytes: 64 * 1024,
            version: NEWEST,
            raised_after_millis: 0,
            changes: None,
            joining: 0,
            store_limit: None,
            snapshot_after: SNAPSHOT_AFTER,
            part_bytes: BULKY_PART_BYTES,
            large_stores: false,
            batch_max_micros: 100,
            large_every: None,
            beyond: false,
            bytes_per_second: None,
            slow_disks: BTreeMap::new(),
            cloned: None,
            site_millis: Vec::new(),
            are_operators_hasty: false,
            aftermath: Vec::new(),
            judges_conduct: false,
            has_tcp: false,
        }
    }

    /// Generates a shape whose disk damage may destroy the quorum.
    pub fn damaged(random: &mut Random) -> Shape {
        let mut shape = Shape::draw(random);
        shape.kinds.extend([Kind::Damage; 6]);
        (shape.changes, shape.joining) = (None, 0);
        shape.beyond = true;
        shape
    }

    /// Generates a shape in which members gain and lose the learner role.
    pub fn changing_learners(random: &mut Random) -> Shape {
        let drawn =
            std::iter::repeat_with(|| Shape::draw(random)).find(|shape| shape.changes.is_some());
        let drawn = drawn.expect("one in five changes members");
        Shape { changes: Some(Changes::Learners), joining: 0, ..drawn }
    }

    /// Generates a shape with frequent snapshots and `large_stores` set.
    pub fn with_large_stores(random: &mut Random) -> Shape {
        let drawn = std::iter::repeat_with(|| Shape::draw(random))
            .find(|shape| shape.version >= SNAPSHOTS_VERSION && shape.snapshot_after <= 4 * 1024);
        Shape { large_stores: true, ..drawn.expect("one in five takes snapshots often") }
    }

    /// Generates a shape with two proposers, three acceptors and a learner. The first proposer runs
    /// on two machines.
    pub fn cloned_proposer(random: &mut Random) -> Shape {
        let mut shape = Shape::draw(random);
        shape.roles = vec![Mix::PROPOSER; 2];
        shape.roles.extend([Mix::ACCEPTOR; 3]);
        shape.roles.push(Mix::LEARNER);
        (shape.phase1, shape.phase2) = (2, 2);
        shape.cloned = Some(1);
        (shape.changes, shape.joining) = (None, 0);
        shape
    }
}

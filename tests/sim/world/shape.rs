//! What a seed draws: which nodes there are, under which quorums, and how bad the world is.
//!
//! In the manner of swarm testing (Groce et al., "Swarm Testing", 2012): a seed does not mix a
//! little of every fault, it leaves whole kinds out and has more of the others. Faults that hide
//! each other are thus apart in many seeds, and together in some.

use crate::random::Random;
use crate::world::aftermath::Aftermath;
use crate::world::episodes::Episode;
use crate::world::faults::Kind;
use paxos_ssh::node::snapshots::schedule::SNAPSHOT_AFTER;
use paxos_ssh::wire::build::{CLUSTER_VERSIONS, SNAPSHOTS_VERSION};
use std::collections::BTreeMap;

/// Which roles a node has; none makes a client.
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

/// What operators do to the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changes {
    /// Roles and quorums change, and nodes are removed.
    Any,
    /// A voter loses its disk, and is replaced.
    Replacement,
    /// Members become learners and cease to be: stores are built and dropped while nodes run.
    Learners,
}

/// The clients of cluster version 4.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    pub transactors: u64,
    pub watchers: u64,
    /// They compact, and watch from around that revision.
    pub replayers: u64,
    /// They read, and try another node when one does not answer at once.
    pub readers: u64,
    /// They undo what the transactors write.
    pub undoers: u64,
    /// They ask for what must be refused.
    pub intruders: u64,
    pub lessees: u64,
    /// They put keys with a TTL.
    pub announcers: u64,
    /// For one lock, which so many may hold.
    pub contenders: u64,
    pub holders: u64,
    /// `history_bytes_max`; none for the default.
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

/// How long the work of nodes takes, and how they divide it.
#[derive(Debug, Clone, Copy)]
pub struct Speed {
    /// Nanoseconds for a unit of work on the driver's thread, and on another one.
    pub turn_nanos: u64,
    pub offloaded_nanos: u64,
    /// Work after which a turn ends; none for that of real nodes.
    pub turn_work_max: Option<u64>,
    /// One in about so many slots counts as large, not the same ones at all nodes.
    pub large_slot_every: Option<u64>,
}

impl Speed {
    pub const REAL: Speed = Speed { turn_nanos: 1_500, offloaded_nanos: 1_500, ..Speed::INSTANT };

    const INSTANT: Speed =
        Speed { turn_nanos: 0, offloaded_nanos: 0, turn_work_max: None, large_slot_every: None };

    /// In half of all histories, chosen slots often wait: for the next turn, or for a large one.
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

/// See the module's documentation.
#[derive(Debug, Clone)]
pub struct Shape {
    /// Of each node, from node 1 on.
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
    /// From fault to fault, about; no faults at all at the largest value.
    pub fault_every_millis: u64,
    /// The kinds that happen, each as often as it is listed.
    pub kinds: Vec<Kind>,
    /// Each with the millisecond at which it begins.
    pub episodes: Vec<(u64, Episode)>,
    /// By how many parts in a thousand a node's clock may run fast or slow.
    pub drift_per_mille: u64,
    pub clients: u64,
    pub coordination: Load,
    pub speed: Speed,
    /// The length of a log's files.
    pub segment_bytes: u64,
    /// The version to which operators raise the cluster, if there is time for that, and when they
    /// begin.
    pub version: u16,
    pub raised_after_millis: u64,
    /// How the members change; that needs the newest version.
    pub changes: Option<Changes>,
    /// So many of the last nodes are no members at first, and join.
    pub joining: u64,
    /// `store_bytes_max` of all nodes.
    pub store_limit: Option<u64>,
    /// A snapshot covers entries of at least so many bytes.
    pub snapshot_after: u64,
    /// Snapshots are written and sent in parts of about so many bytes.
    pub part_bytes: usize,
    /// Whether stores count as large, and so are dropped before a peer's is loaded.
    pub large_stores: bool,
    /// Micros that a process gathers events for at most before it ends a batch; none to end one
    /// after each event.
    pub batch_max_micros: u64,
    /// One in so many values is as large as values may be; none if all are small.
    pub large_every: Option<u64>,
    /// Whether disks are damaged beyond what the cluster can bear.
    pub beyond: bool,
    /// What a link carries in a second; none for any number of bytes.
    pub bytes_per_second: Option<u64>,
    /// Disks that take at least so many micros for each sync, by node.
    pub slow_disks: BTreeMap<u64, u64>,
    /// A node whose directory was copied to a second machine, and which runs there, too.
    pub cloned: Option<u64>,
    /// The round trip from each node to a hub that all links pass; empty within one site.
    pub site_millis: Vec<u64>,
    /// Whether several operators ask for changes at once, and as soon as a node leads.
    pub are_operators_hasty: bool,
    /// What follows the repair, in this order.
    pub aftermath: Vec<Aftermath>,
    /// Whether each step of a process is checked: see `checks::conduct`.
    pub judges_conduct: bool,
}

/// The first cluster version with transactions, watches and leases.
pub const COORDINATION: u16 = 4;

/// The cluster version of two histories in three, and of schedules.
pub const NEWEST: u16 = CLUSTER_VERSIONS.1;

/// So many clusters have a small limit for their stores, which many of them reach.
const LIMITED_PER_MILLE: u64 = 100;
const STORE_LIMIT: (u64, u64) = (32 << 10, 256 << 10);

/// Where values are large there always is one, as on real machines.
const BULKY_STORE_LIMIT: u64 = 96 << 20;

/// Of clusters whose members change, so many have the window of real clusters: each change takes
/// that many slots.
const REAL_WINDOW_PER_MILLE: u64 = 60;

/// What the no-ops of one such change count for. In real clusters they are far less than a snapshot
/// covers, and the bound on logs relies on that.
const REAL_WINDOW_SNAPSHOT_AFTER: u64 = 4096 * 64;

/// Of seeds with a proposer that is not an acceptor, so many have it run on two machines.
const CLONED_PER_MILLE: u64 = 100;

/// Of seeds with four acceptors or more, so many have quorums that bear an acceptor which forgets:
/// drawn like any others, quorums hardly ever share two of whom one can be spared.
const FORGETFUL_PER_MILLE: u64 = 300;

/// How often as likely as another kind of fault it is there that a disk forgets.
const FORGETS: usize = 8;

/// Large values cost much time, so few seeds have them.
const BULKY_PER_MILLE: u64 = 10;

/// There, one in so many values is large.
const LARGE_EVERY: u64 = 16;

/// Holds the largest record three times.
pub const BULKY_SEGMENT_BYTES: u64 = 4 << 20;

/// There, snapshots are large as well.
const BULKY_SNAPSHOT_AFTER: u64 = 8 << 20;
const BULKY_PART_BYTES: usize = 1 << 20;

/// So many clusters whose version allows it change their members.
const CHANGES_PER_MILLE: u64 = 300;

/// Where disks are slow.
const SLOW_SNAPSHOT_AFTER: u64 = 256 << 10;
const SLOW_PART_BYTES: usize = 256 << 10;

/// So many clusters have a disk that is always slow, and of these so many have several.
const SLOW_DISK_PER_MILLE: u64 = 150;
const SLOW_DISKS_PER_MILLE: u64 = 300;

/// What such a disk takes for a sync: from a busy hard disk to one that is about to fail.
const SLOW_SYNC_MICROS: (u64, u64) = (10_000, 2_000_000);

/// So many clusters have links that carry little,
const NARROW_PER_MILLE: u64 = 150;

/// from 1 Mbit/s to 1 Gbit/s; where values are large, from 30 Mbit/s on: over less, a megabyte
/// takes longer than clients wait.
const BYTES_PER_SECOND: (u64, u64) = (125_000, 125_000_000);
const BULKY_BYTES_PER_SECOND_MIN: u64 = 3_750_000;

/// Any size between these, small ones as often as large ones: each doubling is as likely as the
/// next.
fn draw_size((least, most): (u64, u64), random: &mut Random) -> u64 {
    let doublings = (most / least).ilog2();
    let size = least << random.below(u64::from(doublings) + 1);
    random.between(size, (2 * size).min(most))
}

/// Half of all clusters have nodes of all roles, a quarter one role a node, a quarter any mix.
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
            // All three nodes are needed.
            let last = roles.len() - 1;
            roles[0].proposes |= !roles.iter().any(|mix| mix.proposes);
            roles[last].accepts |= !roles.iter().any(|mix| mix.accepts);
            roles[last].learns |= !roles.iter().any(|mix| mix.learns);
            roles
        }
    }
}

/// A majority for both phases, mostly; else any sizes that intersect.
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
    /// What ordinary histories share with the scenarios that change a drawn shape.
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
            version: [1, 2, 3, 4, 5].get(random.below(12) as usize).copied().unwrap_or(NEWEST),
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
            // Below it, nodes without a store are not told that the stores are full.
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

    /// Operators change the members. No disk forgets unnoticed, for which of them may depends on
    /// the members; `losses` says what is demanded after damage that a start notices.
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

    /// Disks and links that are slow for good.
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
            // There a transfer takes long, and so must the log last.
            self.snapshot_after = self.snapshot_after.max(SLOW_SNAPSHOT_AFTER);
            self.part_bytes = self.part_bytes.max(SLOW_PART_BYTES);
        }
    }

    /// Nothing goes wrong.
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
        }
    }

    /// Disks are damaged, and nothing spares the last quorum.
    pub fn damaged(random: &mut Random) -> Shape {
        let mut shape = Shape::draw(random);
        shape.kinds.extend([Kind::Damage; 6]);
        (shape.changes, shape.joining) = (None, 0);
        shape.beyond = true;
        shape
    }

    /// Learners come and go.
    pub fn changing_learners(random: &mut Random) -> Shape {
        let drawn =
            std::iter::repeat_with(|| Shape::draw(random)).find(|shape| shape.changes.is_some());
        let drawn = drawn.expect("one in five changes members");
        Shape { changes: Some(Changes::Learners), joining: 0, ..drawn }
    }

    /// Snapshots are taken often, and all stores count as large.
    pub fn with_large_stores(random: &mut Random) -> Shape {
        let drawn = std::iter::repeat_with(|| Shape::draw(random))
            .find(|shape| shape.version >= SNAPSHOTS_VERSION && shape.snapshot_after <= 4 * 1024);
        Shape { large_stores: true, ..drawn.expect("one in five takes snapshots often") }
    }

    /// Two proposers, three acceptors and a learner, and the first proposer runs twice.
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

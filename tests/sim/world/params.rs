//! The parameters of a simulation, called its *shape*: the nodes, the quorums, the load and the
//! faults. A shape is usually generated from the seed.
//!
//! Generation follows swarm testing (Groce et al., "Swarm Testing", 2012). Instead of mixing a
//! little of every fault, each seed omits some kinds entirely and has more of the others. Faults
//! that would mask each other then occur separately in many seeds, and together in some.

use crate::world::episodes::Episode;
use crate::world::faults::FaultKind;
use crate::world::final_tests::FinalTest;
use paxos_ssh::node::snapshots::schedule::SNAPSHOT_AFTER;
use paxos_ssh::wire::build::{CLUSTER_VERSIONS, SNAPSHOTS_VERSION};
use std::collections::BTreeMap;
use support::random::Random;

/// The roles of a node. A node without roles only serves clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeRoles {
    pub proposes: bool,
    pub accepts: bool,
    pub learns: bool,
}

impl NodeRoles {
    pub const ALL: NodeRoles = NodeRoles { proposes: true, accepts: true, learns: true };
    pub const PROPOSER: NodeRoles = NodeRoles { proposes: true, accepts: false, learns: false };
    pub const ACCEPTOR: NodeRoles = NodeRoles { proposes: false, accepts: true, learns: false };
    pub const LEARNER: NodeRoles = NodeRoles { proposes: false, accepts: false, learns: true };
    pub const CLIENT: NodeRoles = NodeRoles { proposes: false, accepts: false, learns: false };

    fn draw(random: &mut Random) -> NodeRoles {
        let mut coin_flip = || random.per_mille(500);
        NodeRoles { proposes: coin_flip(), accepts: coin_flip(), learns: coin_flip() }
    }
}

/// The kind of membership changes that operators make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChanges {
    /// Roles and quorums change, and nodes are removed.
    Any,
    /// A voter loses its disk, and is replaced.
    Replacement,
    /// Members gain and lose the learner role, so running nodes build and drop their stores.
    Learners,
}

/// The number of clients of each kind for transactions, watches, leases and locks.
#[derive(Debug, Clone, Copy, Default)]
pub struct ActorLoad {
    pub transaction_clients: u64,
    pub watchers: u64,
    /// Clients that compact, and then watch from near the compaction revision.
    pub replaying_watchers: u64,
    /// Clients that read with a short timeout, and switch nodes when it expires.
    pub impatient_readers: u64,
    /// Clients that undo the writes of the `transaction_clients`.
    pub undo_clients: u64,
    /// Clients that send requests which must be rejected.
    pub forbidden_clients: u64,
    pub lease_holders: u64,
    /// Clients that put keys with a TTL.
    pub ttl_writers: u64,
    /// Clients that compete for one lock, which allows `lock_holders_max` holders at a time.
    pub lock_contenders: u64,
    pub lock_holders_max: u64,
    /// The `history_bytes_max` setting, or `None` for the default.
    pub history_limit: Option<u64>,
}

impl ActorLoad {
    fn draw(random: &mut Random) -> ActorLoad {
        let mut zero_or_between = |min, max| random.below(2) * random.between(min, max);
        let (transaction_clients, watchers, lease_holders) =
            (zero_or_between(1, 2), zero_or_between(1, 2), zero_or_between(1, 2));
        let ttl_writers = zero_or_between(1, 1);
        let (lock_contenders, lock_holders_max) = (zero_or_between(3, 4), random.between(1, 2));
        let history_limit = random.per_mille(500).then(|| draw_size((2 << 10, 64 << 10), random));
        ActorLoad {
            transaction_clients,
            watchers,
            lease_holders,
            ttl_writers,
            lock_contenders,
            lock_holders_max,
            history_limit,
            ..ActorLoad::default()
        }
    }
}

/// The simulated CPU speed of the nodes, and how they schedule their work.
#[derive(Debug, Clone, Copy)]
pub struct CpuSpeed {
    /// Nanoseconds per unit of work on the event loop's thread. The next field applies to
    /// background threads.
    pub event_loop_nanos: u64,
    pub background_nanos: u64,
    /// The work budget of an event loop iteration, or `None` for the production value.
    pub turn_work_max: Option<u64>,
    /// About one slot in this many is applied on a background thread. The slots differ between
    /// nodes.
    pub large_slot_every: Option<u64>,
}

impl CpuSpeed {
    pub const REAL: CpuSpeed =
        CpuSpeed { event_loop_nanos: 1_500, background_nanos: 1_500, ..CpuSpeed::INSTANT };

    const INSTANT: CpuSpeed = CpuSpeed {
        event_loop_nanos: 0,
        background_nanos: 0,
        turn_work_max: None,
        large_slot_every: None,
    };

    /// Picks a random speed. Half of the results make chosen slots wait often, either for the next
    /// loop iteration or for a background thread.
    fn draw(random: &mut Random) -> CpuSpeed {
        if random.per_mille(500) {
            return CpuSpeed::REAL;
        }
        CpuSpeed {
            background_nanos: [20_000, 200_000, 1_000_000][random.below(3) as usize],
            turn_work_max: Some([1, 16, 256][random.below(3) as usize]),
            large_slot_every: Some([3, 8, 32][random.below(3) as usize]),
            ..CpuSpeed::REAL
        }
    }
}

/// The parameters of one simulation.
#[derive(Debug, Clone)]
pub struct Params {
    /// The roles of each node, starting with node 1.
    pub roles: Vec<NodeRoles>,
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
    pub fault_kinds: Vec<FaultKind>,
    /// Scripted fault sequences, each with its start time in milliseconds.
    pub episodes: Vec<(u64, Episode)>,
    /// The maximum clock drift in either direction, in parts per thousand.
    pub drift_per_mille: u64,
    pub clients: u64,
    pub coordination: ActorLoad,
    pub speed: CpuSpeed,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The cluster version that operators try to reach, starting at `raise_version_at_millis`.
    pub version: u16,
    pub raise_version_at_millis: u64,
    /// How the membership changes. This needs cluster version 3 or later.
    pub member_changes: Option<MemberChanges>,
    /// The number of nodes, at the end of `roles`, that join the cluster later.
    pub joining_nodes: u64,
    /// `store_bytes_max` of all nodes.
    pub store_limit: Option<u64>,
    /// The minimum bytes of log entries between two snapshots.
    pub snapshot_after: u64,
    /// The approximate size of the chunks in which snapshots are written and sent.
    pub snapshot_chunk_bytes: usize,
    /// Whether stores count as large, in which case a node frees its store before it loads a peer's
    /// snapshot.
    pub large_stores: bool,
    /// The longest time for which a process collects events into one batch. With 0, each event is
    /// its own batch.
    pub batch_max_micros: u64,
    /// One value in this many has the maximum size. With `None`, all values are small.
    pub large_value_every: Option<u64>,
    /// Whether disk damage may exceed what the cluster can tolerate.
    pub allows_excess_damage: bool,
    /// The bandwidth of each link, or `None` for unlimited.
    pub bytes_per_second: Option<u64>,
    /// The minimum sync time of each slow disk in microseconds, by node id.
    pub slow_disks: BTreeMap<u64, u64>,
    /// A node that also runs on a second machine, from a copy of its data directory.
    pub cloned_node: Option<u64>,
    /// The round-trip time from each node to a hub through which all links pass. Empty for a single
    /// site.
    pub site_millis: Vec<u64>,
    /// Whether operators request membership changes concurrently, and right after elections.
    pub has_concurrent_changes: bool,
    /// The tests to run after the faults are healed, in order.
    pub final_tests: Vec<FinalTest>,
    /// Whether each step of a process is checked: see `checks::conduct`.
    pub checks_each_step: bool,
    /// Whether messages travel over ordered connections: see `world::tcp`.
    pub uses_tcp: bool,
}

/// The first cluster version with transactions, watches and leases.
pub const COORDINATION_VERSION: u16 = 4;

/// The newest cluster version. Most random simulations and scripted scenarios use it.
pub const NEWEST_VERSION: u16 = CLUSTER_VERSIONS.1;

/// The probability of a small store size limit, which the load often reaches.
const SMALL_STORE_PER_MILLE: u64 = 100;
const SMALL_STORE_LIMIT: (u64, u64) = (32 << 10, 256 << 10);

/// The store size limit for simulations with large values, which always have a limit, as real nodes
/// do.
const LARGE_VALUE_STORE_LIMIT: u64 = 96 << 20;

/// If the membership changes: the probability of using the production proposal window. Each change
/// then takes 4096 slots.
const PRODUCTION_WINDOW_PER_MILLE: u64 = 60;

/// The minimum snapshot interval with the production window: the size of the no-ops of one
/// membership change. The check on log size assumes that these no-ops fit between two snapshots, as
/// they easily do in production.
const PRODUCTION_WINDOW_SNAPSHOT_AFTER: u64 = 4096 * 64;

/// If a proposer is not also an acceptor: the probability that it runs on two machines.
const CLONED_PER_MILLE: u64 = 100;

/// With at least four acceptors: the probability of quorums that tolerate silent data loss at one
/// acceptor. Such quorums must overlap in two acceptors and leave one spare, which random sizes
/// rarely do.
const SILENT_LOSS_PER_MILLE: u64 = 300;

/// The weight of `FaultKind::SilentLoss` when the quorums are sized to tolerate it.
const SILENT_LOSS_WEIGHT: usize = 8;

/// The probability of large values. It is low, because they are slow to simulate.
const LARGE_VALUE_PER_MILLE: u64 = 10;

/// In a simulation with large values, one value in this many is large.
const LARGE_VALUE_EVERY: u64 = 16;

/// A segment size that fits three records of the maximum size.
pub const LARGE_VALUE_SEGMENT_BYTES: u64 = 4 << 20;

/// The snapshot interval and chunk size for simulations with large values.
const LARGE_VALUE_SNAPSHOT_AFTER: u64 = 8 << 20;
const LARGE_VALUE_CHUNK_BYTES: usize = 1 << 20;

/// The probability of membership changes, if the cluster version supports them.
const CHANGES_PER_MILLE: u64 = 300;

/// The minimum snapshot interval and chunk size for simulations with slow disks.
const SLOW_DISK_SNAPSHOT_AFTER: u64 = 256 << 10;
const SLOW_DISK_CHUNK_BYTES: usize = 256 << 10;

/// The probability of a permanently slow disk and, in that case, the probability of several.
const SLOW_DISK_PER_MILLE: u64 = 150;
const SEVERAL_SLOW_DISKS_PER_MILLE: u64 = 300;

/// The range of sync times of a slow disk, from a busy hard disk to a failing one.
const SLOW_SYNC_MICROS: (u64, u64) = (10_000, 2_000_000);

/// The probability of limited bandwidth.
const LIMITED_BANDWIDTH_PER_MILLE: u64 = 150;

/// The range of bandwidths: 1 Mbit/s to 1 Gbit/s. With large values the minimum is 30 Mbit/s,
/// because a megabyte would otherwise take longer than the clients' timeout.
const BYTES_PER_SECOND: (u64, u64) = (125_000, 125_000_000);
const LARGE_VALUE_BYTES_PER_SECOND_MIN: u64 = 3_750_000;

/// Returns a random size in the range, distributed roughly log-uniformly.
fn draw_size((min, max): (u64, u64), random: &mut Random) -> u64 {
    let doublings = (max / min).ilog2();
    let size = min << random.below(u64::from(doublings) + 1);
    random.between(size, (2 * size).min(max))
}

/// Generates the nodes' roles. In half of the clusters every node has all roles, in a quarter each
/// node has at most one role, and in the rest the roles are random.
fn draw_roles(random: &mut Random) -> Vec<NodeRoles> {
    match random.below(4) {
        0 | 1 => vec![NodeRoles::ALL; [1, 2, 3, 3, 3, 3, 5, 5, 7][random.below(9) as usize]],
        2 => {
            let mut roles = vec![NodeRoles::PROPOSER; random.between(1, 3) as usize];
            roles.extend(vec![NodeRoles::ACCEPTOR; [1, 3, 3, 5][random.below(4) as usize]]);
            roles.extend(vec![NodeRoles::LEARNER; random.between(1, 2) as usize]);
            roles.extend(vec![NodeRoles::CLIENT; random.below(2) as usize]);
            roles
        }
        _ => {
            let mut roles: Vec<NodeRoles> =
                (0..random.between(2, 6)).map(|_| NodeRoles::draw(random)).collect();
            // Ensure that each of the three roles is present.
            let last = roles.len() - 1;
            roles[0].proposes |= !roles.iter().any(|node| node.proposes);
            roles[last].accepts |= !roles.iter().any(|node| node.accepts);
            roles[last].learns |= !roles.iter().any(|node| node.learns);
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
    let min = acceptors + 1 - phase1;
    (phase1, random.between(u64::from(min), u64::from(acceptors)) as u16)
}

fn draw_fault_kinds(random: &mut Random) -> Vec<FaultKind> {
    let mut kinds = Vec::new();
    for kind in FaultKind::ALL {
        if random.per_mille(500) {
            kinds.extend(std::iter::repeat_n(kind, random.between(1, 4) as usize));
        }
    }
    kinds
}

impl Params {
    /// Generates a random shape, which scenarios may then adjust.
    pub fn draw(random: &mut Random) -> Params {
        let roles = draw_roles(random);
        let acceptors = roles.iter().filter(|node| node.accepts).count() as u16;
        let (phase1, phase2) = draw_quorums(acceptors, random);
        let mut params = Params {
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
            fault_kinds: draw_fault_kinds(random),
            episodes: Vec::new(),
            drift_per_mille: [0, 0, 50, 400][random.below(4) as usize],
            clients: random.between(1, 6),
            coordination: ActorLoad::default(),
            speed: CpuSpeed::INSTANT,
            segment_bytes: [8, 16, 64][random.below(3) as usize] * 1024,
            version: [1, 2, 3, 4, 5, 6]
                .get(random.below(12) as usize)
                .copied()
                .unwrap_or(NEWEST_VERSION),
            member_changes: None,
            joining_nodes: 0,
            store_limit: None,
            raise_version_at_millis: [0, 0, 1_000, 4_000][random.below(4) as usize],
            snapshot_after: [2, 4, 8, 16][random.below(4) as usize] * 1024,
            snapshot_chunk_bytes: [1, 4, 64][random.below(3) as usize] * 1024,
            large_stores: false,
            batch_max_micros: [0, 50, 300, 300, 2_000][random.below(5) as usize],
            large_value_every: None,
            allows_excess_damage: false,
            bytes_per_second: None,
            slow_disks: BTreeMap::new(),
            cloned_node: None,
            site_millis: Vec::new(),
            has_concurrent_changes: false,
            final_tests: Vec::new(),
            checks_each_step: false,
            uses_tcp: false,
        };
        let can_be_cloned = |node: &NodeRoles| node.proposes && !node.accepts;
        let clone_candidate =
            (1..).zip(&params.roles).find(|(_, node)| can_be_cloned(node)).map(|(id, _)| id);
        if random.per_mille(CLONED_PER_MILLE) {
            params.cloned_node = clone_candidate;
        }
        if acceptors >= 4 && random.per_mille(SILENT_LOSS_PER_MILLE) {
            let overlapping_in_two = (acceptors + 2).div_ceil(2);
            (params.phase1, params.phase2) = (overlapping_in_two, overlapping_in_two);
            params.fault_kinds.extend([FaultKind::SilentLoss; SILENT_LOSS_WEIGHT]);
        }
        if random.per_mille(SMALL_STORE_PER_MILLE) {
            params.store_limit = Some(draw_size(SMALL_STORE_LIMIT, random));
        }
        if random.per_mille(LARGE_VALUE_PER_MILLE) {
            params.store_limit = Some(LARGE_VALUE_STORE_LIMIT);
            params.large_value_every = Some(LARGE_VALUE_EVERY);
            params.segment_bytes = LARGE_VALUE_SEGMENT_BYTES;
            params.snapshot_after = LARGE_VALUE_SNAPSHOT_AFTER;
            params.snapshot_chunk_bytes = LARGE_VALUE_CHUNK_BYTES;
        }
        if params.store_limit.is_some() {
            // In earlier versions, nodes without a store never learn that the stores are full.
            params.version = params.version.max(SNAPSHOTS_VERSION);
        }
        params.draw_slow_links_and_disks(random);
        let may_change = params.version >= SNAPSHOTS_VERSION && params.roles.len() >= 3;
        if may_change && random.per_mille(CHANGES_PER_MILLE) {
            params.enable_member_changes(random);
        }
        if params.version >= COORDINATION_VERSION {
            params.coordination = ActorLoad::draw(random);
        }
        params.speed = CpuSpeed::draw(random);
        params
    }

    /// Enables membership changes. This disables silent data loss, because the membership
    /// determines which disks may safely lose data. `losses.rs` decides what is required after
    /// detectable damage.
    pub(super) fn enable_member_changes(&mut self, random: &mut Random) {
        self.member_changes =
            Some([MemberChanges::Any, MemberChanges::Replacement][random.below(2) as usize]);
        self.raise_version_at_millis = 0;
        self.window = [4, 16, 64][random.below(3) as usize];
        if random.per_mille(PRODUCTION_WINDOW_PER_MILLE) {
            self.window = 4096;
            self.snapshot_after = self.snapshot_after.max(PRODUCTION_WINDOW_SNAPSHOT_AFTER);
        }
        if self.member_changes == Some(MemberChanges::Any) {
            self.joining_nodes = random.below(3);
            self.roles.extend(vec![NodeRoles::CLIENT; self.joining_nodes as usize]);
        }
        let replaces = self.member_changes == Some(MemberChanges::Replacement);
        self.fault_kinds.retain(|kind| {
            *kind != FaultKind::SilentLoss && !(replaces && *kind == FaultKind::Damage)
        });
        self.cloned_node = None;
    }

    /// Randomly makes disks and links permanently slow.
    fn draw_slow_links_and_disks(&mut self, random: &mut Random) {
        if random.per_mille(LIMITED_BANDWIDTH_PER_MILLE) {
            let (min, max) = BYTES_PER_SECOND;
            let min = if self.large_value_every.is_some() {
                LARGE_VALUE_BYTES_PER_SECOND_MIN
            } else {
                min
            };
            self.bytes_per_second = Some(draw_size((min, max), random));
        }
        if random.per_mille(SLOW_DISK_PER_MILLE) {
            let count = self.roles.len() as u64;
            let several = random.per_mille(SEVERAL_SLOW_DISKS_PER_MILLE);
            let slow = if several { random.between(1, count) } else { 1 };
            for _ in 0..slow {
                let micros = draw_size(SLOW_SYNC_MICROS, random);
                self.slow_disks.insert(random.between(1, count), micros);
            }
            // Snapshot transfers are slow with slow disks, so the log must keep its entries for
            // longer.
            self.snapshot_after = self.snapshot_after.max(SLOW_DISK_SNAPSHOT_AFTER);
            self.snapshot_chunk_bytes = self.snapshot_chunk_bytes.max(SLOW_DISK_CHUNK_BYTES);
        }
    }

    /// Returns whether the nodes use the peer protocol of older releases. Clusters that stay below
    /// cluster version 4 do, unless they run on the model of the current transport.
    pub fn has_old_protocol(&self) -> bool {
        self.version < COORDINATION_VERSION && !self.uses_tcp
    }

    /// Returns a shape without faults or clients, in which every node has all roles.
    pub fn fault_free(nodes: u64) -> Params {
        let majority = nodes as u16 / 2 + 1;
        Params {
            roles: vec![NodeRoles::ALL; nodes as usize],
            phase1: majority,
            phase2: majority,
            window: 4096,
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            delay_max_micros: 500,
            reorders: false,
            sync_max_micros: 500,
            fault_every_millis: u64::MAX,
            fault_kinds: Vec::new(),
            episodes: Vec::new(),
            drift_per_mille: 0,
            clients: 0,
            coordination: ActorLoad::default(),
            speed: CpuSpeed::INSTANT,
            segment_bytes: 64 * 1024,
            version: NEWEST_VERSION,
            raise_version_at_millis: 0,
            member_changes: None,
            joining_nodes: 0,
            store_limit: None,
            snapshot_after: SNAPSHOT_AFTER,
            snapshot_chunk_bytes: LARGE_VALUE_CHUNK_BYTES,
            large_stores: false,
            batch_max_micros: 100,
            large_value_every: None,
            allows_excess_damage: false,
            bytes_per_second: None,
            slow_disks: BTreeMap::new(),
            cloned_node: None,
            site_millis: Vec::new(),
            has_concurrent_changes: false,
            final_tests: Vec::new(),
            checks_each_step: false,
            uses_tcp: false,
        }
    }

    /// Generates a shape whose disk damage may destroy the quorum.
    pub fn with_excess_damage(random: &mut Random) -> Params {
        let mut params = Params::draw(random);
        params.fault_kinds.extend([FaultKind::Damage; 6]);
        (params.member_changes, params.joining_nodes) = (None, 0);
        params.allows_excess_damage = true;
        params
    }

    /// Generates a shape in which members gain and lose the learner role.
    pub fn with_changing_learners(random: &mut Random) -> Params {
        let drawn = std::iter::repeat_with(|| Params::draw(random))
            .find(|params| params.member_changes.is_some());
        let drawn = drawn.expect("one in five changes members");
        Params { member_changes: Some(MemberChanges::Learners), joining_nodes: 0, ..drawn }
    }

    /// Generates a shape with frequent snapshots and `large_stores` set.
    pub fn with_large_stores(random: &mut Random) -> Params {
        let drawn = std::iter::repeat_with(|| Params::draw(random)).find(|params| {
            params.version >= SNAPSHOTS_VERSION && params.snapshot_after <= 4 * 1024
        });
        Params { large_stores: true, ..drawn.expect("one in five takes snapshots often") }
    }

    /// Generates a shape with two proposers, three acceptors and a learner. The first proposer runs
    /// on two machines.
    pub fn with_cloned_proposer(random: &mut Random) -> Params {
        let mut params = Params::draw(random);
        params.roles = vec![NodeRoles::PROPOSER; 2];
        params.roles.extend([NodeRoles::ACCEPTOR; 3]);
        params.roles.push(NodeRoles::LEARNER);
        (params.phase1, params.phase2) = (2, 2);
        params.cloned_node = Some(1);
        (params.member_changes, params.joining_nodes) = (None, 0);
        params
    }
}

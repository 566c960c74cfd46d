//! Generates random simulation parameters from a seed. Each `_PER_MILLE` constant is a probability
//! per simulation, in parts per thousand.
//!
//! Generation follows swarm testing (Groce et al., "Swarm Testing", 2012). Instead of mixing a
//! little of every fault, each seed omits some kinds entirely and has more of the others. Faults
//! that would mask each other then occur separately in many seeds, and together in some.

use crate::world::faults::FaultKind;
use crate::world::params::{
    ActorLoad, CpuSpeed, LARGE_VALUE_SEGMENT_BYTES, MemberChanges, NEWEST_VERSION, NodeRoles,
    Params,
};
use paxos_ssh_core::store::versions::SERVING_VERSION;
use support::random::Random;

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

/// The snapshot interval and chunk size for simulations with large values.
const LARGE_VALUE_SNAPSHOT_AFTER: u64 = 8 << 20;
const LARGE_VALUE_CHUNK_BYTES: usize = 1 << 20;

/// The probability that no operator raises the cluster beyond the version that the nodes reach.
const UNRAISED_PER_MILLE: u64 = 250;

/// The probability of crashes that are aimed at the nodes' own raise of the cluster version.
const CRASHES_DURING_RAISE_PER_MILLE: u64 = 150;

/// The probability of membership changes.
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
const LARGE_VALUE_BYTES_PER_SECOND: (u64, u64) = (3_750_000, BYTES_PER_SECOND.1);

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

/// Enables about half of the kinds of faults, each with a weight from 1 to 4.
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
    /// Generates random parameters, which scenarios may then adjust.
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
            drift_per_mille: [0, 0, 50, 400][random.below(4) as usize],
            clients: random.between(1, 6),
            segment_bytes: [8, 16, 64][random.below(3) as usize] * 1024,
            version: if random.per_mille(UNRAISED_PER_MILLE) {
                SERVING_VERSION
            } else {
                NEWEST_VERSION
            },
            raise_version_at_millis: [0, 0, 1_000, 4_000][random.below(4) as usize],
            snapshot_after: [2, 4, 8, 16][random.below(4) as usize] * 1024,
            snapshot_chunk_bytes: [1, 4, 64][random.below(3) as usize] * 1024,
            batch_max_micros: [0, 50, 300, 300, 2_000][random.below(5) as usize],
            ..Params::fault_free(1)
        };
        // A clone is a second process with a copied data directory. It is unsafe for an acceptor.
        let can_be_cloned = |node: &NodeRoles| node.proposes && !node.accepts;
        let clone_candidate =
            (1..).zip(&params.roles).find(|(_, node)| can_be_cloned(node)).map(|(id, _)| id);
        if random.per_mille(CLONED_PER_MILLE) {
            params.cloned_node = clone_candidate;
        }
        if acceptors >= 4 && random.per_mille(SILENT_LOSS_PER_MILLE) {
            // The smallest size at which any two quorums share two acceptors.
            let quorum = (acceptors + 2).div_ceil(2);
            (params.phase1, params.phase2) = (quorum, quorum);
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
        if random.per_mille(CRASHES_DURING_RAISE_PER_MILLE) {
            params.crashes_during_raise = random.between(1, 4);
        }
        params.draw_slow_links_and_disks(random);
        if params.roles.len() >= 3 && random.per_mille(CHANGES_PER_MILLE) {
            params.enable_member_changes(random);
        }
        params.coordination = ActorLoad::draw(random);
        params.speed = CpuSpeed::draw(random);
        params
    }

    /// Enables membership changes. Silent data loss is then disabled, because whether a disk may
    /// safely lose data depends on the membership. Detectable damage stays enabled: at the end,
    /// `World::has_excess_damage` decides whether the final members had to survive it.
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
        // The replacement scenario wipes a disk itself, so it gets no other damage.
        let replaces = self.member_changes == Some(MemberChanges::Replacement);
        self.fault_kinds.retain(|kind| {
            *kind != FaultKind::SilentLoss && !(replaces && *kind == FaultKind::Damage)
        });
        self.cloned_node = None;
    }

    /// Randomly makes disks and links permanently slow.
    fn draw_slow_links_and_disks(&mut self, random: &mut Random) {
        if random.per_mille(LIMITED_BANDWIDTH_PER_MILLE) {
            let has_large_values = self.large_value_every.is_some();
            let range =
                if has_large_values { LARGE_VALUE_BYTES_PER_SECOND } else { BYTES_PER_SECOND };
            self.bytes_per_second = Some(draw_size(range, random));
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

    /// Generates parameters in which disk damage may destroy the quorum.
    pub fn with_excess_damage(random: &mut Random) -> Params {
        let mut params = Params::draw(random);
        params.fault_kinds.extend([FaultKind::Damage; 6]);
        (params.member_changes, params.joining_nodes) = (None, 0);
        params.allows_excess_damage = true;
        params
    }

    /// Generates parameters in which members gain and lose the learner role.
    pub fn with_changing_learners(random: &mut Random) -> Params {
        let drawn = std::iter::repeat_with(|| Params::draw(random))
            .find(|params| params.member_changes.is_some());
        let drawn = drawn.expect("the iterator is endless");
        Params { member_changes: Some(MemberChanges::Learners), joining_nodes: 0, ..drawn }
    }

    /// Generates parameters with frequent snapshots and `large_stores` set.
    pub fn with_large_stores(random: &mut Random) -> Params {
        let drawn = std::iter::repeat_with(|| Params::draw(random))
            .find(|params| params.snapshot_after <= 4 * 1024);
        Params { large_stores: true, ..drawn.expect("the iterator is endless") }
    }

    /// Generates parameters with two proposers, three acceptors and a learner. The first proposer
    /// runs on two machines.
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

impl NodeRoles {
    fn draw(random: &mut Random) -> NodeRoles {
        let mut coin_flip = || random.per_mille(500);
        NodeRoles { proposes: coin_flip(), accepts: coin_flip(), learns: coin_flip() }
    }
}

impl ActorLoad {
    fn draw(random: &mut Random) -> ActorLoad {
        // Each kind of client is omitted in half of the simulations.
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

impl CpuSpeed {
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

//! The parameters of a simulation: the nodes, the quorums, the load and the faults.
//!
//! Scripted scenarios usually start from [`Params::fault_free`] and change a few fields. Random
//! simulations generate their parameters from the seed, in `random` and `default_scenario`.

mod default_scenario;
mod random;

use crate::world::faults::FaultKind;
use crate::world::faults::episodes::Episode;
use crate::world::final_tests::FinalTest;
use paxos_ssh_interface::wire::build::CLUSTER_VERSIONS;
use paxos_ssh_server::node::rollback::history::CHECKSUMS_KEPT;
use paxos_ssh_server::node::snapshots::schedule::SNAPSHOT_AFTER;
use std::collections::BTreeMap;

/// The newest cluster version. Most random simulations and scripted scenarios use it.
pub const NEWEST_VERSION: u16 = CLUSTER_VERSIONS.1;

/// A value of `Params::checksums_kept` that a short absence exceeds.
pub const FEW_CHECKSUMS: u64 = 12;

/// A segment size that fits three records of the maximum size.
pub const LARGE_VALUE_SEGMENT_BYTES: u64 = 4 << 20;

/// The Paxos roles of a node. A learner keeps a store. A node without roles only forwards the
/// requests of its clients.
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

/// The number of clients of each kind for transactions, watches, leases and locks. These clients
/// are the *actors* of `world::coordination`.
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
    /// Clients that grant, renew and revoke leases.
    pub lease_holders: u64,
    /// Clients that put keys with a TTL.
    pub ttl_writers: u64,
    /// Clients that compete for one lock, which allows `lock_holders_max` holders at a time.
    pub lock_contenders: u64,
    pub lock_holders_max: u64,
    /// The `history_bytes_max` setting, or `None` for the default.
    pub history_limit: Option<u64>,
}

/// The simulated CPU speed of the nodes, and how they schedule their work.
#[derive(Debug, Clone, Copy)]
pub struct CpuSpeed {
    /// Nanoseconds per unit of work on the event loop's thread. A unit of work is about one row
    /// visited or changed.
    pub event_loop_nanos: u64,
    /// The same for background threads.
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
}

/// The parameters of one simulation.
#[derive(Debug, Clone)]
pub struct Params {
    /// The roles of each node, starting with node 1.
    pub roles: Vec<NodeRoles>,
    /// The quorum sizes of the two Paxos phases.
    pub phase1: u16,
    pub phase2: u16,
    /// How many slots a leader may propose beyond the last chosen slot.
    pub window: u32,
    /// The probabilities that a message is lost and duplicated, until the faults are healed.
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    /// The upper limit of the random delay of each message.
    pub delay_max_micros: u64,
    /// Whether a message may overtake an earlier message on the same link.
    pub reorders: bool,
    /// The upper limit of the random duration of each disk sync.
    pub sync_max_micros: u64,
    /// The approximate interval between faults. `u64::MAX` disables faults.
    pub fault_every_millis: u64,
    /// The enabled kinds of faults. Listing a kind several times makes it more likely.
    pub fault_kinds: Vec<FaultKind>,
    /// Scripted fault sequences, each with its start time in milliseconds.
    pub episodes: Vec<(u64, Episode)>,
    /// The maximum clock drift in either direction, in parts per thousand.
    pub drift_per_mille: u64,
    /// The number of key-value clients.
    pub clients: u64,
    pub coordination: ActorLoad,
    pub speed: CpuSpeed,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The cluster version that operators try to reach, starting at `raise_version_at_millis`.
    pub version: u16,
    pub raise_version_at_millis: u64,
    /// How many more crashes are aimed at the raise with which the nodes start a new cluster.
    pub crashes_during_raise: u64,
    /// How the membership changes, or `None` if it is fixed.
    pub member_changes: Option<MemberChanges>,
    /// The number of nodes, at the end of `roles`, that are not initial members and join later.
    pub joining_nodes: u64,
    /// The setting `store_bytes_max` of all nodes, or `None` for no limit.
    pub store_limit: Option<u64>,
    /// The minimum bytes of log entries between two snapshots.
    pub snapshot_after: u64,
    /// The approximate size of the chunks in which snapshots are written and sent.
    pub snapshot_chunk_bytes: usize,
    /// How many checksums of entries a node keeps before a snapshot. A node that is further behind
    /// cannot be compared.
    pub checksums_kept: u64,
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
    /// Whether a node can tell that its host has booted after a power cut.
    pub recognises_boots: bool,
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

impl Params {
    /// Returns whether the nodes keep so few checksums that they may be unable to compare.
    pub fn has_few_checksums(&self) -> bool {
        self.checksums_kept < CHECKSUMS_KEPT
    }

    /// Returns parameters without faults or clients, in which every node has all roles.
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
            crashes_during_raise: 0,
            member_changes: None,
            joining_nodes: 0,
            store_limit: None,
            snapshot_after: SNAPSHOT_AFTER,
            snapshot_chunk_bytes: 1 << 20,
            checksums_kept: CHECKSUMS_KEPT,
            large_stores: false,
            batch_max_micros: 100,
            large_value_every: None,
            allows_excess_damage: false,
            recognises_boots: false,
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
}

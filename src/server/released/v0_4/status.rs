//! The version 0.4 `NodeStatus`, and the types that publish and read it. This version lacks newer
//! fields, such as the node's readiness and the reason why the current leader was selected.
//!
//! The node's event loop publishes the status periodically. A few fields are filled in later, when
//! the status is read.

use crate::disk::Log;
use crate::node::driver::{Driver, StoreView};
use crate::node::observe::node_status::{self as new, StatusCell};
use crate::node::observe::report::Identity;
use crate::node::observe::status::{
    AutopilotStatus, Gossiped, Health, HttpStatus, MemberStatus, NodeState, PeerState, RoleName,
    SnapshotStatus, StoreStatus,
};
use crate::node::runtime::event_loop;
use crate::node::runtime::handle::NodeHandle;
use crate::node::runtime::inbox::Inbox;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::{Ballot, ClusterId, NodeId, Slot};
use crate::paxos::message::DiskHealth;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::watchdog::{Beat, Stall, Watchdog};
use crate::transport::pki::keyring::Standing;
use arc_swap::{ArcSwap, ArcSwapOption};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Everything that `paxos status` shows.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, or `None` if the node has not been initialized.
    pub cluster_id: Option<ClusterId>,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: NodeId,
    /// This node's roles.
    pub roles: Vec<RoleName>,
    /// This node's current state, such as leader or follower.
    pub state: NodeState,
    /// The id and name of the leader, if known.
    pub leader: Option<(NodeId, String)>,
    /// The highest ballot that this node has promised or used as leader.
    pub ballot: Ballot,
    /// The slot up to which all slots are known to be chosen.
    pub chosen: Slot,
    /// The last slot applied to the store.
    pub applied: Slot,
    /// The slot up to which all entries are both chosen and durable in this node's log.
    pub durable: Slot,
    /// The store's revision, or `None` if this node stores no data.
    pub revision: Option<u64>,
    /// Phase-1 quorum size.
    pub phase1: usize,
    /// Phase-2 quorum size.
    pub phase2: usize,
    /// The number of acceptors.
    pub acceptors: usize,
    /// The number of acceptors that this node can reach, including itself.
    pub reachable: usize,
    /// The names of the acceptors that cannot vote because their logs are lost or outdated.
    pub voteless: Vec<String>,
    /// All members, including this node, ordered by id.
    pub members: Vec<MemberStatus>,
    /// The state of the non-voting members, as learned through gossip. Filled in when the status is
    /// read.
    pub gossip: Arc<BTreeMap<NodeId, Gossiped>>,
    /// Whether this node's disk accepts the log's writes.
    pub disk: DiskHealth,
    /// The state of this node's snapshots.
    pub snapshots: SnapshotStatus,
    /// The store's memory usage, or `None` if this node stores no data.
    pub store: Option<StoreStatus>,
    /// The reason why writes are being rejected for lack of space, or `None` if there is enough
    /// space.
    pub no_space: Option<String>,
    /// The state of the autopilot, which replaces dead acceptors, or `None` if it is disabled.
    pub autopilot: Option<AutopilotStatus>,
    /// Whether the node is shutting down. Filled in when the status is read.
    pub stopping: bool,
    /// The HTTP endpoint for health checks and metrics, or `None` if it is disabled. Filled in when
    /// the status is read.
    pub http: Option<HttpStatus>,
    /// The overall health.
    pub health: Health,
    /// Whether this node itself has a problem. Problems on other nodes do not count.
    pub is_ailing: bool,
    /// A description of the health problem. Empty if there is no problem.
    pub why: String,
    /// The suggested fix. Empty if no action is needed.
    pub next: String,
    /// The time since this process started.
    pub uptime: Duration,
    /// The time since the event loop published this status. It is normally one or two timer ticks,
    /// but longer if there are hundreds of members or the loop is stuck.
    pub age: Duration,
    /// The loops that the watchdog has found stalled. Filled in when the status is read.
    pub stalled: Vec<Stall>,
    /// The certificates and the active trust bundle. Filled in when the status is read.
    pub keys: Option<Standing>,
    /// The version of the binary.
    pub version: &'static str,
    /// The cluster version, or `None` if this node stores no data.
    pub cluster_version: Option<u16>,
}

/// Generates the conversions between the released and current types, given their common fields.
macro_rules! convert_status {
    ($($field:ident)*) => {
        impl From<new::NodeStatus> for NodeStatus {
            fn from(it: new::NodeStatus) -> Self {
                Self { $($field: it.$field,)* }
            }
        }

        impl From<NodeStatus> for new::NodeStatus {
            fn from(it: NodeStatus) -> Self {
                let (relay, unready, placement, margin, fails_with_leader) = Default::default();
                Self {
                    $($field: it.$field,)*
                    relay, unready, placement, margin, fails_with_leader, time: None,
                }
            }
        }
    };
}

convert_status! {
    cluster cluster_id node id roles state leader ballot chosen applied durable revision phase1
    phase2 acceptors reachable voteless members gossip disk snapshots store no_space autopilot
    stopping http health is_ailing why next uptime age stalled keys version cluster_version
}

impl NodeStatus {
    pub(crate) fn current(&self) -> new::NodeStatus {
        self.clone().into()
    }

    /// Returns whether a write to the log is stuck waiting for the disk.
    pub fn disk_hangs(&self) -> bool {
        self.current().disk_hangs()
    }

    /// Returns a member's liveness, based on this node's connection to the member, or on gossip if
    /// there is no connection.
    pub fn state_of(&self, member: &MemberStatus) -> PeerState {
        self.current().state_of(member)
    }

    /// Returns this node's health, ignoring problems on other nodes.
    pub fn own_health(&self) -> Health {
        self.current().own_health()
    }

    /// Returns the number of slots that are known to be chosen but that this node has not applied.
    pub fn lag(&self) -> u64 {
        self.current().lag()
    }

    /// Brings a published status up to date when it is read. Recomputes `age` and `uptime` from
    /// `now`, which is a time on the node's clock, and adds the loops that the watchdog has found
    /// `stalled`.
    pub fn seen(self, now: Duration, stalled: Vec<Stall>) -> NodeStatus {
        new::NodeStatus::from(self).seen(now, stalled).into()
    }

    /// Adds the node's certificates and its active trust bundle.
    pub fn with_keys(self, keys: Standing) -> NodeStatus {
        new::NodeStatus::from(self).with_keys(keys).into()
    }
}

impl StatusCell for ArcSwap<NodeStatus> {
    fn latest(&self) -> Arc<new::NodeStatus> {
        Arc::new(self.load().current())
    }

    fn publish(&self, status: new::NodeStatus) {
        self.store(Arc::new(status.into()));
    }
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Returns the data that `paxos status` shows.
    pub fn status(&self, identity: &Identity) -> NodeStatus {
        self.node_status(identity).into()
    }
}

impl NodeHandle {
    /// Creates a handle to a node that reads events from `inbox` and publishes to `views` and
    /// `status`. `started` is the instant at which the node's clock was zero.
    pub fn new(
        inbox: Arc<Inbox>,
        views: Arc<ArcSwapOption<StoreView>>,
        status: Arc<ArcSwap<NodeStatus>>,
        metrics: Arc<Metrics>,
        watchdog: Watchdog,
        started: Instant,
    ) -> NodeHandle {
        NodeHandle::for_node(inbox, views, status, metrics, watchdog, started)
    }

    /// Returns the node's status, including its view of the other nodes.
    pub fn status(&self) -> Arc<NodeStatus> {
        Arc::new(Arc::unwrap_or_clone(self.node_status()).into())
    }
}

/// The node's event loop, which runs a driver until the inbox is closed.
pub struct Runner<L, P, W> {
    /// The driver, which handles the events.
    pub driver: Driver<L, P, W>,
    /// The queue of incoming events.
    pub inbox: Arc<Inbox>,
    /// The node's name, id and cluster.
    pub identity: Identity,
    /// The cell in which the loop publishes the node's status.
    pub status: Arc<ArcSwap<NodeStatus>>,
    /// The metrics that the loop updates.
    pub metrics: Arc<Metrics>,
    /// The handle through which the loop reports its progress to the watchdog.
    pub beat: Beat,
}

impl<L: Log, P: Peers, W: World> Runner<L, P, W> {
    /// Runs until the inbox is closed. Dropping the driver blocks on disk I/O, so the driver is
    /// returned for the caller to drop on a suitable thread.
    pub async fn run(self) -> Driver<L, P, W> {
        let Runner { driver, inbox, identity, status, metrics, beat } = self;
        event_loop::Runner { driver, inbox, identity, status, metrics, beat }.run().await
    }
}

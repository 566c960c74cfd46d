//! The `NodeStatus` without readiness and placement, and the types that publish and read it.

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
    /// The cluster's identity; none on a node that was never given a genesis.
    pub cluster_id: Option<ClusterId>,
    /// This node's name.
    pub node: String,
    /// This node's id.
    pub id: NodeId,
    /// This node's roles.
    pub roles: Vec<RoleName>,
    /// What it is doing.
    pub state: NodeState,
    /// The leader, as far as it knows.
    pub leader: Option<(NodeId, String)>,
    /// The highest ballot that it promised or leads under.
    pub ballot: Ballot,
    /// The end of the chosen prefix.
    pub chosen: Slot,
    /// The last slot applied to the store.
    pub applied: Slot,
    /// The log durably holds everything up to here, all of it chosen.
    pub durable: Slot,
    /// The store's revision; none on a node that keeps no store.
    pub revision: Option<u64>,
    /// Phase-1 quorum size.
    pub phase1: usize,
    /// Phase-2 quorum size.
    pub phase2: usize,
    /// How many acceptors there are.
    pub acceptors: usize,
    /// How many of them this node reaches, itself included.
    pub reachable: usize,
    /// Names of acceptors that have no vote: their logs are lost or outdated.
    pub voteless: Vec<String>,
    /// Every member, itself included, by id.
    pub members: Vec<MemberStatus>,
    /// The gossiped state of the members without a vote. Added when the status is read, not by the
    /// node's thread.
    pub gossip: Arc<BTreeMap<NodeId, Gossiped>>,
    /// Whether this node's disk accepts the log's writes.
    pub disk: DiskHealth,
    /// Its snapshots.
    pub snapshots: SnapshotStatus,
    /// The memory of its store; none on a node that keeps none.
    pub store: Option<StoreStatus>,
    /// Why writes that add data are refused; none while they are not.
    pub no_space: Option<String>,
    /// Its autopilot; none while that is off.
    pub autopilot: Option<AutopilotStatus>,
    /// Whether the node was asked to stop. Added when the status is read, not by the node's thread.
    pub stopping: bool,
    /// Where health and metrics are served over HTTP; none if nowhere. Added as `stopping` is.
    pub http: Option<HttpStatus>,
    /// The overall health.
    pub health: Health,
    /// Whether something is wrong with this node itself, and not only with others.
    pub is_ailing: bool,
    /// Why it is not healthy; empty when it is.
    pub why: String,
    /// What to do about it; empty when there is nothing to do.
    pub next: String,
    /// Since this process started.
    pub uptime: Duration,
    /// How long ago the node's thread published this: a tick or two, and longer where there are
    /// hundreds of members or that thread is stuck.
    pub age: Duration,
    /// The process's stalled loops. Added when the status is read, not by the node's thread.
    pub stalled: Vec<Stall>,
    /// The certificates and the active trust bundle. Added when the status is read, not by the
    /// node's thread.
    pub keys: Option<Standing>,
    /// The program's version.
    pub version: &'static str,
    /// The version that the cluster is at; none on a node that keeps no store.
    pub cluster_version: Option<u16>,
}

/// Converts in both directions, given the fields that both versions have.
macro_rules! convert_status {
    ($($field:ident)*) => {
        impl From<new::NodeStatus> for NodeStatus {
            fn from(it: new::NodeStatus) -> Self {
                Self { $($field: it.$field,)* }
            }
        }

        impl From<NodeStatus> for new::NodeStatus {
            fn from(it: NodeStatus) -> Self {
                Self { $($field: it.$field,)* unready: None, placement: None }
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
    pub(crate) fn today(&self) -> new::NodeStatus {
        self.clone().into()
    }

    /// Whether the log waits for a write that the disk does not finish.
    pub fn disk_hangs(&self) -> bool {
        self.today().disk_hangs()
    }

    /// A member's liveness: from this node's link to it, or from gossip if there is no link.
    pub fn state_of(&self, member: &MemberStatus) -> PeerState {
        self.today().state_of(member)
    }

    /// The health of this node alone.
    pub fn own_health(&self) -> Health {
        self.today().own_health()
    }

    /// Slots that are known to be chosen in the cluster and that this node has not applied.
    pub fn lag(&self) -> u64 {
        self.today().lag()
    }

    /// The status at `now`, on the node's clock, with these stalled loops.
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
        Arc::new(self.load().today())
    }

    fn publish(&self, status: new::NodeStatus) {
        self.store(Arc::new(status.into()));
    }
}

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Everything `paxos status` shows.
    pub fn status(&self, identity: &Identity) -> NodeStatus {
        self.node_status(identity).into()
    }
}

impl NodeHandle {
    /// A handle to the node that reads this inbox and publishes there; `started` is when its clock
    /// read zero.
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

    /// What the node knows of itself and the others.
    pub fn status(&self) -> Arc<NodeStatus> {
        Arc::new(Arc::unwrap_or_clone(self.node_status()).into())
    }
}

/// Runs a driver until its inbox is closed.
pub struct Runner<L, P, W> {
    /// Does the work.
    pub driver: Driver<L, P, W>,
    /// Brings it.
    pub inbox: Arc<Inbox>,
    /// The node's name, id and cluster.
    pub identity: Identity,
    /// Where the status is read.
    pub status: Arc<ArcSwap<NodeStatus>>,
    /// Where the numbers go.
    pub metrics: Arc<Metrics>,
    /// Says that it turns.
    pub beat: Beat,
}

impl<L: Log, P: Peers, W: World> Runner<L, P, W> {
    /// Runs until the inbox is closed. Returns the driver, because dropping it waits for the disk.
    pub async fn run(self) -> Driver<L, P, W> {
        let Runner { driver, inbox, identity, status, metrics, beat } = self;
        event_loop::Runner { driver, inbox, identity, status, metrics, beat }.run().await
    }
}

//! A *plan* describes the cluster, the faults and the load of one run. Times are in milliseconds
//! since the clients started.

use crate::world::network::Link;
use crate::world::params::NodeRoles;
use crate::world::tcp::paths::{Bottleneck, Path};
use paxos_ssh_core::paxos::ballot::NodeId;
use std::fmt;

/// Faults are switched, requests are sent and nodes are observed at this interval.
pub const STEP: u64 = 100;

/// The time at which the faults and the load end.
pub const END: u64 = 35_000;

/// The longest round trip between two sites without a fault.
pub const ROUND_TRIP_MAX: u64 = 400;

/// In a generated fault, this id stands for the first leader. See `Plan::retarget_to_leader`.
pub const LEADER: NodeId = NodeId(1);

/// In a link or in the target of a fault, this id stands for the host of the real clients.
pub const CLIENT_HOST: NodeId = NodeId(0);

#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub cluster: Topology,
    pub faults: Vec<Fault>,
    pub load: Load,
    pub clients: ClientHost,
}

/// What happens on the host on which `scripts/nemesis` runs the real clients and their sidecar (a
/// local proxy to the cluster). The simulator has no such host.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientHost {
    /// The first node in their ssh_config, and the only one that stock `ssh` uses.
    pub first_node: NodeId,
    /// A fault between this host and one node or all nodes.
    pub fault: Option<Fault>,
    /// The time at which the sidecar gets SIGTERM. It starts again as soon as it has exited.
    pub sidecar_restart: Option<u64>,
    /// The number of further watches through the sidecar, on a key that never changes.
    pub idle_watches: u64,
}

impl ClientHost {
    pub fn undisturbed(first_node: NodeId) -> ClientHost {
        ClientHost { first_node, fault: None, sidecar_restart: None, idle_watches: 0 }
    }
}

/// The nodes of the cluster, with their roles, quorums and sites.
#[derive(Debug, Clone, PartialEq)]
pub struct Topology {
    pub acceptors: u64,
    /// The number of nodes that only vote. They have the highest ids.
    pub witnesses: u64,
    /// The number of nodes that only propose. They have the lowest ids. Separate proposers and
    /// learners exist only if all acceptors are witnesses.
    pub separate_proposers: u64,
    /// The number of nodes that only learn. Their ids follow those of the separate proposers.
    pub separate_learners: u64,
    /// The quorum sizes of the two phases of Paxos: elections and replication.
    pub phase1: u64,
    pub phase2: u64,
    /// The site of each node.
    pub sites: Vec<Site>,
    /// The cluster version.
    pub version: u16,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Site {
    pub id: u64,
    /// The round trip between two different sites is the sum of their shares.
    pub round_trip_share: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Fault {
    pub kind: Kind,
    pub target: Target,
    pub direction: Direction,
    pub begins: u64,
    /// The lengths of the active and the inactive phase, or `None` for a constant fault.
    pub phases: Option<(u64, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    LowBandwidth {
        bytes_per_second: u64,
        queue_millis: u64,
    },
    RandomLoss {
        per_mille: u64,
    },
    /// Packets larger than `bytes_max` are lost.
    LossBySize {
        bytes_max: u64,
    },
    Delay {
        millis: u64,
    },
    Cut,
    SlowSyncs {
        millis: u64,
    },
    HangingSyncs,
    Pause,
    DeletedLog,
    /// The process is killed, and starts again when the fault ends.
    Crash,
    /// The process shuts down gracefully at each active phase, and starts again at once.
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    Node(NodeId),
    /// The link between two nodes for a network fault, and both nodes for any other fault.
    Pair(NodeId, NodeId),
    All,
}

/// The direction of a network fault, as seen from the target's first node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Direction {
    Outgoing,
    Incoming,
    Both,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Load {
    /// The node that each writer uses.
    pub writers: Vec<NodeId>,
    pub value_bytes: u64,
    /// Each writer starts a write at this interval, unless its previous write is still pending.
    pub interval: u64,
}

impl Plan {
    /// Swaps `LEADER` and the elected `leader` in the targets of the faults.
    pub fn retarget_to_leader(&mut self, leader: NodeId) {
        let rename = |node| match node {
            LEADER => leader,
            _ if node == leader => LEADER,
            _ => node,
        };
        for fault in &mut self.faults {
            fault.target = match fault.target {
                Target::Node(one) => Target::Node(rename(one)),
                Target::Pair(one, other) => Target::Pair(rename(one), rename(other)),
                Target::All => Target::All,
            };
        }
    }

    pub fn deletes_log_of(&self, node: NodeId) -> bool {
        self.faults.iter().any(|fault| fault.kind == Kind::DeletedLog && fault.affects_node(node))
    }

    /// Returns the conditions on a link under the faults that `applies` selects.
    pub fn path(&self, link: Link, applies: impl Fn(&Fault) -> bool) -> Path {
        let mut path = Path::local(link);
        let faults = if link.0 == CLIENT_HOST || link.1 == CLIENT_HOST {
            self.clients.fault.as_slice()
        } else {
            // Half of the round trip, converted to microseconds.
            path.delay_micros = path.delay_micros.max(self.cluster.round_trip(link) * 500);
            &self.faults
        };
        for fault in faults.iter().filter(|fault| applies(fault)) {
            let Some(bottleneck) = fault.bottleneck_on(link) else { continue };
            match fault.kind {
                Kind::LowBandwidth { bytes_per_second, queue_millis }
                    if bytes_per_second < path.bytes_per_second =>
                {
                    let queue_micros = queue_millis * 1_000;
                    path = Path { bottleneck, bytes_per_second, queue_micros, ..path };
                }
                Kind::RandomLoss { per_mille } => {
                    // This fault drops its share of the packets that other faults let through.
                    path.loss_per_mille += per_mille * (1_000 - path.loss_per_mille) / 1_000;
                }
                Kind::LossBySize { bytes_max } => {
                    path.packet_bytes_max = path.packet_bytes_max.min(bytes_max);
                }
                Kind::Delay { millis } => path.delay_micros += millis * 1_000,
                Kind::Cut => path.packet_bytes_max = 0,
                _ => {}
            }
        }
        path
    }

    /// Returns the round trip of a link under the faults that `applies` selects.
    pub fn round_trip(&self, (from, to): Link, applies: impl Fn(&Fault) -> bool) -> u64 {
        let delay = |link| self.path(link, &applies).delay_micros;
        (delay((from, to)) + delay((to, from))) / 1_000
    }

    /// Returns the time of a sync at a node under the faults that `applies` selects.
    pub fn sync_millis(&self, node: NodeId, applies: impl Fn(&Fault) -> bool) -> u64 {
        let millis = |fault: &Fault| match fault.kind {
            Kind::SlowSyncs { millis } if fault.affects_node(node) && applies(fault) => millis,
            _ => 0,
        };
        self.faults.iter().map(millis).max().unwrap_or(0)
    }
}

impl Topology {
    pub fn size(&self) -> u64 {
        self.acceptors + self.separate_proposers + self.separate_learners
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.size()).map(NodeId)
    }

    pub fn roles(&self, node: NodeId) -> NodeRoles {
        let (proposers, learners) = (self.separate_proposers, self.separate_learners);
        match node.0 {
            id if id <= proposers => NodeRoles::PROPOSER,
            id if id <= proposers + learners => NodeRoles::LEARNER,
            id if id > self.size() - self.witnesses => NodeRoles::ACCEPTOR,
            _ => NodeRoles::ALL,
        }
    }

    pub fn proposers(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|node| self.roles(*node).proposes)
    }

    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|node| self.roles(*node).accepts)
    }

    pub fn learners(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|node| self.roles(*node).learns)
    }

    /// Returns the number of acceptors that a new leader needs to be elected and to write.
    pub fn election_quorum(&self) -> u64 {
        self.phase1.max(self.phase2)
    }

    pub fn round_trip(&self, (from, to): Link) -> u64 {
        let [one, other] = [from, to].map(|node| self.sites[node.0 as usize - 1]);
        if one.id == other.id { 0 } else { one.round_trip_share + other.round_trip_share }
    }
}

impl Kind {
    pub fn is_network_fault(self) -> bool {
        matches!(
            self,
            Kind::LowBandwidth { .. }
                | Kind::RandomLoss { .. }
                | Kind::LossBySize { .. }
                | Kind::Delay { .. }
                | Kind::Cut
        )
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::LowBandwidth { .. } => "low bandwidth",
            Kind::RandomLoss { .. } => "random loss",
            Kind::LossBySize { .. } => "loss by size",
            Kind::Delay { .. } => "delay",
            Kind::Cut => "cut",
            Kind::SlowSyncs { .. } => "slow syncs",
            Kind::HangingSyncs => "hanging syncs",
            Kind::Pause => "pause",
            Kind::DeletedLog => "deleted log",
            Kind::Crash => "crash",
            Kind::Restart => "restart",
        }
    }
}

impl Fault {
    /// Returns the time at which the fault next stops, or `None` if it is not active at `now`.
    pub fn active_until(&self, now: u64) -> Option<u64> {
        let age = now.checked_sub(self.begins)?;
        let until = match self.phases {
            // A deleted log never comes back.
            _ if self.kind == Kind::DeletedLog => u64::MAX,
            Some((active, inactive)) => END.min(now - age % (active + inactive) + active),
            None => END,
        };
        (now < until).then_some(until)
    }

    pub fn is_active(&self, now: u64) -> bool {
        self.active_until(now).is_some()
    }

    /// Returns whether this is a fault of the node's disk or process.
    pub fn affects_node(&self, node: NodeId) -> bool {
        !self.kind.is_network_fault()
            && match self.target {
                Target::Node(one) => node == one,
                Target::Pair(one, other) => node == one || node == other,
                Target::All => true,
            }
    }

    /// Returns the part of a link that this fault affects, if any.
    pub fn bottleneck_on(&self, (from, to): Link) -> Option<Bottleneck> {
        if from == to || !self.kind.is_network_fault() {
            return None;
        }
        let outgoing = self.direction != Direction::Incoming;
        let incoming = self.direction != Direction::Outgoing;
        match self.target {
            Target::Node(node) if outgoing && from == node => Some(Bottleneck::Uplink(from)),
            Target::Node(node) => (incoming && to == node).then_some(Bottleneck::Downlink(to)),
            Target::Pair(one, other) => {
                let is_hit = (outgoing && (from, to) == (one, other))
                    || (incoming && (to, from) == (one, other));
                is_hit.then_some(Bottleneck::Link((from, to)))
            }
            Target::All if outgoing => Some(Bottleneck::Uplink(from)),
            Target::All => Some(Bottleneck::Downlink(to)),
        }
    }
}

impl Load {
    pub fn bytes_per_second(&self) -> u64 {
        self.writers.len() as u64 * self.value_bytes * 1_000 / self.interval
    }
}

/// Formats milliseconds as seconds.
pub fn seconds(millis: u64) -> String {
    format!("{}.{} s", millis / 1_000, millis % 1_000 / 100)
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.name())?;
        match self.kind {
            Kind::LowBandwidth { bytes_per_second, queue_millis } => {
                write!(f, " ({} KB/s, queue of {queue_millis} ms)", bytes_per_second / 1_000)?;
            }
            Kind::RandomLoss { per_mille } => write!(f, " ({per_mille} in 1000)")?,
            Kind::LossBySize { bytes_max } => write!(f, " (above {bytes_max} bytes)")?,
            Kind::Delay { millis } | Kind::SlowSyncs { millis } => write!(f, " ({millis} ms)")?,
            _ => {}
        }
        let (node_preposition, (before_first, before_second)) = match self.direction {
            _ if !self.kind.is_network_fault() => ("at", ("at", "and")),
            Direction::Outgoing => ("from", ("from", "to")),
            Direction::Incoming => ("to", ("to", "from")),
            Direction::Both => ("to and from", ("between", "and")),
        };
        match self.target {
            Target::Node(node) => write!(f, " {node_preposition} {node}")?,
            Target::Pair(one, other) => write!(f, " {before_first} {one} {before_second} {other}")?,
            Target::All => write!(f, " {node_preposition} all nodes")?,
        }
        write!(f, " after {}", seconds(self.begins))?;
        let Some((active, inactive)) = self.phases else { return Ok(()) };
        write!(f, ", {} on and {} off", seconds(active), seconds(inactive))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.faults.is_empty() {
            f.write_str("no fault; ")?;
        }
        self.faults.iter().try_for_each(|fault| write!(f, "{fault}; "))?;
        let Topology { acceptors, witnesses, phase1, phase2, version, .. } = self.cluster;
        let links = crate::world::tcp::links(self.cluster.size());
        let round_trip = links.map(|link| self.cluster.round_trip(link)).max().unwrap_or(0);
        let Load { writers, value_bytes, interval } = &self.load;
        let (proposers, learners) =
            (self.cluster.separate_proposers, self.cluster.separate_learners);
        if proposers > 0 {
            write!(f, "separate proposers {proposers}, separate learners {learners}, ")?;
        }
        write!(
            f,
            "acceptors {acceptors}, witnesses {witnesses}, quorums {phase1} and {phase2}, round \
             trips up to {round_trip} ms, version {version}; writers {}, each with {value_bytes} \
             bytes every {}",
            writers.len(),
            seconds(*interval)
        )
    }
}

impl fmt::Display for ClientHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the clients on {CLIENT_HOST} prefer {}", self.first_node)?;
        self.fault.iter().try_for_each(|fault| write!(f, "; {fault}"))?;
        if let Some(at) = self.sidecar_restart {
            write!(f, "; the sidecar restarts after {}", seconds(at))?;
        }
        write!(f, "; idle watches {}", self.idle_watches)
    }
}

//! The simulated versions of the transport, the clocks and the background threads that a process
//! uses. The process and the simulator share a [`MachineState`], through which the simulator sets
//! the time and the state of the links.

use crate::scenarios::members::addresses::is_correct_address;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_interface::wire::frame::PROTOCOL_VERSIONS;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::network::peers::PeerAddress;
use paxos_ssh_server::network::peers::routes::Reach;
use paxos_ssh_server::node::state::peers::Peers;
use paxos_ssh_server::node::state::world::{SlotTask, World as Runtime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::random::Random;

/// The messages that a process has sent and the simulator has not collected yet, each with its
/// recipients.
pub type Outbox = Arc<Mutex<Vec<(Vec<NodeId>, PeerMessage)>>>;

/// The clocks and link state of a machine, which the simulator updates before it delivers events.
/// The monotonic clock may drift, and the wall clock may jump.
#[derive(Default)]
pub struct MachineState {
    pub monotonic_micros: AtomicU64,
    /// The simulation time for which the machine was suspended, with its monotonic clock stopped.
    pub stopped_micros: AtomicU64,
    pub wall_micros: AtomicU64,
    /// The simulation time, without drift.
    pub simulation_micros: AtomicU64,
    /// The simulation time at which the send queue for each peer becomes empty.
    queued_until: Mutex<BTreeMap<NodeId, u64>>,
    /// The progress of each peer's connection for large messages. It is updated before each tick if
    /// bandwidth is limited.
    pub lanes: Mutex<BTreeMap<NodeId, BulkLane>>,
    /// The outgoing health reports that the simulator has not collected yet.
    pub reports: Mutex<Vec<(NodeId, PeerMessage)>>,
}

impl MachineState {
    /// Records when the send queue for `peer` becomes empty. A time of 0, which a link with
    /// unlimited bandwidth gives, is ignored.
    pub fn set_queued_until(&self, peer: NodeId, micros: u64) {
        if micros > 0 {
            self.queued_until.lock().unwrap().insert(peer, micros);
        }
    }
}

/// Replaces the transport. It buffers the driver's outgoing messages for the simulator.
pub struct SimPeers {
    pub(super) outbox: Outbox,
    pub(super) state: Arc<MachineState>,
}

impl Peers for SimPeers {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        let is_health_report = matches!(
            message,
            PeerMessage::Condition(_)
                | PeerMessage::Padding(_)
                | PeerMessage::LinkTest(_)
                | PeerMessage::Sites(_)
        );
        if is_health_report {
            let reports = to.iter().map(|peer| (*peer, message.clone()));
            self.state.reports.lock().unwrap().extend(reports);
        } else {
            self.outbox.lock().unwrap().push((to.to_vec(), message));
        }
    }

    fn protocol(&self, _: NodeId) -> Option<u16> {
        Some(PROTOCOL_VERSIONS.1)
    }

    fn has_expired_certificate(&self) -> bool {
        false
    }

    fn dialled_by(&self, _: NodeId) -> Option<Vec<(NodeId, String)>> {
        None
    }

    // Tells a node whether an address works, before it proposes that address for a member.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Some(if is_correct_address(&peer.name, &peer.address) {
            Reach::Reached
        } else {
            Reach::Unreached
        })
    }

    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        self.state.lanes.lock().unwrap().get(&peer).copied()
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        let now = self.state.simulation_micros.load(Ordering::Relaxed);
        let queues = self.state.queued_until.lock().unwrap();
        queues.iter().filter(|(_, until)| **until > now).map(|(peer, _)| *peer).collect()
    }
}

/// Work that a driver (the production event loop) has given to another thread.
pub enum Offloaded {
    /// Applies an expensive slot to the store.
    Slot(SlotTask),
    /// Runs an expensive read.
    Read(Box<dyn FnOnce() + Send>),
}

/// Gives a process its clocks, random numbers and background threads.
pub struct SimRuntime {
    pub(super) state: Arc<MachineState>,
    /// The monotonic clock at the start of the process.
    pub(super) started_micros: u64,
    pub(super) random: Random,
    pub(super) offloaded: Arc<Mutex<Vec<Offloaded>>>,
}

impl Runtime for SimRuntime {
    fn now(&self) -> Duration {
        let now = self.state.monotonic_micros.load(Ordering::Relaxed);
        Duration::from_micros(now - self.started_micros)
    }

    fn wall(&self) -> Duration {
        Duration::from_micros(self.state.wall_micros.load(Ordering::Relaxed))
    }

    fn random(&mut self) -> u64 {
        self.random.next()
    }

    fn offload_slot(&self, apply: SlotTask) {
        self.offloaded.lock().unwrap().push(Offloaded::Slot(apply));
    }

    fn offload_gently(&self, work: Box<dyn FnOnce() + Send>) {
        self.offloaded.lock().unwrap().push(Offloaded::Read(work));
    }
}

//! The fake `World` and the fake `Peers` of all tests that step a driver by hand.
//!
//! Clones share their state: the driver gets one, and the test keeps another.

use paxos_ssh::internal::node::Peers;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::state::world::World;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::lanes::BulkLane;
use paxos_ssh::transport::peers::PeerAddress;
use paxos_ssh::transport::peers::routes::Reach;
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Work that a driver gives to another thread.
pub(crate) type Task = Box<dyn FnOnce() + Send>;

/// A clock that the test advances, and a counter in place of random numbers.
#[derive(Clone, Default)]
pub(crate) struct FakeWorld {
    now: Arc<Mutex<Duration>>,
    last_random: Arc<Mutex<u64>>,
    /// Without this queue, a task runs at once.
    tasks: Option<Arc<Mutex<VecDeque<Task>>>>,
}

impl FakeWorld {
    /// A world that keeps tasks until the test takes them.
    pub(crate) fn holding_tasks() -> FakeWorld {
        FakeWorld { tasks: Some(Arc::default()), ..FakeWorld::default() }
    }

    pub(crate) fn advance(&self, time: Duration) {
        *self.now.lock().unwrap() += time;
    }

    /// Skips random numbers that are already in use, for example as identities in a stored log.
    pub(crate) fn skip_random(&self, count: u64) {
        *self.last_random.lock().unwrap() += count;
    }

    pub(crate) fn take_task(&self) -> Option<Task> {
        self.tasks.as_ref()?.lock().unwrap().pop_front()
    }

    pub(crate) fn task_count(&self) -> usize {
        self.tasks.as_ref().map_or(0, |tasks| tasks.lock().unwrap().len())
    }
}

impl World for FakeWorld {
    fn now(&self) -> Duration {
        *self.now.lock().unwrap()
    }

    fn random(&mut self) -> u64 {
        let mut last = self.last_random.lock().unwrap();
        *last += 1;
        *last
    }

    fn offload(&self, work: Task) {
        match &self.tasks {
            Some(tasks) => tasks.lock().unwrap().push_back(work),
            None => work(),
        }
    }
}

/// One call of [`Peers::send`].
pub(crate) struct Sent {
    /// Only set by [`FakePeers::for_sender`].
    pub(crate) from: Option<NodeId>,
    pub(crate) to: Vec<NodeId>,
    pub(crate) message: PeerMessage,
}

/// Records every message, reports included, in the order in which they are sent.
#[derive(Clone, Default)]
pub(crate) struct FakePeers {
    sender: Option<NodeId>,
    sent: Arc<Mutex<Vec<Sent>>>,
    /// The state of the bulk lane, which is the same for all peers.
    pub(crate) lane: Arc<Mutex<Option<BulkLane>>>,
}

impl FakePeers {
    /// A clone for one of several drivers that share the record.
    pub(crate) fn for_sender(&self, id: NodeId) -> FakePeers {
        FakePeers { sender: Some(id), ..self.clone() }
    }

    /// Removes and returns what was sent.
    pub(crate) fn take(&self) -> Vec<Sent> {
        std::mem::take(&mut self.sent.lock().unwrap())
    }

    /// Like [`FakePeers::take`], with one copy of a message for each receiver.
    pub(crate) fn take_each(&self) -> Vec<(NodeId, PeerMessage)> {
        let copies = |Sent { to, message, .. }| to.into_iter().map(move |to| (to, message.clone()));
        self.take().into_iter().flat_map(copies).collect()
    }
}

impl Peers for FakePeers {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        self.sent.lock().unwrap().push(Sent { from: self.sender, to: to.to_vec(), message });
    }

    fn protocol(&self, _: NodeId) -> Option<u16> {
        Some(paxos_ssh::wire::frame::PROTOCOL_VERSIONS.1)
    }

    fn has_expired_certificate(&self) -> bool {
        false
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    fn bulk_lane(&self, _: NodeId) -> Option<BulkLane> {
        *self.lane.lock().unwrap()
    }

    fn reach(&self, _: &PeerAddress) -> Option<Reach> {
        None
    }

    fn dialled_by(&self, _: NodeId) -> Option<Vec<(NodeId, String)>> {
        None
    }
}

//! A fake clock and a fake network, for tests that feed events to a node's `Driver` by hand.
//!
//! Clones of a fake share their state: the driver gets one clone, and the test keeps another.

use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::store::operation::Command;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::network::peers::PeerAddress;
use paxos_ssh_server::network::peers::routes::Reach;
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::peers::Peers;
use paxos_ssh_server::node::state::world::World;
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Background work that a driver would run on another thread.
pub(crate) type Task = Box<dyn FnOnce() + Send>;

/// Replaces the clock with one that the test advances, and random numbers with a counter.
#[derive(Clone, Default)]
pub(crate) struct FakeWorld {
    now: Arc<Mutex<Duration>>,
    last_random: Arc<Mutex<u64>>,
    /// The queued background tasks. If this is `None`, each task runs immediately.
    tasks: Option<Arc<Mutex<VecDeque<Task>>>>,
}

impl FakeWorld {
    /// Creates a world that queues background tasks until the test takes them.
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

/// The arguments of one call to [`Peers::send`].
pub(crate) struct Sent {
    /// Only set by [`FakePeers::for_sender`].
    pub(crate) from: Option<NodeId>,
    pub(crate) to: Vec<NodeId>,
    pub(crate) message: PeerMessage,
}

/// Records every message that a driver sends, in order, without delivering it.
#[derive(Clone, Default)]
pub(crate) struct FakePeers {
    sender: Option<NodeId>,
    sent: Arc<Mutex<Vec<Sent>>>,
    /// The state of the bulk lane (the connection for large messages), reported for every peer.
    pub(crate) lane: Arc<Mutex<Option<BulkLane>>>,
}

impl FakePeers {
    /// Returns a clone that labels its messages with this sender, for tests with several drivers.
    pub(crate) fn for_sender(&self, id: NodeId) -> FakePeers {
        FakePeers { sender: Some(id), ..self.clone() }
    }

    /// Removes and returns the messages sent so far.
    pub(crate) fn take(&self) -> Vec<Sent> {
        std::mem::take(&mut self.sent.lock().unwrap())
    }

    /// Like [`FakePeers::take`], with one copy of a message for each receiver.
    pub(crate) fn take_each(&self) -> Vec<(NodeId, PeerMessage)> {
        let copies = |Sent { to, message, .. }| to.into_iter().map(move |to| (to, message.clone()));
        self.take().into_iter().flat_map(copies).collect()
    }

    /// Removes the messages that compare histories, and returns them as if the receivers had sent
    /// them back. The node then compares with itself, and finds no difference.
    pub(crate) fn take_comparisons(&self) -> Vec<Event> {
        let mut reflected = Vec::new();
        self.sent.lock().unwrap().retain(|sent| {
            let PeerMessage::History(message) = sent.message else { return true };
            reflected.extend(sent.to.iter().map(|peer| Event::History(*peer, message)));
            false
        });
        reflected
    }

    /// Like [`FakePeers::take`], but returns only the client commands forwarded to the leader.
    pub(crate) fn take_forwarded(&self) -> Vec<Command> {
        let commands = self.take().into_iter().filter_map(|sent| match sent.message {
            PeerMessage::Paxos(Message::Statement(Statement::Forward { commands, .. })) => {
                Some(commands)
            }
            _ => None,
        });
        // Skip maintenance entries and write probes, which are not commands of clients.
        commands.flatten().filter_map(|bytes| decode_command(&bytes).ok()).collect()
    }
}

impl Peers for FakePeers {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        self.sent.lock().unwrap().push(Sent { from: self.sender, to: to.to_vec(), message });
    }

    fn protocol(&self, _: NodeId) -> Option<u16> {
        Some(paxos_ssh_interface::wire::frame::PROTOCOL_VERSIONS.1)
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

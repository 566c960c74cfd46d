//! A model of the real transport, which replaces `network` if `Params::uses_tcp` is set. Each node
//! has three TCP connections to each peer, called *lanes*: for small consensus messages, for bulk
//! data, and for snapshots. A connection never reorders or duplicates messages, and loses them only
//! when it breaks or its queue is full.
//!
//! From the bottom up, `paths` is the IP network, `socket` is TCP, `lane` has the send queues and
//! acknowledgements, and `connection` has keepalives and redials. Processes may pause and exit, but
//! the model does not support restarts or clones.

mod connection;
mod lane;
pub mod paths;
mod socket;

use super::network::Link;
use super::{Action, World};
use connection::{Change, Connection, Process, Stream};
use paths::{Paths, SEGMENT_BYTES};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::network::Lane;
use paxos_ssh_server::node::runtime::departures::lane;
use paxos_ssh_server::node::state::events::Event;
use socket::Burst;
use std::collections::BTreeMap;
use std::ops::Range;

/// A backlog counts as `Backlog::Moving` for this long after data last reached the peer.
const MOVING_MICROS: u64 = 2_000_000;

/// Identifies one direction of one stream of a connection.
#[derive(Clone, Copy)]
pub struct Flow {
    /// An index into `Tcp::connections`.
    connection: usize,
    /// The value of `Connection::epoch` when the stream was opened.
    epoch: u64,
    /// Whether the data flows back to the node that dialled.
    is_response: bool,
}

/// A scheduled event of the model.
pub enum Step {
    Send(Flow),
    Arrive(Flow, Burst),
}

/// Whether a node has unsent data for a peer, from the best state to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backlog {
    Empty,
    Moving,
    Stuck,
}

/// All connections between the nodes.
pub struct Tcp {
    pub paths: Paths,
    /// Sorted by link, with the lanes of a link in the order of `Lane::ALL`.
    connections: Vec<Connection>,
    /// What the first node of each link has observed of the second.
    counters: BTreeMap<Link, BulkLane>,
    /// The bytes that the kernel has received for each paused process. The SSH windows and the
    /// keepalive timeout limit them.
    unread: BTreeMap<NodeId, Vec<Step>>,
}

/// Returns all links between the nodes `1..=nodes`, in ascending order.
pub fn links(nodes: u64) -> impl Iterator<Item = Link> {
    let all = (1..=nodes).flat_map(move |from| (1..=nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to).map(|(from, to)| (NodeId(from), NodeId(to)))
}

impl Tcp {
    pub(super) fn new(seed: u64, nodes: u64) -> Tcp {
        let lanes = |link| Lane::ALL.map(|lane| Connection::new(link, lane));
        let connections = links(nodes).flat_map(lanes).collect();
        let (counters, unread) = (BTreeMap::new(), BTreeMap::new());
        Tcp { paths: Paths::new(seed ^ 0x7C9), connections, counters, unread }
    }

    /// Returns the indexes of a link's connections.
    fn lanes(&self, link: Link) -> Range<usize> {
        let first = self.connections.partition_point(|connection| connection.link < link);
        first..first + Lane::ALL.len()
    }

    /// Returns the worst state of a link's connections, ignoring the snapshot lane.
    pub fn backlog(&self, link: Link, now: u64) -> Backlog {
        let backlog = |connection: &Connection| {
            let Stream { sender, requests, .. } = &connection.stream;
            let is_empty = sender.outbox_bytes + requests.queued_bytes <= SEGMENT_BYTES;
            match (connection.is_open(), is_empty) {
                (true, true) => Backlog::Empty,
                (true, false) if now < requests.last_arrival + MOVING_MICROS => Backlog::Moving,
                _ => Backlog::Stuck,
            }
        };
        let lanes = self.connections[self.lanes(link)].iter();
        lanes
            .filter(|connection| connection.lane != Lane::Snapshots)
            .map(backlog)
            .fold(Backlog::Empty, Ord::max)
    }
}

impl World {
    /// Sends a message whose encoded size is `bytes`.
    pub fn send_over_tcp(&mut self, link: Link, message: &PeerMessage, bytes: usize) {
        if link.0 == link.1 {
            return;
        }
        let index = self.tcp.lanes(link).start + lane(message, bytes) as usize;
        let connection = &mut self.tcp.connections[index];
        // A closed connection drops the message. The snapshot lane queues it, and then dials.
        if connection.is_open() || connection.lane == Lane::Snapshots {
            connection.stream.sender.push(message, bytes);
            self.write_connection(index);
            self.publish_connection_state(link);
        }
    }

    /// Runs the transport's timers of a running process. Called before each of its ticks.
    pub fn tick_connections(&mut self, node: NodeId) {
        for peer in (1..=self.nodes.len() as u64).map(NodeId).filter(|peer| *peer != node) {
            let process = match &self.nodes[&peer] {
                peer if peer.driver.is_none() => Process::Exited,
                peer if peer.paused => Process::Paused,
                _ => Process::Running,
            };
            for index in self.tcp.lanes((node, peer)) {
                let Tcp { connections, paths, .. } = &mut self.tcp;
                if let Some(change) = connections[index].tick(process, paths, self.now_micros) {
                    self.connection_changed(index, &change);
                }
                self.write_connection(index);
            }
            self.publish_connection_state((node, peer));
        }
    }

    fn connection_changed(&mut self, index: usize, change: &Change) {
        let Connection { link: (node, peer), lane, .. } = self.tcp.connections[index];
        let (verb, event) = match *change {
            Change::Opened => {
                let reverse = self.tcp.lanes((peer, node));
                self.tcp.connections[reverse].iter_mut().for_each(Connection::end_backoff);
                if lane == Lane::Bulk {
                    // A message that the peer had partly received was lost with the old stream.
                    self.tcp.counters.entry((peer, node)).or_default().is_in_message = false;
                }
                ("opens", Event::LinkUp(peer))
            }
            Change::Broke { refused } => {
                let error = if refused { "connection refused" } else { "keepalive timeout" };
                ("breaks", Event::LinkDown { peer, refused, error: error.to_owned() })
            }
        };
        self.trace(&format!("the {lane:?} connection from {node} to {peer} {verb}"));
        // Only the consensus lane decides whether a node considers its peer connected.
        if lane == Lane::Consensus {
            self.deliver_event(node, event);
        }
    }

    /// Publishes the state of a link's connections to the driver of the node that dials them.
    fn publish_connection_state(&mut self, link: Link) {
        let mut counters = self.tcp.counters.get(&link).copied().unwrap_or_default();
        let mut is_backlogged = false;
        for connection in &self.tcp.connections[self.tcp.lanes(link)] {
            connection.stream.sender.report(
                connection.lane,
                connection.is_open(),
                &mut counters,
                self.now_micros,
            );
            counters.breaks = counters.breaks.max(connection.breaks(self.now_micros));
            is_backlogged |= connection.stream.sender.outbox_bytes > 0;
        }
        let state = &self.nodes[&link.0].state;
        state.lanes.lock().unwrap().insert(link.1, counters);
        // The node treats the queue as busy until this time. The real time is not known, so use the
        // far future for a busy queue, and the distant past for an empty one.
        state.set_queued_until(link.1, if is_backlogged { u64::MAX } else { 1 });
    }

    /// Moves messages from a connection's outbox to its socket.
    fn write_connection(&mut self, index: usize) {
        let connection = &mut self.tcp.connections[index];
        if connection.is_open() {
            let Connection { stream, lane, epoch, .. } = connection;
            stream.sender.write(*lane, &mut stream.requests, self.now_micros);
            let flow = Flow { connection: index, epoch: *epoch, is_response: false };
            self.send_bursts(flow, false);
        }
    }

    /// Sends the bytes that are due, and schedules the rest. `is_timer` marks the scheduled call.
    fn send_bursts(&mut self, flow: Flow, is_timer: bool) {
        let now = self.now_micros;
        loop {
            let Connection { link, stream, .. } = &mut self.tcp.connections[flow.connection];
            let (link, socket) = if flow.is_response {
                ((link.1, link.0), &mut stream.responses)
            } else {
                (*link, &mut stream.requests)
            };
            socket.is_scheduled &= !is_timer;
            let Some((arrival, burst)) = socket.send(link, &mut self.tcp.paths, now) else {
                if socket.queued_bytes > 0 && !std::mem::replace(&mut socket.is_scheduled, true) {
                    let micros = socket.next_send - now;
                    self.schedule(micros, Action::Tcp(Step::Send(flow)));
                }
                return;
            };
            self.schedule(arrival - now, Action::Tcp(Step::Arrive(flow, burst)));
        }
    }

    pub fn tcp_step(&mut self, step: Step) {
        let (Step::Send(flow) | Step::Arrive(flow, _)) = step;
        let Connection { link, epoch, .. } = self.tcp.connections[flow.connection];
        let (from, to) = if flow.is_response { (link.1, link.0) } else { link };
        match step {
            // The stream has been closed since, or the receiver has exited.
            _ if flow.epoch != epoch || !self.is_up(to) => {}
            Step::Send(_) => self.send_bursts(flow, true),
            Step::Arrive(_, burst) if self.is_awake(to) => self.read_burst(flow, (from, to), burst),
            Step::Arrive(..) => self.tcp.unread.entry(to).or_default().push(step),
        }
    }

    /// Lets a resumed process read the bytes that arrived while it was paused.
    pub fn read_sockets(&mut self, node: NodeId) {
        for step in self.tcp.unread.remove(&node).unwrap_or_default() {
            self.tcp_step(step);
        }
    }

    /// Passes arrived bytes to the receiving end, and delivers the messages that they complete.
    fn read_burst(&mut self, flow: Flow, (from, to): Link, burst: Burst) {
        let connection = &mut self.tcp.connections[flow.connection];
        let counters = self.tcp.counters.entry((to, from)).or_default();
        counters.socket_bytes += burst.bytes;
        let Connection { stream, lane, .. } = connection;
        if flow.is_response {
            for packet in &burst.packets {
                stream.sender.read(packet, *lane, counters, self.now_micros);
            }
            connection.reset_keepalive(self.now_micros);
            return self.write_connection(flow.connection);
        }
        let read = |packet| stream.receiver.read(packet, *lane, &mut stream.responses, counters);
        let messages: Vec<PeerMessage> = burst.packets.into_iter().filter_map(read).collect();
        self.send_bursts(Flow { is_response: true, ..flow }, false);
        for event in messages.into_iter().filter_map(|message| Event::from_peer(from, message)) {
            self.deliver_event(to, event);
        }
    }
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::lane::Packet;
    use super::paths::{Path, Paths};
    use super::socket::Socket;
    use paxos_ssh_core::paxos::ballot::NodeId;

    pub fn a_lost_packet_blocks_later_packets_until_the_path_recovers() {
        let link = (NodeId(1), NodeId(2));
        let (mut paths, mut socket) = (Paths::new(0), Socket::default());
        let slow = Path { bytes_per_second: 100_000, ..Path::local(link) };
        // For the first second, the path loses large packets.
        paths.set(link, Path { packet_bytes_max: 1_000, ..slow });
        let (mut sizes, mut arrivals) = ([10, 100_000, 20].into_iter(), Vec::new());
        for now in (0..5_000_000).step_by(500) {
            if let Some(bytes) = sizes.next() {
                socket.write(Packet::Data(bytes, None));
            }
            if now == 1_000_000 {
                paths.set(link, slow);
            }
            let Some((arrival, burst)) = socket.send(link, &mut paths, now) else { continue };
            for packet in burst.packets {
                let Packet::Data(bytes, _) = packet else { unreachable!("only data was written") };
                // Record the arrival in tenths of a second.
                arrivals.push((bytes, arrival / 100_000));
            }
        }
        // The retransmission after 1.4 s succeeds, and the large packet then takes a second.
        assert_eq!(arrivals, [(10, 0), (100_000, 24), (20, 24)]);
    }
}

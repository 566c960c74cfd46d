//! Carries the messages that processes send to their peers. Each message is encoded and decoded
//! with the production codec, and then passed to the simulated network or to the TCP model.

use crate::checks::{Machine, violated};
use crate::world::network::{Delivery, Link, LinkConditions, Outgoing};
use crate::world::{Action, CLONE_OFFSET, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::formats::peer::envelope::{PeerMessage, decode_peer, encode_peer};
use paxos_ssh_server::formats::peer::store_call::StoreCall;
use paxos_ssh_server::network::Lane;
use paxos_ssh_server::node::runtime::departures::lane;
use paxos_ssh_server::node::state::events::Event;

/// The size limit for messages on the consensus lane, the connection for heartbeats and votes. A
/// larger message would delay them.
const CONSENSUS_MESSAGE_BYTES_MAX: usize = 64 << 10;

impl World {
    /// Checks a process's outgoing messages, and passes a copy for each recipient to the network.
    pub fn send_messages(&mut self, machine: Machine, messages: Vec<(Vec<NodeId>, PeerMessage)>) {
        let id = self.nodes[&machine].id;
        for (recipients, message) in messages {
            let encoded = encode_peer(&message);
            check_round_trip(&message, &decode_peer(&encoded).expect("the message decodes"));
            if let PeerMessage::Paxos(message) = &message {
                self.checks.on_message_sent(machine, message);
            }
            let (bytes, lane) = (encoded.len(), lane(&message, encoded.len()));
            if lane == Lane::Consensus && bytes > CONSENSUS_MESSAGE_BYTES_MAX {
                violated(
                    "conduct",
                    &format!("{machine} sends {bytes} bytes on the consensus lane"),
                );
            }
            for peer in recipients {
                if self.params.uses_tcp {
                    self.send_over_tcp((id, peer), &message, bytes);
                    continue;
                }
                let outgoing = Outgoing { message: Some(&message), bytes, lane };
                for micros in self.transmit((id, peer), &outgoing) {
                    self.schedule_delivery((id, peer), message.clone(), micros);
                }
                self.maybe_break_transfer((id, peer), &message);
                // Tell the process how long its send queue for this peer stays busy.
                let until = self.network.queued_until((id, peer), self.params.bytes_per_second);
                self.nodes[&machine].state.set_queued_until(peer, until);
            }
        }
    }

    /// Sends the health reports that a process has produced for its peers. They use the same
    /// simulated links as other messages.
    pub fn send_reports(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let (id, reports) = (node.id, std::mem::take(&mut *node.state.reports.lock().unwrap()));
        for (peer, report) in reports {
            let encoded = encode_peer(&report);
            assert_eq!(decode_peer(&encoded).as_ref(), Ok(&report), "encoding changed the report");
            let (link, bytes) = ((id, peer), encoded.len());
            if self.params.uses_tcp {
                self.send_over_tcp(link, &report, bytes);
                continue;
            }
            let outgoing = Outgoing { message: None, bytes, lane: lane(&report, bytes) };
            // Padding only tests a link. It uses bandwidth, but is not passed to the receiver.
            if matches!(report, PeerMessage::Padding(_)) {
                self.transmit(link, &outgoing);
                continue;
            }
            for micros in self.transmit(link, &outgoing) {
                self.schedule(micros, Action::DeliverReport { link, report: report.clone() });
            }
        }
    }

    /// Sends a message, and returns the delay of each delivered copy in microseconds.
    fn transmit(&mut self, link: Link, outgoing: &Outgoing<'_>) -> Vec<u64> {
        if self.disconnected_links.contains(&link) {
            self.network.lost += 1;
            return Vec::new();
        }
        let until_healed = |per_mille| if self.faults_enabled { per_mille } else { 0 };
        let conditions = LinkConditions {
            loss_per_mille: until_healed(self.params.loss_per_mille),
            duplicate_per_mille: until_healed(self.params.duplicate_per_mille),
            delay_max_micros: self.params.delay_max_micros,
            reorders: self.params.reorders,
            bytes_per_second: self.params.bytes_per_second,
        };
        match self.network.send(link, outgoing, self.now_micros, &conditions, &mut self.random) {
            Delivery::Arrives(delays) => delays,
            Delivery::Lost | Delivery::Buffered => Vec::new(),
        }
    }

    pub fn schedule_delivery(&mut self, (from, to): Link, message: PeerMessage, micros: u64) {
        self.schedule(micros, Action::Deliver { to, from, message });
    }

    /// Passes a message that has arrived to its receiver.
    pub fn deliver_message(&mut self, to: NodeId, from: NodeId, message: PeerMessage) {
        if self.disconnected_links.contains(&(from, to)) {
            // The message belongs to a connection of a process that has since crashed.
            self.network.lost += 1;
            return;
        }
        let machine = self.machine_of(to);
        self.network.delivered += 1;
        if self.trace.wants_steps() {
            self.trace(&format!("{from} -> {machine} {message:?}"));
        }
        let event = Event::from_peer(from, message).expect("padding is not delivered");
        self.deliver_event(machine, event);
    }

    /// Like `deliver_message`, but health reports are neither counted nor traced.
    pub fn deliver_report(&mut self, (from, to): Link, report: PeerMessage) {
        if !self.disconnected_links.contains(&(from, to)) {
            let machine = self.machine_of(to);
            let event = Event::from_peer(from, report).expect("padding is not delivered");
            self.deliver_event(machine, event);
        }
    }

    /// Returns the machine that receives a message for `id`. For a cloned node, the choice is
    /// random. A *cloned* node runs on two machines with the same id.
    fn machine_of(&mut self, id: NodeId) -> Machine {
        let is_cloned = self.params.cloned_node == Some(id.0);
        if is_cloned && self.random.per_mille(500) { NodeId(id.0 + CLONE_OFFSET) } else { id }
    }

    /// Tells a process how its large messages to and from each peer are progressing, as the real
    /// transport does.
    pub fn publish_lane_progress(&mut self, machine: Machine) {
        if self.params.uses_tcp {
            return self.tick_connections(machine);
        }
        // Without a bandwidth limit, no message is ever partly sent.
        if self.params.bytes_per_second.is_none() {
            return;
        }
        let node = &self.nodes[&machine];
        let mut lanes = node.state.lanes.lock().unwrap();
        for peer in self.nodes.keys().copied().filter(|peer| *peer != node.id) {
            let is_awake = self.is_awake(peer);
            lanes.insert(peer, self.network.bulk_lane((node.id, peer), is_awake, self.now_micros));
        }
    }
}

/// Checks that a message survives encoding and decoding, except for a query's `context`. That field
/// is never encoded, because the node that serves the query fills it in. It can be set in a sent
/// message if a node dropped its store while the query was waiting, and then forwarded the query.
fn check_round_trip(sent: &PeerMessage, decoded: &PeerMessage) {
    let mut expected = sent.clone();
    if let PeerMessage::Call(StoreCall::Ask { question, .. }) = &mut expected {
        question.context = Default::default();
    }
    assert_eq!(*decoded, expected, "encoding and decoding changed a message");
}

//! Delivers the health reports that nodes send to their peers. The reports use the same simulated
//! links as other messages.

use super::network::{Link, Outgoing};
use super::{Action, World};
use crate::checks::Machine;
use paxos_ssh::internal::node::{Event, lane};
use paxos_ssh::internal::wire::{PeerMessage, decode_peer, encode_peer};

impl World {
    pub(super) fn send_reports(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let (id, reports) = (node.id, std::mem::take(&mut *node.state.reports.lock().unwrap()));
        for (peer, report) in reports {
            let encoded = encode_peer(&report, self.protocol());
            assert_eq!(decode_peer(&encoded).as_ref(), Ok(&report), "it changed on its way");
            let (link, bytes) = ((id, peer), encoded.len());
            if self.params.uses_tcp {
                self.send_over_tcp(link, &report, bytes);
                continue;
            }
            let outgoing = Outgoing { message: None, bytes, lane: lane(&report, bytes) };
            if matches!(report, PeerMessage::Padding(_)) {
                self.transmit(link, &outgoing);
                continue;
            }
            for micros in self.transmit(link, &outgoing) {
                self.schedule(micros, Action::DeliverReport { link, report: report.clone() });
            }
        }
    }

    pub(super) fn deliver_report(&mut self, (from, to): Link, report: PeerMessage) {
        if !self.disconnected_links.contains(&(from, to)) {
            let machine = self.machine_of(to);
            self.deliver_event(machine, Event::from_peer(from, report).expect("it is no padding"));
        }
    }
}

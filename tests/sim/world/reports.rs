//! Carries the reports of nodes about their own faults, over the same links as other messages.

use super::network::{Link, Parcel};
use super::{Action, World};
use crate::checks::Machine;
use paxos_ssh::node::state::event::Event;
use paxos_ssh::transport::Lane;
use paxos_ssh::wire::peer::condition::{Report, decode_report, encode_report};

impl World {
    pub(super) fn send_reports(&mut self, machine: Machine) {
        let node = &self.nodes[&machine];
        let (id, reports) = (node.id, std::mem::take(&mut *node.clocks.reports.lock().unwrap()));
        for (peer, report) in reports {
            let encoded = encode_report(&report);
            assert_eq!(decode_report(&encoded).as_ref(), Ok(&report), "it changed on its way");
            let (link, mut parcel) =
                ((id, peer), Parcel { message: None, bytes: encoded.len(), lane: Lane::Bulk });
            if matches!(report, Report::Padding(_)) {
                self.transmit(link, &parcel);
                continue;
            }
            parcel.lane = Lane::Consensus;
            for micros in self.transmit(link, &parcel) {
                self.after(micros, Action::Report { link, report: report.clone() });
            }
        }
    }

    pub(super) fn deliver_report(&mut self, (from, to): Link, report: Report) {
        if !self.undialled.contains(&(from, to)) {
            let machine = self.machine_of(to);
            self.event(machine, Event::report(from, report).expect("it is no padding"));
        }
    }
}

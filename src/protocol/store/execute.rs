//! Executes one command of a log entry, at most once.

use super::engine::Engine;
use super::operation::{Command, Operation};
use super::outcome::Outcome;
use super::versions::{BUNDLES_VERSION, TIMED_IDS_VERSION};
use super::writer::Writer;
use crate::paxos::ballot::Slot;

impl<E: Engine> Writer<'_, E> {
    pub(super) fn run(&mut self, slot: Slot, command: &Command) -> Outcome {
        if let Operation::OpenSession { nonce } = command.operation {
            return self.open_session(slot, &command.principal, nonce);
        }
        let closes = matches!(command.operation, Operation::CloseSession);
        let sequences = if closes { self.sequences(command.session) } else { Vec::new() };
        self.once(slot, command, |writer| match &command.operation {
            Operation::OpenSession { .. } => unreachable!("OpenSession is handled above"),
            Operation::CloseSession => {
                writer.close_session(command.session, &sequences);
                Outcome::SessionClosed
            }
            Operation::Request(request) => writer.write(request),
            Operation::RefuseId => Outcome::RequestIdsFull,
            Operation::RaiseVersion { to } => writer.raise_version(*to),
            Operation::PublishBundle { epoch, signed } => {
                writer.publish_bundle(slot, *epoch, signed)
            }
        })
    }

    fn raise_version(&mut self, to: u16) -> Outcome {
        if self.meta.cluster_version.checked_add(1) == Some(to) {
            self.meta.cluster_version = to;
            if to == TIMED_IDS_VERSION {
                self.start_timing_ids();
            }
            if to == BUNDLES_VERSION {
                self.store_early_bundles();
            }
        }
        Outcome::ClusterVersion(self.meta.cluster_version)
    }
}

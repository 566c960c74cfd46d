//! Builds the log of a cluster that an earlier release left at a low cluster version.

use bytes::Bytes;
use paxos_ssh_core::codec::command::encode_command;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::{Command, Operation};
use std::sync::Arc;

/// Returns the records that follow the genesis in a log that has chosen these operations. The first
/// slot opens their session. The cluster stays at version 1, unless an operation raises it.
pub fn chosen_records(operations: Vec<Operation>) -> Vec<Record<Bytes>> {
    let mut records = Vec::new();
    let open_session = Operation::OpenSession { nonce: u128::MAX };
    for (sequence, operation) in (0..).zip([open_session].into_iter().chain(operations)) {
        let command = Command {
            session: if sequence == 0 { SessionId::NONE } else { SessionId(1) },
            sequence,
            acknowledged_below: sequence,
            principal: "earlier".to_owned(),
            requester: None,
            request_id: None,
            operation,
        };
        let payload = Payload::Command(encode_command(&command, None));
        let entry = Arc::new(Entry { payload, ..Entry::noop() });
        records.push(Record::Learned { slot: Slot(sequence + 1), entry });
    }
    records.push(Record::Chosen(Slot(records.len() as u64)));
    records
}

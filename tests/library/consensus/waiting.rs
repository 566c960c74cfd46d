//! Tests an acceptor that waits for its peers' reports after a boot. The test plays the peers.

use super::{genesis_record, start_replica};
use paxos_ssh_core::paxos::ballot::{
    Ballot, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::message::{Entry, StateReport, Statement, Vote};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use std::sync::Arc;

const ME: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// The node is far behind its peers. Had it adopted their votes for later slots, its limit on open
/// votes would be exceeded, and it could not vote for the slots that it needs first.
#[test]
fn a_wait_that_runs_out_adopts_only_one_window_of_votes() {
    let incarnation = Incarnation(1);
    let log = [genesis_record::<u64>(ME, 3, 0)];
    let (mut replica, mut effects) = start_replica(ME, incarnation, 1, &log);
    replica.begin_wait(RollbackRisk::Boot, &mut effects);

    let ballot = Ballot { number: ProposalNumber::from_raw(102), incarnation: Incarnation(9) };
    let vote = |slot| Vote { slot: Slot(slot), ballot, entry: Arc::new(Entry::noop()) };
    let report = StateReport {
        incarnation,
        seal: None,
        first: Slot(1),
        generation: Some(VoterGeneration(PEER.0)),
        promised: ballot,
        chosen: Slot(40),
        votes: (41..=296).map(vote).collect(),
        last: Slot(296),
    };
    replica.step(PEER, Statement::StateReport(Box::new(report)).into(), &mut effects);
    assert_eq!(replica.waits_for(), Some(RollbackRisk::Boot));

    replica.abandon_wait(&mut effects);
    assert_eq!(replica.waits_for(), None);
    let mut adopted = Vec::new();
    for record in effects.take_records() {
        if let Record::Accepted(vote) = record {
            adopted.push(vote.slot.0);
        }
    }
    assert_eq!(adopted, Vec::from_iter(41..=64));
}

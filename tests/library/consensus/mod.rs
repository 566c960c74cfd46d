//! Tests of the consensus protocol: elections, votes, catching up and membership changes.
//!
//! Most of these tests run only the consensus core, `Replica`. It is a state machine without I/O:
//! each call adds messages and log records to an `Effects` value, which the test inspects.

mod catching_up;
mod deposed_leader;
mod election_metrics;
mod fencing;
mod manual_network;
mod many_clients;
mod members;
mod protocol;
mod retried_requests;
mod separate_roles;
mod stray_vote;
mod waiting;

use crate::driver_fixture::all_roles;
use paxos_ssh_core::paxos::ballot::{ClusterId, Incarnation, NodeId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::effects::Effects;
use paxos_ssh_core::paxos::message::Value;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::timing::Timing;

/// The timeouts of all replicas in these tests, in ticks.
const TIMING: Timing = Timing { heartbeat: 5, election: 25, request: 12 };

/// Builds the first record of a node's log, which holds the initial membership. Nodes 1 to `voters`
/// have all roles, and the next `clients` nodes have none.
fn genesis_record<V>(id: NodeId, voters: u16, clients: u16) -> Record<V> {
    let member = |id: NodeId| {
        let roles = if id.0 <= u64::from(voters) { all_roles(id) } else { Roles::default() };
        (id, Member { name: format!("node{}", id.0), address: String::new(), roles })
    };
    let members = (1..=u64::from(voters + clients)).map(NodeId).map(member).collect();
    let quorums = QuorumSystem::majority(voters).unwrap();
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
    let genesis = Genesis { cluster: ClusterId(1), window: 64, configuration };
    Record::Genesis { genesis, generation: Some(VoterGeneration(id.0)) }
}

/// Starts a replica from the records of its log. The incarnation distinguishes the runs of a node's
/// process, and the seed determines its random timeouts.
fn start_replica<V: Value>(
    id: NodeId,
    incarnation: Incarnation,
    seed: u64,
    log: &[Record<V>],
) -> (Replica<V>, Effects<V>) {
    let mut recovered = Recovered::default();
    for record in log {
        recovered.replay(record.clone()).expect("the log should be consistent");
    }
    let effects = Effects::new(recovered.end);
    let start = Start { id, incarnation, seed, timing: TIMING, recovered };
    (Replica::new(start).expect("the log should have a genesis record"), effects)
}

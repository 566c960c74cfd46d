//! A test harness that feeds messages to a single Paxos replica. The messages that the replica
//! sends are discarded, and its log records become durable immediately.

use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::effects::Effects;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::BTreeMap;

const TIMING: Timing = Timing { heartbeat: 5, election: 25, request: 12 };

/// Returns the voter generation of an acceptor, which identifies the acceptor's log.
pub(crate) fn generation(id: u64) -> VoterGeneration {
    VoterGeneration(1000 + id)
}

/// Builds a configuration with the given proposers and acceptors. Proposer ids equal node ids.
pub(crate) fn configuration(
    proposers: &[u64],
    acceptors: &[u64],
    quorums: QuorumSystem,
) -> Configuration {
    let member = |id: &u64| {
        let proposer = proposers.contains(id).then(|| ProposerId::new(*id).unwrap());
        let acceptor = acceptors.contains(id).then(|| generation(*id));
        let roles = Roles { proposer, acceptor, learner: true };
        (NodeId(*id), Member { name: format!("n{id}"), address: String::new(), roles })
    };
    let members: BTreeMap<_, _> = proposers.iter().chain(acceptors).map(member).collect();
    Configuration::new(ConfigurationNumber(1), members, quorums).unwrap()
}

/// One run of a node, from its start until it restarts.
pub(crate) struct ReplicaHarness {
    replica: Replica<u64>,
    effects: Effects<u64>,
    /// The ballots for which this replica has sent `Prepare`.
    pub(crate) prepared_ballots: Vec<Ballot>,
}

impl ReplicaHarness {
    /// Starts a replica with an empty log. `incarnation` distinguishes the runs of one node.
    pub(crate) fn start(
        id: u64,
        incarnation: u64,
        configuration: &Configuration,
    ) -> ReplicaHarness {
        let configuration = configuration.clone();
        let genesis = Genesis { cluster: ClusterId(1), window: 64, configuration };
        let mut recovered = Recovered::default();
        let generation = Some(generation(id));
        recovered.replay(Record::Genesis { genesis, generation }).unwrap();
        let (id, incarnation) = (NodeId(id), Incarnation(incarnation));
        let effects = Effects::new(recovered.end);
        let start = Start { id, incarnation, seed: 1, timing: TIMING, recovered };
        ReplicaHarness {
            replica: Replica::new(start).unwrap(),
            effects,
            prepared_ballots: Vec::new(),
        }
    }

    /// Consumes the replica's output until it produces no more log records.
    fn process_effects(&mut self) {
        loop {
            for outgoing in self.effects.take_statements() {
                if let Statement::Prepare { ballot, .. } = outgoing.statement
                    && !self.prepared_ballots.contains(&ballot)
                {
                    self.prepared_ballots.push(ballot);
                }
            }
            self.effects.take_pledges();
            if self.effects.take_records().is_empty() {
                return;
            }
            let end = self.effects.end();
            self.replica.persisted(end, &mut self.effects);
        }
    }

    /// Starts an election.
    pub(crate) fn campaign(&mut self) {
        self.replica.campaign(&mut self.effects);
        self.process_effects();
    }

    pub(crate) fn receive(&mut self, from: u64, message: impl Into<Message<u64>>) {
        self.replica.step(NodeId(from), message.into(), &mut self.effects);
        self.process_effects();
        self.replica.flush(&mut self.effects);
        self.process_effects();
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.replica.status().leading.is_some()
    }

    /// Returns the slot up to which the replica knows that all values are chosen.
    pub(crate) fn chosen(&self) -> Slot {
        self.replica.status().chosen
    }

    /// Returns the highest ballot that the replica knows.
    pub(crate) fn ballot(&self) -> Ballot {
        self.replica.status().ballot
    }
}

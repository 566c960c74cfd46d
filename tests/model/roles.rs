//! The nodes of the model, their roles, and the membership changes that can be checked.

use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::quorum::QuorumSystem;

/// The number of acceptors.
pub const ACCEPTORS: u64 = 3;

/// The number of proposers. Each proposes a different value.
pub const PROPOSERS: u64 = 2;

/// How roles are spread over nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Nodes 1 to 3 vote; nodes 4 and 5 propose and learn.
    Separate,
    /// Nodes 1 to 3 vote and learn; nodes 1 and 2 propose as well.
    Combined,
    /// Like `Combined`, plus node 4, which initially has no role.
    WithSpare,
}

/// How the members change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Node 4 replaces node 3 as an acceptor. Node 3 remains a learner.
    Acceptor,
    /// The quorum sizes become 1 for phase 1 and 3 for phase 2.
    Quorums,
    /// The configuration lists this node with a new voter generation, as if its log had been
    /// replaced. The node keeps running with its old log.
    Generation(u64),
}

impl Change {
    /// Returns the configuration after the change.
    pub fn apply_to(self, genesis: &Genesis) -> Configuration {
        let mut members = genesis.configuration.members().clone();
        let mut quorums = genesis.configuration.quorums();
        match self {
            Change::Acceptor => {
                for (id, acceptor) in [(3, None), (4, Some(generation(NodeId(4))))] {
                    members.get_mut(&NodeId(id)).unwrap().roles.acceptor = acceptor;
                }
            }
            Change::Generation(id) => {
                let roles = &mut members.get_mut(&NodeId(id)).unwrap().roles;
                roles.acceptor = Some(VoterGeneration(u64::MAX));
            }
            Change::Quorums => {
                let sizes = QuorumSystem::flexible(ACCEPTORS as u16, 1, ACCEPTORS as u16);
                quorums = sizes.expect("the quorums intersect");
            }
        }
        let next = Configuration::new(ConfigurationNumber(2), members, quorums);
        next.expect("the roles are valid")
    }
}

impl Layout {
    /// The nodes that propose.
    pub fn proposers(self) -> [NodeId; PROPOSERS as usize] {
        match self {
            Layout::Separate => [NodeId(4), NodeId(5)],
            Layout::Combined | Layout::WithSpare => [NodeId(1), NodeId(2)],
        }
    }

    /// Returns the initial state of every node's log. `window` limits the number of slots in
    /// flight.
    pub fn genesis(self, quorums: QuorumSystem, window: u32) -> Genesis {
        let nodes = match self {
            Layout::Separate => ACCEPTORS + PROPOSERS,
            Layout::Combined => ACCEPTORS,
            Layout::WithSpare => ACCEPTORS + 1,
        };
        let member = |id: u64| {
            let index = self.proposers().iter().position(|proposer| *proposer == NodeId(id));
            let proposer = index.map(|index| ProposerId::new(index as u64 + 1).unwrap());
            let acceptor = (id <= ACCEPTORS).then(|| generation(NodeId(id)));
            let learner = proposer.is_some() || (self != Layout::Separate && id <= ACCEPTORS);
            let roles = Roles { proposer, acceptor, learner };
            (NodeId(id), Member { name: format!("n{id}"), address: String::new(), roles })
        };
        let members = (1..=nodes).map(member).collect();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums);
        let configuration = configuration.expect("the roles are valid");
        Genesis { cluster: ClusterId(1), configuration, window }
    }
}

/// Returns an acceptor's voter generation, which identifies its log. The generation is constant,
/// because crashes in the model never lose a whole disk.
pub fn generation(id: NodeId) -> VoterGeneration {
    VoterGeneration(id.0)
}

/// Returns the voter generation to record in a node's log. A node without roles also gets a
/// generation, so that a later configuration can make it an acceptor.
pub fn initial_generation(genesis: &Genesis, id: NodeId) -> Option<VoterGeneration> {
    let roles = genesis.configuration.member(id)?.roles;
    roles.acceptor.or_else(|| roles.is_client().then(|| generation(id)))
}

/// Whether a node issues ballots.
pub fn proposes(genesis: &Genesis, id: NodeId) -> bool {
    genesis.configuration.member(id).is_some_and(|member| member.roles.proposer.is_some())
}

//! Who takes part in a model, and who may do what.

use paxos_ssh::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::quorum::QuorumSystem;

/// Acceptors of every model.
pub const ACCEPTORS: u64 = 3;

/// Proposers of every model; as many values, for each proposes one of its own.
pub const PROPOSERS: u64 = 2;

/// How roles are spread over nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Nodes 1 to 3 vote; nodes 4 and 5 propose and learn.
    Apart,
    /// Nodes 1 to 3 vote and learn; nodes 1 and 2 propose as well.
    Together,
    /// The same, and node 4 has no role yet.
    Spare,
}

/// How the members change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Node 4 votes in place of node 3, which goes on learning.
    Acceptor,
    /// Phase 1 takes one acceptor, and phase 2 all three.
    Quorums,
    /// Another life of this node's log is to vote, and the present one runs on.
    Generation(u64),
}

impl Change {
    /// The configuration that follows the first one.
    pub fn next(self, genesis: &Genesis) -> Configuration {
        let mut members = genesis.configuration.members().clone();
        let mut quorums = genesis.configuration.quorums();
        match self {
            Change::Acceptor => {
                for (id, acceptor) in [(3, None), (4, Some(generation(NodeId(4))))] {
                    members.get_mut(&NodeId(id)).expect("a member").roles.acceptor = acceptor;
                }
            }
            Change::Generation(id) => {
                let roles = &mut members.get_mut(&NodeId(id)).expect("a member").roles;
                roles.acceptor = Some(VoterGeneration(u64::MAX));
            }
            Change::Quorums => {
                let sizes = QuorumSystem::flexible(ACCEPTORS as u16, 1, ACCEPTORS as u16);
                quorums = sizes.expect("quorums that intersect");
            }
        }
        let next = Configuration::new(ConfigurationNumber(2), members, quorums);
        next.expect("the roles are sound")
    }
}

impl Layout {
    /// The nodes that propose.
    pub fn proposers(self) -> [NodeId; PROPOSERS as usize] {
        match self {
            Layout::Apart => [NodeId(4), NodeId(5)],
            Layout::Together | Layout::Spare => [NodeId(1), NodeId(2)],
        }
    }

    /// The first log of everybody. `window` bounds how many slots are open at once.
    pub fn genesis(self, quorums: QuorumSystem, window: u32) -> Genesis {
        let nodes = match self {
            Layout::Apart => ACCEPTORS + PROPOSERS,
            Layout::Together => ACCEPTORS,
            Layout::Spare => ACCEPTORS + 1,
        };
        let member = |id: u64| {
            let place = self.proposers().iter().position(|proposer| *proposer == NodeId(id));
            let proposer = place.map(|place| ProposerId::new(place as u64 + 1).expect("small"));
            let acceptor = (id <= ACCEPTORS).then(|| generation(NodeId(id)));
            let learner = proposer.is_some() || (self != Layout::Apart && id <= ACCEPTORS);
            let roles = Roles { proposer, acceptor, learner };
            (NodeId(id), Member { name: format!("n{id}"), address: String::new(), roles })
        };
        let members = (1..=nodes).map(member).collect();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums);
        let configuration = configuration.expect("the roles are sound");
        Genesis { cluster: ClusterId(1), configuration, window }
    }
}

/// The only life of an acceptor's log: crashes lose what was not synced, never the disk.
pub fn generation(id: NodeId) -> VoterGeneration {
    VoterGeneration(id.0)
}

/// Which voter a node's log is. That of a node without roles is one already, which no configuration
/// names yet.
pub fn voter(genesis: &Genesis, id: NodeId) -> Option<VoterGeneration> {
    let roles = genesis.configuration.member(id)?.roles;
    roles.acceptor.or_else(|| roles.is_client().then(|| generation(id)))
}

/// Whether a node issues ballots.
pub fn proposes(genesis: &Genesis, id: NodeId) -> bool {
    genesis.configuration.member(id).is_some_and(|member| member.roles.proposer.is_some())
}

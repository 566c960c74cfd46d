//! Which nodes take part, in which roles, and under which quorums.
//!
//! A configuration is an entry of the log like any other. One that is chosen at slot *i* governs
//! the slots from *i* + α on (Lamport, Malkhi, Zhou, "Reconfiguring a State Machine", §3), and α
//! bounds how far the leader may run ahead of what is chosen, so a leader that proposes for a slot
//! knows its configuration. Nothing else decides which nodes vote: no file, no flag, no gossip.

use super::ballot::{ClusterId, NodeId, ProposerId, Slot, VoterGeneration};
use super::quorum::{QuorumError, QuorumSystem};
use super::snapshot::SnapshotPoint;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Removed ids that a configuration lists; beyond that the lowest are dropped. Each part of the log
/// begins with a copy, to which this many add less than 150 kB.
const REMOVED_MAX: usize = 16_384;

/// Counts the configurations of a cluster; the genesis has number 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConfigurationNumber(pub u64);

/// What one member is there for. All `None`/`false` is a client: registered, listed, without a
/// vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Roles {
    /// Proposes, under this id.
    pub proposer: Option<ProposerId>,
    /// Votes, as this life of its log.
    pub acceptor: Option<VoterGeneration>,
    /// Learns what is chosen and holds a store.
    pub learner: bool,
}

impl Roles {
    /// Registered and no more.
    pub fn is_client(&self) -> bool {
        *self == Roles::default()
    }
}

/// One registered node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Member {
    /// The name that operators use; part of the node's host certificate.
    pub name: String,
    /// `host:port` at which peers reach its SSH server; resolved anew on each dial.
    pub address: String,
    /// What it does.
    pub roles: Roles,
}

/// The members, and how many of the acceptors make a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// Its place in the succession.
    pub number: ConfigurationNumber,
    members: BTreeMap<NodeId, Member>,
    /// The members that have a role, in order. They are looked through for each message, and there
    /// may be hundreds of others.
    participants: Vec<(NodeId, Roles)>,
    quorums: QuorumSystem,
    /// The ids of former members, from cluster version 4 on.
    removed: BTreeSet<NodeId>,
}

/// Where a log starts: handed out once in a cluster's life, and consumed durably by each founding
/// node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Genesis {
    /// Drawn when the cluster is formed.
    pub cluster: ClusterId,
    /// Governs from slot 1 on.
    pub configuration: Configuration,
    /// α: slots that may be open above the highest prefix known chosen.
    pub window: u32,
}

/// Why members make no configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigurationError {
    /// The quorum sizes do not hold.
    Quorum(QuorumError),
    /// Sizes were given for another number of acceptors than there are.
    AcceptorCount {
        /// Acceptors among the members.
        members: usize,
        /// Acceptors that the quorum sizes assume.
        quorums: usize,
    },
    /// Two members would issue the same proposal numbers.
    ProposerTwice(ProposerId),
    /// Two members answer to one name.
    NameTwice(String),
    /// No member is a proposer.
    NoProposer,
    /// No member would hold the data.
    NoLearner,
}

impl fmt::Display for ConfigurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigurationError::Quorum(error) => write!(f, "{error}"),
            ConfigurationError::AcceptorCount { members, quorums } => write!(
                f,
                "the quorum sizes are for {quorums} acceptors, but the members hold {members}; \
                 give sizes for {members}"
            ),
            ConfigurationError::ProposerTwice(id) => write!(
                f,
                "two members have proposer id {}; give each its own between 0 and 99",
                id.value()
            ),
            ConfigurationError::NameTwice(name) => {
                write!(f, "two members are named {name}; give each a name of its own")
            }
            ConfigurationError::NoProposer => {
                write!(f, "no member is a proposer; a cluster needs at least one")
            }
            ConfigurationError::NoLearner => {
                write!(f, "no member is a learner; a cluster needs at least one to hold the data")
            }
        }
    }
}

impl std::error::Error for ConfigurationError {}

impl Configuration {
    /// Builds a configuration with at least one proposer and one learner, whose quorums intersect.
    pub fn new(
        number: ConfigurationNumber,
        members: BTreeMap<NodeId, Member>,
        quorums: QuorumSystem,
    ) -> Result<Configuration, ConfigurationError> {
        let acceptors = members.values().filter(|m| m.roles.acceptor.is_some()).count();
        if acceptors != quorums.acceptors() {
            return Err(ConfigurationError::AcceptorCount {
                members: acceptors,
                quorums: quorums.acceptors(),
            });
        }
        let mut proposers = BTreeSet::new();
        let mut names = BTreeSet::new();
        for member in members.values() {
            if let Some(id) = member.roles.proposer
                && !proposers.insert(id)
            {
                return Err(ConfigurationError::ProposerTwice(id));
            }
            if !names.insert(&member.name) {
                return Err(ConfigurationError::NameTwice(member.name.clone()));
            }
        }
        if proposers.is_empty() {
            return Err(ConfigurationError::NoProposer);
        }
        if !members.values().any(|m| m.roles.learner) {
            return Err(ConfigurationError::NoLearner);
        }
        let roles = members.iter().map(|(id, member)| (*id, member.roles));
        let participants = roles.filter(|(_, roles)| !roles.is_client()).collect();
        Ok(Configuration { number, members, participants, quorums, removed: BTreeSet::new() })
    }

    /// The same, and those of these ids that no member has count as removed.
    #[must_use]
    pub(crate) fn with_removed(mut self, ids: impl IntoIterator<Item = NodeId>) -> Configuration {
        self.removed.extend(ids.into_iter().filter(|id| !self.members.contains_key(id)));
        while self.removed.len() > REMOVED_MAX {
            self.removed.pop_first();
        }
        self
    }

    /// The ids of former members.
    pub(crate) fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    /// Whether this one takes effect if it is chosen while `newest` is the newest. A change that a
    /// lost leader proposed can be found in phase 1, and chosen, after another change has taken its
    /// number. It then changes nothing: ballots tell configurations apart by their numbers.
    pub fn succeeds(&self, newest: &Configuration) -> bool {
        self.number > newest.number || planted!(OvertakenChangeCounts)
    }

    /// Every registered node, by id.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// One node, if it is registered.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// How many votes decide.
    pub fn quorums(&self) -> QuorumSystem {
        self.quorums
    }

    /// The members that vote.
    pub fn acceptors(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters().map(|(id, _)| id)
    }

    /// The members that vote, each with the life of its log in which its votes count.
    pub fn voters(&self) -> impl Iterator<Item = (NodeId, VoterGeneration)> + '_ {
        self.participants.iter().filter_map(|(id, roles)| Some((*id, roles.acceptor?)))
    }

    /// The members that keep a store.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.participants.iter().filter(|(_, roles)| roles.learner).map(|(id, _)| *id)
    }

    /// Whether a node whose newest configuration is this one keeps a store: a learner, and a node
    /// that joins. That one knows the founders only and not its own roles, which come with a part
    /// of the log that no node may have any more; then it needs the rows of a snapshot.
    pub fn keeps_store(&self, id: NodeId) -> bool {
        let joins = self.number == ConfigurationNumber(1);
        self.member(id).map_or(joins, |member| member.roles.learner)
    }

    /// The members that keep a store and have no vote. Acceptors send them their acceptances, and
    /// they count these themselves. A learner that is an acceptor too learns from the leader what
    /// is chosen, which is one message instead of one from each acceptor ("Paxos Made Simple" §2.3,
    /// the distinguished learner).
    pub fn counting_learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |roles: &Roles| roles.learner && roles.acceptor.is_none();
        self.participants.iter().filter(move |(_, roles)| counts(roles)).map(|(id, _)| *id)
    }

    /// Every member with a role: these receive every proposal. Clients do not; they hold no log.
    pub fn participants(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.participants.iter().map(|(id, _)| *id)
    }

    /// Whether this node has a role.
    pub fn takes_part(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|member| !member.roles.is_client())
    }

    /// The node that issues numbers of this proposer.
    pub fn proposer(&self, proposer: ProposerId) -> Option<NodeId> {
        let is_it = |(_, roles): &&(NodeId, Roles)| roles.proposer == Some(proposer);
        self.participants.iter().find(is_it).map(|(id, _)| *id)
    }

    /// Whether a vote of this node in this life of its log counts.
    pub fn is_voter(&self, id: NodeId, generation: VoterGeneration) -> bool {
        self.member(id).is_some_and(|m| m.roles.acceptor == Some(generation))
    }
}

/// Every configuration that may still govern a slot, by the first slot that it governs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Configurations {
    window: u32,
    by_first_slot: BTreeMap<Slot, Configuration>,
    /// The nodes that have a role in one of them.
    participants: BTreeSet<NodeId>,
    /// The other nodes that are registered in one of them.
    clients: BTreeSet<NodeId>,
}

impl Configurations {
    /// What holds at genesis.
    pub fn new(genesis: &Genesis) -> Configurations {
        let first = (Slot(1), genesis.configuration.clone());
        Configurations::of(genesis.window, [first])
    }

    /// These, each with the first slot that it governs; there must be one.
    pub fn of(
        window: u32,
        governing: impl IntoIterator<Item = (Slot, Configuration)>,
    ) -> Configurations {
        let by_first_slot = governing.into_iter().collect();
        let (participants, clients) = (BTreeSet::new(), BTreeSet::new());
        let mut known = Configurations { window, by_first_slot, participants, clients };
        known.list_members();
        known
    }

    /// The configurations have changed.
    fn list_members(&mut self) {
        self.participants = self.known().flat_map(Configuration::participants).collect();
        self.clients = self.members().difference(&self.participants).copied().collect();
    }

    /// α.
    pub fn window(&self) -> u64 {
        u64::from(self.window)
    }

    /// The configuration by which a proposal for `slot` is judged; the oldest one that is known for
    /// a slot before a snapshot.
    pub fn governing(&self, slot: Slot) -> &Configuration {
        let newest = self.by_first_slot.last_key_value().filter(|(first, _)| **first <= slot);
        let found = newest.or_else(|| self.by_first_slot.range(..=slot).next_back());
        let found = found.or_else(|| self.by_first_slot.first_key_value());
        found.expect("there is always the genesis or what a snapshot says").1
    }

    /// The newest one known, whether or not it governs yet.
    pub fn newest(&self) -> &Configuration {
        self.by_first_slot.values().next_back().expect("there is always the genesis")
    }

    /// The last slot that this configuration governs, once its successor is chosen.
    pub(super) fn last_slot_of(&self, number: ConfigurationNumber) -> Option<Slot> {
        let mut later = self.by_first_slot.iter().filter(|(_, other)| other.number > number);
        later.next().map(|(first, _)| first.previous())
    }

    /// All that are known: the one that governs, its successor, and the one before, whose members
    /// hear what became of them.
    pub fn known(&self) -> impl Iterator<Item = &Configuration> {
        self.by_first_slot.values().rev()
    }

    /// A node that is registered in one of them, as the newest of these has it.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.known().find_map(|configuration| configuration.member(id))
    }

    /// Every node that is registered in one of them.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.known().flat_map(|configuration| configuration.members().keys().copied()).collect()
    }

    /// Every node that has a role in one of them.
    pub fn participants(&self) -> &BTreeSet<NodeId> {
        &self.participants
    }

    /// Every other node that is registered in one of them.
    pub fn clients(&self) -> &BTreeSet<NodeId> {
        &self.clients
    }

    /// Whether votes of this node in this life of its log count in one of them.
    pub fn is_voter(&self, id: NodeId, generation: VoterGeneration) -> bool {
        self.known().any(|configuration| configuration.is_voter(id, generation))
    }

    /// Whether this node issues the numbers of this proposer in one of them.
    pub fn is_proposer(&self, id: NodeId, proposer: ProposerId) -> bool {
        self.known().any(|configuration| configuration.proposer(proposer) == Some(id))
    }

    /// Each configuration that may govern `slot` or a later one.
    pub fn from(&self, slot: Slot) -> impl Iterator<Item = &Configuration> {
        let first = self.by_first_slot.range(..=slot).next_back();
        let first = first.map_or(Slot(0), |(first_slot, _)| *first_slot);
        self.by_first_slot.range(first..).map(|(_, configuration)| configuration)
    }

    /// Those that govern slots after `chosen`, each with the first slot that it governs, in order.
    pub fn after(&self, chosen: Slot) -> Vec<(Slot, Configuration)> {
        let first = self.by_first_slot.range(..=chosen.next()).next_back();
        let first = first.map_or(Slot(1), |(first_slot, _)| *first_slot);
        let governing = self.by_first_slot.range(first..);
        governing.map(|(first, configuration)| (*first, configuration.clone())).collect()
    }

    /// Those of a snapshot take the place of all others.
    pub(super) fn install(&mut self, point: &SnapshotPoint) {
        self.by_first_slot = point.configurations.iter().cloned().collect();
        self.list_members();
    }

    /// Takes note of a configuration that was chosen at `slot`. Of those before, the one that
    /// governs until then stays.
    pub fn chosen(&mut self, slot: Slot, configuration: Configuration) {
        if !configuration.succeeds(self.newest()) {
            return;
        }
        let first = Slot(slot.0.saturating_add(self.window()));
        let before = self.by_first_slot.range(..=slot.next()).next_back();
        if let Some(governing) = before.map(|(first, _)| *first) {
            self.by_first_slot = self.by_first_slot.split_off(&governing);
        }
        self.by_first_slot.insert(first, configuration);
        self.list_members();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, roles: Roles) -> (NodeId, Member) {
        (NodeId(id), Member { name: format!("n{id}"), address: String::new(), roles })
    }

    /// Nodes 1 to 3 have one role each, and so has this one; the others up to node 9 have none.
    fn configuration(number: u64, fourth: u64) -> Configuration {
        let learner = Roles { learner: true, ..Roles::default() };
        let roles = |id| match id {
            1 => Roles { proposer: ProposerId::new(1).ok(), ..Roles::default() },
            2 => Roles { acceptor: Some(VoterGeneration(7)), ..Roles::default() },
            3 => learner,
            id if id == fourth => learner,
            _ => Roles::default(),
        };
        let members = (1..=9).map(|id| member(id, roles(id))).collect();
        let quorums = QuorumSystem::majority(1).unwrap();
        Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
    }

    fn ids(ids: impl IntoIterator<Item = NodeId>) -> Vec<u64> {
        ids.into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn members_are_found_by_their_roles() {
        let configuration = configuration(1, 6);
        assert_eq!(configuration.proposer(ProposerId::new(1).unwrap()), Some(NodeId(1)));
        assert_eq!(configuration.proposer(ProposerId::new(2).unwrap()), None);
        assert_eq!(ids(configuration.acceptors()), [2]);
        assert_eq!(ids(configuration.learners()), [3, 6]);
        assert_eq!(ids(configuration.participants()), [1, 2, 3, 6]);
        let takes_part = |id: &u64| configuration.takes_part(NodeId(*id));
        assert_eq!((0..12).filter(takes_part).collect::<Vec<_>>(), [1, 2, 3, 6]);
    }

    /// A node that lost its role hears what became of it, until the next change.
    #[test]
    fn a_client_has_no_role_in_any_configuration_that_is_known() {
        let genesis =
            Genesis { cluster: ClusterId(1), configuration: configuration(1, 4), window: 2 };
        let mut known = Configurations::new(&genesis);
        let mut after = |slot, fourth| {
            known.chosen(Slot(slot), configuration(slot, fourth));
            (ids(known.participants().clone()), ids(known.clients().clone()))
        };
        assert_eq!(after(2, 5), (vec![1, 2, 3, 4, 5], vec![6, 7, 8, 9]));
        assert_eq!(after(9, 6), (vec![1, 2, 3, 5, 6], vec![4, 7, 8, 9]));
    }
}

//! Cluster configurations: the members, their roles, and the quorum sizes.
//!
//! A configuration is an ordinary log entry. If it is chosen at slot *i*, it *governs* (applies to)
//! the slots from *i* + α onwards (Lamport, Malkhi, Zhou, "Reconfiguring a State Machine", §3). The
//! constant α is called the *window*.
//!
//! A leader proposes for slot *s* only once all slots up to *s* − α are chosen. It therefore always
//! knows which configuration governs *s*.
//!
//! Only the log decides which nodes vote; files, flags and gossip do not.

use super::ballot::{ClusterId, NodeId, ProposerId, Slot, VoterGeneration};
use super::quorum::{QuorumError, QuorumSystem};
use super::snapshot::SnapshotPoint;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The maximum number of removed node IDs in a configuration. Beyond it, the lowest IDs are
/// dropped. The limit keeps the list below 150 kB, which matters because each log segment starts
/// with a copy of the configuration.
const REMOVED_MAX: usize = 16_384;

/// The sequence number of a configuration. A cluster's initial configuration has number 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConfigurationNumber(pub u64);

/// The roles of a member. A member without any role is called a *client*: it is registered and
/// listed, but takes no part in consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Roles {
    /// The member's proposer ID, if it is a proposer.
    pub proposer: Option<ProposerId>,
    /// The member's voter generation (the random ID of its log), if it is an acceptor.
    pub acceptor: Option<VoterGeneration>,
    /// Whether the member applies chosen entries and stores the data.
    pub learner: bool,
}

impl Roles {
    /// Returns whether the member has no role.
    pub fn is_client(&self) -> bool {
        *self == Roles::default()
    }
}

/// One registered node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Member {
    /// The name that operators use; part of the node's host certificate.
    pub name: String,
    /// The `host:port` of the node's SSH server. Peers resolve it again each time they connect.
    pub address: String,
    /// The member's roles.
    pub roles: Roles,
}

/// The members, and how many of the acceptors make a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The sequence number of this configuration.
    pub number: ConfigurationNumber,
    members: BTreeMap<NodeId, Member>,
    /// The members that have a role, ordered by ID. This list is searched for every message, so it
    /// is kept separately from `members`, which may include hundreds of clients.
    participants: Vec<(NodeId, Roles)>,
    quorums: QuorumSystem,
    /// The IDs of former members. Recorded only at cluster version 4 and later.
    removed: BTreeSet<NodeId>,
}

/// The initial state of a cluster. It is distributed once, when the cluster is created, and each
/// founding node stores it durably at the start of its log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Genesis {
    /// The random ID generated when the cluster is created.
    pub cluster: ClusterId,
    /// The initial configuration, which applies from slot 1.
    pub configuration: Configuration,
    /// The window α: how many slots a leader may propose beyond the chosen prefix.
    pub window: u32,
}

/// The reason why a configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigurationError {
    /// The quorum sizes are invalid.
    Quorum(QuorumError),
    /// The quorum sizes are for a different number of acceptors.
    AcceptorCount {
        /// Acceptors among the members.
        members: usize,
        /// Acceptors that the quorum sizes assume.
        quorums: usize,
    },
    /// Two members would issue the same proposal numbers.
    ProposerTwice(ProposerId),
    /// Two members have the same name.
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
                "the quorum sizes are for {quorums} acceptors, but the cluster has {members}; \
                 specify sizes for {members}"
            ),
            ConfigurationError::ProposerTwice(id) => write!(
                f,
                "two members have proposer id {}; give each a unique id between 0 and 99",
                id.value()
            ),
            ConfigurationError::NameTwice(name) => {
                write!(f, "two members are named {name}; give each a unique name")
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

    /// Marks `ids` as removed, ignoring the IDs of current members.
    #[must_use]
    pub fn with_removed(mut self, ids: impl IntoIterator<Item = NodeId>) -> Configuration {
        self.removed.extend(ids.into_iter().filter(|id| !self.members.contains_key(id)));
        while self.removed.len() > REMOVED_MAX {
            self.removed.pop_first();
        }
        self
    }

    /// Returns the IDs of former members.
    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    /// Returns whether this configuration would take effect if it were chosen after `newest`.
    ///
    /// Two configurations with the same number can both be chosen. For example, a leader proposes A
    /// and fails. The next leader does not see A, and commits B with the same number in an earlier
    /// slot. A third leader then finds A in phase 1, and commits it. Only B takes effect, because
    /// leaders rely on configuration numbers being unique.
    pub fn succeeds(&self, newest: &Configuration) -> bool {
        self.number > newest.number || planted!(OvertakenChangeCounts)
    }

    /// Returns all members by ID.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Returns the member with the given ID.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the quorum sizes.
    pub fn quorums(&self) -> QuorumSystem {
        self.quorums
    }

    /// Returns the members that vote.
    pub fn acceptors(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters().map(|(id, _)| id)
    }

    /// Returns the acceptors, each with the voter generation that its votes must carry.
    pub fn voters(&self) -> impl Iterator<Item = (NodeId, VoterGeneration)> + '_ {
        self.participants.iter().filter_map(|(id, roles)| Some((*id, roles.acceptor?)))
    }

    /// Returns the members that store the data.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.participants.iter().filter(|(_, roles)| roles.learner).map(|(id, _)| *id)
    }

    /// Returns whether node `id` must store data, assuming that this is the newest configuration
    /// that the node knows.
    ///
    /// A member stores data if it is a learner.
    ///
    /// A node that is missing from the initial configuration is joining, and does not know its
    /// roles yet. It stores data in case it turns out to be a learner. It may only learn its roles
    /// from a peer's snapshot, so it must be ready to keep the data in that snapshot.
    pub fn keeps_store(&self, id: NodeId) -> bool {
        let joins = self.number == ConfigurationNumber(1);
        self.member(id).map_or(joins, |member| member.roles.learner)
    }

    /// Returns the learners that are not acceptors. They receive the acceptors' votes, and count
    /// them to find out which slots are chosen.
    ///
    /// A learner that is also an acceptor is notified by the leader instead, which takes fewer
    /// messages. (The leader acts as the distinguished learner of "Paxos Made Simple" §2.3.)
    pub fn counting_learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |roles: &Roles| roles.learner && roles.acceptor.is_none();
        self.participants.iter().filter(move |(_, roles)| counts(roles)).map(|(id, _)| *id)
    }

    /// Returns the members that have a role. They receive every proposal, unlike clients, which
    /// hold no log.
    pub fn participants(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.participants.iter().map(|(id, _)| *id)
    }

    /// Returns whether node `id` has a role.
    pub fn takes_part(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|member| !member.roles.is_client())
    }

    /// Returns the node that has the given proposer ID.
    pub fn proposer(&self, proposer: ProposerId) -> Option<NodeId> {
        let has_id = |(_, roles): &&(NodeId, Roles)| roles.proposer == Some(proposer);
        self.participants.iter().find(has_id).map(|(id, _)| *id)
    }

    /// Returns whether node `id` is an acceptor with the given voter generation.
    pub fn is_voter(&self, id: NodeId, generation: VoterGeneration) -> bool {
        self.member(id).is_some_and(|m| m.roles.acceptor == Some(generation))
    }
}

/// The configurations that a node knows and that may still govern a slot, indexed by their first
/// slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Configurations {
    window: u32,
    by_first_slot: BTreeMap<Slot, Configuration>,
    /// The nodes that have a role in any known configuration.
    participants: BTreeSet<NodeId>,
    /// The members that have no role in any known configuration.
    clients: BTreeSet<NodeId>,
}

impl Configurations {
    /// Creates the set with only the cluster's initial configuration.
    pub fn new(genesis: &Genesis) -> Configurations {
        let first = (Slot(1), genesis.configuration.clone());
        Configurations::of(genesis.window, [first])
    }

    /// Creates the set from pairs of a first slot and a configuration. There must be at least one
    /// pair.
    pub fn of(
        window: u32,
        governing: impl IntoIterator<Item = (Slot, Configuration)>,
    ) -> Configurations {
        let by_first_slot = governing.into_iter().collect();
        let participants = BTreeSet::new();
        let clients = BTreeSet::new();
        let mut known = Configurations { window, by_first_slot, participants, clients };
        known.list_members();
        known
    }

    /// Recomputes `participants` and `clients` after the configurations have changed.
    fn list_members(&mut self) {
        self.participants = self.known().flat_map(Configuration::participants).collect();
        self.clients = self.members().difference(&self.participants).copied().collect();
    }

    /// Returns the window α.
    pub fn window(&self) -> u64 {
        u64::from(self.window)
    }

    /// Returns the configuration that governs `slot`. For a slot that precedes all known
    /// configurations, as can happen after a snapshot, returns the oldest one.
    #[inline]
    pub fn governing(&self, slot: Slot) -> &Configuration {
        // The newest configuration is the usual result, so try it before searching.
        let newest = self.by_first_slot.last_key_value().filter(|(first, _)| **first <= slot);
        let found = newest.or_else(|| self.by_first_slot.range(..=slot).next_back());
        let found = found.or_else(|| self.by_first_slot.first_key_value());
        found.expect("the genesis or a snapshot provides a configuration").1
    }

    /// Returns the newest known configuration, even if it is not in effect yet.
    #[inline]
    pub fn newest(&self) -> &Configuration {
        self.by_first_slot.values().next_back().expect("there is at least one configuration")
    }

    /// Returns the last slot that configuration `number` governs, or `None` if no successor is
    /// chosen yet.
    pub(super) fn last_slot_of(&self, number: ConfigurationNumber) -> Option<Slot> {
        let mut later = self.by_first_slot.iter().filter(|(_, other)| other.number > number);
        later.next().map(|(first, _)| first.previous())
    }

    /// Returns all known configurations, newest first: the pending, the current and the previous
    /// one. The previous configuration is kept so that removed or demoted members still receive
    /// messages, and thus learn of the change.
    pub fn known(&self) -> impl Iterator<Item = &Configuration> {
        self.by_first_slot.values().rev()
    }

    /// Returns the member from the newest known configuration that contains it.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.known().find_map(|configuration| configuration.member(id))
    }

    /// Returns the members of all known configurations.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.known().flat_map(|configuration| configuration.members().keys().copied()).collect()
    }

    /// Returns the nodes that have a role in any known configuration.
    pub fn participants(&self) -> &BTreeSet<NodeId> {
        &self.participants
    }

    /// Returns the members that have no role in any known configuration.
    pub fn clients(&self) -> &BTreeSet<NodeId> {
        &self.clients
    }

    /// Returns whether any known configuration has node `id` as an acceptor with this generation.
    pub fn is_voter(&self, id: NodeId, generation: VoterGeneration) -> bool {
        self.known().any(|configuration| configuration.is_voter(id, generation))
    }

    /// Returns whether any known configuration gives node `id` this proposer ID.
    pub fn is_proposer(&self, id: NodeId, proposer: ProposerId) -> bool {
        self.known().any(|configuration| configuration.proposer(proposer) == Some(id))
    }

    /// Returns the configurations that govern `slot` and later slots.
    pub fn from(&self, slot: Slot) -> impl Iterator<Item = &Configuration> {
        let first = self.by_first_slot.range(..=slot).next_back();
        let first = first.map_or(Slot(0), |(first_slot, _)| *first_slot);
        self.by_first_slot.range(first..).map(|(_, configuration)| configuration)
    }

    /// Returns the configurations for the slots after `chosen`, in order, each with its first slot.
    pub fn after(&self, chosen: Slot) -> Vec<(Slot, Configuration)> {
        let first = self.by_first_slot.range(..=chosen.next()).next_back();
        let first = first.map_or(Slot(1), |(first_slot, _)| *first_slot);
        let governing = self.by_first_slot.range(first..);
        governing.map(|(first, configuration)| (*first, configuration.clone())).collect()
    }

    /// Replaces all configurations with those of a snapshot.
    pub(super) fn install(&mut self, point: &SnapshotPoint) {
        self.by_first_slot = point.configurations.iter().cloned().collect();
        self.list_members();
    }

    /// Adds a configuration that was chosen at `slot`, and drops the configurations that are older
    /// than the one currently in effect.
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

    /// Builds a configuration of nine nodes, in which only nodes 1 to 3 and `fourth` have a role.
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

    /// A demoted node remains a participant until the next change, so that it learns of its
    /// demotion.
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

//! Membership changes, and how each one produces the next configuration.
//!
//! This module does not check whether a node is reachable and has caught up. The leader checks that
//! before it proposes the configuration. A change that is already in effect produces no new
//! configuration, so requests are safe to retry.

use crate::paxos::ballot::{NodeId, PROPOSERS_PER_COUNTER, ProposerId, VoterGeneration};
use crate::paxos::configuration::{
    Configuration, ConfigurationError, ConfigurationNumber, Configurations, Member, Roles,
};
use crate::paxos::quorum::{QuorumError, QuorumSystem};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of members. It keeps a configuration below 2 MiB, which matters because a
/// configuration is a single log entry and is copied to the start of each log segment.
pub const MEMBERS_MAX: usize = 4096;

/// The maximum length of a node name, which is that of a DNS label.
const NAME_BYTES_MAX: usize = 63;

/// The maximum length of an address: a DNS name, brackets and a port.
const ADDRESS_BYTES_MAX: usize = 262;

/// A set of Paxos roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct RoleSet {
    /// Whether the node can lead and propose values.
    pub proposer: bool,
    /// Whether the node votes.
    pub acceptor: bool,
    /// Whether the node stores the data.
    pub learner: bool,
}

impl RoleSet {
    /// All three roles.
    pub const ALL: RoleSet = RoleSet { proposer: true, acceptor: true, learner: true };

    /// Returns the set of roles that a member has.
    pub fn of(roles: Roles) -> RoleSet {
        RoleSet {
            proposer: roles.proposer.is_some(),
            acceptor: roles.acceptor.is_some(),
            learner: roles.learner,
        }
    }

    /// Returns the union of the two sets.
    pub fn with(self, other: RoleSet) -> RoleSet {
        RoleSet {
            proposer: self.proposer || other.proposer,
            acceptor: self.acceptor || other.acceptor,
            learner: self.learner || other.learner,
        }
    }
}

impl fmt::Display for RoleSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names =
            [(self.learner, "learner"), (self.acceptor, "acceptor"), (self.proposer, "proposer")];
        let names: Vec<&str> =
            names.iter().filter(|(has, _)| *has).map(|(_, name)| *name).collect();
        match names[..] {
            [] => f.write_str("client"),
            _ => f.write_str(&names.join(",")),
        }
    }
}

/// A membership change requested by an operator.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MemberChange {
    /// Registers a node, without any role.
    Add {
        /// The node's name.
        name: String,
        /// The node's ID, which no other node may ever have used.
        id: NodeId,
        /// The node's address, as `host:port`.
        address: String,
    },
    /// Adds roles to a member.
    Promote {
        /// The member's name or ID.
        name: String,
        /// The roles to add.
        to: RoleSet,
    },
    /// Removes roles from a member.
    Demote {
        /// The member's name or ID.
        name: String,
        /// The roles that the member keeps.
        to: RoleSet,
    },
    /// Removes a member from the cluster.
    Remove {
        /// The member's name or ID.
        name: String,
    },
    /// Lets an acceptor vote again after it lost its log or was fenced (barred from voting). The
    /// change records the acceptor's new voter generation, which is the random ID of its log.
    Replace {
        /// The member's name or ID.
        name: String,
    },
    /// Changes a member's address.
    Address {
        /// The member's name or ID.
        name: String,
        /// The new address, as `host:port`.
        address: String,
    },
    /// Sets how many acceptors make a quorum.
    Quorums {
        /// The number of promises needed to become leader.
        phase1: u16,
        /// The number of votes needed to choose a value.
        phase2: u16,
    },
}

/// The reason why a membership change is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeError {
    /// The node name is invalid.
    BadName(String),
    /// The address is invalid.
    BadAddress(String),
    /// The member does not exist. The second field lists the existing members.
    Unknown(String, Vec<String>),
    /// Another node has or had the id.
    IdTaken(NodeId, String),
    /// Another node has or had the name.
    NameTaken(String, NodeId),
    /// The node is already a member, with a different address.
    Elsewhere {
        /// The member's name.
        name: String,
        /// The current address.
        now: String,
        /// The requested address.
        asked: String,
    },
    /// The cluster already has [`MEMBERS_MAX`] members.
    TooManyMembers,
    /// All proposer IDs are in use.
    TooManyProposers,
    /// `Demote` lists a role to keep, but the member does not have that role.
    LacksRoles(String, RoleSet),
    /// `Replace` was requested for a member that is not an acceptor.
    NoAcceptor(String),
    /// The member has not reported a voter generation (the ID of its log), which it needs to vote.
    NoVoter(NodeId),
    /// The custom quorum sizes would be invalid for the new number of acceptors.
    Sizes {
        /// How many acceptors there would be.
        acceptors: u16,
        /// The current sizes for phases 1 and 2.
        sizes: (u16, u16),
        /// Quorum sizes that are valid both before and after the change. The operator should set
        /// these sizes and then repeat the change.
        fitting: (u16, u16),
    },
    /// The resulting configuration would be invalid.
    Invalid(ConfigurationError),
}

/// Shows the change as the arguments of `paxos members` that request it.
impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberChange::Add { name, id, address } => {
                write!(f, "add {name} --id {} --address {address}", id.0)
            }
            MemberChange::Promote { name, to } => write!(f, "promote {name} --to {to}"),
            MemberChange::Demote { name, to } => write!(f, "demote {name} --to {to}"),
            MemberChange::Remove { name } => write!(f, "remove {name}"),
            MemberChange::Replace { name } => write!(f, "replace {name}"),
            MemberChange::Address { name, address } => write!(f, "address {name} {address}"),
            MemberChange::Quorums { phase1, phase2 } => {
                write!(f, "quorums --phase1 {phase1} --phase2 {phase2}")
            }
        }
    }
}

impl ChangeError {
    /// Returns the error message and a hint on how to fix the error.
    pub fn describe(&self) -> (String, String) {
        let none_left =
            |role: &str| (format!("no {role} would be left"), "promote another member first");
        let hint;
        let (message, hint) = match self {
            Self::BadName(name) => {
                hint = format!(
                    "use up to {NAME_BYTES_MAX} lowercase letters, digits, dots, dashes and \
                     underscores, starting with a letter or digit"
                );
                (format!("invalid node name {name:?}"), hint.as_str())
            }
            Self::BadAddress(address) => (format!("invalid address {address:?}"), "use HOST:PORT"),
            Self::Unknown(name, members) => {
                hint = format!("the members are {}", members.join(", "));
                (format!("no member is called {name:?}"), hint.as_str())
            }
            Self::IdTaken(id, name) => {
                (format!("id {} belongs to {name}", id.0), "choose an id that has never been used")
            }
            Self::NameTaken(name, id) => {
                (format!("the node with id {} is called {name}", id.0), "choose another name")
            }
            Self::Elsewhere { name, now, asked } => {
                hint = format!("to change its address: `paxos members address {name} {asked}`");
                (format!("{name} is already a member, at {now}"), hint.as_str())
            }
            Self::TooManyMembers => (
                format!("the cluster already has the maximum of {MEMBERS_MAX} members"),
                "remove an unused member first",
            ),
            Self::TooManyProposers => (
                format!("the cluster already has the maximum of {PROPOSERS_PER_COUNTER} proposers"),
                "demote a proposer first",
            ),
            Self::LacksRoles(name, roles) => {
                hint = format!("to add roles: `paxos members promote {name} --to {roles}`");
                (
                    format!("cannot demote {name} to {roles}: it does not have all of these roles"),
                    &*hint,
                )
            }
            Self::NoAcceptor(name) => {
                hint =
                    format!("to make it an acceptor: `paxos members promote {name} --to acceptor`");
                (format!("{name} is not an acceptor, so it has no vote to replace"), hint.as_str())
            }
            Self::NoVoter(id) => (
                format!("node {} has not reported its voter generation yet", id.0),
                "retry in a moment",
            ),
            Self::Sizes { acceptors, sizes: (phase1, phase2), fitting: (first, second) } => {
                hint = format!(
                    "first set sizes that are valid before and after the change: `paxos members \
                     quorums --phase1 {first} --phase2 {second}`"
                );
                let quorums = format!("quorums of {phase1} for phase 1 and {phase2} for phase 2");
                (format!("{quorums} are invalid for {acceptors} acceptors"), hint.as_str())
            }
            Self::Invalid(error) => match error {
                ConfigurationError::NoProposer => none_left("proposer"),
                ConfigurationError::NoLearner => none_left("learner"),
                ConfigurationError::Quorum(QuorumError::NoAcceptors) => none_left("acceptor"),
                other => (other.to_string(), "\"paxos members\" lists the members"),
            },
        };
        (message, hint.to_owned())
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (message, hint) = self.describe();
        write!(f, "{message}; {hint}")
    }
}

impl std::error::Error for ChangeError {}

/// Returns whether `name` is a valid node name, which is safe to use in a certificate, a path and
/// an `ssh_config` file.
pub fn is_node_name(name: &str) -> bool {
    let first = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let inner = |c: char| first(c) || matches!(c, '-' | '.' | '_');
    name.len() <= NAME_BYTES_MAX && name.chars().all(inner) && name.starts_with(first)
}

/// Returns whether `text` has the form `host:port`, with brackets around an IPv6 address.
fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | '@' | '[' | ']');
    let bare = bracketed.unwrap_or(host);
    text.len() <= ADDRESS_BYTES_MAX
        && port.parse::<u16>().is_ok_and(|port| port > 0)
        && !bare.is_empty()
        && bare.chars().all(is_plain)
        && (bracketed.is_some() || !bare.contains(':'))
}

impl MemberChange {
    /// Performs the checks that do not depend on the current members.
    ///
    /// # Errors
    /// Fails if a name or an address is invalid.
    pub fn check(&self) -> Result<(), ChangeError> {
        if let MemberChange::Add { address, .. } | MemberChange::Address { address, .. } = self
            && !is_address(address)
        {
            return Err(ChangeError::BadAddress(address.clone()));
        }
        match self.member() {
            Some(name) if !is_node_name(name) => Err(ChangeError::BadName(name.to_owned())),
            _ => Ok(()),
        }
    }

    /// Returns the member that the change affects, or `None` for a change of the quorum sizes.
    pub fn member(&self) -> Option<&str> {
        match self {
            MemberChange::Add { name, .. }
            | MemberChange::Promote { name, .. }
            | MemberChange::Demote { name, .. }
            | MemberChange::Remove { name }
            | MemberChange::Replace { name }
            | MemberChange::Address { name, .. } => Some(name),
            MemberChange::Quorums { .. } => None,
        }
    }

    /// Applies this change to the newest configuration and returns the result, or `None` if the
    /// change is already in effect. `voter` returns a node's current voter generation.
    ///
    /// # Errors
    /// Fails if the change is invalid.
    pub fn next(
        &self,
        configurations: &Configurations,
        voter: impl Fn(NodeId) -> Option<VoterGeneration>,
    ) -> Result<Option<Configuration>, ChangeError> {
        self.check()?;
        let newest = configurations.newest();
        let mut members = newest.members().clone();
        match self {
            MemberChange::Add { name, id, address } => {
                let member = new_member(configurations, *id, name, address)?;
                let now = members.entry(*id).or_insert(member).address.clone();
                if now != *address {
                    let name = name.clone();
                    let asked = address.clone();
                    return Err(ChangeError::Elsewhere { name, now, asked });
                }
            }
            MemberChange::Remove { name } => match find(newest, name) {
                Ok(id) => _ = members.remove(&id),
                // Only an earlier configuration has the member, so it has already been removed.
                // Treat the request as a retry.
                Err(_) if configurations.known().any(|known| find(known, name).is_ok()) => {}
                Err(unknown) => return Err(unknown),
            },
            MemberChange::Quorums { .. } => {}
            MemberChange::Promote { name, .. }
            | MemberChange::Demote { name, .. }
            | MemberChange::Replace { name }
            | MemberChange::Address { name, .. } => {
                let id = find(newest, name)?;
                if let Some(member) = members.get_mut(&id) {
                    self.change(id, member, configurations, voter(id))?;
                }
            }
        }
        let quorums = self.quorums(newest, &members)?;
        if members == *newest.members() && quorums == newest.quorums() {
            return Ok(None);
        }
        let number = ConfigurationNumber(newest.number.0 + 1);
        Configuration::new(number, members, quorums).map(Some).map_err(ChangeError::Invalid)
    }

    /// Applies a change of roles or address to `member`. `voter` is its current voter generation.
    fn change(
        &self,
        id: NodeId,
        member: &mut Member,
        configurations: &Configurations,
        voter: Option<VoterGeneration>,
    ) -> Result<(), ChangeError> {
        let roles = &mut member.roles;
        let voter = voter.ok_or(ChangeError::NoVoter(id));
        match self {
            MemberChange::Promote { to, .. } => {
                roles.learner |= to.learner;
                if to.acceptor && roles.acceptor.is_none() {
                    roles.acceptor = Some(voter?);
                }
                if to.proposer && roles.proposer.is_none() {
                    roles.proposer = Some(free_proposer_id(configurations, id)?);
                }
            }
            MemberChange::Demote { to, .. } => {
                let has = RoleSet::of(*roles);
                // The roles to keep must be a subset of the roles that the member has.
                if has.with(*to) != has {
                    return Err(ChangeError::LacksRoles(member.name.clone(), *to));
                }
                roles.learner &= to.learner;
                if !to.acceptor {
                    roles.acceptor = None;
                }
                if !to.proposer {
                    roles.proposer = None;
                }
            }
            MemberChange::Replace { .. } if roles.acceptor.is_none() => {
                return Err(ChangeError::NoAcceptor(member.name.clone()));
            }
            MemberChange::Replace { .. } => roles.acceptor = Some(voter?),
            MemberChange::Address { address, .. } => member.address.clone_from(address),
            MemberChange::Add { .. }
            | MemberChange::Remove { .. }
            | MemberChange::Quorums { .. } => {}
        }
        Ok(())
    }

    /// Returns the quorum sizes after the change. Unless new sizes are requested, custom sizes are
    /// kept, and majority quorums are adjusted to the new number of acceptors.
    fn quorums(
        &self,
        newest: &Configuration,
        members: &BTreeMap<NodeId, Member>,
    ) -> Result<QuorumSystem, ChangeError> {
        let invalid = |error| ChangeError::Invalid(ConfigurationError::Quorum(error));
        let acceptors = members.values().filter(|member| member.roles.acceptor.is_some()).count();
        let acceptors = u16::try_from(acceptors).unwrap_or(u16::MAX);
        if let MemberChange::Quorums { phase1, phase2 } = self {
            return QuorumSystem::flexible(acceptors, *phase1, *phase2).map_err(invalid);
        }
        let now = newest.quorums();
        let size = |size: usize| u16::try_from(size).unwrap_or(u16::MAX);
        let before = size(now.acceptors());
        let sizes = (size(now.phase1()), size(now.phase2()));
        if acceptors == 0 || QuorumSystem::majority(before) == Ok(now) {
            return QuorumSystem::majority(acceptors).map_err(invalid);
        }
        QuorumSystem::flexible(acceptors, sizes.0, sizes.1).map_err(|_| {
            let fitting = fitting(before, acceptors, sizes.0);
            ChangeError::Sizes { acceptors, sizes, fitting }
        })
    }
}

/// Suggests quorum sizes that allow the number of acceptors to change from `before` to `after`.
///
/// The phase 1 size is the minimum of `phase1`, `before` and `after`. The phase 2 size is the
/// smallest that is valid both before and after the change. If there is no such size, majority
/// quorums are suggested instead, because they adapt automatically to the number of acceptors.
fn fitting(before: u16, after: u16, phase1: u16) -> (u16, u16) {
    let fewest = before.min(after);
    let most = before.max(after);
    let phase1 = phase1.min(fewest);
    let phase2 = most + 1 - phase1;
    let majority = before / 2 + 1;
    if phase2 <= fewest { (phase1, phase2) } else { (majority, majority) }
}

/// Looks up a member by name or ID.
fn find(configuration: &Configuration, name: &str) -> Result<NodeId, ChangeError> {
    let members = configuration.members();
    let by_name = members.iter().find(|(_, member)| member.name == name);
    let by_id = || members.iter().find(|(id, _)| id.0.to_string() == name);
    by_name.or_else(by_id).map(|(id, _)| *id).ok_or_else(|| {
        let names = members.values().map(|member| member.name.clone());
        ChangeError::Unknown(name.to_owned(), names.collect())
    })
}

/// Creates a member without roles. Fails if another node has the ID or name, or the cluster is
/// full.
fn new_member(
    configurations: &Configurations,
    id: NodeId,
    name: &str,
    address: &str,
) -> Result<Member, ChangeError> {
    let known = || configurations.known().flat_map(|known| known.members());
    if let Some((_, other)) = known().find(|(other, member)| **other == id && member.name != name) {
        return Err(ChangeError::IdTaken(id, other.name.clone()));
    }
    if let Some((other, _)) = known().find(|(other, member)| **other != id && member.name == name) {
        return Err(ChangeError::NameTaken(name.to_owned(), *other));
    }
    let members = configurations.newest().members();
    if members.len() >= MEMBERS_MAX && !members.contains_key(&id) {
        return Err(ChangeError::TooManyMembers);
    }
    let name = name.to_owned();
    let address = address.to_owned();
    Ok(Member { name, address, roles: Roles::default() })
}

/// Returns a proposer ID that no other node has in any known configuration. Prefers the node's own
/// ID.
fn free_proposer_id(
    configurations: &Configurations,
    id: NodeId,
) -> Result<ProposerId, ChangeError> {
    let is_free = |proposer: &ProposerId| {
        let owner = |known: &Configuration| known.proposer(*proposer);
        configurations.known().filter_map(owner).all(|owner| owner == id)
    };
    let ids = std::iter::once(id.0).chain(0..PROPOSERS_PER_COUNTER);
    let mut ids = ids.filter_map(|id| ProposerId::new(id).ok());
    ids.find(is_free).ok_or(ChangeError::TooManyProposers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{ClusterId, Slot};
    use crate::paxos::configuration::Genesis;

    /// Builds a cluster with `nodes` members that have all roles, and one member without a role.
    fn cluster(nodes: u64, quorums: QuorumSystem) -> Configurations {
        let member = |id: u64| {
            let all = Roles {
                proposer: Some(ProposerId::new(id).unwrap()),
                acceptor: Some(VoterGeneration(id)),
                learner: true,
            };
            let roles = if id > nodes { Roles::default() } else { all };
            (NodeId(id), Member { name: format!("n{id}"), address: format!("h{id}:1"), roles })
        };
        let members = (1..=nodes + 1).map(member).collect();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        Configurations::new(&Genesis { cluster: ClusterId(1), configuration, window: 4 })
    }

    fn majority(acceptors: u16) -> QuorumSystem {
        QuorumSystem::majority(acceptors).unwrap()
    }

    fn apply(
        configurations: &Configurations,
        change: &MemberChange,
    ) -> Result<Option<Configuration>, ChangeError> {
        change.next(configurations, |id| Some(VoterGeneration(100 + id.0)))
    }

    fn promote(name: &str, to: RoleSet) -> MemberChange {
        MemberChange::Promote { name: name.to_owned(), to }
    }

    fn demote(name: &str, to: RoleSet) -> MemberChange {
        MemberChange::Demote { name: name.to_owned(), to }
    }

    fn add(name: &str, id: u64, address: &str) -> MemberChange {
        let name = name.to_owned();
        let address = address.to_owned();
        MemberChange::Add { name, id: NodeId(id), address }
    }

    #[test]
    fn changes_are_idempotent() {
        let remove = MemberChange::Remove { name: "n1".to_owned() };
        let replace = MemberChange::Replace { name: "2".to_owned() };
        let address =
            MemberChange::Address { name: "n4".to_owned(), address: "[::1]:7022".to_owned() };
        let learner = RoleSet { learner: true, ..RoleSet::default() };
        let changes = [
            (add("n5", 5, "h5:1"), 3, majority(3)),
            (promote("n4", RoleSet::ALL), 4, majority(4)),
            (demote("n3", learner), 2, majority(2)),
            (remove, 2, majority(2)),
            (replace, 3, majority(3)),
            (address, 3, majority(3)),
            (
                MemberChange::Quorums { phase1: 3, phase2: 1 },
                3,
                QuorumSystem::flexible(3, 3, 1).unwrap(),
            ),
        ];
        for (change, acceptors, quorums) in changes {
            let mut configurations = cluster(3, majority(3));
            let next = apply(&configurations, &change).unwrap().expect("it is new");
            assert_eq!(next.number, ConfigurationNumber(2));
            assert_eq!((next.acceptors().count(), next.quorums()), (acceptors, quorums));
            configurations.chosen(Slot(1), next);
            assert_eq!(apply(&configurations, &change), Ok(None), "{change:?}");
        }
    }

    #[test]
    fn promotion_uses_the_reported_generation_and_a_free_proposer_id() {
        let mut configurations = cluster(3, majority(3));
        let change = promote("n4", RoleSet::ALL);
        let no_voter = change.next(&configurations, |_| None);
        assert_eq!(no_voter, Err(ChangeError::NoVoter(NodeId(4))));
        let next = apply(&configurations, &change).unwrap().unwrap();
        let roles = next.member(NodeId(4)).unwrap().roles;
        let own = ProposerId::new(4).ok();
        assert_eq!((roles.acceptor, roles.proposer), (Some(VoterGeneration(104)), own));
        // Node 103 cannot use its node ID as its proposer ID, because the maximum is 99. It gets
        // the lowest free proposer ID, which is 0.
        let gone = MemberChange::Remove { name: "n1".to_owned() };
        configurations
            .chosen(Slot(1), apply(&configurations, &add("n103", 103, "h:1")).unwrap().unwrap());
        configurations.chosen(Slot(9), apply(&configurations, &gone).unwrap().unwrap());
        let proposer = RoleSet { proposer: true, ..RoleSet::default() };
        let next = apply(&configurations, &promote("n103", proposer)).unwrap().unwrap();
        assert_eq!(next.member(NodeId(103)).unwrap().roles.proposer, ProposerId::new(0).ok());
    }

    #[test]
    fn invalid_changes_are_refused_with_a_hint() {
        let one = cluster(1, majority(1));
        let client = RoleSet::default();
        let no = |error| Err(ChangeError::Invalid(error));
        let last = QuorumError::NoAcceptors;
        assert_eq!(apply(&one, &demote("n1", client)), no(ConfigurationError::Quorum(last)));
        let acceptor = RoleSet { acceptor: true, ..client };
        assert_eq!(apply(&one, &demote("n1", acceptor)), no(ConfigurationError::NoProposer));
        let proposer = RoleSet { proposer: true, ..acceptor };
        assert_eq!(apply(&one, &demote("n1", proposer)), no(ConfigurationError::NoLearner));

        let three = cluster(3, majority(3));
        for (change, part) in [
            (add("n9", 2, "h:1"), "id 2 belongs to n2"),
            (add("n2", 9, "h:1"), "the node with id 2 is called n2"),
            (add("n2", 2, "h9:1"), "paxos members address n2 h9:1"),
            (add("N 9", 9, "h:1"), "invalid node name"),
            (add("n9", 9, "h"), "use HOST:PORT"),
            (add("n9", 9, "::1:7022"), "use HOST:PORT"),
            (promote("n9", acceptor), "the members are n1, n2, n3, n4"),
            (demote("n4", acceptor), "does not have all of these roles"),
            (MemberChange::Replace { name: "n4".to_owned() }, "no vote to replace"),
            (MemberChange::Quorums { phase1: 2, phase2: 1 }, "might not intersect"),
        ] {
            let error = apply(&three, &change).unwrap_err().to_string();
            assert!(error.contains(part) && error.contains("; "), "{change:?}: {error}");
        }
    }

    /// Adding or removing an acceptor either succeeds with the custom quorum sizes, or fails with
    /// an error that suggests other sizes. With the suggested sizes, the change must succeed.
    #[test]
    fn suggested_sizes_are_valid_before_and_after() {
        for acceptors in 1..=7_u16 {
            for (phase1, phase2) in
                (1..=acceptors).flat_map(|a| (1..=acceptors).map(move |b| (a, b)))
            {
                let Ok(quorums) = QuorumSystem::flexible(acceptors, phase1, phase2) else {
                    continue;
                };
                let configurations = cluster(u64::from(acceptors), quorums);
                let more = promote(&format!("n{}", acceptors + 1), RoleSet::ALL);
                let fewer = MemberChange::Remove { name: "n1".to_owned() };
                for change in [more, fewer].into_iter().take(usize::from(acceptors)) {
                    let Err(error) = apply(&configurations, &change) else { continue };
                    let ChangeError::Sizes { fitting, .. } = error else { panic!("{error}") };
                    let quorums = QuorumSystem::flexible(acceptors, fitting.0, fitting.1).unwrap();
                    let configurations = cluster(u64::from(acceptors), quorums);
                    assert!(apply(&configurations, &change).is_ok(), "{acceptors} {fitting:?}");
                }
            }
        }
    }
}

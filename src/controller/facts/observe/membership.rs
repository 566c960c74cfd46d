//! A common representation of cluster membership, which can be built from a node's status, the
//! controller's saved state, or an inventory.

use super::client::NodeResponse;
use crate::desired::{NodeSpec, Topology, role_names};
use crate::facts::state::{ClusterState, KnownMember, KnownMembers};
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_core::paxos::members::margin::Availability;
use paxos_ssh_interface::command::show::report::StatusReport;
use std::collections::BTreeMap;

/// A node with its roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRoles {
    /// The node's name.
    pub name: String,
    /// The node's address, as `host:port`.
    pub address: String,
    /// The node's roles: any of `proposer`, `acceptor` and `learner`.
    pub roles: Vec<String>,
}

impl MemberRoles {
    /// Returns whether the node has this role.
    pub fn has(&self, role: &str) -> bool {
        self.roles.iter().any(|has| has == role)
    }

    pub(crate) fn role_set(&self) -> RoleSet {
        RoleSet {
            proposer: self.has("proposer"),
            acceptor: self.has("acceptor"),
            learner: self.has("learner"),
        }
    }

    pub(crate) fn roles_text(&self, separator: &str) -> String {
        if self.roles.is_empty() { "client".to_owned() } else { self.roles.join(separator) }
    }
}

/// The members and the sizes of their quorums.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The number of acceptors that must promise in order to elect a leader.
    pub phase1: usize,
    /// The number of acceptors that must accept a write.
    pub phase2: usize,
    /// All members of the cluster.
    pub members: Vec<MemberRoles>,
}

/// Builds the desired membership from the inventory.
impl From<&Topology> for Membership {
    fn from(topology: &Topology) -> Membership {
        let member = |node: &NodeSpec| MemberRoles {
            name: node.name.clone(),
            address: node.address(),
            roles: node.roles(),
        };
        Membership {
            phase1: topology.quorums.phase1(),
            phase2: topology.quorums.phase2(),
            members: topology.nodes.iter().map(member).collect(),
        }
    }
}

/// Builds the membership recorded in the controller's saved state.
impl From<&ClusterState> for Membership {
    fn from(state: &ClusterState) -> Membership {
        let KnownMembers { phase1, phase2, members } = state.known();
        let member =
            |KnownMember { name, address, roles, .. }| MemberRoles { name, address, roles };
        let members = members.into_iter().map(member).collect();
        Membership { phase1: phase1.into(), phase2: phase2.into(), members }
    }
}

/// Builds the membership that a node reports in its status.
impl From<&StatusReport> for Membership {
    fn from(status: &StatusReport) -> Membership {
        let members = status.members.iter().map(|member| MemberRoles {
            name: member.name.clone(),
            address: member.address.clone(),
            roles: member.roles.clone(),
        });
        let size = |size: u64| usize::try_from(size).unwrap_or(usize::MAX);
        Membership {
            phase1: size(status.quorum.phase1),
            phase2: size(status.quorum.phase2),
            members: members.collect(),
        }
    }
}

/// Returns the status with the highest chosen slot, ignoring nodes that report no members.
pub(crate) fn newest(responses: &BTreeMap<String, NodeResponse>) -> Option<&StatusReport> {
    let knowing = responses.values().flatten().filter(|status| !status.members.is_empty());
    knowing.max_by_key(|status| status.chosen_slot)
}

/// Returns the acceptors that currently cannot vote.
///
/// The list is taken from the leader's status, because the leader is in contact with every
/// acceptor. If that status is unavailable, the status with the highest chosen slot is used.
pub(crate) fn voteless(
    responses: &BTreeMap<String, NodeResponse>,
    leader: Option<&str>,
) -> Vec<String> {
    let leader = leader.and_then(|leader| responses.get(leader)?.as_ref().ok());
    leader.or_else(|| newest(responses)).map_or_else(Vec::new, |status| status.voteless.clone())
}

/// Returns whether an acceptor in [`voteless`] has lost its log, or has an outdated one. Only its
/// `own` status can show that, because a node that waits to vote looks the same to its peers, also
/// after it has stopped and for a moment after its wait has ended.
pub(crate) fn has_outdated_log(own: &StatusReport) -> bool {
    let is_acceptor = own.roles.iter().any(|role| role == "acceptor");
    own.vote_wait.is_none() && (own.voteless.contains(&own.node) || !is_acceptor)
}

/// Describes each node that waits to check its log with its peers, with the node's own advice.
pub(crate) fn vote_waits(responses: &BTreeMap<String, NodeResponse>) -> Vec<String> {
    let waiting = responses.values().flatten().filter(|status| status.vote_wait.is_some());
    waiting.map(|status| format!("{} waits to vote: {}", status.node, status.next)).collect()
}

/// The desired and the actual state of a member, in that order. `None` means that the node is not a
/// member.
pub(crate) type MemberPair<'a> = (Option<&'a MemberRoles>, Option<&'a MemberRoles>);

impl Membership {
    /// Returns the membership reported by the node with the highest chosen slot, or `None` if no
    /// node reports members.
    pub(crate) fn reported(responses: &BTreeMap<String, NodeResponse>) -> Option<Membership> {
        newest(responses).map(Membership::from)
    }

    /// Returns the member with this name.
    pub(crate) fn member(&self, name: &str) -> Option<&MemberRoles> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns whether the node is a member with the acceptor role.
    pub(crate) fn votes(&self, name: &str) -> bool {
        self.member(name).is_some_and(|member| member.has("acceptor"))
    }

    /// Returns the names of the members with this role.
    pub fn having(&self, role: &str) -> Vec<&str> {
        let having = self.members.iter().filter(|member| member.has(role));
        having.map(|member| member.name.as_str()).collect()
    }

    /// Returns the members that are missing, extra or different compared with `wanted`.
    pub(crate) fn differences<'a>(&'a self, wanted: &'a Membership) -> Vec<MemberPair<'a>> {
        let desired = wanted.members.iter().map(|member| (Some(member), self.member(&member.name)));
        let extra = self.members.iter().filter(|member| wanted.member(&member.name).is_none());
        desired.chain(extra.map(|member| (None, Some(member)))).filter(|(a, b)| a != b).collect()
    }

    /// Returns a model for calculating how many failures these members can tolerate. The model
    /// starts with no leader and no faults.
    pub(crate) fn availability(&self) -> Availability<'_> {
        let members = self.members.iter().map(|it| (it.name.as_str(), it.role_set())).collect();
        let phase1 = self.phase1;
        let phase2 = self.phase2;
        Availability { phase1, phase2, leader: None, members, impairments: Vec::new() }
    }

    /// Changes a member's roles. If the number of acceptors changes, sets both quorum sizes to a
    /// majority of the acceptors. This imitates a deployment, which switches to majority quorums
    /// before it adds or removes an acceptor.
    pub(crate) fn set_roles(&mut self, name: &str, roles: RoleSet) {
        let voted = self.votes(name);
        let member = self.members.iter_mut().filter(|it| it.name == name);
        member.for_each(|member| member.roles = role_names(roles));
        if self.votes(name) != voted {
            let majority = self.having("acceptor").len() / 2 + 1;
            self.phase1 = majority;
            self.phase2 = majority;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::{state, three_nodes};
    use paxos_ssh_interface::command::show::report::JsonId;
    use paxos_ssh_interface::internal::status::sample;

    #[test]
    fn the_leader_says_which_acceptors_have_no_vote() {
        let status = |chosen_slot, voteless: &[&str]| {
            let voteless = voteless.iter().map(|name| (*name).to_owned()).collect();
            Ok(StatusReport { chosen_slot, voteless, ..sample() })
        };
        let responses: BTreeMap<String, NodeResponse> = [
            ("node1".to_owned(), status(7, &["node3"])),
            ("node2".to_owned(), status(8, &[])),
            ("node3".to_owned(), Err("gone".to_owned())),
        ]
        .into();
        assert_eq!(voteless(&responses, Some("node1")), ["node3"]);
        let none = [""; 0];
        assert_eq!(voteless(&responses, Some("node3")), none, "node3 did not respond");
        assert_eq!(voteless(&responses, None), none);
    }

    #[test]
    fn only_a_node_that_neither_votes_nor_waits_has_an_outdated_log() {
        use paxos_ssh_interface::command::show::report::VoteWait;
        let voting = StatusReport { roles: vec!["acceptor".to_owned()], ..sample() };
        let fenced = StatusReport { voteless: vec![voting.node.clone()], ..voting.clone() };
        let without_members = StatusReport { roles: Vec::new(), ..sample() };
        assert!(has_outdated_log(&fenced) && has_outdated_log(&without_members));
        assert!(!has_outdated_log(&voting));
        for wait in [VoteWait::Boot, VoteWait::Copy] {
            assert!(!has_outdated_log(&StatusReport { vote_wait: Some(wait), ..fenced.clone() }));
        }
    }

    #[test]
    fn the_most_advanced_node_overrides_other_nodes_and_the_state() {
        let mut old = sample();
        (old.chosen_slot, old.quorum.phase1, old.members[0].id) = (1, 9, JsonId(9));
        let blank = StatusReport { members: Vec::new(), ..sample() };
        let responses: BTreeMap<String, NodeResponse> = [
            ("node1".to_owned(), Ok(old)),
            ("node2".to_owned(), Ok(sample())),
            ("node3".to_owned(), Ok(blank.clone())),
        ]
        .into();
        let reported = Membership::reported(&responses).unwrap();
        assert_eq!((reported.phase1, reported.phase2, reported.members.len()), (2, 2, 3));
        assert_eq!(reported.members[0].roles, ["proposer", "acceptor", "learner"]);
        let no_members = [("n1".to_owned(), Ok(blank)), ("n2".to_owned(), Err("gone".to_owned()))];
        assert_eq!(Membership::reported(&no_members.into()), None);
        let state = state(&three_nodes(), &[]);
        let remembered = Membership::from(&state);
        assert_eq!((remembered.phase1, remembered.phase2), (2, 2));
        assert_eq!(remembered.members[2].roles, ["proposer", "acceptor", "learner"]);
        assert_eq!(remembered.members[2].address, "127.0.0.1:3");
    }
}

//! A common representation of cluster membership, which can be built from a node's status, the
//! controller's saved state, or an inventory.
//!
//! It is used to compare memberships, and to check whether a member can safely be taken down for a
//! restart.

use super::client::NodeAnswer;
use crate::controller::desired::{NodeSpec, Topology};
use crate::controller::facts::state::{ClusterState, KnownMember, KnownMembers};
use crate::paxos::members::change::RoleSet;
use crate::wire::show::report::StatusReport;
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
pub(crate) fn newest(answers: &BTreeMap<String, NodeAnswer>) -> Option<&StatusReport> {
    let knowing = answers.values().flatten().filter(|status| !status.members.is_empty());
    knowing.max_by_key(|status| status.chosen_slot)
}

/// Returns the acceptors that currently cannot vote.
///
/// The leader hears from every acceptor, so its report is preferred even if another node has a
/// higher chosen slot.
pub(crate) fn voteless(
    answers: &BTreeMap<String, NodeAnswer>,
    leader: Option<&str>,
) -> Vec<String> {
    let leader = leader.and_then(|leader| answers.get(leader)?.as_ref().ok());
    leader.or_else(|| newest(answers)).map_or_else(Vec::new, |status| status.voteless.clone())
}

/// The desired and the actual state of a member, in that order. `None` means that the node is not a
/// member.
pub(crate) type Difference<'a> = (Option<&'a MemberRoles>, Option<&'a MemberRoles>);

impl Membership {
    /// Returns the membership reported by the node with the highest chosen slot, or `None` if no
    /// node reports members.
    pub(crate) fn reported(answers: &BTreeMap<String, NodeAnswer>) -> Option<Membership> {
        newest(answers).map(Membership::from)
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
    pub(crate) fn differences<'a>(&'a self, wanted: &'a Membership) -> Vec<Difference<'a>> {
        let both = wanted.members.iter().map(|member| (Some(member), self.member(&member.name)));
        let more = self.members.iter().filter(|member| wanted.member(&member.name).is_none());
        both.chain(more.map(|member| (None, Some(member)))).filter(|(a, b)| a != b).collect()
    }

    /// Checks whether the member `name` can be taken down temporarily. `answers` returns whether a
    /// given member is up.
    ///
    /// For each role that the member has, enough other members must be up: a quorum of acceptors
    /// for both phases, one proposer, and one learner. If the cluster is too small for that, an
    /// outage is unavoidable. All other members with that role must then be up, so that the outage
    /// ends as soon as the member has restarted.
    ///
    /// The error describes which role has too few members up.
    pub fn can_spare(&self, name: &str, answers: impl Fn(&str) -> bool) -> Result<(), String> {
        let Some(member) = self.member(name) else {
            return Ok(());
        };
        let needed = [("acceptor", self.phase1.max(self.phase2)), ("proposer", 1), ("learner", 1)];
        for (role, needed) in needed {
            if !member.has(role) {
                continue;
            }
            let mut others = self.having(role);
            others.retain(|other| *other != name);
            let up = others.iter().filter(|other| answers(other)).count();
            let needed = needed.min(others.len());
            if up < needed {
                let (s, verb) = if up == 1 { ("", "answers") } else { ("s", "answer") };
                return Err(format!(
                    "without {name} only {up} {role}{s} {verb}, and {needed} must"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::desired::role_names;
    use crate::controller::plan::planner::tests::{state, three_nodes};
    use crate::wire::show::report::JsonId;
    use crate::wire::show::report::tests::sample;

    fn members(phases: (usize, usize), members: &[(&str, &str)]) -> Membership {
        let member = |(name, roles): &(&str, &str)| MemberRoles {
            name: (*name).to_owned(),
            address: "127.0.0.1:1".to_owned(),
            roles: role_names(RoleSet {
                proposer: roles.contains('p'),
                acceptor: roles.contains('a'),
                learner: roles.contains('l'),
            }),
        };
        let members = members.iter().map(member).collect();
        Membership { phase1: phases.0, phase2: phases.1, members }
    }

    #[test]
    fn a_member_is_spared_only_while_the_others_can_go_on() {
        let three = [("n1", "pal"), ("n2", "pal"), ("n3", "pal")];
        let five = [("n1", "pal"), ("n2", "pal"), ("n3", "pal"), ("n4", "pal"), ("n5", "pal")];
        let apart = [
            ("p1", "p"),
            ("p2", "p"),
            ("a1", "a"),
            ("a2", "a"),
            ("a3", "a"),
            ("l1", "l"),
            ("c", ""),
        ];
        let two = [("n1", "pal"), ("n2", "pal")];
        type Row<'a> = (Membership, &'a str, &'a [&'a str], Result<(), &'a str>);
        let table: Vec<Row<'_>> = vec![
            (members((2, 2), &three), "n2", &["n1", "n3"], Ok(())),
            (members((2, 2), &three), "n2", &["n1", "n2"], Err("only 1 acceptor answers")),
            (members((3, 1), &three), "n2", &["n1"], Err("only 1 acceptor answers, and 2 must")),
            (members((3, 1), &three), "n2", &["n1", "n3"], Ok(())),
            (members((4, 2), &five), "n1", &["n2", "n3", "n4", "n5"], Ok(())),
            (members((4, 2), &five), "n1", &["n2", "n3", "n4"], Err("only 3 acceptors answer")),
            (members((1, 1), &[("n1", "pal")]), "n1", &[], Ok(())),
            (members((2, 2), &two), "n1", &["n2"], Ok(())),
            (members((2, 2), &two), "n1", &[], Err("only 0 acceptors answer, and 1 must")),
            (members((2, 2), &apart), "p1", &["p2"], Ok(())),
            (members((2, 2), &apart), "p1", &["a1", "a2", "a3"], Err("0 proposers")),
            (members((2, 2), &apart), "a1", &["a2", "a3"], Ok(())),
            (members((2, 2), &apart), "a1", &["a2", "p1", "p2", "l1"], Err("1 acceptor ")),
            (members((2, 2), &apart), "l1", &[], Ok(())),
            (members((2, 2), &apart), "c", &[], Ok(())),
            (members((1, 1), &[("a", "pa"), ("l1", "l"), ("l2", "l")]), "l1", &["a"], Err("0 lea")),
            (members((2, 2), &three), "stranger", &[], Ok(())),
        ];
        for (membership, name, up, expected) in table {
            let found = membership.can_spare(name, |other| up.contains(&other));
            match expected {
                Ok(()) => assert_eq!(found, Ok(()), "{name} {up:?}"),
                Err(part) => {
                    let why = found.expect_err(part);
                    assert!(why.contains(part), "{name} {up:?}: {why}");
                }
            }
        }
    }

    #[test]
    fn the_leader_says_which_acceptors_have_no_vote() {
        let status = |chosen_slot, voteless: &[&str]| {
            let voteless = voteless.iter().map(|name| (*name).to_owned()).collect();
            Ok(StatusReport { chosen_slot, voteless, ..sample() })
        };
        let answers: BTreeMap<String, NodeAnswer> = [
            ("node1".to_owned(), status(7, &["node3"])),
            ("node2".to_owned(), status(8, &[])),
            ("node3".to_owned(), Err("gone".to_owned())),
        ]
        .into();
        assert_eq!(voteless(&answers, Some("node1")), ["node3"]);
        let none = [""; 0];
        assert_eq!(voteless(&answers, Some("node3")), none, "it did not answer");
        assert_eq!(voteless(&answers, None), none);
    }

    #[test]
    fn the_most_advanced_node_overrides_other_nodes_and_the_state() {
        let mut old = sample();
        (old.chosen_slot, old.quorum.phase1, old.members[0].id) = (1, 9, JsonId(9));
        let blank = StatusReport { members: Vec::new(), ..sample() };
        let answers: BTreeMap<String, NodeAnswer> = [
            ("node1".to_owned(), Ok(old)),
            ("node2".to_owned(), Ok(sample())),
            ("node3".to_owned(), Ok(blank.clone())),
        ]
        .into();
        let told = Membership::reported(&answers).unwrap();
        assert_eq!((told.phase1, told.phase2, told.members.len()), (2, 2, 3));
        assert_eq!(told.members[0].roles, ["proposer", "acceptor", "learner"]);
        let nobody = [("n1".to_owned(), Ok(blank)), ("n2".to_owned(), Err("gone".to_owned()))];
        assert_eq!(Membership::reported(&nobody.into()), None);
        let state = state(&three_nodes(), &[]);
        let remembered = Membership::from(&state);
        assert_eq!((remembered.phase1, remembered.phase2), (2, 2));
        assert_eq!(remembered.members[2].roles, ["proposer", "acceptor", "learner"]);
        assert_eq!(remembered.members[2].address, "127.0.0.1:3");
    }
}

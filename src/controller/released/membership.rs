//! Methods of `Membership` that are kept for backward compatibility. `can_spare` decides whether a
//! member can be stopped safely, based only on which members respond. Current code uses
//! `paxos::members::margin` instead.

use crate::facts::observe::client::NodeResponse;
use crate::facts::observe::membership::Membership;
use std::collections::BTreeMap;

impl Membership {
    /// Returns the membership reported by the node with the most up-to-date log.
    pub fn told(answers: &BTreeMap<String, NodeResponse>) -> Option<Membership> {
        Membership::reported(answers)
    }

    /// Checks whether the member `name` can be taken down temporarily. `answers` returns whether a
    /// given member is up.
    ///
    /// For each Paxos role that the member has, enough other members with that role must be up:
    ///
    /// * Acceptor: enough to form a quorum in both phases.
    /// * Proposer or learner: at least one.
    ///
    /// The exception is a cluster that is too small to meet this requirement, such as one with two
    /// acceptors. An outage is then unavoidable. The check passes if all other members with the
    /// role are up, so that the outage ends as soon as `name` has restarted.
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
                let (s, verb) = if up == 1 { ("", "responds") } else { ("s", "respond") };
                return Err(format!(
                    "without {name} only {up} {role}{s} {verb} (required: {needed})"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::role_names;
    use crate::facts::observe::membership::MemberRoles;
    use crate::paxos::members::change::RoleSet;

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
            (members((2, 2), &three), "n2", &["n1", "n2"], Err("only 1 acceptor responds")),
            (members((3, 1), &three), "n2", &["n1"], Err("1 acceptor responds (required: 2)")),
            (members((3, 1), &three), "n2", &["n1", "n3"], Ok(())),
            (members((4, 2), &five), "n1", &["n2", "n3", "n4", "n5"], Ok(())),
            (members((4, 2), &five), "n1", &["n2", "n3", "n4"], Err("only 3 acceptors respond")),
            (members((1, 1), &[("n1", "pal")]), "n1", &[], Ok(())),
            (members((2, 2), &two), "n1", &["n2"], Ok(())),
            (members((2, 2), &two), "n1", &[], Err("only 0 acceptors respond (required: 1)")),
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
}

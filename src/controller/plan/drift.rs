//! Finds *drift*: differences between the inventory, the controller's state file and the running
//! cluster.
//!
//! The membership that the nodes report is authoritative. The state file, which is in the keys
//! directory, may be stale: another operator may have changed the cluster using a different copy of
//! that directory.
//!
//! The inventory is compared with both the state file and the cluster. A difference that appears in
//! both comparisons is reported only once.
//!
//! At cluster version 3 and later, a deployment resolves most differences by changing the
//! membership (see `member_plan`). This module reports the differences that a deployment cannot
//! resolve: any membership change in an older cluster, and changes to fixed attributes such as a
//! node's ID.

use super::blocker::{Attribute, Blocker};
use crate::desired::{NodeSpec, Topology};
use crate::facts::found::Facts;
use crate::facts::observe::membership::Membership;
use crate::facts::state::ClusterState;

/// Returns an attribute of `node` that differs from the cluster and that a deployment cannot
/// change.
pub(crate) fn changed(node: &NodeSpec, facts: &Facts) -> Option<Attribute> {
    let state = facts.state.as_ref()?;
    let known = state.known().members;
    let known = known.iter().find(|member| member.name == node.name)?;
    let founder = state.node(&node.name);
    // The node's proposer ID when the cluster was created (`formed`), and in the inventory.
    let formed = founder.and_then(|founder| founder.proposer);
    let proposes = node.proposer.map(|id| u64::from(id.value()));

    let mut same = vec![
        (Attribute::Id, node.id.0 == known.id),
        (Attribute::ProposerId, formed.is_none() || proposes.is_none() || formed == proposes),
        (Attribute::Address, facts.can_change_members() || node.address() == known.address),
    ];
    if let Some(founder) = founder.filter(|_| !facts.can_change_members()) {
        same.extend([
            (Attribute::Proposer, proposes.is_some() == formed.is_some()),
            (Attribute::Acceptor, node.acceptor == founder.generation.is_some()),
            (Attribute::Learner, node.learner == founder.learner),
        ]);
    }
    same.into_iter().find(|(_, same)| !same).map(|(what, _)| what)
}

/// Returns an error that blocks the deployment if the inventory's quorum sizes differ from the
/// cluster's.
///
/// An unset size defaults to a majority of the inventory's acceptors. Such a default is compared
/// only if the inventory and the cluster have the same number of acceptors.
pub(super) fn other_quorums(topology: &Topology, state: &ClusterState) -> Option<Blocker> {
    let formed = state.quorums();
    let all_there = topology.quorums.acceptors() == state.acceptors().count();
    let size = |written: Option<u64>, formed: u16, usual: usize| match written {
        None if !all_there => formed,
        written => u16::try_from(written.unwrap_or(usual as u64)).unwrap_or(u16::MAX),
    };
    let wanted = (
        size(topology.sizes[0], formed.0, topology.quorums.phase1()),
        size(topology.sizes[1], formed.1, topology.quorums.phase2()),
    );
    (wanted != formed).then_some(Blocker::Quorums { formed, wanted })
}

/// Returns the differences between the inventory and the running cluster, which `reported`
/// describes.
pub(crate) fn drift(
    topology: &Topology,
    state: &ClusterState,
    reported: &Membership,
) -> Vec<Blocker> {
    let mut wanted = Membership::from(topology);
    for node in &mut wanted.members {
        // A recovery from quorum loss may have removed a node's acceptor role, while the inventory
        // still lists the role. Do not report that as drift.
        let may_vote = state.acceptors().any(|founder| founder.name == node.name);
        node.roles.retain(|role| role != "acceptor" || may_vote);
    }
    let differences = reported.differences(&wanted).into_iter();
    let drift = differences.filter_map(|difference| {
        let (node, what) = match difference {
            (Some(node), Some(member)) if node.address != member.address => {
                let (wanted, found) = (&node.address, &member.address);
                let what = format!(
                    "its address is {wanted} in the inventory, but {found} in the running cluster"
                );
                (node, what)
            }
            (Some(node), Some(member)) => {
                let (wanted, found) = (node.roles_text(" and "), member.roles_text(" and "));
                let what = format!(
                    "in the inventory it is {wanted}, but in the running cluster it is {found}"
                );
                (node, what)
            }
            // The node is in the inventory, but not in the running cluster. Report it here only if
            // the state file lists it. Otherwise it is already reported as `Blocker::NotAMember`.
            (Some(node), None) if state.members().any(|founder| founder.name == node.name) => {
                let what = "it is in the inventory, but not a member of the running cluster";
                (node, what.to_owned())
            }
            (None, Some(member)) if state.node(&member.name).is_none() => {
                let what = format!(
                    "it is a member of the running cluster, at {}, but is not in the inventory or \
                     in state.yaml",
                    member.address
                );
                (member, what)
            }
            _ => return None,
        };
        Some(Blocker::Drift { node: node.name.clone(), what })
    });
    drift.collect()
}

#[cfg(test)]
mod tests {
    use super::super::planner::tests::{state, three_nodes};
    use super::*;

    fn messages(change: impl FnOnce(&mut Membership)) -> Vec<String> {
        let topology = three_nodes();
        let state = state(&topology, &[]);
        let mut reported = Membership::from(&state);
        change(&mut reported);
        drift(&topology, &state, &reported).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn members_and_inventory_are_compared_both_ways() {
        assert_eq!(messages(|_| ()), [""; 0]);
        type Change = fn(&mut Membership);
        let table: [(Change, &str); 4] = [
            (
                |reported| drop(reported.members.remove(1)),
                "n2: it is in the inventory, but not a member",
            ),
            (
                |reported| reported.members[0].name = "n9".to_owned(),
                "n9: it is a member of the running cluster",
            ),
            (|reported| reported.members[2].address = "h:5".to_owned(), "n3: its address is 127"),
            (
                |reported| reported.members[2].roles.truncate(1),
                "n3: in the inventory it is proposer and",
            ),
        ];
        for (change, part) in table {
            let found = messages(change);
            assert!(found.iter().any(|line| line.starts_with(part)), "{part}: {found:?}");
        }
    }

    #[test]
    fn a_difference_that_the_state_explains_is_reported_once() {
        let topology = three_nodes();
        let all = state(&topology, &[]);
        let reported = Membership::from(&all);
        let mut fewer = topology.clone();
        fewer.nodes.pop();
        assert_eq!(drift(&fewer, &all, &reported), [], "it stays a member, with a note");
        let formed_without = state(&fewer, &[]);
        let reported = Membership::from(&formed_without);
        assert_eq!(
            drift(&topology, &formed_without, &reported),
            [],
            "it is reported as a non-member"
        );
    }
}

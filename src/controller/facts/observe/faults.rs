//! Combines the status responses of all nodes into one list of faults. The controller uses the list
//! to decide whether a node can be stopped without making the cluster unavailable.

use super::client::{NodeResponse, leader};
use super::membership::Membership;
use paxos_ssh_core::paxos::members::margin::{Availability, Estimate, Impairment};
use paxos_ssh_interface::command::show::margin::{Cause, MemberFault};
use paxos_ssh_interface::command::show::report::{MemberReport, StatusReport};
use std::collections::{BTreeMap, BTreeSet};

/// The members of a cluster, and what is wrong with them.
#[derive(Debug, Clone)]
pub(crate) struct ClusterFaults {
    pub(crate) members: Membership,
    pub(crate) leader: Option<String>,
    pub(crate) faults: BTreeSet<MemberFault>,
}

/// Returns whether a node's status shows that the cluster has a quorum.
///
/// A node also reports `no_quorum` while only its reads fail. Trusting that report could lead to a
/// restart or a recovery that destroys an existing quorum. The report is therefore ignored if the
/// node is a member, knows a leader and can reach a learner.
pub(crate) fn has_quorum(status: &StatusReport) -> bool {
    let may_serve = |member: &MemberReport| {
        member.roles.iter().any(|role| role == "learner")
            && matches!(&*member.state, "up" | "unknown")
    };
    let is_member = || status.members.iter().any(|member| member.name == status.node);
    status.leader.is_some()
        && (status.health != "no_quorum" || (is_member() && status.members.iter().any(may_serve)))
}

impl ClusterFaults {
    /// Builds the list of faults from the nodes' responses.
    ///
    /// `may_run` returns whether a member that did not respond may still be running. It is called
    /// only if no responding node knows a leader. The cluster then appears to be down, but the
    /// members that did not respond might still form a quorum behind a network partition.
    pub(crate) fn reported(
        members: Membership,
        responses: &BTreeMap<String, NodeResponse>,
        may_run: impl Fn(&str) -> bool,
    ) -> ClusterFaults {
        let statuses = || responses.values().flatten();
        let leader = if statuses().any(has_quorum) { leader(responses) } else { None };
        let with_role = members.members.iter().filter(|member| !member.roles.is_empty());
        let names: Vec<&str> = with_role.map(|member| member.name.as_str()).collect();

        let mut faults = BTreeSet::new();
        for &name in &names {
            let Some(Ok(status)) = responses.get(name) else {
                // The member did not respond, but other nodes may report that it is up.
                let mut reports = statuses().flat_map(|status| &status.members);
                let may_work = reports.any(|it| it.name == name && it.state == "up")
                    || (leader.is_none() && may_run(name));
                let cause = if may_work { Cause::Unknown } else { Cause::Unreachable };
                faults.insert(MemberFault::new(name, cause));
                continue;
            };
            if leader.is_some() && !has_quorum(status) {
                faults.insert(MemberFault::new(name, Cause::Unknown));
            }
            // A peer that this node cannot reach may still be running, so record only a link fault.
            let lost = status.members.iter().filter(|it| matches!(&*it.state, "down" | "suspect"));
            let lost = lost.map(|it| Cause::LinkDown { peer: it.name.clone() });
            faults.extend(lost.map(|cause| MemberFault::new(name, cause)));
            // Add the faults that the node reports. Whether a member is unreachable is decided
            // above, from the responses of all nodes.
            let reported = status.margin.iter().flat_map(|margin| &margin.faults);
            faults.extend(reported.filter(|fault| fault.cause != Cause::Unreachable).cloned());
        }

        // If a member is unreachable, drop its other faults and those of the links to it.
        let is_present =
            |name: &&str| !faults.contains(&MemberFault::new(name, Cause::Unreachable));
        let present: Vec<&str> = names.into_iter().filter(is_present).collect();
        faults.retain(|fault| match fault.impairment() {
            (node, Impairment::NoLinkTo(peer)) => {
                present.contains(&node) && present.contains(&peer)
            }
            (node, _) => present.contains(&node) || fault.cause == Cause::Unreachable,
        });
        ClusterFaults { members, leader, faults }
    }

    pub(crate) fn availability(&self) -> Availability<'_> {
        let impairments = self.faults.iter().map(MemberFault::impairment).collect();
        Availability { leader: self.leader.as_deref(), impairments, ..self.members.availability() }
    }

    /// Returns whether the cluster may be serving requests. If in doubt, returns true.
    pub(crate) fn may_serve(&self) -> bool {
        (self.leader.is_some() || self.faults.iter().any(|it| it.cause == Cause::Unknown))
            && self.availability().serves(Estimate::Optimistic)
    }

    pub(crate) fn has(&self, node: &str, cause: Cause) -> bool {
        self.faults.contains(&MemberFault::new(node, cause))
    }

    /// Returns whether large messages to or from the node are lost.
    pub(crate) fn has_stalled_link(&self, node: &str) -> bool {
        self.faults.iter().any(|it| {
            matches!(&it.cause, Cause::LinkStalled { peer } if peer == node || it.node == node)
        })
    }

    /// Returns the members that count as faulty.
    ///
    /// These include every member with a local fault, such as a full disk. If a link between two
    /// otherwise healthy members is broken, it is not known which end is at fault. This function
    /// then blames the follower with the most broken links, or all such followers in case of a tie.
    pub(crate) fn faulty_nodes(&self) -> BTreeSet<String> {
        let mut faulty = BTreeSet::new();
        // Each broken link is listed in both directions, as `(node, peer)`.
        let mut links = BTreeSet::new();
        for fault in &self.faults {
            match fault.impairment() {
                (node, Impairment::NoLinkTo(peer)) => links.extend([(node, peer), (peer, node)]),
                (node, _) => _ = faulty.insert(node),
            }
        }
        links.retain(|(node, peer)| {
            self.leader.as_deref() != Some(*node)
                && !faulty.contains(node)
                && !faulty.contains(peer)
        });

        let suspects = || links.iter().map(|&(node, _peer)| node);
        let broken_links = |node: &str| suspects().filter(|suspect| *suspect == node).count();
        let most = suspects().map(broken_links).max();
        faulty.extend(suspects().filter(|node| Some(broken_links(node)) == most));
        faulty.into_iter().map(str::to_owned).collect()
    }
}

/// Returns the sort key for rolling operations: faulty nodes first, and a healthy leader last.
pub(crate) fn rolling_order(
    node: &str,
    faulty: &BTreeSet<String>,
    leader: Option<&str>,
) -> [bool; 2] {
    [!faulty.contains(node), leader == Some(node)]
}

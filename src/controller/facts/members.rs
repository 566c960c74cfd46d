//! Determines the members of a cluster. The nodes are the authority, because another operator may
//! have changed the members with a separate copy of the keys directory. The state file is used if
//! no node responds, and during a recovery.

use super::cluster::Cluster;
use super::observe::client::NodeResponse;
use super::state::ClusterState;
use crate::desired::NodeSpec;
use crate::host::NodePaths;
use crate::host::wait::in_parallel;
use paxos_ssh_core::paxos::members::change::is_node_name;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::{BTreeMap, BTreeSet};

/// The names and IDs of members. A name occurs twice if the nodes disagree about its ID.
pub(crate) type Members = BTreeSet<(String, u64)>;

/// Returns the members that at least half of the nodes report. Among three or more nodes, a single
/// one that is compromised or lags behind can neither hide a member nor invent one.
fn agreed_members(statuses: &[StatusReport]) -> Members {
    let mut reports: BTreeMap<(String, u64), usize> = BTreeMap::new();
    for status in statuses {
        let members: Members = status.members.iter().map(|it| (it.name.clone(), it.id.0)).collect();
        for member in members {
            *reports.entry(member).or_default() += 1;
        }
    }
    reports.retain(|_, count| 2 * *count >= statuses.len());
    reports.into_keys().collect()
}

/// Returns the advice for members that the inventory lacks. `names` is separated by commas.
pub(crate) fn hint_to_list(names: &str) -> String {
    ctl_hint!(
        "use an inventory that lists all members, because a colleague may have added some; or \
         remove those that it lacks: {}",
        "deploy --remove {names}"
    )
}

impl Cluster {
    /// Returns the statuses of those `nodes` that know the members of this cluster. The nodes are
    /// asked through their hosts, which works without a valid certificate.
    pub(crate) fn statuses_via_hosts(
        &self,
        state: &ClusterState,
        nodes: &[&NodeSpec],
    ) -> Vec<StatusReport> {
        let statuses = in_parallel(nodes, |node| self.host.status(&NodePaths::of(node)).ok());
        let is_usable = |status: &StatusReport| {
            status.cluster_id.as_ref() == Some(&state.cluster_id)
                && !status.members.is_empty()
                && status.members.iter().all(|member| is_node_name(&member.name))
        };
        statuses.into_iter().flatten().filter(is_usable).collect()
    }

    /// Returns the members according to `nodes`.
    pub(crate) fn members_known_to(&self, nodes: &[&NodeSpec]) -> Result<Members, Failure> {
        let Some(state) = self.state()? else { return Ok(Members::new()) };
        // Until a recovery is complete, the survivors still report the nodes that were lost.
        let is_recovering = state.recoveries.iter().any(|recovery| !recovery.done);
        let statuses =
            if is_recovering { Vec::new() } else { self.statuses_via_hosts(&state, nodes) };
        if statuses.is_empty() {
            return Ok(state.known().members.into_iter().map(|it| (it.name, it.id)).collect());
        }
        Ok(agreed_members(&statuses))
    }

    /// Returns the members that the inventory does not list, according to all of its nodes.
    pub(crate) fn unlisted_members(&self) -> Result<Members, Failure> {
        let mut members = self.members_known_to(&self.named_nodes(&[])?)?;
        members.retain(|(name, _)| self.topology.node(name).is_none());
        Ok(members)
    }

    /// Returns whether `paxos-ctl` may connect to a member at an address that a node has reported.
    /// The inventory must list that address, or most of its nodes must report it, so that one
    /// compromised node cannot direct `paxos-ctl` to another machine.
    pub(crate) fn may_contact(
        &self,
        name: &str,
        address: &str,
        responses: &BTreeMap<String, NodeResponse>,
    ) -> bool {
        if self.topology.node(name).is_some_and(|node| node.address() == address) {
            return true;
        }
        let confirms = |node: &&NodeSpec| {
            let Some(Ok(status)) = responses.get(&node.name) else { return false };
            status.members.iter().any(|member| member.name == name && member.address == address)
        };
        2 * self.topology.nodes.iter().filter(confirms).count() > self.topology.nodes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::rotation::test_cluster::TestCluster;
    use paxos_ssh_interface::internal::status::sample;

    #[test]
    fn one_node_of_three_neither_hides_nor_invents_a_member() {
        let honest = agreed_members(&[sample()]);
        assert_eq!(honest.len(), 3);
        let mut lying = StatusReport { chosen_slot: u64::MAX, ..sample() };
        lying.members[0].name = "invented".to_owned();
        lying.members[1] = lying.members[0].clone();
        assert_eq!(agreed_members(&[lying.clone(), sample(), sample()]), honest);
        assert!(agreed_members(&[lying, sample()]).is_superset(&honest));
    }

    #[test]
    fn a_minority_of_the_nodes_cannot_name_a_new_address() {
        let cluster = TestCluster::new().cluster;
        let mut naming = sample();
        naming.members[0].name = "n4".to_owned();
        naming.members[0].address = "127.0.0.1:4".to_owned();
        // A node outside the inventory has no say.
        let mut responses = BTreeMap::from([("n4".to_owned(), Ok(naming.clone()))]);
        for (node, is_allowed) in [("n1", false), ("n2", true)] {
            responses.insert(node.to_owned(), Ok(naming.clone()));
            assert_eq!(cluster.may_contact("n4", "127.0.0.1:4", &responses), is_allowed);
            assert!(!cluster.may_contact("n4", "127.0.0.1:5", &responses));
        }
    }
}

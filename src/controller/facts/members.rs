//! Finds out who the members of a cluster are. The nodes are the record: another operator may have
//! changed the members with a separate copy of the keys directory, so the state file serves only if
//! no node responds.

use super::cluster::Cluster;
use super::observe::client::NodeResponse;
use super::state::{KnownMember, KnownMembers};
use crate::desired::NodeSpec;
use crate::host::NodePaths;
use crate::host::wait::in_parallel;
use crate::paxos::members::change::is_node_name;
use crate::wire::error::Failure;
use crate::wire::show::report::StatusReport;
use std::collections::BTreeMap;

/// Returns the advice for members that the inventory lacks. `names` is separated by commas.
pub(crate) fn hint_to_list(names: &str) -> String {
    ctl_hint!(
        "use an inventory that lists all members, because a colleague may have added some; or \
         remove those that it lacks: {}",
        "deploy --remove {names}"
    )
}

impl Cluster {
    /// Returns the members according to the most advanced of `nodes`. The nodes are asked through
    /// their hosts, which works without a valid certificate.
    pub(crate) fn members_known_to(
        &self,
        nodes: &[&NodeSpec],
    ) -> Result<Vec<KnownMember>, Failure> {
        let Some(state) = self.state()? else { return Ok(Vec::new()) };
        // Until a recovery is complete, the survivors still report the nodes that were lost.
        if state.recoveries.iter().any(|recovery| !recovery.done) {
            return Ok(state.known().members);
        }
        let statuses = in_parallel(nodes, |node| self.host.status(&NodePaths::of(node)).ok());
        let is_usable = |status: &StatusReport| {
            status.cluster_id.as_ref() == Some(&state.cluster_id)
                && !status.members.is_empty()
                && status.members.iter().all(|member| is_node_name(&member.name))
        };
        let usable = statuses.into_iter().flatten().filter(is_usable);
        Ok(match usable.max_by_key(|status| status.chosen_slot) {
            Some(newest) => KnownMembers::from(&newest).members,
            None => state.known().members,
        })
    }

    /// Returns the members that the inventory does not list, according to all of its nodes.
    pub(crate) fn unlisted_members(&self) -> Result<Vec<KnownMember>, Failure> {
        let mut members = self.members_known_to(&self.named_nodes(&[])?)?;
        members.retain(|member| self.topology.node(&member.name).is_none());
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
    use paxos_ssh_protocol::internal::status::sample;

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

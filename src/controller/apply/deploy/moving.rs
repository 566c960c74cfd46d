//! Moves members to the addresses listed in the inventory.
//!
//! Member addresses are stored in the replicated log, so changing them needs a quorum. But nodes
//! that have already moved cannot be reached at the addresses in the log. The controller therefore
//! first writes a file with the new addresses to every host. If a peer does not respond at its old
//! address, a node tries the address in that file. The nodes can then form a quorum on any mix of
//! old and new addresses. Finally, the controller updates each address in the log.
//!
//! A first deployment with a wrong address is corrected in the same way, so the cluster keeps the
//! identity that its nodes have already received.

use super::{Deployer, install_settings};
use crate::apply::nodes::NodeManager;
use crate::apply::nodes::guard::Disruption;
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::observe::faults::has_quorum;
use crate::facts::settings_file::addresses_text;
use crate::host::error::HostError;
use crate::host::wait::{becomes_true, in_parallel};
use crate::host::{NodePaths, in_keys};
use crate::plan::step::Action;
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::network::peers::routes::ADDRESSES;
use std::time::Duration;

/// How long to wait for running nodes to connect to each other and elect a leader. It is long
/// enough for a few attempts to reconnect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Writes a file with all node addresses from the inventory to the hosts of `nodes`, and returns
/// the errors. A caller may ignore the error for an unreachable host, because any later deployment
/// step on that host reports the problem.
pub(crate) fn send_addresses(cluster: &Cluster, nodes: &[&NodeSpec]) -> Vec<HostError> {
    let text = addresses_text(&cluster.topology);
    let sent = in_parallel(nodes, |node| {
        cluster.host.receive(&NodePaths::of(node), &in_keys(ADDRESSES), 0o644, text.as_bytes())
    });
    sent.into_iter().filter_map(Result::err).collect()
}

impl NodeManager<'_> {
    /// Waits up to `CONNECT_TIMEOUT` for all responding nodes to report a leader and a quorum. Then
    /// returns whether at least one node does.
    ///
    /// The wait covers all nodes for the sake of later steps: a node that is still reconnecting
    /// looks faulty, so the controller might refuse to restart another node.
    pub(crate) fn wait_for_quorum(&self) -> bool {
        let mut serves = false;
        becomes_true(CONNECT_TIMEOUT, POLL_INTERVAL, || {
            let responses = self.query_all();
            serves = responses.values().flatten().any(has_quorum);
            serves && responses.values().flatten().all(has_quorum)
        });
        serves
    }
}

impl Deployer<'_> {
    /// Sends the addresses of all members to `nodes`.
    pub(super) fn update_addresses(&mut self, nodes: &[&NodeSpec]) {
        for error in send_addresses(self.cluster, nodes) {
            if self.cluster.topology.node(&error.node).is_some_and(NodeSpec::dials_out) {
                let message = format!(
                    "{} is outbound-only and may not find new members: {error}",
                    error.node
                );
                let hint = ctl_hint!("fix the problem and deploy again: {}", "deploy");
                self.faults.push(Failure::new(Code::Internal, message, hint));
            }
        }
    }

    /// Restarts `nodes` at their new addresses, unless that can wait for their `Move` steps.
    pub(super) fn restart_before_moves(&mut self, nodes: &[&NodeSpec]) -> Result<(), Failure> {
        if !self.manager()?.wait_for_quorum() {
            // The cluster is down until these nodes listen on their new addresses, so restart them
            // without a quorum check.
            return nodes.iter().try_for_each(|node| self.restart_to_move(node));
        }
        // An unfinished first deployment raises the cluster version before it moves members, and
        // that step needs a response from every node at its new address.
        if self.plan.steps.iter().any(|step| matches!(step.action, Action::Raise(_))) {
            for node in nodes {
                self.manager()?.must_spare(&node.name, Disruption::Restart)?;
                self.restart_to_move(node)?;
                self.manager()?.wait(&[node])?;
            }
        }
        Ok(())
    }

    fn restart_to_move(&mut self, node: &NodeSpec) -> Result<(), Failure> {
        let found = self.facts.nodes.get(&node.name).cloned().unwrap_or_default();
        if found.restarts_to_move() {
            install_settings(self.cluster, node, &found.settings_text)?;
        }
        self.manager()?.stop_and_start(node)?;
        self.moved.insert(node.name.clone());
        Ok(())
    }

    /// Moves a node to its address in the inventory, and records that address in the log.
    pub(super) fn move_member(&mut self, node: &NodeSpec) -> Result<(), Failure> {
        let name = node.name.clone();
        let address = node.address();
        let change = MemberChange::Address { name, address };
        let found = self.facts.nodes.get(&node.name).cloned().unwrap_or_default();
        if self.facts.needs_join(&node.name, &found) {
            // A later step starts this node with an empty log, so there is nothing to restart.
            return self.manager()?.change(change).map(|_restart| ());
        }
        // The cluster's faults before the restart, if there is a restart.
        let mut before = None;
        if found.restarts_to_move() && !self.moved.contains(&node.name) {
            let manager = self.manager()?;
            before = manager.must_spare(&node.name, Disruption::Restart)?;
            manager.transfer_leadership(node);
            // The address change is requested twice. This first request is for peers with an older
            // binary, which can find the restarted node only if its new address is in the log. A
            // newer binary may reject it, if the quorum depends on this node. The request after the
            // restart covers that case.
            manager.try_change_once(&change)?;
            self.restart_to_move(node)?;
        }
        let manager = self.manager()?;
        manager.wait_responsive(&[node])?;
        manager.change(change)?;
        manager.wait(&[node])?;
        manager.wait_caught_up(node)?;
        manager.recheck_links(&node.name, before.as_ref())
    }
}

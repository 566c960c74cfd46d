//! Writes the newest trust bundle (the signed list of trusted CAs and revocations) to the
//! replicated log. Nodes can then receive it even if `paxos-ctl` cannot reach their hosts.
//!
//! The bundle is normally delivered directly to each host, and publishing is only a best-effort
//! fallback. Publishing needs a quorum and a valid operator certificate, and it does not reach
//! nodes that are partitioned from their peers. So if a host is unreachable, `paxos-ctl` reports
//! its node as not updated even after publishing. A failure to publish is only a warning.
//!
//! A published bundle takes effect on all nodes at once. A CA rotation removes the old CA from one
//! node at a time, so it publishes only after it has updated the last node.
//!
//! A revocation is urgent, so its bundle is published even in the middle of a rotation. As a side
//! effect, this can remove the old CA from all remaining nodes at once, and force them to
//! reconnect.

use super::commands::KeyManager;
use super::delivery::{Delivered, DeliveryState};
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::facts::observe::client::{NodeClient, QUERY_TIMEOUT, leader};
use crate::keys::ClusterKeys;
use crate::keys::files::read_key;
use crate::keys::nodes::NODE_KEY;
use paxos_ssh_interface::wire::client_request::VALUE_BYTES_MAX;
use paxos_ssh_interface::wire::error::Failure;

impl KeyManager<'_> {
    /// Asks a node to write the trust bundle that it is using to the log, unless the log already
    /// contains that bundle.
    pub(crate) fn publish(
        &self,
        keys: &ClusterKeys,
        delivered: &[Delivered],
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        let nodes = self.active(delivered);
        // Do not publish a bundle that was withheld from a node, because that node would then get
        // it from the log.
        if nodes.is_empty()
            || delivered.iter().any(|it| it.reached == DeliveryState::BundleWithheld)
        {
            return Ok(());
        }
        let epoch = keys.trust_bundle().epoch;
        if keys.bundle_file().text.len() > VALUE_BYTES_MAX {
            return on_step(&format!(
                "trust bundle {epoch} is larger than {} MiB, the limit of the cluster's log, so it \
                 was delivered through the hosts only; unreachable nodes and backups do not get it",
                VALUE_BYTES_MAX >> 20
            ));
        }
        self.publish_by(keys, &nodes).or_else(|why| {
            on_step(&format!(
                "trust bundle {epoch} may be missing from the cluster's log, so unreachable nodes \
                 may not get it: {why}"
            ))
        })
    }

    /// Asks the leader first. If that fails, all other nodes are asked at once, and forward the
    /// command.
    fn publish_by(&self, keys: &ClusterKeys, nodes: &[&NodeSpec]) -> Result<(), String> {
        // Accept the host certificates of revoked nodes too, because a revoked leader may be the
        // only node that can serve the command. Logging in to a revoked node gives that node no
        // access. But it could falsely report success, so a revoked leader is asked together with
        // all other nodes, instead of first.
        let client = NodeClient::new(keys, &self.cluster.topology.cluster);
        let client = client.map_err(|failure| failure.message)?.trusting(keys.host_ca_keys());
        let leader = leader(&client.query(nodes, QUERY_TIMEOUT)).ok_or("no leader is known")?;
        let is_revoked = |node: &NodeSpec| {
            read_key(&keys.node_path(&node.name, NODE_KEY))
                .is_ok_and(|key| key.iter().any(|it| keys.revokes(it)))
        };
        let (first, others): (Vec<&NodeSpec>, Vec<&NodeSpec>) =
            nodes.iter().partition(|node| node.name == leader && !is_revoked(node));
        let command = format!("paxos trust publish --timeout {}ms", QUERY_TIMEOUT.as_millis());
        // `or_else` skips the second group if the first has succeeded.
        let mut outcome = Err(String::new());
        for group in [first, others].iter().filter(|group| !group.is_empty()) {
            outcome = outcome.or_else(|_| client.run_on_all(group, &command, QUERY_TIMEOUT));
        }
        outcome
    }
}

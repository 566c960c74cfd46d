//! Connectivity checks before and after an old CA or node key is dropped.
//!
//! Beforehand, `paxos-ctl` logs in to the nodes while trusting only the current host CA, and has
//! the nodes log in to each other. After a node has dropped the old CA or key, it must exchange
//! messages with the leader over new connections.

use super::commands::KeyManager;
use crate::desired::NodeSpec;
use crate::facts::observe::client::{NodeClient, NodeResponse, QUERY_TIMEOUT, leader};
use crate::host::NodePaths;
use crate::host::probed::{Dial, Outcome};
use crate::host::wait::{STOP_GRACE, in_parallel, poll_unless_stopped};
use crate::keys::ClusterKeys;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::identity::host_principal;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Timeout for nodes to reconnect. Allows for a few handshakes and retry delays on a busy machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl KeyManager<'_> {
    /// Returns a client that trusts only the host CA that currently signs certificates. During a
    /// rotation, it does not trust the other host CA.
    pub(super) fn strict_client(&self, keys: &ClusterKeys) -> Result<NodeClient, Failure> {
        let node_client = NodeClient::new(keys, &self.cluster.topology.cluster)?;
        Ok(node_client.trusting(vec![keys.signing_key(CaRole::Host)?.clone()]))
    }

    /// Logs in to each of `nodes` as the operator, and has each of them log in to all `others`.
    /// Returns the leader, if known. The error describes the first failed login.
    pub(super) fn prove_logins(
        &self,
        node_client: &NodeClient,
        keys: &ClusterKeys,
        nodes: &[&NodeSpec],
        others: &[&NodeSpec],
    ) -> Result<Option<String>, String> {
        let responses = node_client.query(nodes, QUERY_TIMEOUT);
        let refused =
            responses.iter().find_map(|(node, response)| Some((node, response.as_ref().err()?)));
        if let Some((node, why)) = refused {
            return Err(format!("login at {node} with a new certificate failed: {why}"));
        }

        let ca_key = keys.signing_key(CaRole::Host).map_err(|error| error.to_string())?;
        let dial = |node: &&NodeSpec| Dial {
            node: node.name.clone(),
            host: node.host.clone(),
            port: node.port,
            principal: host_principal(&node.name, &self.cluster.topology.cluster),
            ca_keys: vec![certify::public_line(ca_key)],
            test_listener: false,
        };
        let outcomes = in_parallel(nodes, |node| {
            let others = others.iter().filter(|other| other.name != node.name);
            self.cluster.host.dial(&NodePaths::of(node), &others.map(dial).collect::<Vec<_>>())
        });
        for (NodeSpec { name, .. }, outcome) in nodes.iter().zip(outcomes) {
            for dialled in outcome.map_err(|error| error.to_string())? {
                let other = &dialled.node;
                // A node that makes only outbound connections may have a private address. Dialling
                // that address can reach an unrelated machine, so an unknown host key is not an
                // error for such a node.
                let dials_out = self.cluster.topology.node(other).is_some_and(NodeSpec::dials_out);
                match dialled.outcome {
                    Outcome::Stranger(why) if !dials_out => {
                        return Err(format!("{name} does not recognise {other}: {why}"));
                    }
                    Outcome::Denied(why) => {
                        return Err(format!("{other} rejects the login of {name}: {why}"));
                    }
                    // A timeout or an unreachable address does not indicate a key problem.
                    _ => {}
                }
            }
        }
        Ok(leader(&responses))
    }

    /// Waits until `node` and the leader have each received a message from the other after the
    /// instant `since`. If `node` is itself the leader, it must have exchanged messages with every
    /// node that responds to a status query.
    pub(super) fn wait_connected(
        &self,
        node_client: &NodeClient,
        node: &NodeSpec,
        nodes: &[&NodeSpec],
        since: Instant,
    ) -> Result<(), Failure> {
        let mut missing = None;
        let poll = || {
            missing = missing_since(since, &node.name, || node_client.query(nodes, QUERY_TIMEOUT));
            Ok::<_, Failure>(missing.is_none().then_some(()))
        };
        if poll_unless_stopped(STOP_GRACE, CONNECT_TIMEOUT, POLL_INTERVAL, poll)?.is_some() {
            return Ok(());
        }
        let message = format!(
            "after {} dropped a CA, {} for {CONNECT_TIMEOUT:?}; the remaining nodes were not \
             changed",
            node.name,
            missing.unwrap_or_default()
        );
        let hint = ctl_hint!("see {} and {}; continue with: {}", "status", "logs", "keys resume");
        Err(Failure::new(Code::Internal, message, hint))
    }
}

/// Queries the nodes, and checks that the links of `node` have carried messages after the instant
/// `since`. Returns a description of a link that has not, or `None` if the check passes.
fn missing_since(
    since: Instant,
    node: &str,
    query: impl FnOnce() -> BTreeMap<String, NodeResponse>,
) -> Option<String> {
    // Each node reports how long ago it last heard from each peer. If that time is less than
    // `within`, the message arrived after `since`. Compute `within` before the query: a value
    // computed afterwards would be larger, and could let an older message pass the check.
    let within = since.elapsed();
    missing_link(&query(), node, within)
}

/// Describes a link whose last message is older than `within`, if any. For a follower, checks its
/// link to the leader. For the leader, checks its links to all responding nodes. Links between
/// followers are mostly idle and are not checked.
fn missing_link(
    responses: &BTreeMap<String, NodeResponse>,
    node: &str,
    within: Duration,
) -> Option<String> {
    let receives = |status: &StatusReport, from: &str| {
        let member = status.members.iter().find(|member| member.name == from);
        let heard = member.and_then(|member| member.last_heard_seconds);
        // Status reports cover only members, so do not wait for a non-member.
        member.is_none() || heard.is_some_and(|seconds| seconds < within.as_secs_f64())
    };
    let node_status = match responses.get(node) {
        Some(Ok(status)) => status,
        Some(Err(why)) => return Some(format!("it did not respond: {why}")),
        None => return Some("it did not respond".to_owned()),
    };
    let Some(leader) = leader(responses) else { return Some("there is no leader".to_owned()) };
    if let Some(Err(why)) = responses.get(&leader) {
        return Some(format!("the leader, {leader}, did not respond: {why}"));
    }

    let is_checked_peer = |name: &str| name != node && (leader == node || leader == name);
    let others = responses.iter().filter(|(name, _)| is_checked_peer(name));
    let mut responding =
        others.filter_map(|(name, response)| Some((name, response.as_ref().ok()?)));
    responding.find_map(|(name, status)| {
        match (receives(node_status, name), receives(status, node)) {
            (true, true) => None,
            (false, _) => Some(format!("it has no connection from {name}")),
            (true, false) => Some(format!("{name} has no connection from it")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::internal::status::sample;

    /// Returns the status of three nodes that last heard from each other `seconds` ago. n1 is the
    /// leader.
    fn responses(seconds: f64) -> BTreeMap<String, NodeResponse> {
        let names = ["n1", "n2", "n3"];
        let response = |name: &str| {
            let mut status = sample();
            status.leader = Some("n1".to_owned());
            let one = status.members[0].clone();
            status.members = Vec::new();
            for other in names.iter().filter(|other| **other != name) {
                let mut member = one.clone();
                member.name = (*other).to_owned();
                member.last_heard_seconds = Some(seconds);
                status.members.push(member);
            }
            (name.to_owned(), Ok(status))
        };
        names.into_iter().map(response).collect()
    }

    #[test]
    fn the_leader_and_a_node_must_have_exchanged_messages_since() {
        let second = Duration::from_secs(1);
        let all = responses(0.5);
        for node in ["n1", "n2", "n3"] {
            assert_eq!(missing_link(&all, node, second), None);
            assert!(missing_link(&responses(1.5), node, second).is_some(), "before the moment");
        }
        let missing = |at: &str, of: &str, node: &str| {
            let mut responses = responses(0.5);
            let members = &mut responses.get_mut(at).unwrap().as_mut().unwrap().members;
            members.iter_mut().find(|member| member.name == of).unwrap().last_heard_seconds = None;
            missing_link(&responses, node, second)
        };
        assert_eq!(missing("n2", "n1", "n2").as_deref(), Some("it has no connection from n1"));
        assert_eq!(missing("n1", "n2", "n2").as_deref(), Some("n1 has no connection from it"));
        assert_eq!(missing("n3", "n1", "n1").as_deref(), Some("n3 has no connection from it"));
        assert_eq!(missing("n2", "n3", "n2"), None, "neither is the leader");
        let mut gone = responses(0.5);
        gone.insert("n1".to_owned(), Err("it is gone".to_owned()));
        let why = missing_link(&gone, "n2", second);
        assert_eq!(why.as_deref(), Some("the leader, n1, did not respond: it is gone"));
        let mut lost = responses(0.5);
        lost.insert("n2".to_owned(), Err("it is gone".to_owned()));
        assert_eq!(
            missing_link(&lost, "n1", second),
            None,
            "unresponsive nodes are not waited for"
        );
        assert_eq!(
            missing_link(&lost, "n2", second).as_deref(),
            Some("it did not respond: it is gone")
        );
    }

    #[test]
    fn earlier_messages_prove_nothing_however_long_the_query_takes() {
        let since = Instant::now();
        let slow = |seconds: f64| {
            move || {
                let responses = responses(seconds);
                // Simulate a query that takes twice as long as the reported message age.
                while since.elapsed().as_secs_f64() < 2.0 * seconds {
                    std::hint::spin_loop();
                }
                responses
            }
        };
        assert!(missing_since(since, "n2", slow(0.02)).is_some());
        while since.elapsed().as_secs_f64() < 0.1 {
            std::hint::spin_loop();
        }
        assert_eq!(missing_since(since, "n2", slow(0.02)), None);
    }
}

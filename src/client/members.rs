//! Discovers the cluster's members, so that a long-running client keeps working when the cluster
//! moves to other hosts.
//!
//! Discovered members are added to the client's list of nodes, after the nodes from the ssh_config.
//! They must present a certificate from the same host CA as the configured nodes. A wrong address
//! is therefore harmless, and only causes a failed connection attempt.

use super::cluster::Cluster;
use super::endpoint::{ChannelEvent, NodeEndpoint};
use super::login::NodeConnector;
use super::ssh_config::Node;
use serde::Deserialize;
use std::sync::Weak;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How often the member list is refreshed. Each query opens a channel on a node that may have
/// thousands of clients, so the interval is long.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The timeout for querying the member list. It can be short, because nodes serve the list from
/// memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The size limit for the response. It is enough for the largest cluster.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The maximum number of discovered members that are used in addition to the configured nodes. It
/// exceeds the number of voters in any cluster.
const DISCOVERED_MAX: usize = 16;

/// The fields that the client needs from the output of `paxos members`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Member {
    name: String,
    address: String,
    roles: Vec<String>,
}

#[derive(Deserialize)]
struct Members {
    members: Vec<Member>,
}

/// Spawns a task that refreshes the member list periodically, until the returned guard is dropped.
pub(super) fn start_discovery(cluster: Weak<Cluster<NodeConnector>>) -> DropGuard {
    let dropped = CancellationToken::new();
    tokio::spawn(dropped.clone().run_until_cancelled_owned(poll_members(cluster)));
    dropped.drop_guard()
}

async fn poll_members(cluster: Weak<Cluster<NodeConnector>>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(cluster) = cluster.upgrade() else { return };
        if let Some(members) = cluster.query_members().await {
            cluster.set_members(&members);
        }
    }
}

impl Cluster<NodeConnector> {
    /// Queries the member list. Returns `None` if no node responds or the list is empty.
    pub(super) async fn query_members(&self) -> Option<Vec<Member>> {
        // Skip discovery if the client reaches its nodes only through local sockets or proxies.
        // Such a client could not connect directly to a discovered address.
        self.template()?;
        let query = async {
            let mut command = self.command(b"paxos members -o json", QUERY_TIMEOUT).await.ok()?;
            let mut text = Vec::new();
            while text.len() <= RESPONSE_BYTES_MAX {
                match command.channel.next().await {
                    ChannelEvent::Stdout(bytes) => text.extend_from_slice(&bytes),
                    ChannelEvent::Stderr(_) => {}
                    ChannelEvent::Exit(_) | ChannelEvent::Closed(_) => break,
                }
            }
            serde_json::from_slice::<Members>(&text).ok()
        };
        let response = tokio::time::timeout(QUERY_TIMEOUT, query).await.ok().flatten()?;
        Some(response.members).filter(|members| !members.is_empty())
    }

    /// Returns a configured node whose connection settings and credentials can be reused for other
    /// members.
    fn template(&self) -> Option<Node> {
        self.configured().iter().find_map(|login| match login.endpoint() {
            endpoint @ NodeEndpoint::Node(node)
                if node.endpoint.by_way_of.is_none() && !endpoint.forces_command() =>
            {
                Some((**node).clone())
            }
            _ => None,
        })
    }

    /// Applies the `RevokedHostKeys` option of `peer`'s own `Host` block, if the ssh_config has
    /// such a block. Otherwise `peer` keeps the revocations that it inherited from the `template`
    /// node.
    fn with_own_revocations(&self, mut peer: Node) -> Node {
        for login in self.configured() {
            if let NodeEndpoint::Node(node) = login.endpoint()
                && node.endpoint.host_principal == peer.endpoint.host_principal
            {
                peer.revoked.clone_from(&node.revoked);
            }
        }
        peer
    }

    /// Replaces the previously discovered members with `members`.
    pub(super) fn set_members(&self, members: &[Member]) {
        let Some(template) = self.template() else { return };
        let mut members: Vec<&Member> = members.iter().filter(|it| !it.roles.is_empty()).collect();
        // Prefer the members with the most roles, because only `DISCOVERED_MAX` are used.
        members.sort_by_key(|member| std::cmp::Reverse(member.roles.len()));
        let peers = members.into_iter().filter_map(|it| template.peer(&it.name, &it.address));
        let peers = peers.map(|peer| self.with_own_revocations(peer));
        let configured = self.configured();
        let is_new = |peer: &Node| {
            !configured.iter().any(|login| {
                matches!(login.endpoint(), NodeEndpoint::Node(node)
                    if node.endpoint.to_string() == peer.endpoint.to_string())
            })
        };
        let discovered = peers.filter(is_new).take(DISCOVERED_MAX);
        self.set_discovered(discovered.map(|node| configured[0].for_node(node)));
    }
}

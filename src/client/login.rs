//! Opens RPC channels to one node, and remembers whether the node rejected the client's key. If
//! every node has rejected the key, a request can fail immediately instead of retrying until its
//! deadline.

use super::cluster::{Open, Opens, connect};
use super::dialling::LoginError;
use super::endpoint::{AskError, ChannelEvent, NodeEndpoint};
use super::group::{self, ConnectionGroup};
use super::rpc::RpcClient;
use super::ssh_config::Node;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::transport::RPC_SUBSYSTEM;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a series of failed host key verifications is remembered after its last failure.
///
/// A login that times out or cannot connect says nothing about the host key, so it does not end the
/// series earlier. Otherwise, an occasional timeout on a slow link would keep the client from ever
/// reporting the untrusted key. The value exceeds two login timeouts through a bastion.
const UNTRUSTED_GAP_MAX: Duration = Duration::from_secs(60);

/// A node's endpoint and the result of the last login there.
pub(super) struct NodeConnector {
    endpoint: NodeEndpoint,
    name: String,
    refused_key: AtomicBool,
    logged_in: AtomicBool,
    /// Whether host key verification failed in the last login.
    is_untrusted: AtomicBool,
    /// The times of the first and the last failure in the current series of failed host key
    /// verifications.
    untrusted_series: Mutex<Option<(Instant, Instant)>>,
    /// Set if the client is a proxy (a sidecar) that acts on behalf of a user. Holds the name of
    /// the SSH subsystem to request, which encodes that user's name and permissions.
    delegation: Option<Arc<str>>,
    /// The group to which each new SSH connection is added, so that all can be closed together.
    group: Option<Arc<ConnectionGroup>>,
}

impl NodeConnector {
    /// Creates the state for `endpoint`, without connecting.
    pub(super) fn new(endpoint: NodeEndpoint) -> NodeConnector {
        let refused_key = AtomicBool::new(false);
        let untrusted_series = Mutex::default();
        NodeConnector {
            name: endpoint.name(),
            endpoint,
            refused_key,
            logged_in: AtomicBool::new(false),
            is_untrusted: AtomicBool::new(false),
            untrusted_series,
            delegation: None,
            group: None,
        }
    }

    /// Creates the state for an SSH node, optionally acting on behalf of a user.
    pub(super) fn at(
        node: Node,
        delegation: Option<Arc<str>>,
        group: Option<Arc<ConnectionGroup>>,
    ) -> NodeConnector {
        NodeConnector {
            delegation,
            group,
            ..NodeConnector::new(NodeEndpoint::Node(Box::new(node)))
        }
    }

    /// Creates a `NodeConnector` for `node` that has the same `delegation` and `group` as `self`.
    pub(super) fn for_node(&self, node: Node) -> NodeConnector {
        NodeConnector::at(node, self.delegation.clone(), self.group.clone())
    }

    async fn open_ssh(&self, node: &Node, limit: Duration) -> Result<Open, LoginError> {
        if self.group.as_ref().is_some_and(|group| group.is_closed()) {
            return Err(group::closed().into());
        }
        let open = connect(node, self.delegation.clone(), limit).await?;
        if let (Some(group), Some(connection)) = (&self.group, &open.connection) {
            group.add(connection)?;
        }
        Ok(open)
    }

    /// Returns whether the last login succeeded.
    pub(super) fn has_logged_in(&self) -> bool {
        self.logged_in.load(Ordering::Relaxed)
    }

    /// Returns how long verification of the node's host key has been failing, or `None` if it did
    /// not fail in the last login attempt.
    pub(super) fn untrusted_for(&self) -> Option<Duration> {
        let series = self.untrusted_series.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.is_untrusted.load(Ordering::Relaxed) {
            return None;
        }
        series.map(|(first, _)| first.elapsed())
    }

    pub(super) fn endpoint(&self) -> &NodeEndpoint {
        &self.endpoint
    }
}

/// Opens an RPC channel on a local socket, and waits for the server's greeting.
async fn open_local_rpc(socket: &NodeEndpoint, limit: Duration) -> Result<RpcClient, AskError> {
    let opening = async {
        let mut stream = socket.ask(RPC_SUBSYSTEM.as_bytes(), limit).await?;
        let mut refusal = "it sent no greeting".to_owned();
        loop {
            match stream.output.next().await {
                ChannelEvent::Stdout(greeting) => {
                    return Ok(RpcClient::start(stream.input, stream.output).greeted_by(&greeting));
                }
                ChannelEvent::Stderr(text) => {
                    let text = String::from_utf8_lossy(&text);
                    refusal = text.lines().next().map_or(refusal, str::to_owned);
                }
                ChannelEvent::Exit(_) => return Err(AskError::Unreachable(refusal)),
                ChannelEvent::Closed(why) => return Err(AskError::Unreachable(why)),
            }
        }
    };
    let late =
        |_| Err(AskError::Unreachable(format!("it did not respond within {}", rounded(limit))));
    tokio::time::timeout(limit, opening).await.unwrap_or_else(late)
}

/// Updates the first and the last time of a series of failed host key verifications, after a login.
fn update_series(
    series: Option<(Instant, Instant)>,
    is_untrusted: bool,
    now: Instant,
) -> Option<(Instant, Instant)> {
    if is_untrusted {
        return Some((series.map_or(now, |(first, _)| first), now));
    }
    series.filter(|(_, last)| now < *last + UNTRUSTED_GAP_MAX)
}

impl Opens for NodeConnector {
    async fn open(&self, limit: Duration) -> Result<Open, String> {
        let opened = match &self.endpoint {
            NodeEndpoint::Node(node) => self.open_ssh(node, limit).await,
            socket => {
                let client = open_local_rpc(socket, limit).await.map_err(LoginError::from);
                client.map(|client| Open { client, connection: None })
            }
        };
        let refused = matches!(opened, Err(LoginError { error: AskError::Denied(_), .. }));
        self.refused_key.store(refused, Ordering::Relaxed);
        self.logged_in.store(opened.is_ok(), Ordering::Relaxed);
        let is_untrusted = opened.as_ref().is_err_and(|login| login.is_untrusted);
        let mut stored_series =
            self.untrusted_series.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_untrusted.store(is_untrusted, Ordering::Relaxed);
        // The host key is verified before the client's key is offered, so a rejected login also
        // shows that the host is trusted.
        let is_verified = opened.is_ok() || refused;
        let series = if is_verified { None } else { *stored_series };
        *stored_series = update_series(series, is_untrusted, Instant::now());
        opened.map_err(|login| login.error.to_string())
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn refused_key(&self) -> bool {
        self.refused_key.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_outage_ends_a_series_of_failed_verifications() {
        for timeouts in 0..120 {
            let start = Instant::now();
            let at = |seconds| start + Duration::from_secs(seconds);
            let mut series = update_series(None, true, start);
            for second in 1..=timeouts {
                series = update_series(series, false, at(second));
            }
            let now = at(timeouts + 1);
            let first = if timeouts < UNTRUSTED_GAP_MAX.as_secs() { start } else { now };
            assert_eq!(update_series(series, true, now), Some((first, now)));
        }
    }
}

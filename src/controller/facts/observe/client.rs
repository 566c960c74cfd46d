//! Queries the status of nodes over SSH, using the operator's certificate.
//!
//! Nodes are queried concurrently, with a timeout. If a node does not respond, its result is an
//! error message, and the other results are unaffected.

use super::connections::Connections;
use crate::desired::NodeSpec;
use crate::host::node_command::run_on_node;
use crate::host::reach::run::CommandOutput;
use crate::keys::{ClusterKeys, OPERATOR};
use paxos_ssh_client::endpoint::NodeEndpoint;
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::command::show::access::AccessReport;
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::transport::client::{ClientIdentity, Endpoint, HostCheck};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity::host_principal;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// The timeout for a status query.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Extra time added to a command's timeout to allow for the network round trip.
pub(crate) const ROUND_TRIP: Duration = Duration::from_secs(1);

/// A node's status, or the reason why the query failed.
pub type NodeResponse = Result<StatusReport, String>;

/// The details needed to connect to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    pub name: String,
    /// The node's host name or IP address.
    pub host: String,
    pub port: u16,
    /// The proxy command, if the node is not reached directly.
    pub proxy: Option<Vec<String>>,
}

impl Contact {
    /// Returns the contact for a node of the inventory. A node with `paxos_dials_out` may accept no
    /// inbound connections, so it is reached through an SSH login to its host, if the host allows
    /// port forwarding.
    pub fn of(node: &NodeSpec) -> Contact {
        let proxy = match node.connection.login() {
            Some(login) if node.dials_out() && !login.forbids_forwarding(node.port) => {
                Some(login.loopback_proxy_command(&node.listen))
            }
            _ => node.connection.shared_proxy_command(),
        };
        Contact { name: node.name.clone(), host: node.host.clone(), port: node.port, proxy }
    }

    /// Creates a contact from `host:port`, where an IPv6 address is in brackets. Returns `None` if
    /// `address` is malformed.
    pub fn at(name: &str, address: &str) -> Option<Contact> {
        let (host, port) = address.rsplit_once(':')?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let name = name.to_owned();
        let host = bare.to_owned();
        let port = port.parse().ok()?;
        Some(Contact { name, host, port, proxy: None })
    }
}

/// Sends commands to the nodes of a cluster.
pub struct NodeClient {
    /// See [`NodeClient::keeping_connections`].
    connections: Option<Connections>,
    runtime: Runtime,
    cluster: String,
    check: HostCheck,
    identity: ClientIdentity,
}

impl NodeClient {
    /// Creates a client that authenticates as the operator. Fails if the operator's key is missing
    /// or readable by others, or if the certificate is revoked or not currently valid.
    pub fn new(keys: &ClusterKeys, cluster: &str) -> Result<NodeClient, Failure> {
        let runtime = start_runtime(&mut Builder::new_current_thread())?;
        let (key, certificate) = keys.person(OPERATOR)?;
        if !keys.is_trusted(CaRole::Operator, &certificate) {
            let message = "the operator's certificate in this keys directory is revoked, or its CA \
                was replaced";
            let hint = ctl_hint!(
                "issue a new one: {}; if the operator CA's key is in no copy that you have: {}",
                "keys renew",
                "keys repair"
            );
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        if certificate.valid_before() <= now.as_secs() {
            let message = "the operator's certificate has expired";
            let hint = ctl_hint!("renew it: {}", "keys renew");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        if certificate.valid_after() > now.as_secs() {
            let message =
                "the operator's certificate is not valid yet according to this machine's clock";
            let hint = ctl_hint!("set the clock if it is wrong; otherwise: {}", "keys renew");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let key = Arc::new(key);
        let certificate = Box::new(certificate);
        Ok(NodeClient {
            connections: None,
            runtime,
            cluster: cluster.to_owned(),
            check: HostCheck::Authorities {
                believed: keys.host_ca_keys(),
                revoked: keys.revoked_nodes()?,
            },
            identity: ClientIdentity::Certificate { key, certificate },
        })
    }

    /// Makes the client accept any host certificate that one of `cas` has signed, and no other.
    /// This also discards the list of revoked node keys that `new` has loaded.
    pub(crate) fn trusting(mut self, cas: Vec<PublicKey>) -> NodeClient {
        self.check = HostCheck::by(cas);
        self
    }

    /// Lets status queries share connections. A response then no longer proves that the node
    /// accepts a new login.
    pub(crate) fn keeping_connections(mut self) -> Result<NodeClient, Failure> {
        // A node that stops waits for its clients to disconnect, so a thread must serve the
        // connections between queries.
        self.runtime = start_runtime(Builder::new_multi_thread().worker_threads(1))?;
        self.connections = Some(Connections::default());
        Ok(self)
    }

    /// Runs a future to completion on the client's runtime.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Installs a Ctrl-C handler, and returns a flag that is set when Ctrl-C is pressed.
    pub(crate) fn catch_interrupts(&self) -> Arc<AtomicBool> {
        let interrupted = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&interrupted);
        self.runtime.block_on(async {
            // If the handler cannot be installed, Ctrl-C keeps its default effect of terminating
            // the process.
            if let Ok(mut signal) = signal(SignalKind::interrupt()) {
                crate::ctrl_c::listen();
                tokio::spawn(async move {
                    if signal.recv().await.is_some() {
                        seen.store(true, Ordering::Relaxed);
                    }
                });
            }
        });
        interrupted
    }

    pub fn endpoint(&self, node: &Contact) -> NodeEndpoint {
        NodeEndpoint::Node(Box::new(self.node(node)))
    }

    /// Converts a contact into the client library's `Node` type.
    pub(crate) fn node(&self, node: &Contact) -> Node {
        let endpoint = Endpoint {
            host: node.host.clone(),
            port: node.port,
            host_principal: host_principal(&node.name, &self.cluster),
            check: self.check.clone(),
            by_way_of: node.proxy.clone(),
        };
        Node::new(node.name.clone(), endpoint, self.identity.clone())
    }

    /// Queries the status of all `nodes` concurrently, with the timeout `limit`.
    pub fn query(&self, nodes: &[&NodeSpec], limit: Duration) -> BTreeMap<String, NodeResponse> {
        let contacts: Vec<Contact> = nodes.iter().map(|node| Contact::of(node)).collect();
        self.query_all(&contacts, limit)
    }

    /// Like [`NodeClient::query`], but the nodes do not have to be in the inventory. The result has
    /// one entry per node name. If several contacts have the same name, the entry is an error only
    /// if all of them failed.
    pub fn query_all(
        &self,
        contacts: &[Contact],
        limit: Duration,
    ) -> BTreeMap<String, NodeResponse> {
        let query = async |node: &Contact| {
            let endpoint = self.endpoint(node);
            let command = "paxos status -o json";
            let output = match &self.connections {
                Some(connections) => connections.run(node, &endpoint, command, limit).await,
                None => run_on_node(&endpoint, command, limit).await,
            };
            (node.name.clone(), output.and_then(read_status))
        };
        let results = self.runtime.block_on(futures::future::join_all(contacts.iter().map(query)));
        let mut responses = BTreeMap::new();
        for (name, response) in results {
            if response.is_ok() || !responses.contains_key(&name) {
                responses.insert(name, response);
            }
        }
        responses
    }

    /// Runs a `paxos` command on a node as the operator. If the command fails, returns its standard
    /// error.
    pub fn run_command(
        &self,
        node: &NodeSpec,
        command: &str,
        limit: Duration,
    ) -> Result<(), String> {
        self.run_on_all(&[node], command, limit)
    }

    /// Like [`NodeClient::run_command`], on several nodes at once. Waits for all of them, and
    /// succeeds if one does.
    pub(crate) fn run_on_all(
        &self,
        nodes: &[&NodeSpec],
        command: &str,
        limit: Duration,
    ) -> Result<(), String> {
        let run = |node: &&NodeSpec| {
            let endpoint = self.endpoint(&Contact::of(node));
            async move {
                let output = run_on_node(&endpoint, command, limit + ROUND_TRIP).await?;
                match output.exit {
                    Some(0) => Ok(()),
                    _ => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
                }
            }
        };
        let results = self.runtime.block_on(futures::future::join_all(nodes.iter().map(run)));
        results.into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }
}

fn start_runtime(builder: &mut Builder) -> Result<Runtime, Failure> {
    builder.enable_all().build().map_err(|error| {
        let message = format!("cannot start the event loop: {error}");
        Failure::new(Code::Internal, message, "check the limits of open files and threads")
    })
}

/// Returns who may use each node that has responded.
pub fn access_reports(
    responses: &BTreeMap<String, NodeResponse>,
) -> BTreeMap<String, AccessReport> {
    let mut reports = BTreeMap::new();
    for (name, response) in responses {
        if let Ok(StatusReport { access: Some(access), .. }) = response {
            reports.insert(name.clone(), access.clone());
        }
    }
    reports
}

/// Parses a status response. The exit status is ignored, because a node without a quorum prints a
/// valid status but exits with 69.
fn read_status(output: CommandOutput) -> NodeResponse {
    serde_json::from_slice(&output.stdout).map_err(|error| {
        let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
        let text = String::from_utf8_lossy(&text[..text.len().min(300)]).trim().to_owned();
        format!("invalid status response ({error}): {text}")
    })
}

/// Returns the current leader according to the nodes' responses.
pub fn leader(responses: &BTreeMap<String, NodeResponse>) -> Option<String> {
    // For each leader, the number of nodes that report it, and their highest ballot.
    let mut votes: BTreeMap<&str, (usize, u64)> = BTreeMap::new();
    for status in responses.values().flatten() {
        if let Some(leader) = &status.leader {
            let (count, ballot) = votes.entry(leader).or_default();
            *count += 1;
            *ballot = (*ballot).max(status.ballot.number.0);
        }
    }
    // If the nodes report different leaders, the leader with the highest ballot is the most recent.
    let newest = votes.into_iter().max_by_key(|(_, (count, ballot))| (*ballot, *count));
    newest.map(|(name, _)| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_into_host_and_port() {
        let parts = |address| Contact::at("n", address).map(|c| (c.host, c.port));
        assert_eq!(parts("127.0.0.1:7101"), Some(("127.0.0.1".to_owned(), 7101)));
        assert_eq!(parts("[::1]:7022"), Some(("::1".to_owned(), 7022)));
        assert_eq!(parts("host"), None);
        assert_eq!(parts("host:x"), None);
    }
}

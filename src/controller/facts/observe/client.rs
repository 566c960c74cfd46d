//! Asks nodes how they are, over SSH as any operator would, all at once and within a bound of time.
//!
//! A node that does not answer is an answer too: the words of what went wrong.

use crate::client::endpoint::NodeEndpoint;
use crate::client::ssh_config::Node;
use crate::controller::desired::NodeSpec;
use crate::controller::host::node_command::say;
use crate::controller::host::reach::run::CommandOutput;
use crate::controller::keys::{ClusterKeys, OPERATOR};
use crate::transport::client::{ClientIdentity, Endpoint, HostCheck};
use crate::transport::pki::certify::PublicKey;
use crate::transport::pki::identity::host_principal;
use crate::wire::error::{Code, Failure};
use crate::wire::show::last_backup::LastBackupReport;
use crate::wire::show::placement::PlacementReport;
use crate::wire::show::report::StatusReport;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::signal::unix::{SignalKind, signal};

/// No node may take longer to say how it is.
pub const ASK_LIMIT: Duration = Duration::from_secs(5);

/// Added to what a command was given, for the way there and back.
pub(crate) const ROUND_TRIP: Duration = Duration::from_secs(1);

/// A node's status, or why it gave none.
pub type NodeAnswer = Result<StatusReport, String>;

/// A node that can be asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    pub name: String,
    /// Name or address of its host.
    pub host: String,
    pub port: u16,
    /// The program that makes the connection, where it leads by way of another host.
    pub by_way_of: Option<Vec<String>>,
}

impl Contact {
    pub fn of(node: &NodeSpec) -> Contact {
        let login = node.connection.login().filter(|_| node.dials_out());
        let by_way_of = match login.filter(|login| !login.forbids_forwarding(node.port)) {
            Some(login) => Some(login.way_to_own_port(&node.listen)),
            None => node.connection.shared_proxy_command(),
        };
        Contact { name: node.name.clone(), host: node.host.clone(), port: node.port, by_way_of }
    }

    /// A node at `host:port`, an IPv6 address in brackets; none if it is no such address.
    pub fn at(name: &str, address: &str) -> Option<Contact> {
        let (host, port) = address.rsplit_once(':')?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let (name, host, port) = (name.to_owned(), bare.to_owned(), port.parse().ok()?);
        Some(Contact { name, host, port, by_way_of: None })
    }
}

/// Sends commands to the nodes of a cluster.
pub struct NodeClient {
    runtime: tokio::runtime::Runtime,
    cluster: String,
    check: HostCheck,
    identity: ClientIdentity,
}

impl NodeClient {
    /// Asks as the operator of these keys. Fails when the operator's key is missing or exposed, or
    /// its certificate ran out.
    pub fn new(keys: &ClusterKeys, cluster: &str) -> Result<NodeClient, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| {
            let message = format!("cannot start the program's event loop: {error}");
            Failure::new(Code::Internal, message, "check the limits of open files and threads")
        })?;
        let (key, certificate) = keys.person(OPERATOR)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        if certificate.valid_before() <= now.as_secs() {
            let message = "the operator's certificate has expired";
            return Err(Failure::new(Code::BadSettings, message, "deploy again: it is renewed"));
        }
        if certificate.valid_after() > now.as_secs() {
            let message =
                "the operator's certificate is not valid yet by the clock of this machine";
            let hint = ctl_hint!("set the clock if it is wrong; otherwise: {}", "keys renew");
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let (key, certificate) = (Arc::new(key), Box::new(certificate));
        Ok(NodeClient {
            runtime,
            cluster: cluster.to_owned(),
            check: HostCheck::Authorities {
                believed: keys.host_ca_keys(),
                revoked: keys.revoked_nodes()?,
            },
            identity: ClientIdentity::Certificate { key, certificate },
        })
    }

    /// The same client, which trusts only host certificates of this CA.
    pub(crate) fn believing_only(mut self, ca: PublicKey) -> NodeClient {
        self.check = HostCheck::by(vec![ca]);
        self
    }

    /// Waits for something that uses the asker's endpoints.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Handles Ctrl-C from now on; the flag shows whether it came.
    pub(crate) fn heed_interrupts(&self) -> Arc<AtomicBool> {
        let came = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&came);
        self.runtime.block_on(async {
            // Without a handler Ctrl-C ends the program, as it does anyway.
            if let Ok(mut signal) = signal(SignalKind::interrupt()) {
                crate::ctrl_c::listen();
                tokio::spawn(async move {
                    if signal.recv().await.is_some() {
                        seen.store(true, Ordering::Relaxed);
                    }
                });
            }
        });
        came
    }

    pub(crate) fn endpoint(&self, node: &Contact) -> NodeEndpoint {
        NodeEndpoint::Node(Box::new(self.node(node)))
    }

    /// The node as the client library dials it.
    pub(crate) fn node(&self, node: &Contact) -> Node {
        let endpoint = Endpoint {
            host: node.host.clone(),
            port: node.port,
            host_principal: host_principal(&node.name, &self.cluster),
            check: self.check.clone(),
            by_way_of: node.by_way_of.clone(),
        };
        Node::new(node.name.clone(), endpoint, self.identity.clone())
    }

    /// Asks each of the nodes, at once, for no longer than `limit` in all.
    pub fn ask(&self, nodes: &[&NodeSpec], limit: Duration) -> BTreeMap<String, NodeAnswer> {
        let contacts: Vec<Contact> = nodes.iter().map(|node| Contact::of(node)).collect();
        self.ask_all(&contacts, limit)
    }

    /// Like [`NodeClient::ask`], for nodes that no inventory has to name. Of two contacts of one
    /// name that both answer, either's answer is kept; an answer counts more than none.
    pub fn ask_all(&self, contacts: &[Contact], limit: Duration) -> BTreeMap<String, NodeAnswer> {
        self.ask_with_notes(contacts, limit).0
    }

    /// The same, and what they know of the whole cluster.
    pub(crate) fn ask_with_notes(
        &self,
        contacts: &[Contact],
        limit: Duration,
    ) -> (BTreeMap<String, NodeAnswer>, ClusterNotes) {
        let ask = |node: &Contact| {
            let (name, endpoint) = (node.name.clone(), self.endpoint(node));
            async move {
                let said = say(&endpoint, "paxos status -o json", limit).await;
                (name, said.as_ref().ok().and_then(read_notes), said.and_then(read_status))
            }
        };
        let asked = self.runtime.block_on(futures::future::join_all(contacts.iter().map(ask)));
        let all = || asked.iter().filter_map(|(_, notes, _)| notes.as_ref());
        let last_backup = LastBackupReport::newest(all().filter_map(|it| it.last_backup));
        let placement = all().find_map(|it| it.placement.clone());
        let mut answers = BTreeMap::new();
        for (name, _, answer) in asked {
            if answer.is_ok() || !answers.contains_key(&name) {
                answers.insert(name, answer);
            }
        }
        (answers, ClusterNotes { last_backup, placement })
    }

    /// Gives a node a command as an operator would.
    pub fn tell(&self, node: &NodeSpec, command: &str, limit: Duration) -> Result<(), String> {
        let endpoint = self.endpoint(&Contact::of(node));
        let said = self.runtime.block_on(say(&endpoint, command, limit + ROUND_TRIP))?;
        match said.exit {
            Some(0) => Ok(()),
            _ => Err(String::from_utf8_lossy(&said.stderr).trim().to_owned()),
        }
    }
}

/// The parts of a status that are about the whole cluster. Older nodes have neither.
#[derive(Default, serde::Deserialize)]
pub(crate) struct ClusterNotes {
    pub(crate) last_backup: Option<LastBackupReport>,
    pub(crate) placement: Option<PlacementReport>,
}

fn read_notes(said: &CommandOutput) -> Option<ClusterNotes> {
    serde_json::from_slice(&said.stdout).ok()
}

/// The exit status is not looked at: a node without a quorum answers, and exits with 69.
fn read_status(said: CommandOutput) -> NodeAnswer {
    serde_json::from_slice(&said.stdout).map_err(|error| {
        let told = if said.stdout.is_empty() { &said.stderr } else { &said.stdout };
        let told = String::from_utf8_lossy(&told[..told.len().min(300)]).trim().to_owned();
        format!("its answer is not a status ({error}): {told}")
    })
}

/// The leader: of those that nodes name, the one of the highest ballot.
pub fn leader(answers: &BTreeMap<String, NodeAnswer>) -> Option<String> {
    let mut votes: BTreeMap<&str, (usize, u64)> = BTreeMap::new();
    for status in answers.values().flatten() {
        if let Some(leader) = &status.leader {
            let vote = votes.entry(leader).or_default();
            *vote = (vote.0 + 1, vote.1.max(status.ballot.number.0));
        }
    }
    // If two leaders are named, the one with the higher ballot is newer.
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

//! The context that all controller commands share: the cluster's topology, its keys directory and
//! the connections to its hosts.

use super::observe::client::{Contact, NodeClient};
use super::state::{Backup, ClusterState};
use super::trust::Identity;
use crate::desired::{NodeSpec, Topology};
use crate::host::error::HostError;
use crate::host::interface::Host;
use crate::host::wait::in_parallel;
use crate::host::{HostState, NodePaths, Wanted};
use crate::keys::issuer::Issuer;
use crate::keys::newer::bundles_in;
use crate::keys::signers::AskPassphrase;
use crate::keys::{ClusterKeys, SshTarget};
use paxos_ssh_interface::transport::pki::identity::ListedKey;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::PathBuf;
use std::sync::Arc;

/// A handle for operating on a cluster's machines.
pub struct Cluster {
    pub topology: Topology,

    /// The path of the inventory file. Error hints include it in the command lines that they
    /// suggest.
    pub file: PathBuf,
    /// The absolute path of the directory that holds the cluster's keys and the controller's state.
    pub keys_dir: PathBuf,
    /// The controller's own executable, which is installed on nodes by default.
    pub own_binary: PathBuf,
    /// An executable to install on all nodes. It takes precedence over the executable set in the
    /// inventory, and over the executable installed by the last upgrade.
    pub binary: Option<PathBuf>,
    /// The backup from which a new cluster gets its initial data, if any.
    pub backup: Option<Backup>,
    /// The interface to the machines that run the nodes.
    pub host: Arc<dyn Host>,
    /// Prompts for the passphrase of a CA's private key.
    pub prompt: AskPassphrase,
    /// The public keys listed in `paxos_people`.
    pub plain_keys: Vec<ListedKey>,
    /// Whether to take a node out of service even if that makes the cluster unavailable
    /// (`--force`).
    pub force: bool,
}

/// A callback that receives the description of each step before the step starts.
///
/// An error means that the user has interrupted the command. The caller must then skip the step and
/// return the error unchanged.
pub type StepCallback<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

impl Cluster {
    /// Returns the names of the inventory's nodes.
    pub fn node_names(&self) -> Vec<String> {
        self.topology.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// Returns the node called `name`, or an error if it is not in the inventory.
    pub fn known_node(&self, name: &str) -> Result<&NodeSpec, Failure> {
        self.topology.node(name).ok_or_else(|| self.unknown_node(name))
    }

    pub(crate) fn unknown_node(&self, name: &str) -> Failure {
        let message = format!("{name} is not a node of cluster {}", self.topology.cluster);
        let hint = format!("its nodes are {}", self.node_names().join(", "));
        Failure::new(Code::NotFound, message, hint)
    }

    /// Returns the nodes listed in `names`, or all nodes if `names` is empty.
    pub fn named_nodes(&self, names: &[String]) -> Result<Vec<&NodeSpec>, Failure> {
        if names.is_empty() {
            return Ok(self.topology.nodes.iter().collect());
        }
        names.iter().map(|name| self.known_node(name)).collect()
    }

    /// Returns each node's connection parameters for a generated `ssh_config`.
    pub fn ssh_targets(&self) -> Vec<SshTarget> {
        let target = |node: &NodeSpec| SshTarget {
            name: node.name.clone(),
            host: node.host.clone(),
            port: node.port,
            proxy_command: node.connection.proxy_command(),
        };
        self.topology.nodes.iter().map(target).collect()
    }

    /// Removes the `kubectl` proxy command from targets that are pods, so that clients inside
    /// Kubernetes connect directly.
    pub fn without_kubectl(&self, targets: &mut [SshTarget]) {
        for target in targets {
            let node = self.topology.node(&target.name);
            if node.is_some_and(|node| node.connection.pod().is_some()) {
                target.proxy_command = None;
            }
        }
    }

    /// Opens the cluster's keys. Returns `None` if they have not been created yet.
    pub fn open_keys(&self) -> Result<Option<ClusterKeys>, Failure> {
        Ok(ClusterKeys::open(&self.keys_dir, &self.topology.cluster)?)
    }

    /// Opens the cluster's keys. Fails if they have not been created yet.
    pub fn existing_keys(&self) -> Result<ClusterKeys, Failure> {
        Ok(ClusterKeys::open_existing(&self.keys_dir, &self.topology.cluster)?)
    }

    /// Opens the cluster's keys, creating them if necessary, and locks them against other
    /// controllers.
    pub fn open_or_make_keys(&self) -> Result<Issuer, Failure> {
        let mut issuer = Issuer::open_or_init(&self.keys_dir, &self.topology.cluster, self.prompt)?;
        issuer.plain_keys.clone_from(&self.plain_keys);
        Ok(issuer)
    }

    /// Loads the controller's saved state. Returns `None` if no cluster has been deployed with this
    /// keys directory.
    pub fn state(&self) -> Result<Option<ClusterState>, Failure> {
        Ok(ClusterState::load(&self.keys_dir, &self.topology.cluster)?)
    }

    /// Like [`Cluster::state`], but fails if the cluster has not been deployed.
    pub(crate) fn deployed_state(&self) -> Result<ClusterState, Failure> {
        self.state()?.ok_or_else(|| {
            let message = format!("cluster {} was never deployed from here", self.topology.cluster);
            Failure::new(Code::BadSettings, message, ctl_hint!("deploy it first: {}", "deploy"))
        })
    }

    /// Returns the local path of the executable to install on a node.
    ///
    /// In order of precedence, this is the command-line argument, the inventory's `paxos_binary`,
    /// the binary of the last upgrade, or the controller's own binary.
    pub(crate) fn executable(&self, state: Option<&ClusterState>, node: &NodeSpec) -> PathBuf {
        let upgraded = state.and_then(|state| state.program.as_ref());
        let upgraded = upgraded.map(|program| program.path(&self.keys_dir));
        let given = self.binary.clone().or_else(|| node.binary.clone());
        given.or(upgraded).unwrap_or_else(|| self.own_binary.clone())
    }

    /// Returns the state of a node's host, without file contents.
    pub(crate) fn inspect(&self, node: &NodeSpec) -> Result<HostState, HostError> {
        self.host.find(&NodePaths::of(node), &Wanted { executable: None, files: &[] })
    }

    /// Returns whether the node's process exists. This includes a process that is not serving yet
    /// because it is waiting for its key files to be installed.
    pub(crate) fn is_running(&self, node: &NodeSpec) -> Result<bool, Failure> {
        let found = self.inspect(node)?;
        Ok(found.running.or(found.waiting).is_some())
    }

    /// Returns the connection details of the inventory's nodes. If the inventory changes a node's
    /// address, the old address is included too, but only if the node's host is known to hold a
    /// node of this cluster. The old address could otherwise lead to another cluster's node of the
    /// same name.
    pub(crate) fn contacts(&self) -> Vec<Contact> {
        // `Contact::of` is slow the first time it is called for an outbound-only node
        // (`dials_out`), because it logs in to the host to test SSH port forwarding. It caches the
        // result, so make those first calls in parallel.
        let outbound_only =
            Vec::from_iter(self.topology.nodes.iter().filter(|node| node.dials_out()));
        in_parallel(&outbound_only, |node| Contact::of(node));
        let mut contacts: Vec<Contact> = self.topology.nodes.iter().map(Contact::of).collect();
        let state = self.state().ok().flatten();
        for member in state.into_iter().flat_map(|state| state.known().members) {
            let Some(node) = self.topology.node(&member.name) else { continue };
            let old_contact = Contact::at(&member.name, &member.address);
            let proxy = Contact::of(node).proxy;
            if let Some(old_contact) = old_contact
                && node.address() != member.address
                && self.is_installed_on_host(node)
            {
                contacts.push(Contact { proxy, ..old_contact });
            }
        }
        contacts
    }

    /// Returns whether the node's host is known to hold a node of this cluster.
    fn is_installed_on_host(&self, node: &NodeSpec) -> bool {
        let (Ok(keys), Ok(found)) = (self.existing_keys(), self.inspect_trust(node)) else {
            return false;
        };
        !bundles_in(&found).is_empty()
            && !matches!(Identity::of(&keys, &found), Identity::OtherCluster(_))
    }

    /// Returns a client for querying the nodes. Fails if the hosts hold another cluster.
    ///
    /// This first connects to the SSH hosts, because a connection to a node may also be tunnelled
    /// through its host. An unreachable host is reported later, when its node is queried.
    pub fn node_client(&self) -> Result<NodeClient, Failure> {
        // Skip the check for pods. A pod is reached only by its name, so its response already
        // proves which cluster it holds.
        let mut nodes = self.named_nodes(&[])?;
        nodes.retain(|node| node.connection.pod().is_none());
        NodeClient::new(&self.current_trust(&nodes)?, &self.topology.cluster)
    }
}

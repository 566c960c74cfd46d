//! Where a cluster and its keys are: what all commands work with.

use super::observe::client::{Contact, NodeClient};
use super::state::{Backup, ClusterState};
use crate::controller::desired::{NodeSpec, Topology};
use crate::controller::host::error::HostError;
use crate::controller::host::interface::Host;
use crate::controller::host::wait::in_parallel;
use crate::controller::host::{HostState, NodePaths, Wanted};
use crate::controller::keys::issuer::Issuer;
use crate::controller::keys::signers::AskPassphrase;
use crate::controller::keys::{ClusterKeys, SshTarget};
use crate::wire::error::{Code, Failure};
use std::path::PathBuf;
use std::sync::Arc;

/// The machines of a cluster, and the means to work on them.
pub(crate) struct Cluster {
    pub topology: Topology,

    /// The inventory's path, for the commands that messages suggest.
    pub file: PathBuf,
    /// The absolute path of its keys and the controller's state.
    pub keys_dir: PathBuf,
    /// The executable that nodes get unless the inventory names another.
    pub tool: PathBuf,
    /// An executable for all nodes, whatever the inventory or an upgrade says.
    pub binary: Option<PathBuf>,
    /// The backup to form the cluster from, if any.
    pub backup: Option<Backup>,
    /// Where its nodes run.
    pub host: Arc<dyn Host>,
    /// Asks for the passphrase of a CA's key.
    pub ask: AskPassphrase,
}

/// Called with each step before it begins. An error means that the step must not begin, because the
/// user wants the run to stop: it is handed on as it is.
pub type Say<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

impl Cluster {
    /// The names of the inventory's nodes.
    pub fn node_names(&self) -> Vec<String> {
        self.topology.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// A node of the inventory, which must have it.
    pub(crate) fn known_node(&self, name: &str) -> Result<&NodeSpec, Failure> {
        self.topology.node(name).ok_or_else(|| self.unknown_node(name))
    }

    pub(crate) fn unknown_node(&self, name: &str) -> Failure {
        let message = format!("{name} is no node of cluster {}", self.topology.cluster);
        let hint = format!("its nodes are {}", self.node_names().join(", "));
        Failure::new(Code::NotFound, message, hint)
    }

    /// The named nodes, or all of them.
    pub(crate) fn named_nodes(&self, names: &[String]) -> Result<Vec<&NodeSpec>, Failure> {
        if names.is_empty() {
            return Ok(self.topology.nodes.iter().collect());
        }
        names.iter().map(|name| self.known_node(name)).collect()
    }

    /// How OpenSSH reaches the nodes.
    pub fn ssh_targets(&self) -> Vec<SshTarget> {
        let target = |node: &NodeSpec| SshTarget {
            name: node.name.clone(),
            host: node.host.clone(),
            port: node.port,
            proxy_command: node.connection.proxy_command(),
        };
        self.topology.nodes.iter().map(target).collect()
    }

    /// Makes these targets reach pods by their addresses, for clients inside Kubernetes.
    pub fn without_kubectl(&self, targets: &mut [SshTarget]) {
        for target in targets {
            let node = self.topology.node(&target.name);
            if node.is_some_and(|node| node.connection.pod().is_some()) {
                target.proxy_command = None;
            }
        }
    }

    /// The cluster's keys, if they were made.
    pub(crate) fn open_keys(&self) -> Result<Option<ClusterKeys>, Failure> {
        Ok(ClusterKeys::open(&self.keys_dir, &self.topology.cluster)?)
    }

    /// The cluster's keys, which must have been made.
    pub(crate) fn existing_keys(&self) -> Result<ClusterKeys, Failure> {
        Ok(ClusterKeys::open_existing(&self.keys_dir, &self.topology.cluster)?)
    }

    /// The cluster's keys, held against other controllers; made if there are none.
    pub(crate) fn open_or_make_keys(&self) -> Result<Issuer, Failure> {
        Ok(Issuer::open_or_init(&self.keys_dir, &self.topology.cluster, self.ask)?)
    }

    /// What the controller remembers of the cluster; none if it was never formed from here.
    pub(crate) fn state(&self) -> Result<Option<ClusterState>, Failure> {
        Ok(ClusterState::load(&self.keys_dir, &self.topology.cluster)?)
    }

    /// Like [`Cluster::state`], but fails if the cluster was not formed.
    pub(crate) fn formed(&self) -> Result<ClusterState, Failure> {
        self.state()?.ok_or_else(|| {
            let message = format!("cluster {} was never deployed from here", self.topology.cluster);
            Failure::new(Code::BadSettings, message, ctl_hint!("deploy it first: {}", "deploy"))
        })
    }

    /// The source of a node's executable: this command's argument, else the inventory's, else the
    /// program of the last upgrade, else this program.
    pub(crate) fn executable(&self, state: Option<&ClusterState>, node: &NodeSpec) -> PathBuf {
        let upgraded = state.and_then(|state| state.program.as_ref());
        let upgraded = upgraded.map(|program| program.path(&self.keys_dir));
        let given = self.binary.clone().or_else(|| node.binary.clone());
        given.or(upgraded).unwrap_or_else(|| self.tool.clone())
    }

    /// The state of a node's host, without file contents.
    pub(crate) fn look_at(&self, node: &NodeSpec) -> Result<HostState, HostError> {
        self.host.find(&NodePaths::of(node), &Wanted { executable: None, files: &[] })
    }

    /// Whether its process is there, be it that it waits for its keys.
    pub(crate) fn runs(&self, node: &NodeSpec) -> Result<bool, Failure> {
        let found = self.look_at(node)?;
        Ok(found.running.or(found.waiting).is_some())
    }

    /// How the inventory's nodes are reached. A node whose address is about to change is also tried
    /// at its old one.
    pub(crate) fn contacts(&self) -> Vec<Contact> {
        // The first contact of such a node takes a login.
        let marked = Vec::from_iter(self.topology.nodes.iter().filter(|node| node.dials_out()));
        in_parallel(&marked, |node| Contact::of(node));
        let mut contacts: Vec<Contact> = self.topology.nodes.iter().map(Contact::of).collect();
        let state = self.state().ok().flatten();
        for member in state.into_iter().flat_map(|state| state.known().members) {
            let Some(node) = self.topology.node(&member.name) else { continue };
            let before = Contact::at(&member.name, &member.address);
            let by_way_of = Contact::of(node).by_way_of;
            let before = before.filter(|_| node.address() != member.address);
            contacts.extend(before.map(|before| Contact { by_way_of, ..before }));
        }
        contacts
    }

    /// A client for the nodes. The way to a node may lead over the connection to its host, so these
    /// connections are made first; a host that cannot be reached is noticed when its node is asked.
    pub(crate) fn node_client(&self) -> Result<NodeClient, Failure> {
        let nodes = self.topology.nodes.iter();
        let far: Vec<&NodeSpec> = nodes.filter(|node| node.connection.login().is_some()).collect();
        in_parallel(&far, |node| self.look_at(node).is_ok());
        NodeClient::new(&self.existing_keys()?, &self.topology.cluster)
    }
}

//! The controller's `Cluster` type as earlier releases defined it, kept for backward compatibility.
//!
//! Its `inventory` field uses the [`Inventory`] type of those releases instead of the current type.

use super::calls::adapt_progress;
use super::inventory::{Inventory, NodeSpec};
use super::operations::{Host, HostAdapter};
use crate::facts::cluster as current;
use crate::facts::state::Backup;
use crate::keys::signers::AskPassphrase;
use crate::keys::{ClusterKeys, Issuer, SshTarget};
use crate::released::wire_failure::Failure;
use crate::tools::check::preflight;
use crate::tools::check::report::Report;
use std::path::PathBuf;
use std::sync::Arc;

pub use super::calls::Progress;
pub use current::StepCallback as Say;

/// The desired state of a cluster, together with the keys, executable and host access needed to
/// deploy it.
pub struct Cluster {
    /// The desired cluster.
    pub inventory: Inventory,
    /// The inventory's path, used in the commands that error messages suggest.
    pub file: PathBuf,
    /// The absolute path of the directory that holds the cluster's keys and the controller's state.
    pub keys_dir: PathBuf,
    /// The executable to install on nodes unless the inventory specifies a different one.
    pub tool: PathBuf,
    /// An executable to install on all nodes. It overrides the executable chosen by the inventory
    /// or by an upgrade.
    pub binary: Option<PathBuf>,
    /// The backup to restore the cluster from, if any.
    pub backup: Option<Backup>,
    /// The interface to the hosts on which the nodes run.
    pub host: Arc<dyn Host>,
    /// Prompts for the passphrase of a CA key.
    pub ask: AskPassphrase,
}

impl Cluster {
    pub(super) fn current(&self) -> current::Cluster {
        current::Cluster {
            topology: self.inventory.topology(),

            file: self.file.clone(),
            keys_dir: self.keys_dir.clone(),
            own_binary: self.tool.clone(),
            binary: self.binary.clone(),
            backup: self.backup.clone(),
            host: Arc::new(HostAdapter(self.host.clone())),
            prompt: self.ask,
            plain_keys: Vec::new(),
            force: false,
        }
    }

    /// Returns the names of the inventory's nodes.
    pub fn node_names(&self) -> Vec<String> {
        self.current().node_names()
    }

    /// Returns the OpenSSH connection settings for each node.
    pub fn ssh_targets(&self) -> Vec<SshTarget> {
        self.current().ssh_targets()
    }

    /// Changes `targets` to connect directly to pod addresses instead of through `kubectl`. This is
    /// for clients inside Kubernetes.
    pub fn without_kubectl(&self, targets: &mut [SshTarget]) {
        self.current().without_kubectl(targets);
    }

    /// Checks that every host meets the requirements and that the hosts can reach each other.
    pub fn check(&self, on_step: Progress<'_>) -> Result<Report, Failure> {
        Ok(preflight::check(&self.current(), &mut adapt_progress(on_step))?)
    }

    /// Returns the node called `name`. Fails if the inventory has no such node.
    pub fn known(&self, name: &str) -> Result<&NodeSpec, Failure> {
        self.inventory.node(name).ok_or_else(|| self.current().unknown_node(name).into())
    }

    /// Returns the nodes in `names`, or all nodes if `names` is empty.
    pub fn named(&self, names: &[String]) -> Result<Vec<&NodeSpec>, Failure> {
        if names.is_empty() {
            return Ok(self.inventory.nodes.iter().collect());
        }
        names.iter().map(|name| self.known(name)).collect()
    }

    /// Opens the cluster's keys. Returns `None` if they have not been created.
    pub fn keys(&self) -> Result<Option<ClusterKeys>, Failure> {
        Ok(self.current().open_keys()?)
    }

    /// Opens the cluster's keys, creating them if necessary, and locks them against other
    /// controllers.
    pub fn open_or_init_keys(&self) -> Result<Issuer, Failure> {
        Ok(self.current().open_or_make_keys()?)
    }
}

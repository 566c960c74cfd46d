//! Checks, before a running node is stopped, that it could start again from its current files.

use super::NodeManager;
use crate::desired::{Connection, NodeSpec};
use crate::facts::observe::client::{Contact, QUERY_TIMEOUT};
use crate::host::node_command::run_on_node;
use crate::host::{HostState, Layout, NodePaths, Wanted, in_keys, names};
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::{Environment, Loaded, SettingsError};
use serde_json::Value;

/// The credentials that a node needs at startup, in addition to its private key.
const CREDENTIALS: [&str; 3] =
    [identity::ROOT, identity::HOST_CERTIFICATE, identity::PEER_CERTIFICATE];

impl NodeManager<'_> {
    /// Fails if the node could not start again after being stopped.
    ///
    /// If `with_settings` is true, the running node is also asked to validate its settings file. A
    /// deployment passes false, because it may have just written settings that only the new binary
    /// understands.
    pub(crate) fn must_be_restartable(
        &self,
        node: &NodeSpec,
        with_settings: bool,
    ) -> Result<(), Failure> {
        let mut files: Vec<String> = CREDENTIALS.map(in_keys).into();
        files.push(names::SETTINGS.to_owned());
        let paths = NodePaths::of(node);
        let found = self.cluster.host.find(&paths, &Wanted { executable: None, files: &files })?;
        // Skip the checks if the node is stopped, or runs as another user whose files we may not
        // see.
        let (Some(pid), None) = (found.running, &found.other_user) else { return Ok(()) };
        let missing = files.iter().zip(&found.files).find(|(_, bytes)| bytes.is_none());
        let deploy = ctl_hint!("fix it manually, or reinstall it: {}", "deploy");
        let (why, hint) = if !found.log && !found.genesis {
            let hint =
                ctl_hint!("let it rejoin with an empty log: {}", "deploy --replace" + node.name);
            ("its log was deleted".to_owned(), hint)
        } else if found.node_key.is_none() {
            ("its private key is missing".to_owned(), deploy)
        } else if let Some((name, _)) = missing {
            (format!("{} is missing", paths.path(name).display()), deploy)
        } else if node.connection == Connection::Local && !paths.executable().exists() {
            ("its binary is missing".to_owned(), deploy)
        } else if let Some(why) = self.disk_problem(&paths, pid) {
            (why, "free up space on its disk, or make it writable".into())
        } else if with_settings && let Some(why) = self.settings_problem(node, &found) {
            (why, deploy)
        } else {
            return Ok(());
        };
        let message = format!("{} would not start again, so it was not stopped: {why}", node.name);
        Err(Failure::new(Code::BadSettings, message, hint))
    }

    /// Tests the disk by rewriting the pid file, and returns the problem, if any. A full disk is
    /// not reported, because a node can start without writing its pid file.
    fn disk_problem(&self, paths: &NodePaths, pid: u32) -> Option<String> {
        // The test is skipped for a node in a container image.
        if paths.layout == Layout::Image {
            return None;
        }
        let host = &self.cluster.host;
        let error = host.receive(paths, names::PID, 0o600, format!("{pid}\n").as_bytes()).err()?;
        (!error.is_disk_full).then(|| format!("cannot {}: {}", error.what, error.reason))
    }

    /// Returns the problem with the node's settings file, if any. Both the running node and this
    /// controller validate the file. The node's result takes precedence, because the two may be
    /// different versions and support different settings.
    fn settings_problem(&self, node: &NodeSpec, found: &HostState) -> Option<String> {
        let endpoint = self.client.endpoint(&Contact::of(node));
        let output = self
            .client
            .run(run_on_node(&endpoint, "paxos config diff -o json", QUERY_TIMEOUT))
            .ok();
        let output: Option<Value> =
            output.and_then(|output| serde_json::from_slice(&output.stdout).ok());
        let output = output.unwrap_or_default();
        if output["error"]["code"] == Code::BadSettings.name() {
            return output["error"]["message"].as_str().map(str::to_owned);
        }
        if node.layout == Layout::Image {
            // The controller cannot validate a pod's settings itself. All pods share one file,
            // which is incomplete without each pod's environment variables.
            return None;
        }

        let path = NodePaths::of(node).path(names::SETTINGS);
        // `must_be_restartable` requests the settings as the last of the files.
        let settings = match Loaded::parse(found.files.last()?.as_ref()?, &Environment::default()) {
            Ok(loaded) => loaded.settings,
            // The node accepts the file, so the error only means that this controller does not know
            // some of the settings.
            Err(_) if output["ok"] == true => return None,
            Err(problems) => return Some(SettingsError::Mistakes { path, problems }.to_string()),
        };

        // Valid settings must also keep the node's identity and its directories.
        let is_same = [
            ("cluster", settings.cluster == self.cluster.topology.cluster),
            ("node", settings.node == node.name),
            ("id", settings.id == node.id.0),
        ];
        let changed = |key: &str| {
            let changes = output["changes"].as_array().into_iter().flatten();
            changes.into_iter().any(|change| change["key"] == key)
        };
        let moved = ["data_dir", "keys_dir"].into_iter().find(|key| changed(key));
        let key = is_same.into_iter().find(|(_, same)| !same).map(|(key, _)| key).or(moved)?;
        Some(format!("{key} in {} does not match the inventory", path.display()))
    }
}

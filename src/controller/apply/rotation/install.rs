//! Delivers credentials to one node: writes the changed files, triggers a reload, and waits for the
//! node to confirm.
//!
//! The controller logs in to the host as it does for a deployment, and queries the node through its
//! local Unix socket. Delivery therefore works even if the cluster has no quorum or its
//! certificates have expired.

use super::commands::KeyManager;
use super::delivery::DeliveryState;
use super::newest::NEWEST_COPY;
use crate::desired::NodeSpec;
use crate::host::error::HostError;
use crate::host::wait::poll_until;
use crate::host::{HostState, NodePaths, Wanted, in_keys, names};
use crate::keys::newer::{Newer, newer};
use crate::keys::{ClusterKeys, KeyFile, KeysError};
use crate::wire::error::Failure;
use crate::wire::show::report::StatusReport;
use std::time::{Duration, SystemTime};

/// Timeout for a node to reload its credentials and revalidate its connections on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Polling interval. A poll is cheap: at most one SSH round trip.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl KeyManager<'_> {
    pub(crate) fn inspect(&self, node: &NodeSpec) -> Result<HostState, HostError> {
        let files: Vec<String> = names::delivered().map(in_keys).collect();
        self.cluster.host.find(&NodePaths::of(node), &Wanted { executable: None, files: &files })
    }

    /// Returns a node's public key in OpenSSH format, or `None` if the node is not installed.
    pub(crate) fn key_of(&self, node: &NodeSpec) -> Result<Option<String>, HostError> {
        key_in(&self.inspect(node)?, node)
    }

    /// Delivers the node's certificates and the newest trust bundle (the signed list of CAs and
    /// revocations). While the node's key is being rotated, `next_key` is its new public key.
    /// `reload` forces a reload even if the node seems up to date.
    pub(crate) fn deliver_to(
        &self,
        keys: &ClusterKeys,
        node: &NodeSpec,
        next_key: Option<&str>,
        reload: bool,
    ) -> Result<DeliveryState, HostError> {
        let found = self.inspect(node)?;
        let Some(own_key) = key_in(&found, node)? else { return Ok(DeliveryState::NotInstalled) };
        let paths = NodePaths::of(node);
        let unreadable = |error: KeysError| {
            let hint = "fix the local keys directory";
            HostError::new(&paths, "collect its keys", error.to_string(), hint)
        };
        let line = next_key.unwrap_or(&own_key);
        let serials = keys.node_serials(&node.name, line).map_err(unreadable)?;
        // Do not deliver certificates that are not yet valid. The signing machine's clock was wrong
        // when they were issued, so they must be renewed.
        let is_early =
            keys.node_is_not_yet_valid(&node.name, SystemTime::now()).map_err(unreadable)?;
        let serials = serials.filter(|_| !is_early);
        let files = match serials {
            Some(_) => keys.credentials(&node.name),
            // The keys directory has no usable certificates for this node. Send the trust bundle
            // anyway, because it may contain an urgent revocation.
            None => Ok(vec![keys.bundle_file(), keys.root_file()]),
        };
        let files = files.map_err(unreadable)?;
        if let Some(newer) = newer(keys, &found) {
            let reason = newer.to_string();
            return Err(HostError::new(&paths, "deliver the bundle", reason, NEWEST_COPY));
        }
        let is_written = self.write_files(node, &files, &found)?;
        // An earlier run may have written the files and died before it reloaded the node.
        let reload = reload || is_written || found.outdated.keys;
        self.await_active(node, ExpectedKeys { epoch: keys.trust_bundle().epoch, serials }, reload)
    }

    /// Writes key files to a node's host without triggering a reload.
    pub(crate) fn install(&self, node: &NodeSpec, files: &[KeyFile]) -> Result<(), Failure> {
        Ok(self.write_files(node, files, &self.inspect(node)?).map(drop)?)
    }

    /// Writes the files that are missing or different on the host. Returns whether anything was
    /// written.
    fn write_files(
        &self,
        node: &NodeSpec,
        files: &[KeyFile],
        found: &HostState,
    ) -> Result<bool, HostError> {
        let paths = NodePaths::of(node);
        let missing: Vec<&KeyFile> = files.iter().filter(|file| !file.is_in(found)).collect();
        for KeyFile { name, mode, text } in &missing {
            self.cluster.host.receive(&paths, &in_keys(name), *mode, text.as_bytes())?;
        }
        Ok(!missing.is_empty())
    }

    /// Waits until the node, if running, reports the `expected` credentials. `reload` forces a
    /// reload first.
    fn await_active(
        &self,
        node: &NodeSpec,
        expected: ExpectedKeys,
        reload: bool,
    ) -> Result<DeliveryState, HostError> {
        let (host, paths) = (&self.cluster.host, NodePaths::of(node));
        let error = |reason: String, hint: &str| {
            HostError::new(&paths, "activate the newest keys", reason, hint)
        };
        let mut last = String::new();
        let mut is_active = || match host.status(&paths) {
            Ok(status) => {
                let problem = status.bundle.as_ref().and_then(|bundle| bundle.problem.clone());
                last = problem.unwrap_or_else(|| "it still uses an older trust bundle".to_owned());
                expected.is_met(&status).map_err(|(reason, hint)| error(reason, hint))
            }
            Err(error) => {
                last = error.reason;
                Ok(false)
            }
        };
        if !reload && is_active()? {
            return Ok(DeliveryState::Active);
        }
        // Request a reload even if the node was not running when its host was inspected. The node
        // may have started after the inspection, and read the files before they were replaced.
        if host.reload(&paths)?.is_none() {
            return Ok(DeliveryState::OnNextStart);
        }
        let poll = || is_active().map(|is_active| is_active.then_some(()));
        match poll_until(RELOAD_TIMEOUT, POLL_INTERVAL, poll)? {
            Some(()) => Ok(DeliveryState::Active),
            None => {
                let reason = format!("timed out after {RELOAD_TIMEOUT:?}: {last}");
                Err(error(reason, &ctl_hint!("see its log: {}", "logs" + node.name)))
            }
        }
    }
}

/// What a node must report to count as updated.
#[derive(Clone, Copy)]
struct ExpectedKeys {
    epoch: u64,
    /// Serials of the node's host and peer certificates, if they were delivered.
    serials: Option<(u64, u64)>,
}

impl ExpectedKeys {
    /// Returns whether `status` shows the expected credentials. Fails if waiting longer cannot
    /// help.
    fn is_met(self, status: &StatusReport) -> Result<bool, (String, &'static str)> {
        let Some(bundle) = &status.bundle else {
            let why =
                format!("its version, {}, does not report its active trust bundle", status.version);
            return Err((why, "deploy again to update the node to this version"));
        };
        if bundle.epoch > self.epoch {
            let newer = Newer::Bundle { there: bundle.epoch, here: self.epoch };
            return Err((newer.to_string(), NEWEST_COPY));
        }
        let serials = status.certificates.map(|own| (own.host.serial.0, own.peer.serial.0));
        let is_same = bundle.epoch == self.epoch && bundle.problem.is_none();
        Ok(is_same && (self.serials.is_none() || self.serials == serials))
    }
}

/// Implements [`KeyManager::key_of`]. Fails if the node is installed but its key is missing.
/// Returning `None` in that case would make callers skip the node as not installed.
fn key_in(found: &HostState, node: &NodeSpec) -> Result<Option<String>, HostError> {
    if found.node_key.is_some() || (found.running.is_none() && !found.log) {
        return Ok(found.node_key.clone());
    }
    let reason = "the node is installed, but its private or public key is missing";
    let hint = format!("deploy again to restore the missing files of {}", node.name);
    Err(HostError::new(&NodePaths::of(node), "read its key", reason, hint))
}

//! Delivers credentials to one node: writes the changed files, triggers a reload, and waits for the
//! node to confirm.
//!
//! The controller logs in to the host as it does for a deployment, and queries the node through its
//! local Unix socket. Delivery therefore works even if the cluster has no quorum or its
//! certificates have expired.

use super::commands::KeyManager;
use super::delivery::DeliveryState;
use crate::desired::NodeSpec;
use crate::facts::trust::{Identity, newest_copy_or_repair, other_cluster};
use crate::host::error::HostError;
use crate::host::wait::poll_until;
use crate::host::{HostState, NodePaths, in_keys};
use crate::keys::newer::{Newer, bundles_in};
use crate::keys::{ClusterKeys, KeyFile, KeysError};
use paxos_ssh_interface::command::show::report::StatusReport;
use paxos_ssh_interface::transport::pki::certify::Certificate;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::wire::error::Failure;
use std::time::{Duration, SystemTime};

/// Timeout for a node to reload its credentials and revalidate its connections on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Polling interval. A poll is cheap: at most one SSH round trip.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The hint for a host whose bundle has changed during the command.
fn bundle_changed() -> String {
    ctl_hint!(
        "another operator has signed a trust bundle, and the next command catches up; if it does \
         not, run: {}",
        "keys repair"
    )
}

impl KeyManager<'_> {
    /// Returns a node's public key in OpenSSH format, or `None` if the node is not installed.
    pub(crate) fn key_of(&self, node: &NodeSpec) -> Result<Option<String>, HostError> {
        key_in(&self.cluster.inspect_trust(node)?, node)
    }

    /// Like [`KeyManager::key_of`], but fails if the key was never certified, by this or another
    /// operator's keys directory. A compromised host could otherwise evade its revocation by
    /// reporting a new key.
    pub(super) fn certified_key_of(
        &self,
        keys: &ClusterKeys,
        node: &NodeSpec,
    ) -> Result<Option<String>, HostError> {
        let found = self.cluster.inspect_trust(node)?;
        let Some(line) = key_in(&found, node)? else { return Ok(None) };
        check_cluster_and_bundle(keys, node, &found, false)?;
        // A revoked key can safely be returned, because the callers never certify such a key.
        if keys.is_revoked(&line) || keys.knows_node_key(&node.name, node.id, &line, &found) {
            return Ok(Some(line));
        }
        let reason = "the host reports a key that was never certified for this node";
        let hint = ctl_hint!("if the key was replaced on purpose, certify it: {}", "deploy");
        Err(HostError::new(&NodePaths::of(node), "renew the certificates", reason, hint))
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
        let found = self.cluster.inspect_trust(node)?;
        let Some(current_key) = key_in(&found, node)? else {
            return Ok(DeliveryState::NotInstalled);
        };
        let paths = NodePaths::of(node);
        let unreadable = |error: KeysError| {
            let hint = "fix the local keys directory";
            HostError::new(&paths, "collect its keys", error.to_string(), hint)
        };

        let public_key = next_key.unwrap_or(&current_key);
        let serials = keys.node_serials(&node.name, public_key).map_err(unreadable)?;
        // Do not deliver certificates that are not yet valid. The signing machine's clock was wrong
        // when they were issued, so they must be renewed.
        let is_early =
            keys.node_is_not_yet_valid(&node.name, SystemTime::now()).map_err(unreadable)?;
        let is_certified = serials.is_some() && !is_early;
        let files = match is_certified {
            true => keys.credentials_for(&node.name, &found).map_err(unreadable)?,
            // The keys directory has no usable certificates for this node. Send the trust bundle
            // anyway, because it may contain an urgent revocation.
            false => keys.bundle_files_for(&found),
        };

        let has_bundle = files.iter().any(|file| file.name == identity::BUNDLE);
        check_cluster_and_bundle(keys, node, &found, has_bundle)?;
        let is_written = self.write_files(node, &files, &found)?;

        // An earlier run may have written the files and died before it reloaded the node.
        let reload = reload || is_written || found.outdated.keys;
        let serial = |name| {
            let file = files.iter().find(|file| file.name == name)?;
            Some(Certificate::from_openssh(file.text.trim()).ok()?.serial())
        };
        let expected = ExpectedKeys {
            epoch: has_bundle.then_some(keys.trust_bundle().epoch),
            serials: serial(identity::HOST_CERTIFICATE).zip(serial(identity::PEER_CERTIFICATE)),
        };
        let state = self.await_active(node, expected, reload)?;
        Ok(if has_bundle { state } else { DeliveryState::BundleWithheld })
    }

    /// Writes key files to a node's host without triggering a reload.
    pub(crate) fn install(&self, node: &NodeSpec, files: &[KeyFile]) -> Result<(), Failure> {
        Ok(self.write_files(node, files, &self.cluster.inspect_trust(node)?).map(drop)?)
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
        let host = &self.cluster.host;
        let paths = NodePaths::of(node);
        let error = |reason: String, hint: &str| {
            HostError::new(&paths, "activate the newest keys", reason, hint)
        };
        // Why the node did not count as updated at the last poll, for the timeout error.
        let mut last = String::new();
        let mut is_active = || match host.status(&paths) {
            Ok(status) => {
                let problem = status.bundle.as_ref().and_then(|bundle| bundle.problem.clone());
                last = problem.unwrap_or_else(|| "it still uses an older trust bundle".to_owned());
                expected
                    .is_met(&status)
                    .map_err(|newer| error(newer.to_string(), &bundle_changed()))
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
                let hint = ctl_hint!(
                    "see its log: {}; if it refuses the trust bundle, run: {}",
                    "logs" + node.name,
                    "keys repair"
                );
                Err(error(reason, &hint))
            }
        }
    }
}

/// Checks that a host belongs to this cluster. If `gets_bundle` is set, also checks that our trust
/// bundle may replace the host's, and contains all of its revocations. The host may have a newer
/// bundle if it was unreachable when this command read the hosts' bundles.
fn check_cluster_and_bundle(
    keys: &ClusterKeys,
    node: &NodeSpec,
    found: &HostState,
    gets_bundle: bool,
) -> Result<(), HostError> {
    let error = |reason: String, hint: &str| {
        Err(HostError::new(&NodePaths::of(node), "deliver the bundle", reason, hint))
    };
    match Identity::of(keys, found) {
        Identity::Ours => {}
        Identity::UnknownRoot => return error(Newer::Root.to_string(), &newest_copy_or_repair()),
        Identity::OtherCluster(id) => {
            let Failure { message, hint, .. } = other_cluster(keys, &node.name, id);
            return error(message, &hint);
        }
    }
    let ours = keys.trust_bundle();
    let mut installed = bundles_in(found).into_iter().filter_map(|text| keys.verify(text));
    let is_newer =
        |it: &Bundle| it.may_become(ours).is_err() || ours.lacks_revocation_of(it).is_some();
    match installed.find(is_newer) {
        Some(newer) if gets_bundle => error(
            Newer::Bundle { there: newer.epoch, here: ours.epoch }.to_string(),
            &bundle_changed(),
        ),
        _ => Ok(()),
    }
}

/// What a node must report to count as updated.
#[derive(Clone, Copy)]
struct ExpectedKeys {
    /// The epoch of the trust bundle, if it was delivered.
    epoch: Option<u64>,
    /// Serials of the node's host and peer certificates, if they were delivered.
    serials: Option<(u64, u64)>,
}

impl ExpectedKeys {
    /// Returns whether `status` shows the expected credentials. Fails if the node has a newer
    /// bundle, because waiting longer cannot help.
    fn is_met(self, status: &StatusReport) -> Result<bool, Newer> {
        let Some(bundle) = &status.bundle else { return Ok(false) };
        if let Some(here) = self.epoch.filter(|epoch| bundle.epoch > *epoch) {
            return Err(Newer::Bundle { there: bundle.epoch, here });
        }
        let serials = status.certificates.map(|own| (own.host.serial.0, own.peer.serial.0));
        let is_same =
            self.epoch.is_none_or(|epoch| bundle.epoch == epoch) && bundle.problem.is_none();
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

//! Delivers keys to one node: writes the files that its host lacks, makes the node reload them, and
//! waits until it reports them.
//!
//! Everything goes over the login with which the host was installed, and a node is asked through
//! the socket on its host: that needs no quorum, and no certificate that is still valid.

use super::commands::KeyManager;
use super::delivery::Reached;
use super::newest::NEWEST_COPY;
use crate::controller::desired::NodeSpec;
use crate::controller::host::error::HostError;
use crate::controller::host::wait::poll_until;
use crate::controller::host::{HostState, NodePaths, Wanted, in_keys, names};
use crate::controller::keys::newer::{Newer, newer};
use crate::controller::keys::{ClusterKeys, KeyFile, KeysError};
use crate::wire::error::Failure;
use crate::wire::show::report::StatusReport;
use std::time::{Duration, SystemTime};

/// How long a node may take to read a few files and judge its connections, on a busy machine.
const RELOAD_LIMIT: Duration = Duration::from_secs(10);

/// How often a node is polled. Asking costs a process nothing and a host over ssh a round trip.
const POLL_EVERY: Duration = Duration::from_millis(50);

impl KeyManager<'_> {
    pub(super) fn look_at(&self, node: &NodeSpec) -> Result<HostState, HostError> {
        let files: Vec<String> = names::delivered().map(in_keys).collect();
        self.cluster.host.find(&NodePaths::of(node), &Wanted { executable: None, files: &files })
    }

    /// The public line of a node's key; none where nothing of the node is installed.
    pub(crate) fn key_of(&self, node: &NodeSpec) -> Result<Option<String>, HostError> {
        key_in(&self.look_at(node)?, node)
    }

    /// Brings a node the newest bundle and its certificates. `next_key` is the public line of the
    /// key on the host that is to replace the node's, if the certificates are for that one. With
    /// `reload` the node loads its keys even if it seems to use them.
    pub(crate) fn deliver_to(
        &self,
        keys: &ClusterKeys,
        node: &NodeSpec,
        next_key: Option<&str>,
        reload: bool,
    ) -> Result<Reached, HostError> {
        let found = self.look_at(node)?;
        let Some(own_key) = key_in(&found, node)? else { return Ok(Reached::NotInstalled) };
        let paths = NodePaths::of(node);
        let unreadable = |error: KeysError| {
            let hint = "mend the keys directory here";
            HostError::new(&paths, "put its keys together", error.to_string(), hint)
        };
        let line = next_key.unwrap_or(&own_key);
        let serials = keys.node_serials(&node.name, line).map_err(unreadable)?;
        // Certificates that a wrong clock dated stay here until they are renewed.
        let is_early = keys.node_is_early(&node.name, SystemTime::now()).map_err(unreadable)?;
        let serials = serials.filter(|_| !is_early);
        let files = match serials {
            Some(_) => keys.credentials(&node.name),
            // `deploy` issues certificates, and a revocation must not wait for that.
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
        self.await_active(node, Expected { epoch: keys.bundle().epoch, serials }, reload)
    }

    /// Writes key files to the host of a node that loads them later.
    pub(crate) fn install(&self, node: &NodeSpec, files: &[KeyFile]) -> Result<(), Failure> {
        Ok(self.write_files(node, files, &self.look_at(node)?).map(drop)?)
    }

    /// Writes the files that were not found on the host. Returns whether there were any.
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

    /// Waits until a node reports the keys on its host, if it runs. With `reload` there are files
    /// which the node cannot have read.
    fn await_active(
        &self,
        node: &NodeSpec,
        expected: Expected,
        reload: bool,
    ) -> Result<Reached, HostError> {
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
            return Ok(Reached::Active);
        }
        // Also if the node did not run before: it may have started since, and read the old files.
        if host.reload(&paths)?.is_none() {
            return Ok(Reached::AtItsStart);
        }
        let look = || is_active().map(|is_active| is_active.then_some(()));
        match poll_until(RELOAD_LIMIT, POLL_EVERY, look)? {
            Some(()) => Ok(Reached::Active),
            None => {
                let reason = format!("not within {RELOAD_LIMIT:?}: {last}");
                Err(error(reason, &ctl_hint!("see its log: {}", "logs" + node.name)))
            }
        }
    }
}

/// What a node must report to count as updated.
#[derive(Clone, Copy)]
struct Expected {
    epoch: u64,
    /// Serials of its host and its peer certificate, where these were delivered.
    serials: Option<(u64, u64)>,
}

impl Expected {
    /// Whether the node reports that; an error if it never will.
    fn is_met(self, status: &StatusReport) -> Result<bool, (String, &'static str)> {
        let Some(bundle) = &status.bundle else {
            let why =
                format!("its version, {}, does not report its active trust bundle", status.version);
            return Err((why, "deploy again: it brings the node to this version"));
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

/// As [`KeyManager::key_of`]. A node that is installed but whose key is gone is an error: it must
/// not be skipped like an empty host.
fn key_in(found: &HostState, node: &NodeSpec) -> Result<Option<String>, HostError> {
    if found.node_key.is_some() || (found.running.is_none() && !found.log) {
        return Ok(found.node_key.clone());
    }
    let reason = "it is installed, and its key or the public half of it is gone";
    let hint = format!("deploy again: what {} is missing is put back", node.name);
    Err(HostError::new(&NodePaths::of(node), "see which key it has", reason, hint))
}

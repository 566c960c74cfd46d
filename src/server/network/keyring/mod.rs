//! Holds a running node's own keys and its *trust bundle*, the signed list of CAs and revocations.
//! They are loaded at startup, and reloaded when `paxos-ctl` delivers new files to the keys
//! directory or a newer bundle arrives in the replicated log.
//!
//! `last_valid` skips certificates that are not yet valid, `succession` verifies the bundles in the
//! log, and `digests` shows whether two nodes admit the same users.
//!
//! There are two rules:
//!
//! * **A reload is all or nothing.** If any file is damaged, missing or not signed by the root key,
//!   the reload reports an error and changes nothing. The one exception is a certificate that is
//!   not yet valid. The node skips that certificate and loads the other files, because they may
//!   contain an urgent revocation (see `last_valid`).
//! * **The bundle is never rolled back.** Its *epoch* (version number) and its revocations only
//!   grow, even across restarts. The node saves the newest bundle it has activated as [`KEPT`] in
//!   the data directory. At startup it uses this saved bundle unless the bundle in the keys
//!   directory may replace it.
//!
//! # The saved bundle
//!
//! The node saves the whole bundle, and not just the epoch, so that it can start even if its keys
//! directory is outdated.
//!
//! A bundle is saved before it is activated, so a crash cannot lose an active bundle. As an
//! exception, if saving fails (for example on a full disk), the node logs a warning and activates
//! the bundle anyway, so that revocations still take effect. At startup, a saved bundle that is
//! damaged or has no valid signature is ignored with a warning.
//!
//! # Trusted root keys
//!
//! * A bundle from the log is verified with the root keys listed in the active bundle. The root key
//!   can therefore be rotated just by publishing bundles.
//! * The bundle in the keys directory is verified with the root key in that directory. A reload
//!   accepts that key only if it is unchanged since startup, or is listed in the active bundle.
//!   Switching to any other root key requires a restart.
//! * The saved bundle is verified with the root keys listed in the saved bundle itself. This
//!   detects corruption, but not forgery. That is enough, because an attacker who could replace the
//!   file could also replace the node's keys.
//! * A root key that the newest bundle revokes is never trusted, even if it reappears in the keys
//!   directory. That can happen if an operator deploys from an outdated copy of the cluster's keys.

mod digests;
mod last_valid;
pub mod succession;

use crate::network::keyring::digests::digests_of;
use crate::network::keyring::succession::{BundleStats, Published, Succession};
use crate::telemetry::labelled::Labelled;
use crate::telemetry::metrics::Metrics;
use arc_swap::{ArcSwap, ArcSwapOption};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::command::show::access::AccessReport;
use paxos_ssh_interface::log::{error, info, warn};
use paxos_ssh_interface::transport::pki::bundle::{Replay, fingerprint};
use paxos_ssh_interface::transport::pki::certify::write_file;
use paxos_ssh_interface::transport::pki::identity::{self, NodeKeys, Trust, TrustError};
use paxos_ssh_interface::transport::pki::keyfiles::{load_bundle, load_own_bundle, load_root};
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use prometheus_client::metrics::gauge::Gauge;
use russh::keys::{Certificate, PublicKey};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

/// The file in the node's data directory that holds the newest bundle the node has activated.
pub const KEPT: &str = "bundle.kept";

/// Why the files in the keys directory were not loaded.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// A file cannot be used.
    #[error(transparent)]
    Files(#[from] TrustError),
    /// The bundle is not allowed to replace the active bundle, for example because it is older.
    #[error("{path}: {source}")]
    Replay {
        /// The file.
        path: PathBuf,
        /// Why the bundle is refused.
        source: Replay,
    },
    /// The directory contains a former root key, which has been revoked.
    #[error(
        "{path} contains a root key that was replaced and revoked, so these files come from an \
         old copy of the cluster's keys; deliver the newest keys: `paxos-ctl keys resume`"
    )]
    RevokedRoot {
        /// The file.
        path: PathBuf,
    },
    /// The root key in the directory is not trusted.
    #[error(
        "the root key in {path} has changed since this process started; if that is intended, \
         restart the node; otherwise deliver the cluster's own root key: `paxos-ctl deploy`"
    )]
    OtherRoot {
        /// The file.
        path: PathBuf,
    },
}

/// The serial number and remaining lifetime of one of the node's own certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateLife {
    /// The certificate's serial number.
    pub serial: u64,
    /// Seconds until the certificate expires. Negative if it has expired.
    pub remaining_seconds: i64,
}

/// A summary of a keyring, for status output and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// The epoch of the active bundle.
    pub epoch: u64,
    /// The number of revocations in the bundle.
    pub revocations: u64,
    /// The host certificate, which identifies the node to the clients and peers that dial it.
    pub host: CertificateLife,
    /// The peer certificate, which identifies the node to the peers that it dials.
    pub peer: CertificateLife,
    /// Why the files in the keys directory are not in use, or `None` if they are.
    pub problem: Option<String>,
    /// The epoch of the newest valid bundle in the log, or `None` if the log has none.
    pub in_log: Option<u64>,
}

/// A bundle in the signed form in which it is stored and transmitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedBundle {
    /// Its epoch.
    pub epoch: u64,
    /// Its text, with the signatures.
    pub text: String,
}

/// A list of metrics, each with its name, help text and value.
pub type Numbers<T> = Vec<(&'static str, &'static str, T)>;

/// The credentials of a running node.
#[derive(Debug)]
pub struct Keyring {
    directory: PathBuf,
    /// The path of the saved bundle.
    kept: PathBuf,
    /// The root key that was in the keys directory at startup.
    root: PublicKey,
    trust: Arc<LiveTrust>,
    signed: ArcSwap<SignedBundle>,
    digests: ArcSwap<AccessReport>,
    keys: Arc<ArcSwap<NodeKeys>>,
    /// The error of the last reload.
    problem: ArcSwapOption<String>,
    /// Serializes updates. Status queries do not take this lock, because it is held during disk
    /// I/O.
    update_lock: Mutex<()>,
    /// This field and the next two are the counters that `totals` describes.
    reloads: AtomicU64,
    refused: AtomicU64,
    from_log: AtomicU64,
    /// What is known about the bundles in the log.
    seen: Arc<BundleStats>,
    /// The expiry time of each of the node's certificates.
    expiry: Labelled<Gauge>,
}

impl Keyring {
    /// Loads a node's keys directory, and the saved bundle in its data directory.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, other users can read the private key, or neither
    /// bundle is valid.
    pub fn open(directory: &Path, data_dir: &Path) -> Result<Keyring, TrustError> {
        let keys = NodeKeys::load(directory)?;
        let root = load_root(directory)?;
        let kept = data_dir.join(KEPT);
        let delivered = load_bundle(&directory.join(identity::BUNDLE), &[&root]);
        let saved = load_saved(&kept, &root);
        let ((bundle, signed), problem) = newest(delivered, saved, &root, directory)?;
        let trust = Trust::load_with_bundle(bundle, directory)?;
        let active = SignedBundle { epoch: trust.epoch(), text: signed.clone() };
        if let Some(problem) = &problem {
            error!(epoch = trust.epoch(), problem, "starting with the saved trust bundle");
        }
        save_bundle(&kept, &signed);

        // `early` is set if the new certificates are not yet valid, and the previous ones are used.
        let (keys, early) = last_valid::choose(directory, keys, None, SystemTime::now());
        let early = early.inspect(|error| error!(%error, "starting with the saved certificates"));
        let problem = problem.or(early.map(|error| error.to_string()));

        let expiry = Labelled::new("certificate", ["host", "peer"]);
        show_expiry(&expiry, &keys);
        Ok(Keyring {
            expiry,
            directory: directory.to_owned(),
            kept,
            root,
            digests: ArcSwap::from_pointee(digests_of(&trust)),
            trust: Arc::new(LiveTrust::new(trust)),
            signed: ArcSwap::from_pointee(active),
            keys: Arc::new(ArcSwap::from_pointee(keys)),
            refused: AtomicU64::new(u64::from(problem.is_some())),
            problem: ArcSwapOption::from_pointee(problem),
            update_lock: Mutex::default(),
            reloads: AtomicU64::new(0),
            from_log: AtomicU64::new(0),
            seen: Arc::default(),
        })
    }

    /// Returns the trusted CAs and keys, which are replaced atomically when they change.
    pub fn trust(&self) -> &Arc<LiveTrust> {
        &self.trust
    }

    /// Returns the node's own keys, which are replaced atomically when they change.
    pub fn keys(&self) -> &Arc<ArcSwap<NodeKeys>> {
        &self.keys
    }

    /// Sets the IDs and names of the current members.
    pub fn set_members(&self, members: BTreeMap<NodeId, String>) {
        let _guard = self.update_lock();
        self.trust.replace(Trust::clone(&self.trust.load()).with_members(members));
    }

    /// Reloads the keys directory, after which open connections are verified again. This does
    /// blocking file I/O, so do not call it on a latency-sensitive thread.
    ///
    /// # Errors
    /// Fails without changing anything if the files are rejected. A certificate that is not yet
    /// valid also causes an error, but the other files are then loaded.
    pub fn reload(&self) -> Result<(), ReloadError> {
        let _guard = self.update_lock();
        let outcome = self.load_files();
        match &outcome {
            Ok(()) => {
                self.reloads.fetch_add(1, Ordering::Relaxed);
                let trust = self.trust.load();
                let epoch = trust.epoch();
                let revocations = trust.trust_bundle().revocations.len();
                info!(epoch, revocations, "keys were reloaded");
                self.problem.store(None);
            }
            Err(error) => {
                self.refused.fetch_add(1, Ordering::Relaxed);
                let epoch = self.trust.load().epoch();
                error!(epoch, %error, "keys were not reloaded; the previous ones stay in use");
                self.problem.store(Some(Arc::new(error.to_string())));
            }
        }
        outcome
    }

    fn update_lock(&self) -> MutexGuard<'_, ()> {
        self.update_lock.lock().expect("no holder of this lock panics")
    }

    fn load_files(&self) -> Result<(), ReloadError> {
        let directory = &self.directory;
        let keys = NodeKeys::load(directory)?;
        let active = self.trust.load();

        let root = load_root(directory)?;
        let path = directory.join(identity::ROOT);
        if active.trust_bundle().revokes_key(&fingerprint(&root)).is_some() {
            return Err(ReloadError::RevokedRoot { path });
        }
        let mut known = active.trust_bundle().roots(&self.root);
        known.push(&self.root);
        if known.iter().all(|known| known.key_data() != root.key_data()) {
            return Err(ReloadError::OtherRoot { path });
        }

        let path = directory.join(identity::BUNDLE);
        let (bundle, signed) = load_bundle(&path, &[&root])?;
        may_replace(active.trust_bundle(), &bundle, path)?;
        let trust = Trust::load_with_bundle(bundle, directory)?.in_place_of(&active);
        save_bundle(&self.kept, &signed);

        let before = self.keys.load_full();
        let (keys, early) = last_valid::choose(directory, keys, Some(&before), SystemTime::now());
        // Install the keys before the bundle. Activating the bundle may close connections to peers.
        // This node then redials them at once, and must already use the new keys.
        show_expiry(&self.expiry, &keys);
        self.keys.store(Arc::new(keys));
        self.activate(trust, signed);
        early.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Creates the verifier for bundles that arrive in the log.
    pub fn succession(&self) -> Succession {
        Succession::new(Arc::clone(&self.trust), self.root.clone(), Arc::clone(&self.seen))
    }

    /// Activates a bundle from the log if it is newer than the active bundle. The keys directory is
    /// not read, because `paxos-ctl` may be in the middle of writing to it. Like
    /// [`Keyring::reload`], this does blocking file I/O.
    pub fn take_published(&self, published: Published) {
        let _guard = self.update_lock();
        let Published { bundle, signed } = published;
        let active = self.trust.load();
        // The bundle was checked when it was read from the log. Check it again, because a reload
        // may have activated a newer bundle since then.
        if bundle.epoch <= active.epoch()
            || may_replace(active.trust_bundle(), &bundle, PathBuf::new()).is_err()
        {
            // The bundle is refused. If it has a revocation that the active bundle lacks, keep it
            // for `access_report`, so that `paxos-ctl` can merge the two bundles.
            if active.trust_bundle().lacks_revocation_of(&bundle).is_some() {
                self.seen.unmerged.store(Some(Arc::new(Published { bundle, signed })));
            }
            return;
        }
        let epoch = bundle.epoch;
        save_bundle(&self.kept, &signed);
        self.activate(Trust::clone(&active).with_bundle(bundle), signed);
        self.from_log.fetch_add(1, Ordering::Relaxed);
        info!(epoch, "activated a trust bundle from the log");
    }

    fn activate(&self, trust: Trust, signed: String) {
        self.signed.store(Arc::new(SignedBundle { epoch: trust.epoch(), text: signed }));
        self.digests.store(Arc::new(digests_of(&trust)));
        self.trust.replace(trust);
    }

    /// Summarizes who may log in. The caller adds the connected sidecars.
    pub fn access_report(&self) -> AccessReport {
        let trust = self.trust.load();
        let unmerged = self.seen.unmerged.load_full();
        // Report a refused bundle only while the active bundle lacks one of its revocations.
        let unmerged =
            unmerged.filter(|it| trust.trust_bundle().lacks_revocation_of(&it.bundle).is_some());
        let unmerged_bundle = unmerged.map(|it| it.signed.clone());
        AccessReport { unmerged_bundle, ..AccessReport::clone(&self.digests.load()) }
    }

    /// Returns the active bundle.
    pub fn signed_bundle(&self) -> Arc<SignedBundle> {
        self.signed.load_full()
    }

    /// Returns a summary of the active bundle, the certificates, and any problem with the files.
    pub fn standing(&self, now: SystemTime) -> Standing {
        let trust = self.trust.load();
        let keys = self.keys.load();
        Standing {
            epoch: trust.epoch(),
            revocations: trust.trust_bundle().revocations.len() as u64,
            host: life(&keys.host_certificate, now),
            peer: life(&keys.peer_certificate, now),
            problem: self.problem.load_full().map(|problem| problem.to_string()),
            in_log: Some(self.seen.in_log.load(Ordering::Relaxed)).filter(|epoch| *epoch > 0),
        }
    }

    /// Returns the Unix time from which both of the node's certificates are valid.
    pub fn valid_from(&self) -> u64 {
        let keys = self.keys.load();
        keys.host_certificate.valid_after().max(keys.peer_certificate.valid_after())
    }

    /// Registers the keyring's metrics.
    pub fn show_in(self: &Arc<Keyring>, metrics: &Metrics) {
        let totals = Arc::clone(self);
        let levels = Arc::clone(self);
        metrics.add_totals("trust", move || totals.totals());
        metrics.add_levels("trust", move || levels.levels(SystemTime::now()));
        metrics.register(
            "certificate_expiry_timestamp_seconds",
            "when the certificate expires, as Unix time",
            self.expiry.clone(),
        );
    }

    /// Returns the keyring's counters.
    pub fn totals(&self) -> Numbers<u64> {
        let count = |number: &AtomicU64| number.load(Ordering::Relaxed);
        vec![
            ("reloads", "successful reloads of the key files", count(&self.reloads)),
            (
                "reloads_refused",
                "failed loads of the key files, at startup or later",
                count(&self.refused),
            ),
            (
                "bundles_from_log",
                "trust bundles from the log that were activated",
                count(&self.from_log),
            ),
            (
                "bundles_from_log_refused",
                "trust bundles from the log that claimed to be newer and were refused",
                count(&self.seen.refused),
            ),
        ]
    }

    /// Returns the keyring's gauges.
    pub fn levels(&self, now: SystemTime) -> Numbers<i64> {
        let Standing { epoch, revocations, host, peer, .. } = self.standing(now);
        let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        vec![
            ("bundle_epoch", "epoch of the active trust bundle", number(epoch)),
            ("bundle_revocations", "revocations in the active trust bundle", number(revocations)),
            (
                "host_certificate_remaining_seconds",
                "time until expiry of the certificate that this node presents as a server",
                host.remaining_seconds,
            ),
            (
                "peer_certificate_remaining_seconds",
                "time until expiry of the certificate with which this node logs in to peers",
                peer.remaining_seconds,
            ),
        ]
    }
}

/// Checks that `bundle`, which was read from `path`, may replace the `active` bundle.
fn may_replace(active: &Bundle, bundle: &Bundle, path: PathBuf) -> Result<(), ReloadError> {
    match active.may_become(bundle).map(|()| bundle.check_against(active)) {
        Ok(checked) => Ok(checked.map_err(|error| TrustError::malformed(&path, error))?),
        Err(source) => Err(ReloadError::Replay { path, source }),
    }
}

/// A bundle and its signed text.
type Signed = (Bundle, String);

/// Chooses between the bundle in the keys directory (`delivered`) and the saved bundle (`kept`). If
/// it chooses the saved bundle, it also returns the reason.
fn newest(
    delivered: Result<Signed, TrustError>,
    kept: Option<Signed>,
    root: &PublicKey,
    directory: &Path,
) -> Result<(Signed, Option<String>), TrustError> {
    let Some(kept) = kept else { return Ok((delivered?, None)) };
    let delivered = match delivered {
        Ok(delivered) => delivered,
        Err(error) => return Ok((kept, Some(error.to_string()))),
    };
    if kept.0.cluster_id != delivered.0.cluster_id {
        warn!("ignoring the saved trust bundle, because it belongs to another cluster");
        return Ok((delivered, None));
    }
    // A revoked root key disqualifies the delivered bundle, whatever its epoch.
    let problem = match may_replace(&kept.0, &delivered.0, directory.join(identity::BUNDLE)) {
        _ if kept.0.revokes_key(&fingerprint(root)).is_some() => {
            ReloadError::RevokedRoot { path: directory.join(identity::ROOT) }
        }
        Ok(()) => return Ok((delivered, None)),
        Err(error) => error,
    };
    Ok((kept, Some(problem.to_string())))
}

/// Loads the saved bundle. Returns `None` if it is missing or invalid.
fn load_saved(path: &Path, root: &PublicKey) -> Option<Signed> {
    match load_own_bundle(path, root) {
        Ok(kept) => Some(kept),
        Err(TrustError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            warn!(%error, "ignoring the saved trust bundle");
            None
        }
    }
}

fn save_bundle(path: &Path, signed: &str) {
    if std::fs::read_to_string(path).is_ok_and(|kept| kept == signed) {
        return;
    }
    if let Err(error) = write_file(path, signed.as_bytes(), 0o600) {
        warn!(%error, "cannot save the active trust bundle; it will be forgotten at a restart");
    }
}

fn show_expiry(expiry: &Labelled<Gauge>, keys: &NodeKeys) {
    for (name, certificate) in [("host", &keys.host_certificate), ("peer", &keys.peer_certificate)]
    {
        // A certificate that never expires is reported as `i64::MAX`.
        expiry.of(name).set(i64::try_from(certificate.valid_before()).unwrap_or(i64::MAX));
    }
}

fn life(certificate: &Certificate, now: SystemTime) -> CertificateLife {
    let now = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let seconds = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
    CertificateLife {
        serial: certificate.serial(),
        remaining_seconds: seconds(certificate.valid_before()).saturating_sub(seconds(now)),
    }
}

//! Verifies the trust bundles in the replicated log. A trust bundle is the signed list of CAs and
//! revocations, and its *epoch* is its version number.
//!
//! Any client that may propose commands can put a forged bundle with any epoch into the log. A
//! bundle is therefore ignored unless it is signed by a root key listed in the previous valid
//! bundle.
//!
//! Bundles must be verified in log order. During a root key rotation, one bundle introduces the new
//! key and is signed by both keys. The next may be signed by the new key alone, which a node trusts
//! only after it has verified the first bundle.
//!
//! Verification runs on the node's main thread, including during log replay at startup. It does no
//! I/O and never waits, and each signature takes a few hundred microseconds. Valid bundles are
//! passed to the [`Keyring`](crate::network::keyring::Keyring), which saves and activates them on
//! another thread.
//!
//! A correctly signed bundle is still refused if it and the active bundle have diverged. Only
//! `paxos-ctl` can merge them, so the node keeps the refused bundle for it to read.
//!
//! Invariant: a rejected bundle never affects the verification of later bundles.

use arc_swap::ArcSwapOption;
use paxos_ssh_interface::log::warn;
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use russh::keys::PublicKey;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A verified bundle from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    pub(super) bundle: Bundle,
    pub(crate) signed: String,
}

/// Statistics of the bundles in the log.
#[derive(Debug, Default)]
pub(crate) struct BundleStats {
    /// The epoch of the newest valid bundle in the log, or 0 if there is none.
    pub(super) in_log: AtomicU64,
    /// The number of refused bundles, except those that are older than the newest valid one.
    pub(crate) refused: AtomicU64,
    /// The last correctly signed bundle that was not activated, although it has a new revocation.
    pub(super) unmerged: ArcSwapOption<Published>,
}

/// Verifies the log's bundles in order, and remembers the newest valid bundle.
#[derive(Debug)]
pub struct Succession {
    trust: Arc<LiveTrust>,
    /// The root key from the keys directory. It is used only if a bundle lists no root key.
    pinned: PublicKey,
    /// The newest valid bundle, which may not be active yet.
    newest: Option<Bundle>,
    seen: Arc<BundleStats>,
}

impl Succession {
    pub(crate) fn new(
        trust: Arc<LiveTrust>,
        pinned: PublicKey,
        seen: Arc<BundleStats>,
    ) -> Succession {
        Succession { trust, pinned, newest: None, seen }
    }

    /// Verifies the next bundle in the log, which claims to have `epoch`. Returns the bundle if it
    /// is valid, and newer than both the active bundle and all earlier valid bundles.
    pub fn judge(&mut self, epoch: u64, signed: &[u8]) -> Option<Published> {
        let active = self.trust.load();
        // Verify against the active bundle, or against a newer one that is about to be activated.
        let newest = self.newest.as_ref().filter(|newest| newest.epoch > active.epoch());
        let newest = newest.unwrap_or_else(|| active.trust_bundle());
        // A signed bundle that may not follow `newest` is kept if it has a new revocation.
        let follows = verify(newest, &self.pinned, epoch, signed).and_then(|published| {
            let Err(error) = may_follow(newest, &published.bundle) else { return Ok(published) };
            let is_same_cluster = published.bundle.cluster_id == newest.cluster_id;
            if is_same_cluster && newest.lacks_revocation_of(&published.bundle).is_some() {
                self.seen.unmerged.store(Some(Arc::new(published)));
            }
            Err(error)
        });
        match follows {
            Ok(published) => {
                self.seen.in_log.fetch_max(epoch, Ordering::Relaxed);
                let is_newer = epoch > newest.epoch;
                is_newer.then(|| {
                    self.newest = Some(published.bundle.clone());
                    published
                })
            }
            // An older bundle is expected, for example during log replay, and is not counted.
            Err(_) if epoch < newest.epoch => None,
            Err(error) => {
                // Log only the first rejection, because a client could send many invalid bundles.
                if self.seen.refused.fetch_add(1, Ordering::Relaxed) == 0 {
                    warn!(epoch, error, "a trust bundle in the log was refused");
                }
                None
            }
        }
    }
}

fn verify(
    before: &Bundle,
    pinned: &PublicKey,
    epoch: u64,
    signed: &[u8],
) -> Result<Published, String> {
    let signed = std::str::from_utf8(signed).map_err(|error| error.to_string())?;
    let bundle = Bundle::verify_by_any(signed, &before.roots(pinned));
    let bundle = bundle.map_err(|error| error.to_string())?;
    if bundle.epoch != epoch {
        return Err(format!("it was published as epoch {epoch}, but has epoch {}", bundle.epoch));
    }
    Ok(Published { bundle, signed: signed.to_owned() })
}

fn may_follow(before: &Bundle, bundle: &Bundle) -> Result<(), String> {
    before.may_become(bundle).map_err(|error| error.to_string())?;
    bundle.check_against(before).map_err(|error| error.to_string())
}

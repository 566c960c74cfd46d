//! Makes a node keep its previous certificates if the new ones are not yet valid.
//!
//! If a certificate was signed on a machine whose clock is ahead, its validity period may start in
//! the future. No client or peer would accept it yet. The node keeps copies of its last valid
//! certificates in its keys directory, so that it can fall back to them even after a restart.

use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::pki::certify::{certificate_line, write_file};
use paxos_ssh_interface::transport::pki::checks::check_dates;
use paxos_ssh_interface::transport::pki::keyfiles::{
    HOST_CERTIFICATE, NodeKeys, PEER_CERTIFICATE, TrustError, certificate_in,
};
use paxos_ssh_interface::transport::pki::node_key::private_for;
use paxos_ssh_interface::transport::pki::refusal::Refusal;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

/// The file names for the copies of the host certificate and the peer certificate.
const COPIES: [&str; 2] = ["host-cert.kept", "peer-cert.kept"];

/// Returns the keys to use, which are normally the newly `delivered` keys. If their certificates
/// are not yet valid and the previous certificates still are, returns the previous keys and an
/// error that explains why. `active` holds the keys in use, or `None` at startup.
pub(super) fn choose(
    directory: &Path,
    delivered: NodeKeys,
    active: Option<&NodeKeys>,
    now: SystemTime,
) -> (NodeKeys, Option<TrustError>) {
    let early = dates(&delivered, now).into_iter().find_map(|(name, dates)| match dates {
        Err(Refusal::NotYetValid { wait, .. }) => Some((name, wait)),
        _ => None,
    });
    let Some((name, wait)) = early else {
        save_copies(directory, &delivered);
        return (delivered, None);
    };
    let before = active.cloned().or_else(|| kept(directory).ok());
    let is_valid = |keys: &NodeKeys| dates(keys, now).iter().all(|(_, dates)| dates.is_ok());
    // Without valid previous certificates, there is nothing to fall back to.
    let Some(before) = before.filter(is_valid) else { return (delivered, None) };
    let reason = format!(
        "by this host's clock it is not valid for another {}, so the node keeps its valid \
         certificates; correct the clock on this host or on the host that signed it",
        rounded(wait)
    );
    (before, Some(TrustError::malformed(&directory.join(name), reason)))
}

fn dates(keys: &NodeKeys, now: SystemTime) -> [(&'static str, Result<(), Refusal>); 2] {
    [
        (HOST_CERTIFICATE, check_dates(&keys.host_certificate, now)),
        (PEER_CERTIFICATE, check_dates(&keys.peer_certificate, now)),
    ]
}

fn save_copies(directory: &Path, keys: &NodeKeys) {
    for (name, certificate) in COPIES.iter().zip([&keys.host_certificate, &keys.peer_certificate]) {
        let path = directory.join(name);
        let line = certificate_line(certificate);
        let is_kept = std::fs::read_to_string(&path).is_ok_and(|kept| kept == line);
        // A failure is tolerated, because the directory may be a read-only Kubernetes Secret.
        if !is_kept && let Err(error) = write_file(&path, line.as_bytes(), 0o644) {
            debug!(%error, "cannot save a copy of the certificate");
        }
    }
}

/// Loads the saved copies of the certificates, with their private keys.
fn kept(directory: &Path) -> Result<NodeKeys, TrustError> {
    let [host, peer] = COPIES.map(|name| -> Result<_, TrustError> {
        let certificate = certificate_in(directory, name)?;
        Ok((Arc::new(private_for(directory, &certificate, name)?), certificate))
    });
    let (host_key, host_certificate) = host?;
    let (peer_key, peer_certificate) = peer?;
    Ok(NodeKeys { host_key, host_certificate, peer_key, peer_certificate })
}

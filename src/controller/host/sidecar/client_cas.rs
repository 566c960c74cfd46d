//! Checks the CA file that a sidecar uses to verify the TLS certificates of etcd clients.
//!
//! A CA certificate can contain a restriction, such as a path length limit. The sidecar rejects a
//! client whose certificate chain violates the restriction. This module produces a warning for each
//! CA certificate that could cause such a rejection.

use super::call::{CaWarning, SidecarState};
use super::copies::CLIENT_CA;
use paxos_ssh_server::etcd::tls::{Pem, restrictions};
use paxos_ssh_server::etcd::x509::Restriction;
use std::path::Path;

/// Returns the path of the file on the host from which the sidecar's client CA file is copied.
/// Returns `None` if no such file is configured, or if it is unusable.
fn source(found: &SidecarState) -> Option<&Path> {
    let copy = found.copies.iter().find(|it| it.name == CLIENT_CA && it.fault.is_none())?;
    Some(&copy.source)
}

/// Returns the warnings for the CA file at `path`, whose contents are `pem`.
fn warnings(path: &Path, pem: &[u8]) -> Vec<CaWarning> {
    let warning = |(label, restriction): (String, Restriction)| {
        let refuses_all = !matches!(restriction, Restriction::PathLength(_));
        let clients = if refuses_all { "that depend on it" } else { "with a longer chain" };
        let message = format!(
            "the certificate {label} in {} {restriction}, so clients {clients} are refused, as in \
             etcd",
            path.display()
        );
        CaWarning { message, refuses_all }
    };
    restrictions(pem).into_iter().map(warning).collect()
}

/// Reads the client CA file on this host, and returns its warnings.
pub(super) fn inspect(found: &SidecarState) -> Vec<CaWarning> {
    let inspect = |path| Some(warnings(path, Pem::read(path).ok()?.bytes()));
    source(found).and_then(inspect).unwrap_or_default()
}

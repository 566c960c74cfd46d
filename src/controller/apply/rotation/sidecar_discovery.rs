//! Finds sidecars that the local keys directory does not know, so that renewals and rotations can
//! include them.
//!
//! Each operator may have a separate copy of the keys directory. A sidecar that was installed or
//! certified with another copy has no current certificate in this copy, and may have no *record*
//! (the file that says where the sidecar is installed). This module saves both.

use crate::facts::cluster::Cluster;
use crate::facts::sidecar_files::{certificate_in, checksum, is_revoked};
use crate::facts::sidecars::Sidecar;
use crate::host::sidecar::call::{SidecarState, Task};
use crate::host::wait::in_parallel;
use crate::keys::Issuer;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};

/// Looks on the hosts for the inventory's sidecars that have no record or no trusted certificate in
/// this copy. Returns a warning for each one that may be installed, but could not be recorded.
pub(super) fn discover(cluster: &Cluster, issuer: &Issuer, left_out: &[String]) -> Vec<String> {
    let keys = issuer.keys();
    let is_known = |sidecar: &Sidecar| {
        let local = sidecar.certificate(keys).ok().flatten();
        sidecar.record.is_some() && local.is_some_and(|it| keys.is_trusted(CaRole::Operator, &it))
    };
    // Ignore an error here. The caller reports unreadable records when it lists the installed
    // sidecars.
    let mut unknown = Sidecar::all(cluster).unwrap_or_default();
    unknown.retain(|sidecar| {
        let is_in_inventory = sidecar.wanted.is_some();
        is_in_inventory && !is_known(sidecar) && !left_out.iter().any(|name| name == sidecar.name())
    });
    let states = in_parallel(&unknown, |it| it.execute(cluster, Some(keys), Task::Look(None)));
    let warning = |(mut sidecar, found): (Sidecar, Result<SidecarState, Failure>)| {
        let why = found.and_then(|found| record(cluster, issuer, &mut sidecar, &found)).err()?;
        let name = sidecar.name();
        Some(format!(
            "sidecar {name}: warning: it got no credentials: {}; {}",
            why.message, why.hint
        ))
    };
    unknown.into_iter().zip(states).filter_map(warning).collect()
}

/// Saves the certificate that was `found` on a sidecar's host, and a record of the sidecar.
fn record(
    cluster: &Cluster,
    issuer: &Issuer,
    sidecar: &mut Sidecar,
    found: &SidecarState,
) -> Result<(), Failure> {
    let keys = issuer.keys();
    // A sidecar that is not installed, or whose access was revoked, needs no credentials.
    if certificate_in(&found.files).is_none_or(|it| is_revoked(keys, &it)) {
        return Ok(());
    }
    let Some(certificate) = sidecar.installed_successor(keys, &found.files) else {
        let hint = ctl_hint!("run {}", "deploy --limit" + sidecar.name());
        return Err(Failure::new(Code::BadSettings, "its certificate is not valid", hint));
    };
    issuer.save_person(&sidecar.key_name(), &certificate)?;
    sidecar.save(cluster, keys, |record| record.delivered = Some(checksum(&found.files)))
}

//! Renews sidecar certificates and delivers changed credentials to sidecars.
//!
//! A host is contacted only if the sidecar's local record shows outdated credentials, or to refresh
//! its TLS and password files during a renewal. An unreachable sidecar therefore does not fail an
//! unrelated command, such as revoking a person.

use crate::controller::facts::cluster::{Cluster, Say};
use crate::controller::facts::sidecar_files::{RENEW_LEFT, checksum, is_due, is_revoked};
use crate::controller::facts::sidecars::{self as record, Sidecar};
use crate::controller::host::sidecar::call::{Files, SidecarState, Task};
use crate::controller::host::sidecar::paths::CERTIFICATE;
use crate::controller::host::wait::in_parallel;
use crate::controller::keys::{ClusterKeys, Issuer, time_with_left};
use crate::transport::pki::certify::{self, Certificate, PersonGrant, PublicKey};
use crate::wire::error::{Code, Failure};
use std::time::SystemTime;

/// Pairs of a sidecar's certificate name and its error.
type Failures = Vec<(String, Failure)>;

/// The result of [`renew`].
#[derive(Default)]
pub(crate) struct RenewedSidecars {
    /// The names in the new certificates.
    pub(crate) renewed: Vec<String>,
    pub(crate) missed: Failures,
    pub(crate) next_due: Option<SystemTime>,
}

/// Returns whether any sidecar was deployed with these keys.
pub(crate) fn are_deployed(cluster: &Cluster) -> bool {
    record::folder(cluster).is_dir()
}

/// Returns the installed sidecars that have an unrevoked certificate. Read errors are added to
/// `missed`.
fn certified(
    cluster: &Cluster,
    keys: &ClusterKeys,
    missed: &mut Failures,
) -> Vec<(Sidecar, Certificate)> {
    let installed = Sidecar::installed(cluster).unwrap_or_else(|failure| {
        missed.push(("sidecars".to_owned(), failure));
        Vec::new()
    });
    let mut all = Vec::new();
    for sidecar in installed {
        match sidecar.certificate(keys) {
            Ok(Some(one)) if !is_revoked(keys, &one) => all.push((sidecar, one)),
            Ok(_) => {}
            Err(failure) => missed.push((sidecar.key_name(), failure)),
        }
    }
    all
}

/// Renews the certificates that are due, keeping their permissions, and delivers them.
pub(crate) fn renew(
    cluster: &Cluster,
    issuer: &Issuer,
    say: Say<'_>,
) -> Result<RenewedSidecars, Failure> {
    let (keys, mut result) = (issuer.keys(), RenewedSidecars::default());
    for (sidecar, old) in certified(cluster, keys, &mut result.missed) {
        let grant = PersonGrant::of(&old, &cluster.topology.cluster);
        let Some(grant) = grant.filter(|_| is_due(keys, &old)) else { continue };
        say(&format!("sidecar {}: renew its certificate", sidecar.name()))?;
        let key = certify::public_line(&PublicKey::from(old.public_key().clone()));
        match sidecar.certify(issuer, &key, grant.rights) {
            Ok(()) => result.renewed.push(sidecar.key_name()),
            Err(failure) => result.missed.push((sidecar.key_name(), failure)),
        }
    }
    result.missed.extend(deliver(cluster, issuer, &[], say)?);
    let all = certified(cluster, keys, &mut Vec::new());
    let copied = in_parallel(&all, |(sidecar, _)| refresh(cluster, keys, sidecar));
    for ((sidecar, _), copied) in all.iter().zip(copied) {
        for copy in copied.iter().flat_map(|found| &found.copies).filter(|copy| copy.differs) {
            say(&format!("sidecar {}: copied {} again", sidecar.name(), copy.source.display()))?;
        }
        let has_copies = sidecar.record.iter().any(|record| record.has_copies == Some(true));
        if has_copies && copied.iter().any(|found| found.copies.is_empty()) {
            say(&format!("sidecar {}: only a deployment copies its files again", sidecar.name()))?;
        }
        let failure = copied.map_or_else(Some, |found| found.fault(sidecar.name()));
        result.missed.extend(failure.map(|failure| (sidecar.key_name(), failure)));
    }
    result.next_due = all.iter().filter_map(|(_, one)| time_with_left(one, RENEW_LEFT)).min();
    Ok(result)
}

/// Delivers the newest certificate and known_hosts to each outdated sidecar that is not in
/// `left_out`, and waits for it to reload. Returns the failures.
pub(crate) fn deliver(
    cluster: &Cluster,
    issuer: &Issuer,
    left_out: &[String],
    say: Say<'_>,
) -> Result<Failures, Failure> {
    let (keys, mut missed, mut outdated) = (issuer.keys(), Vec::new(), Vec::new());
    for (sidecar, _) in certified(cluster, keys, &mut missed) {
        let delivered = sidecar.record.as_ref().and_then(|record| record.delivered.clone());
        if delivered != Some(checksum(&sidecar.key_files(keys)?))
            && !left_out.iter().any(|name| name == sidecar.name())
        {
            outdated.push(sidecar);
        }
    }
    if outdated.is_empty() {
        return Ok(missed);
    }
    let names: Vec<&str> = outdated.iter().map(Sidecar::name).collect();
    say(&format!("deliver the new credentials to the sidecars on {}", names.join(", ")))?;
    let states = in_parallel(&outdated, |sidecar| sidecar.read_installed(cluster, keys));
    let mut ready: Vec<(&Sidecar, Files)> = Vec::new();
    for (sidecar, state) in outdated.iter().zip(states) {
        match state.and_then(|state| files_to_deliver(issuer, sidecar, &state.files)) {
            Ok(files) => ready.push((sidecar, files)),
            Err(failure) => missed.push((sidecar.key_name(), failure)),
        }
    }
    let results = in_parallel(&ready, |(sidecar, files)| {
        // If `files` has no certificate, the sidecar stays outdated and the next run checks again.
        let delivered = Some(checksum(files));
        let task = Task::Install { files: files.clone(), reload: true, refresh: false };
        sidecar.ask(cluster, Some(keys), task)?;
        Sidecar::clone(sidecar).save(cluster, keys, |record| record.delivered = delivered)
    });
    let results = ready.iter().zip(results);
    missed.extend(results.filter_map(|((one, _), result)| Some((one.key_name(), result.err()?))));
    Ok(missed)
}

/// Returns the credentials to deliver to a sidecar whose host has the files `installed`.
///
/// Another copy of the keys directory may have changed the sidecar's permissions. Only a deployment
/// may give removed permissions back, because its plan shows the change. Narrower permissions are
/// therefore adopted in a new certificate. A host is not trusted to claim additional permissions,
/// so it keeps a certificate that has any until that certificate is due for renewal.
fn files_to_deliver(
    issuer: &Issuer,
    sidecar: &Sidecar,
    installed: &Files,
) -> Result<Files, Failure> {
    let keys = issuer.keys();
    let mut files = sidecar.key_files(keys)?;
    let is_ours = sidecar.record.iter().any(|it| it.delivered == Some(checksum(installed)));
    let (Some(on_host), Some(local), Some(newest)) =
        (sidecar.rights_in(installed), sidecar.rights_in(&files), sidecar.certificate(keys)?)
    else {
        return Ok(files);
    };
    if is_ours || on_host == local {
        return Ok(files);
    }
    if local.covers(&on_host) {
        let key = certify::public_line(&PublicKey::from(newest.public_key().clone()));
        sidecar.certify(issuer, &key, on_host)?;
        return sidecar.key_files(keys);
    }
    let in_use =
        installed.get(CERTIFICATE).and_then(|it| Certificate::from_openssh(it.trim()).ok());
    if in_use.is_some_and(|certificate| !is_due(keys, &certificate)) {
        files.remove(CERTIFICATE);
    } else if !on_host.covers(&local) {
        let name = sidecar.name();
        let message = format!(
            "sidecar {name}: another copy of the keys directory has set its permissions to \
             {on_host}, so the certificate for {local} was not delivered"
        );
        let hint = ctl_hint!("update your inventory, and run: {}", "deploy --limit {name}");
        return Err(Failure::new(Code::Busy, message, hint));
    }
    Ok(files)
}

/// Refreshes a sidecar's TLS and password files from the source paths of the last deployment.
fn refresh(
    cluster: &Cluster,
    keys: &ClusterKeys,
    sidecar: &Sidecar,
) -> Result<SidecarState, Failure> {
    let task = Task::Install { files: Files::new(), reload: true, refresh: true };
    match sidecar.record.as_ref().and_then(|record| record.has_copies) {
        Some(true) => sidecar.ask(cluster, Some(keys), task),
        Some(false) => Ok(SidecarState::default()),
        None => Ok(sidecar.ask(cluster, Some(keys), task).unwrap_or_default()),
    }
}

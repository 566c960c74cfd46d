//! Renews sidecar certificates and delivers changed credentials to sidecars.
//!
//! `paxos-ctl` records which credentials it last delivered to each sidecar, and contacts the
//! sidecar's host only if they are outdated. An unreachable sidecar therefore does not fail an
//! unrelated command, such as revoking a person. Renewal is the exception: it also contacts hosts
//! with current credentials, to refresh their TLS and password files.
//!
//! A sidecar's certificate contains its permissions, and is stored both in the keys directory (the
//! *local* certificate) and on its host. The two can differ if another operator has changed the
//! permissions, using another copy of the keys directory. A renewal must not undo that change. We
//! therefore read the certificate on the host twice: before signing a new one, and before
//! delivering it. See [`current_permissions`].

use super::sidecar_discovery::discover;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::sidecar_files::{
    RENEW_BEFORE, certificate_in, checksum, is_revoked, needs_renewal,
};
use crate::facts::sidecars::{self as record, Sidecar};
use crate::host::sidecar::call::{Files, SidecarState, Task};
use crate::host::sidecar::paths::CERTIFICATE;
use crate::host::wait::in_parallel;
use crate::keys::{ClusterKeys, Issuer, time_with_left};
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PersonGrant, PublicKey};
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::SystemTime;

/// The sidecars for which an operation failed. Each entry is the name in the sidecar's certificate,
/// and the error.
type Failures = Vec<(String, Failure)>;

/// The result of [`renew`].
#[derive(Default)]
pub(crate) struct RenewedSidecars {
    /// The sidecars that were renewed, identified by the names in their certificates.
    pub(crate) renewed: Vec<String>,
    pub(crate) missed: Failures,
    pub(crate) next_due: Option<SystemTime>,
}

/// Returns whether any sidecar has been deployed from the cluster's keys directory.
pub fn are_deployed(cluster: &Cluster) -> bool {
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
            Ok(Some(local)) if !is_revoked(keys, &local) => all.push((sidecar, local)),
            Ok(_) => {}
            Err(failure) => missed.push((sidecar.key_name(), failure)),
        }
    }
    all
}

/// Renews the certificates that are due, keeping their permissions, and delivers them. Also
/// refreshes the sidecars' TLS and password files.
pub(crate) fn renew(
    cluster: &Cluster,
    issuer: &Issuer,
    on_step: StepCallback<'_>,
) -> Result<RenewedSidecars, Failure> {
    let keys = issuer.keys();
    let mut result = RenewedSidecars::default();
    warn_about_revoked(cluster, keys, on_step)?;
    let mut due = certified(cluster, keys, &mut result.missed);
    due.retain(|(_, old)| needs_renewal(keys, old));
    for ((sidecar, old), permissions) in due.iter().zip(read_permissions(cluster, keys, &due)) {
        let Some(permissions) = permissions.transpose() else {
            on_step(&conflict_warning(sidecar))?;
            continue;
        };
        on_step(&format!("sidecar {}: renew its certificate", sidecar.name()))?;
        match permissions.and_then(|permissions| sign_again(issuer, sidecar, old, permissions)) {
            Ok(()) => result.renewed.push(sidecar.key_name()),
            Err(failure) => result.missed.push((sidecar.key_name(), failure)),
        }
    }
    result.missed.extend(deliver(cluster, issuer, &[], on_step)?);

    // Finally, refresh every sidecar's copies of its TLS and password files.
    let all = certified(cluster, keys, &mut Vec::new());
    let copied = in_parallel(&all, |(sidecar, _)| refresh(cluster, keys, sidecar));
    for ((sidecar, _), copied) in all.iter().zip(copied) {
        for copy in copied.iter().flat_map(|found| &found.copies).filter(|copy| copy.differs) {
            on_step(&format!(
                "sidecar {}: copied {} again",
                sidecar.name(),
                copy.source.display()
            ))?;
        }
        let has_copies = sidecar.record.iter().any(|record| record.has_copies == Some(true));
        if has_copies && copied.iter().any(|found| found.copies.is_empty()) {
            on_step(&format!(
                "sidecar {}: only a deployment copies its files again",
                sidecar.name()
            ))?;
        }
        let failure = match copied {
            Ok(found) => found.fault(sidecar.name()),
            Err(failure) => Some(failure),
        };
        result.missed.extend(failure.map(|failure| (sidecar.key_name(), failure)));
    }
    result.next_due = all.iter().filter_map(|(_, local)| time_with_left(local, RENEW_BEFORE)).min();
    Ok(result)
}

/// Warns about each sidecar that is not renewed because its certificate is revoked. This is not an
/// error, because an operator may have revoked it on purpose.
fn warn_about_revoked(
    cluster: &Cluster,
    keys: &ClusterKeys,
    on_step: StepCallback<'_>,
) -> Result<(), Failure> {
    // Read errors are ignored here, because `renew` collects them when it calls `certified`.
    for sidecar in Sidecar::installed(cluster).unwrap_or_default() {
        if matches!(sidecar.certificate(keys), Ok(Some(newest)) if is_revoked(keys, &newest)) {
            on_step(&format!(
                "sidecar {}: warning: it is not renewed, because its newest certificate in this \
                 keys directory is revoked",
                sidecar.name()
            ))?;
        }
    }
    Ok(())
}

/// Returns the warning for a sidecar that has a record but no key on its host. That happens if its
/// removal was interrupted, or if its host was reinstalled. The sidecar then has no use for
/// credentials, and must not block a renewal or a rotation.
fn not_installed_warning(sidecar: &Sidecar) -> String {
    let name = sidecar.name();
    ctl_hint!(
        "sidecar {name}: warning: it got no credentials, because it is not installed on its host. \
         To install it or to finish its removal, run: {}",
        "deploy"
    )
}

fn conflict_warning(sidecar: &Sidecar) -> String {
    let name = sidecar.name();
    ctl_hint!(
        "sidecar {name}: warning: its certificate is not replaced, because it has no permission in \
         common with the one in this keys directory. Update your inventory, and run: {}",
        "deploy --limit {name}"
    )
}

/// Returns the error for a sidecar whose local certificate and installed certificate have no
/// permission in common. This conflict is an error only once the installed certificate is due for
/// renewal. Before that, it causes a [`conflict_warning`].
fn conflict_error(sidecar: &Sidecar) -> Failure {
    let name = sidecar.name();
    let message = format!(
        "sidecar {name}: its certificate must be replaced, but has no permission in common with \
         the one in this keys directory"
    );
    let hint = ctl_hint!("update your inventory, and run: {}", "deploy --limit {name}");
    Failure::new(Code::BadSettings, message, hint)
}

/// Returns whether the certificate on a host is missing or due for renewal.
fn needs_certificate(keys: &ClusterKeys, installed: &Files) -> bool {
    certificate_in(installed).is_none_or(|on_host| needs_renewal(keys, &on_host))
}

/// Returns the permissions for a sidecar's next certificate. Compares the `local` certificate in
/// the keys directory with the certificate in `installed`, the files on the sidecar's host.
///
/// If the host's certificate has a subset of the local permissions, that subset is returned.
///
/// Additional permissions are suspect, because a compromised host could present a forged or
/// superseded certificate to regain permissions. They are accepted only if the host's certificate
/// is valid, is at least as new as `local`, and was issued from another copy of the keys directory.
/// Otherwise the result is the permissions that both certificates have, or `None` if they have none
/// in common.
fn current_permissions(
    keys: &ClusterKeys,
    sidecar: &Sidecar,
    local: &Certificate,
    installed: &Files,
) -> Result<Option<Rights>, Failure> {
    let grant_of = |certificate: &Certificate| PersonGrant::of(certificate, &sidecar.paths.cluster);
    let Some(ours) = grant_of(local) else { return Ok(None) };
    // Ignore the host's certificate if it is revoked, or if the host still has what this keys
    // directory delivered, which means that no other operator has changed the permissions.
    let on_host = certificate_in(installed)
        .filter(|it| !is_as_delivered(sidecar, installed) && !is_revoked(keys, it));
    let Some((theirs, on_host)) = on_host.as_ref().and_then(grant_of).zip(on_host) else {
        return Ok(Some(ours.rights));
    };
    if ours.rights.covers(&theirs.rights) {
        return Ok(Some(theirs.rights));
    }

    // A key ID that this keys directory never issued shows that another copy issued it.
    let is_successor = sidecar.installed_successor(keys, installed).is_some()
        && on_host.public_key() == local.public_key()
        && keys.issued()?.iter().all(|issued| issued.key_id != on_host.key_id());
    Ok(if is_successor {
        Some(theirs.rights)
    } else if theirs.rights.covers(&ours.rights) {
        Some(ours.rights)
    } else {
        Some(ours.rights.common_with(&theirs.rights)).filter(|common| *common != Rights::default())
    })
}

/// Contacts each sidecar's host, and returns the result of [`current_permissions`] for it. A result
/// of `None` becomes an error if the certificate on the host is missing or due for renewal.
fn read_permissions(
    cluster: &Cluster,
    keys: &ClusterKeys,
    sidecars: &[(Sidecar, Certificate)],
) -> Vec<Result<Option<Rights>, Failure>> {
    in_parallel(sidecars, |(sidecar, local)| {
        let installed = sidecar.read_installed(cluster, keys)?.files;
        match current_permissions(keys, sidecar, local, &installed)? {
            None if needs_certificate(keys, &installed) => Err(conflict_error(sidecar)),
            permissions => Ok(permissions),
        }
    })
}

/// Issues a certificate with `permissions` for the same key as `old`.
fn sign_again(
    issuer: &Issuer,
    sidecar: &Sidecar,
    old: &Certificate,
    permissions: Rights,
) -> Result<(), Failure> {
    let key = certify::public_line(&PublicKey::from(old.public_key().clone()));
    sidecar.certify(issuer, &key, permissions)
}

/// The sidecars whose local certificates were not updated from their hosts, and so may have
/// outdated permissions. Either the operator excluded the sidecar, or the update failed.
#[derive(Default)]
pub(super) struct Unchecked {
    /// The names in the certificates of these sidecars. The caller must not renew the certificates.
    /// A renewed local certificate would be newer than the host's, so [`current_permissions`] would
    /// discard any permissions that only the host's certificate has.
    pub(super) names: Vec<String>,
    /// The error of each update that failed. Excluded sidecars have no entry.
    pub(super) failures: Failures,
}

/// Updates the local certificates of the selected sidecars to match the permissions on their hosts.
///
/// Call this before re-signing people's certificates. That operation includes the sidecars, whose
/// certificates are stored in the same way.
///
/// The result lists the certificates that were not updated. The caller may ignore the result if it
/// re-signs without changing the validity dates. The local certificates then do not appear newer,
/// so [`deliver`] can still reconcile the permissions and report any errors.
pub(super) fn adopt_permissions(
    cluster: &Cluster,
    issuer: &Issuer,
    left_out: &[String],
    is_selected: impl Fn(&Sidecar, &Certificate) -> bool,
) -> Unchecked {
    // The command reports the warnings when it delivers the credentials.
    let _warnings = discover(cluster, issuer, left_out);
    let (excluded, selected): (Vec<_>, Vec<_>) = certified(cluster, issuer.keys(), &mut Vec::new())
        .into_iter()
        .filter(|(sidecar, local)| is_selected(sidecar, local))
        .partition(|(sidecar, _)| left_out.iter().any(|name| name == sidecar.name()));
    let mut unchecked = Unchecked::default();
    unchecked.names.extend(excluded.iter().map(|(sidecar, _)| sidecar.key_name()));
    let all_permissions = read_permissions(cluster, issuer.keys(), &selected);
    for ((sidecar, local), permissions) in selected.iter().zip(all_permissions) {
        let ours = PersonGrant::of(local, &sidecar.paths.cluster);
        let adopted = permissions.and_then(|permissions| match permissions {
            Some(permissions) if ours.is_some_and(|ours| ours.rights != permissions) => {
                sign_again(issuer, sidecar, local, permissions)
            }
            _ => Ok(()),
        });
        if let Err(failure) = adopted {
            unchecked.names.push(sidecar.key_name());
            unchecked.failures.push((sidecar.key_name(), failure));
        }
    }
    unchecked
}

/// Makes the next [`deliver`] contact every sidecar. Call this before dropping a CA that another
/// copy of the keys directory may have used for the sidecars, which our records would not show.
pub(super) fn forget_deliveries(cluster: &Cluster, keys: &ClusterKeys) -> Result<(), Failure> {
    // Read errors are ignored here, because `deliver` reports them.
    for (mut sidecar, _) in certified(cluster, keys, &mut Vec::new()) {
        sidecar.save(cluster, keys, |record| record.delivered = None)?;
    }
    Ok(())
}

/// Delivers the newest certificate and known_hosts to each outdated sidecar that is not in
/// `left_out`, and waits for it to reload. Returns the failures.
pub(crate) fn deliver(
    cluster: &Cluster,
    issuer: &Issuer,
    left_out: &[String],
    on_step: StepCallback<'_>,
) -> Result<Failures, Failure> {
    let keys = issuer.keys();
    let mut missed = Vec::new();
    let mut outdated = Vec::new();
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

    // Read each host's files, and decide what to send to it.
    let names: Vec<&str> = outdated.iter().map(Sidecar::name).collect();
    on_step(&format!("deliver the new credentials to the sidecars on {}", names.join(", ")))?;
    let states = in_parallel(&outdated, |sidecar| sidecar.read_installed(cluster, keys));
    let mut ready: Vec<(&Sidecar, Files)> = Vec::new();
    for (sidecar, state) in outdated.iter().zip(states) {
        if state.as_ref().is_ok_and(|state| state.key.is_none()) {
            on_step(&not_installed_warning(sidecar))?;
            continue;
        }
        let is_urgent = state.as_ref().is_ok_and(|state| needs_certificate(keys, &state.files));
        match state.and_then(|state| files_to_deliver(issuer, sidecar, &state.files, on_step)) {
            Ok(files) => {
                if is_urgent && !files.contains_key(CERTIFICATE) {
                    missed.push((sidecar.key_name(), conflict_error(sidecar)));
                }
                ready.push((sidecar, files));
            }
            Err(failure) if failure.code == Code::Interrupted => return Err(failure),
            Err(failure) => missed.push((sidecar.key_name(), failure)),
        }
    }

    let results = in_parallel(&ready, |(sidecar, files)| {
        // Record the checksum of the files that are actually sent. If the certificate was withheld,
        // this differs from the checksum of the complete credentials, so the next run tries again.
        let delivered = Some(checksum(files));
        let task = Task::Install { files: files.clone(), reload: true, refresh: false };
        sidecar.execute(cluster, Some(keys), task)?;
        Sidecar::clone(sidecar).save(cluster, keys, |record| record.delivered = delivered)
    });
    for ((sidecar, _), result) in ready.iter().zip(results) {
        if let Err(failure) = result {
            missed.push((sidecar.key_name(), failure));
        }
    }
    Ok(missed)
}

/// Returns the credentials to deliver to a sidecar whose host has the files `installed`.
///
/// If a new certificate would change the permissions that the sidecar has now, the result omits the
/// certificate until the installed one is due for renewal. This gives the operator time to deploy
/// the intended permissions.
fn files_to_deliver(
    issuer: &Issuer,
    sidecar: &Sidecar,
    installed: &Files,
    on_step: StepCallback<'_>,
) -> Result<Files, Failure> {
    let keys = issuer.keys();
    let mut files = sidecar.key_files(keys)?;
    // If no other operator has changed the host's files, there are no permissions to reconcile.
    if is_as_delivered(sidecar, installed) {
        return Ok(files);
    }
    let Some(local) = certificate_in(&files) else { return Ok(files) };
    let permissions = current_permissions(keys, sidecar, &local, installed)?;
    let would_change =
        sidecar.rights_in(installed).is_some_and(|on_host| Some(on_host) != permissions);
    let can_wait = would_change && !needs_certificate(keys, installed);
    if permissions.is_none() && can_wait {
        on_step(&conflict_warning(sidecar))?;
    }
    let to_deliver = if can_wait { None } else { permissions };
    match to_deliver {
        None => _ = files.remove(CERTIFICATE),
        // The local certificate already has these permissions.
        Some(permissions) if sidecar.rights_in(&files).as_ref() == Some(&permissions) => {}
        Some(permissions) => {
            sign_again(issuer, sidecar, &local, permissions)?;
            files = sidecar.key_files(keys)?;
        }
    }
    Ok(files)
}

/// Returns whether a host still has the credentials that this keys directory last delivered.
fn is_as_delivered(sidecar: &Sidecar, installed: &Files) -> bool {
    sidecar.record.iter().any(|record| record.delivered == Some(checksum(installed)))
}

/// Copies a sidecar's TLS and password files again from their originals on its host. The last
/// deployment recorded the paths of the originals.
fn refresh(
    cluster: &Cluster,
    keys: &ClusterKeys,
    sidecar: &Sidecar,
) -> Result<SidecarState, Failure> {
    let task = Task::Install { files: Files::new(), reload: true, refresh: true };
    match sidecar.record.as_ref().and_then(|record| record.has_copies) {
        Some(true) => sidecar.execute(cluster, Some(keys), task),
        Some(false) => Ok(SidecarState::default()),
        // An old record does not say whether there are copies. Try anyway, and ignore a failure.
        None => Ok(sidecar.execute(cluster, Some(keys), task).unwrap_or_default()),
    }
}

//! Renews the sidecars' certificates, and delivers changed credentials to them.
//!
//! `paxos-ctl` remembers which credentials it last delivered to each sidecar, and contacts the
//! sidecar's host only if they are outdated. An unreachable sidecar therefore does not fail an
//! unrelated command, such as revoking a person. Renewal is the exception: it also contacts hosts
//! with current credentials, to refresh their TLS and password files.

use super::commands::KeyManager;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::sidecar_files::{
    LIFETIME, RENEW_BEFORE, certificate_in, certificates_found, checksum, is_revoked, needs_renewal,
};
use crate::facts::sidecars::{self as record, Sidecar};
use crate::host::sidecar::call::{Files, SidecarState, Task};
use crate::host::wait::in_parallel;
use crate::keys::{ClusterKeys, Issuer, time_with_left};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{Certificate, PublicKey};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::SystemTime;

/// The sidecars for which an operation failed. Each entry is the name in the sidecar's certificate,
/// and the error.
type Failures = Vec<(String, Failure)>;

/// Which certificates to renew. One that is not from the current CA is always signed again.
#[derive(Clone, Copy)]
pub(super) enum Renewing {
    Nothing,
    Due,
    All,
}

impl Renewing {
    fn includes(self, keys: &ClusterKeys, certificate: &Certificate) -> bool {
        match self {
            Renewing::Nothing => !keys.is_from_current_ca(CaRole::Operator, certificate),
            Renewing::Due => needs_renewal(keys, certificate),
            Renewing::All => true,
        }
    }
}

/// The result of updating the sidecars.
#[derive(Default)]
pub(super) struct Updated {
    /// The sidecars that were renewed, identified by the names in their certificates.
    pub(super) renewed: Vec<String>,
    pub(super) missed: Failures,
    /// The sidecars that got no credentials, but may not need any. They may not be installed yet,
    /// or another copy of the keys directory may have updated them.
    pub(super) unsure: Failures,
    pub(super) next_due: Option<SystemTime>,
}

/// Returns whether any sidecar has been deployed from the cluster's keys directory.
pub fn are_deployed(cluster: &Cluster) -> bool {
    record::folder(cluster).is_dir()
}

/// Returns a sidecar's newest certificate, unless it is revoked.
pub(super) fn unrevoked(keys: &ClusterKeys, sidecar: &Sidecar) -> Option<Certificate> {
    keys.last_certificate(&sidecar.key_name()).filter(|it| !is_revoked(keys, it))
}

/// Returns the installed sidecars whose newest certificate is not revoked. Ignores unreadable
/// installation records, which [`KeyManager::update_sidecars`] reports.
fn certified(cluster: &Cluster, keys: &ClusterKeys) -> Vec<(Sidecar, Certificate)> {
    let installed = Sidecar::installed(cluster).unwrap_or_default().into_iter();
    installed.filter_map(|it| unrevoked(keys, &it).map(|newest| (it, newest))).collect()
}

/// Adds the certificates on the hosts of the selected sidecars to the record. Neither a damaged
/// installation record nor an unreachable host is an error.
pub(super) fn merge_certificates(
    cluster: &Cluster,
    issuer: &Issuer,
    is_selected: impl Fn(&Sidecar) -> bool,
) -> Result<(), Failure> {
    let mut sidecars = Sidecar::all(cluster).unwrap_or_default();
    sidecars.retain(is_selected);
    let found = in_parallel(&sidecars, |it| it.read_installed(cluster, issuer.keys()));
    Ok(issuer.merge_certificates(certificates_found(&found))?)
}

/// Makes the next update contact every sidecar. Call this before dropping a CA that another copy of
/// the keys directory may have added to the sidecars' `known_hosts`.
pub(super) fn forget_deliveries(cluster: &Cluster, keys: &ClusterKeys) -> Result<(), Failure> {
    for (mut sidecar, _) in certified(cluster, keys) {
        sidecar.save(cluster, keys, |record| record.delivered = None)?;
    }
    Ok(())
}

impl KeyManager<'_> {
    pub(super) fn leaves_out(&self, sidecar: &Sidecar) -> bool {
        self.left_out.iter().any(|name| name == sidecar.name())
    }

    /// Renews the certificates that are due, and delivers them. Also refreshes the sidecars' TLS
    /// and password files.
    pub(super) fn renew_sidecars(
        &self,
        issuer: &Issuer,
        on_step: StepCallback<'_>,
    ) -> Result<Updated, Failure> {
        let cluster = self.cluster;
        let keys = issuer.keys();
        let mut result = self.update_sidecars(issuer, Renewing::Due, on_step)?;
        // A revoked sidecar is not an error, because an operator may have revoked it on purpose.
        for sidecar in Sidecar::installed(cluster).unwrap_or_default() {
            if matches!(sidecar.certificate(keys), Ok(Some(newest)) if is_revoked(keys, &newest)) {
                on_step(&format!(
                    "sidecar {}: warning: it is not renewed, because its newest certificate is \
                     revoked",
                    sidecar.name()
                ))?;
            }
        }

        // Finally, refresh every sidecar's copies of its TLS and password files.
        let all = certified(cluster, keys);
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
        result.next_due =
            all.iter().filter_map(|(_, local)| time_with_left(local, RENEW_BEFORE)).min();
        Ok(result)
    }

    /// Delivers the newest certificate and `known_hosts` to each sidecar that may lack them, and
    /// waits for it to reload.
    pub(super) fn update_sidecars(
        &self,
        issuer: &Issuer,
        renewing: Renewing,
        on_step: StepCallback<'_>,
    ) -> Result<Updated, Failure> {
        let cluster = self.cluster;
        let keys = issuer.keys();
        let mut updated = Updated::default();
        let outdated = self.outdated_sidecars(keys, renewing).unwrap_or_else(|failure| {
            updated.missed.push(("sidecars".to_owned(), failure));
            Vec::new()
        });
        if outdated.is_empty() {
            return Ok(updated);
        }
        let states = in_parallel(&outdated, |sidecar| sidecar.read_installed(cluster, keys));
        issuer.merge_certificates(certificates_found(&states))?;

        let mut ready = Vec::new();
        for (sidecar, state) in outdated.into_iter().zip(states) {
            let name = sidecar.key_name();
            let newest = unrevoked(keys, &sidecar);
            let is_due = newest.as_ref().is_some_and(|it| renewing.includes(keys, it));
            let needs_files = is_due || (newest.is_some() && sidecar.record.is_some());
            let installed =
                match state.and_then(|it| check_key(keys, &sidecar, newest.as_ref(), it)) {
                    Ok(installed) => installed,
                    Err(failure) if needs_files => {
                        updated.missed.push((name, failure));
                        continue;
                    }
                    Err(failure) => {
                        let Failure { message, hint, .. } = &failure;
                        on_step(&format!(
                            "sidecar {}: warning: it got no credentials: {message}; {hint}",
                            sidecar.name()
                        ))?;
                        updated.unsure.push((name, failure));
                        continue;
                    }
                };
            let Some(newest) = newest else { continue };
            if installed.key.is_none() {
                on_step(&not_installed_warning(&sidecar))?;
                continue;
            }
            let saved = if is_due {
                on_step(&format!("sidecar {}: renew its certificate", sidecar.name()))?;
                issuer.renew_person(&name, LIFETIME)
            } else {
                issuer.hand_out(&name, &newest)
            };
            match saved.map_err(Failure::from).and_then(|()| sidecar.key_files(keys)) {
                Ok(files) => {
                    updated.renewed.extend(is_due.then_some(name));
                    ready.push((sidecar, installed.files, files));
                }
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => updated.missed.push((name, failure)),
            }
        }

        if !updated.renewed.is_empty() {
            self.record_on_hosts(keys, on_step)?;
        }
        let changing = ready.iter().filter(|(_, old, new)| checksum(old) != checksum(new));
        let names = Vec::from_iter(changing.map(|(sidecar, ..)| sidecar.name())).join(", ");
        if !names.is_empty() {
            on_step(&format!("deliver the new credentials to the sidecars on {names}"))?;
        }
        let results = in_parallel(&ready, |(sidecar, _, files)| {
            let task = Task::Install { files: files.clone(), reload: true, refresh: false };
            sidecar.execute(cluster, Some(keys), task)?;
            sidecar.clone().save(cluster, keys, |record| record.delivered = Some(checksum(files)))
        });
        for ((sidecar, ..), result) in ready.iter().zip(results) {
            updated.missed.extend(result.err().map(|failure| (sidecar.key_name(), failure)));
        }
        Ok(updated)
    }

    /// Returns the sidecars whose hosts must be contacted. These include the inventory's sidecars
    /// for which the record has no usable certificate, because their hosts may have one.
    fn outdated_sidecars(
        &self,
        keys: &ClusterKeys,
        renewing: Renewing,
    ) -> Result<Vec<Sidecar>, Failure> {
        let mut outdated = Vec::new();
        for sidecar in Sidecar::all(self.cluster)? {
            let delivered = sidecar.record.as_ref().and_then(|record| record.delivered.clone());
            let is_outdated = match unrevoked(keys, &sidecar) {
                Some(newest) if renewing.includes(keys, &newest) => true,
                Some(_) => delivered != Some(checksum(&sidecar.key_files(keys)?)),
                None => sidecar.wanted.is_some(),
            };
            if is_outdated && !self.leaves_out(&sidecar) {
                outdated.push(sidecar);
            }
        }
        Ok(outdated)
    }
}

/// Returns `installed`, unless the sidecar has credentials that only a deployment can replace: a
/// key other than the one in its `newest` certificate, or a certificate that is not genuine.
fn check_key(
    keys: &ClusterKeys,
    sidecar: &Sidecar,
    newest: Option<&Certificate>,
    installed: SidecarState,
) -> Result<SidecarState, Failure> {
    let key = installed.key.as_ref().and_then(|line| PublicKey::from_openssh(line.trim()).ok());
    let is_usable = match newest {
        Some(newest) => key.is_none_or(|key| key.key_data() == newest.public_key()),
        None => certificate_in(&installed.files)
            .is_none_or(|it| is_revoked(keys, &it) || keys.is_trusted(CaRole::Operator, &it)),
    };
    if is_usable {
        return Ok(installed);
    }
    let message = format!("the key of {} has no valid certificate", sidecar.key_name());
    let hint = ctl_hint!("run {}", "deploy --limit" + sidecar.name());
    Err(Failure::new(Code::BadSettings, message, hint))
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

//! Executes the sidecar steps of a plan, one host at a time.
//!
//! If a sidecar fails, the others are still deployed and the failure is reported at the end. After
//! a failed restart, however, no other running sidecar is restarted or upgraded, because it might
//! fail for the same reason.

use super::Deployer;
use crate::apply::rotation::commands::KeyManager;
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::sidecar_files::{SidecarFacts, checksum, program};
use crate::facts::sidecars::Sidecar;
use crate::host::sidecar::call::Task;
use crate::host::sidecar::copies::{CERT, USERS};
use crate::host::wait::poll_until;
use crate::keys::ClusterKeys;
use crate::keys::issued::{RevocationCause, SIDECAR_REMOVED, Target};
use crate::plan::step::SidecarAction::{
    Certify, Install, Remove, Revoke, RevokeOld, SendProgram, SetUsers, Start,
};
use crate::plan::step::{SidecarAction, Step};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::Duration;

/// Pause between restarts of sidecars that serve remote clients. A gRPC client tries to reconnect
/// about 1 s and 2.6 s after losing its connection. The pause covers both attempts, so that the
/// client has reconnected to the restarted sidecar before the next sidecar goes down.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_secs(4);

/// How long a sidecar may take to log in with its new certificate.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(20);
const LOGIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Deployer<'_> {
    /// Executes the sidecars' steps, and collects their errors in `self.faults`. Fails only if the
    /// command is interrupted, or if `on_step` fails.
    #[expect(clippy::disallowed_methods, reason = "a sidecar cannot know who will reconnect")]
    pub(super) fn deploy_sidecars(
        &mut self,
        steps: &[Step],
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        // The name of the sidecar whose restart has failed, if any.
        let mut failed_restart = None;
        let mut pause = Duration::ZERO;
        // Each chunk holds consecutive steps of one sidecar that are all urgent or all not urgent.
        for steps in
            steps.chunk_by(|one, next| one.nodes == next.nodes && is_urgent(one) == is_urgent(next))
        {
            if !self.failed.is_empty() && !is_urgent(&steps[0]) {
                let message = format!("skipped because a node failed: {}", steps[0]);
                let failure = Failure::new(Code::Internal, message, "then deploy again");
                self.faults.push(skipping(steps, failure));
                continue;
            }
            let Some((sidecar, _)) = steps[0].of_sidecar() else { continue };
            let name = sidecar.name();
            let faults_before = self.faults.len();
            let mut actions = steps.iter().filter_map(|step| Some(step.of_sidecar()?.1));
            if let Some(Start { setup, runs: true }) = actions.find(|it| matches!(it, Start { .. }))
            {
                if let Some(failed) = failed_restart {
                    let message = format!("sidecar {name}: not restarted, because {failed} failed");
                    let hint = ctl_hint!("to restart it anyway: {}", "deploy --limit {name}");
                    self.faults.push(skipping(steps, Failure::new(Code::Internal, message, hint)));
                    continue;
                }
                // A sidecar with a TLS certificate serves remote clients. `pause` is zero before
                // the first such restart.
                if setup.copies.contains_key(CERT) {
                    std::thread::sleep(std::mem::replace(&mut pause, RECONNECT_PAUSE));
                }
            }

            let mut only_revokes = false;
            for (step, (_, action)) in steps.iter().zip(steps.iter().filter_map(Step::of_sidecar)) {
                if only_revokes && *action != RevokeOld {
                    continue;
                }
                on_step(&step.to_string())?;
                match self.execute_step(step, on_step) {
                    Ok(_) => continue,
                    Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                    Err(failure) if matches!(action, SendProgram(_) | Certify(_)) => {
                        self.faults.push(skipping(steps, failure));
                    }
                    Err(failure) => self.faults.push(failure),
                }
                // The step has failed. Decide which of this sidecar's remaining steps still run.
                match action {
                    Start { runs: true, .. } => failed_restart = Some(name),
                    // Continue, so that the sidecar's certificates are revoked even if the removal
                    // failed.
                    Remove => {}
                    // A revocation that has been signed must still be delivered.
                    Install { .. } | Start { .. } => only_revokes = true,
                    _ => break,
                }
            }

            let has_succeeded = self.faults.len() == faults_before;
            if has_succeeded && matches!(steps[0].of_sidecar(), Some((_, Remove))) {
                self.faults.extend(forget(self.cluster, self.issuer.keys(), sidecar).err());
            }
        }
        Ok(())
    }

    /// Saves a record of each sidecar in the keys directory, so that the sidecar can still be found
    /// after it is deleted from the inventory. This must happen before anything is sent to the
    /// sidecar's host.
    pub(super) fn record_sidecars(&self) -> Result<(), Failure> {
        for facts in self.facts.sidecars.iter().flatten() {
            let SidecarFacts { sidecar, found: Ok(found), .. } = facts else { continue };
            if sidecar.wanted.iter().any(|host| host.directory == sidecar.paths.directory) {
                // Fill in whether the sidecar has copies of TLS or password files. Records of
                // release 0.3.0 lack that field.
                let has_copies = found.is_current && !found.copies.is_empty();
                sidecar.clone().save(self.cluster, self.issuer.keys(), |record| {
                    if has_copies {
                        record.has_copies = Some(true);
                    }
                })?;
            }
        }
        Ok(())
    }

    /// Executes one action on a sidecar, after checking that the plan is still current for it.
    pub(super) fn change_sidecar(
        &mut self,
        planned: &Sidecar,
        action: &SidecarAction,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        self.check_sidecar_step(self.sidecars.get(planned.name()).unwrap_or(planned), action)?;
        let sidecar = self.sidecars.entry(planned.name().into()).or_insert_with(|| planned.clone());
        let cluster = self.cluster;
        let keys = self.issuer.keys();
        match action {
            SendProgram(file) => Ok(cluster.host.receive_executable(&sidecar.paths, file)?),
            Certify(rights) => {
                let owner = sidecar.owner(keys);
                let found =
                    sidecar.execute(cluster, Some(keys), Task::Prepare { owner: owner.clone() })?;
                sidecar.save(cluster, keys, |record| record.owner = owner)?;
                let key = found.key.unwrap_or_default();
                // If the inventory reduces (*narrows*) the sidecar's permissions, also sign a
                // revocation of its earlier certificates, which allow more.
                let mut all = self.facts.sidecars.iter().flatten();
                let found = all.find(|one| one.sidecar.name() == sidecar.name());
                if found.is_some_and(|it| it.is_narrowed) {
                    self.issuer.prepare_to_narrow(&sidecar.key_name())?;
                    sidecar.narrow(&mut self.issuer, &key, rights.clone())?;
                } else if found.is_some_and(|it| it.rights.as_ref() == Some(rights)) {
                    sidecar.certify(&self.issuer, &key, rights.clone())?;
                } else {
                    // New permissions must be on a majority of the hosts before they are used.
                    let nodes = cluster.named_nodes(&[])?;
                    cluster.read_records(keys, &nodes, &[]).must_be_majority()?;
                    sidecar.certify(&self.issuer, &key, rights.clone())?;
                    return cluster.write_records(keys, None)?.must_be_majority();
                }
                KeyManager::of(cluster).record_on_hosts(self.issuer.keys(), on_step)
            }
            &Install { reload } => {
                if let Some(newest) = sidecar.certificate(keys)? {
                    self.issuer.hand_out(&sidecar.key_name(), &newest)?;
                }
                let files = sidecar.files(cluster, keys)?;
                let delivered = Some(checksum(&files));
                sidecar.execute(
                    cluster,
                    Some(keys),
                    Task::Install { files, reload, refresh: false },
                )?;
                sidecar.save(cluster, keys, |record| record.delivered = delivered)
            }
            Start { setup, .. } => {
                sidecar.save(cluster, keys, |it| it.has_copies = Some(!setup.copies.is_empty()))?;
                sidecar.execute(cluster, Some(keys), Task::Start(setup.clone())).map(drop)
            }
            Remove => remove_from_host(cluster, sidecar, Some(keys))?.iter().try_for_each(|path| {
                on_step(&format!("not deleted, because paxos-ctl did not create it: {path}"))
            }),
            SetUsers(text) => {
                let files = [(USERS.into(), text.clone())].into();
                let task = Task::Install { files, reload: false, refresh: false };
                sidecar.execute(cluster, Some(keys), task).map(drop)
            }
            RevokeOld => {
                // Deliver the revocation even if the wait fails. Otherwise a sidecar could keep its
                // old permissions by never logging in.
                let logged_in = wait_for_login(cluster, sidecar, keys);
                KeyManager::of(cluster).deliver(keys, on_step)?;
                logged_in
            }
            Revoke => {
                let name = Target::Person(sidecar.key_name());
                let why = RevocationCause::of_sidecar_removal(SIDECAR_REMOVED);
                KeyManager::of(cluster).revoke_by(&mut self.issuer, &name, why, None, on_step)?;
                Ok(())
            }
        }
    }
}

/// Steps that may withdraw access are urgent. They run even if a node or another sidecar has
/// failed.
fn is_urgent(step: &Step) -> bool {
    matches!(step.of_sidecar(), Some((_, Remove | Revoke | SetUsers(_))))
}

/// Returns the error to report when `failure` ends a sidecar's `steps` early. If the steps would
/// have revoked the sidecar's old certificates, adds to the message that these certificates are
/// still valid.
fn skipping(steps: &[Step], failure: Failure) -> Failure {
    match steps.iter().filter_map(Step::of_sidecar).find(|(_, action)| **action == RevokeOld) {
        Some((sidecar, _)) => sidecar.not_narrowed(failure),
        None => failure,
    }
}

/// Waits until the sidecar is connected to a node with its newest certificate. Revoking the old
/// certificates any earlier could cut the sidecar off.
fn wait_for_login(cluster: &Cluster, sidecar: &Sidecar, keys: &ClusterKeys) -> Result<(), Failure> {
    let newest = sidecar.certificate(keys)?;
    let logged_in = poll_until(LOGIN_WAIT_MAX, LOGIN_POLL_INTERVAL, || {
        let report = sidecar.execute(cluster, Some(keys), Task::Look(None))?.report;
        Ok::<_, Failure>(
            report.filter(|it| it.is_connected && newest.iter().any(|new| it.uses(new))),
        )
    })?;
    logged_in.map(drop).ok_or_else(|| {
        let name = sidecar.name();
        let message = format!("sidecar {name}: it has not logged in with its new certificate");
        let hint = ctl_hint!("its old certificates are revoked; see {}", "status");
        Failure::new(Code::Internal, message, hint)
    })
}

/// Deletes the installation record of a removed sidecar, and its revoked certificate in `people/`.
pub(crate) fn forget(
    cluster: &Cluster,
    keys: &ClusterKeys,
    sidecar: &Sidecar,
) -> Result<(), Failure> {
    let files = keys.config_files(&sidecar.key_name());
    for path in [files.certificate, format!("{}.pub", files.key.display()).into()] {
        // The files are missing if no certificate was ever issued.
        let _ = std::fs::remove_file(path);
    }
    sidecar.forget(cluster)
}

/// Stops a sidecar and deletes its files. Returns the paths that were not deleted.
pub(crate) fn remove_from_host(
    cluster: &Cluster,
    sidecar: &Sidecar,
    keys: Option<&ClusterKeys>,
) -> Result<Vec<String>, Failure> {
    let mut found = sidecar.execute(cluster, keys, Task::Remove)?;
    // The removal is carried out by the binary on the host, so send that binary first.
    if found.lacks_program {
        let program = program(cluster, sidecar, found.architecture)?;
        cluster.host.receive_executable(&sidecar.paths, &program)?;
        found = sidecar.execute(cluster, keys, Task::Remove)?;
    }
    Ok(found.left.iter().map(|path| format!("{}:{path}", sidecar.name())).collect())
}

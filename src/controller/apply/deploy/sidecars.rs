//! Executes the sidecar steps of a plan, one host at a time.
//!
//! If a sidecar fails, the others are still deployed and the failure is reported at the end. After
//! a failed restart, however, no other running sidecar is restarted or upgraded, because it might
//! fail for the same reason.

use super::Deployer;
use crate::controller::apply::rotation::commands::KeyManager;
use crate::controller::apply::rotation::revoke::other_copies_warning;
use crate::controller::facts::cluster::{Cluster, Say};
use crate::controller::facts::sidecar_files::{SidecarFacts, checksum, program};
use crate::controller::facts::sidecars::Sidecar;
use crate::controller::host::sidecar::call::Task;
use crate::controller::host::sidecar::copies::{CERT, USERS};
use crate::controller::keys::ClusterKeys;
use crate::controller::keys::issued::Target;
use crate::controller::plan::step::SidecarAction::{
    Certify, Install, Remove, Revoke, SendProgram, SetUsers, Start,
};
use crate::controller::plan::step::{SidecarAction, Step};
use crate::wire::error::{Code, Failure};
use std::time::Duration;

/// Pause between restarts of sidecars that serve remote clients. gRPC clients retry after about 1 s
/// and 2.6 s, and must have reconnected to one sidecar before the next goes down.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_secs(4);

impl Deployer<'_> {
    #[expect(clippy::disallowed_methods, reason = "no sidecar knows which clients will come back")]
    pub(super) fn deploy_sidecars(&mut self, steps: &[Step], say: Say<'_>) -> Result<(), Failure> {
        let (mut failed_restart, mut pause) = (None, Duration::ZERO);
        let all_steps = steps;
        // Urgent steps run even if a node or another sidecar has failed.
        let is_urgent =
            |step: &Step| matches!(step.of_sidecar(), Some((_, Remove | Revoke | SetUsers(_))));
        for steps in
            steps.chunk_by(|one, next| one.nodes == next.nodes && is_urgent(one) == is_urgent(next))
        {
            if !self.failed.is_empty() && !is_urgent(&steps[0]) {
                let message = format!("not done, because a node failed: {}", steps[0]);
                self.faults.push(Failure::new(Code::Internal, message, "then deploy again"));
                continue;
            }
            let Some((sidecar, last)) = steps.last().and_then(Step::of_sidecar) else { continue };
            let (name, mut sidecar, faults) = (sidecar.name(), sidecar.clone(), self.faults.len());
            if let Start { setup, runs: true } = last {
                if let Some(failed) = failed_restart {
                    let message = format!("sidecar {name}: not restarted, because {failed} failed");
                    let hint = ctl_hint!("to restart it anyway: {}", "deploy --limit {name}");
                    self.faults.push(Failure::new(Code::Internal, message, hint));
                    continue;
                }
                if setup.copies.contains_key(CERT) {
                    std::thread::sleep(std::mem::replace(&mut pause, RECONNECT_PAUSE));
                }
            }
            for (step, (_, action)) in steps.iter().zip(steps.iter().filter_map(Step::of_sidecar)) {
                say(&step.to_string())?;
                let checked = self.check_sidecar_step(&sidecar, action, all_steps);
                match checked.and_then(|()| self.take_for(&mut sidecar, action, say)) {
                    Ok(()) => continue,
                    Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                    Err(failure) => self.faults.push(failure),
                }
                match action {
                    Start { runs: true, .. } => failed_restart = Some(name),
                    // Continue, so that the sidecar's certificates are revoked even if the removal
                    // failed.
                    Remove => {}
                    _ => break,
                }
            }
            if faults == self.faults.len() && matches!(steps[0].of_sidecar(), Some((_, Remove))) {
                // Delete the revoked certificate, so that a new sidecar can be deployed to this
                // host.
                let here = self.issuer.keys().config_files(&sidecar.key_name());
                for path in [here.certificate, format!("{}.pub", here.key.display()).into()] {
                    let _never_issued = std::fs::remove_file(path);
                }
                self.faults.extend(sidecar.forget(self.cluster).err());
            }
        }
        Ok(())
    }

    /// Saves a local record of each sidecar. This must happen before anything is sent to its host.
    pub(super) fn record_sidecars(&self) -> Result<(), Failure> {
        for one in self.facts.sidecars.iter().flatten() {
            let SidecarFacts { sidecar, found: Ok(found), .. } = one else { continue };
            if sidecar.wanted.iter().any(|host| host.directory == sidecar.paths.directory) {
                let known = Some(true).filter(|_| found.is_current && !found.copies.is_empty());
                sidecar.clone().save(self.cluster, self.issuer.keys(), |it| {
                    it.has_copies = known.or(it.has_copies)
                })?;
            }
        }
        Ok(())
    }

    fn take_for(
        &mut self,
        sidecar: &mut Sidecar,
        action: &SidecarAction,
        say: Say<'_>,
    ) -> Result<(), Failure> {
        let (cluster, keys) = (self.cluster, self.issuer.keys());
        match action {
            SendProgram(file) => {
                Ok(cluster.host.receive_for_sidecar(&sidecar.connection, &sidecar.paths, file)?)
            }
            Certify(rights) => {
                let owner = sidecar.owner(keys);
                let found =
                    sidecar.ask(cluster, Some(keys), Task::Prepare { owner: owner.clone() })?;
                sidecar.save(cluster, keys, |record| record.owner = owner)?;
                sidecar.certify(&self.issuer, &found.key.unwrap_or_default(), rights.clone())
            }
            &Install { reload } => {
                let files = sidecar.files(cluster, keys)?;
                let delivered = Some(checksum(&files));
                sidecar.ask(
                    cluster,
                    Some(keys),
                    Task::Install { files, reload, refresh: false },
                )?;
                sidecar.save(cluster, keys, |record| record.delivered = delivered)
            }
            Start { setup, .. } => {
                sidecar.save(cluster, keys, |it| it.has_copies = Some(!setup.copies.is_empty()))?;
                sidecar.ask(cluster, Some(keys), Task::Start(setup.clone())).map(drop)
            }
            Remove => remove_from_host(cluster, sidecar, Some(keys))?.iter().try_for_each(|path| {
                say(&format!("not deleted, because paxos-ctl did not create it: {path}"))
            }),
            SetUsers(text) => {
                let (files, reload, refresh) =
                    ([(USERS.into(), text.clone())].into(), false, false);
                sidecar.ask(cluster, Some(keys), Task::Install { files, reload, refresh }).map(drop)
            }
            Revoke => {
                let (name, why) = (Target::Person(sidecar.key_name()), "the sidecar was removed");
                let (revoked, _) =
                    KeyManager::of(cluster).revoke_by(&mut self.issuer, &name, why, None, say)?;
                if revoked.misses_other_copies {
                    say(&format!("warning: {}: {}", sidecar.key_name(), other_copies_warning()))?;
                }
                Ok(())
            }
        }
    }
}

/// Stops a sidecar and deletes its files. Returns the paths that were not deleted.
pub(super) fn remove_from_host(
    cluster: &Cluster,
    sidecar: &Sidecar,
    keys: Option<&ClusterKeys>,
) -> Result<Vec<String>, Failure> {
    let mut found = sidecar.ask(cluster, keys, Task::Remove)?;
    if found.lacks_program {
        let program = program(cluster, sidecar, found.architecture)?;
        cluster.host.receive_for_sidecar(&sidecar.connection, &sidecar.paths, &program)?;
        found = sidecar.ask(cluster, keys, Task::Remove)?;
    }
    Ok(found.left.iter().map(|path| format!("{}:{path}", sidecar.name())).collect())
}

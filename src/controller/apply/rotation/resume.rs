//! Implements `keys resume`, which finishes an interrupted key operation.

use super::ca_step::RENEW_DUE;
use super::commands::KeyManager;
use super::delivery::Delivered;
use super::rotate::{Goal, Rotated};
use crate::facts::cluster::StepCallback;
use paxos_ssh_interface::wire::error::Failure;

impl KeyManager<'_> {
    /// Delivers the newest trust bundle and certificates to every node, and continues any
    /// unfinished rotation of a CA or a node key. A CA rotation stops at `goal`. `take_over` takes
    /// the hosts' locks even if another run holds them.
    ///
    /// Returns the result of the CA rotation, if there was one, and the outcome for each node.
    pub fn resume(
        &self,
        goal: Goal,
        take_over: bool,
        on_step: StepCallback<'_>,
    ) -> Result<(Option<Rotated>, Vec<Delivered>), Failure> {
        let (mut issuer, report) = self.issuer()?;
        issuer.merge()?;
        issuer.prepare_to_resume()?;
        let _exclusive = self.lock_hosts("keys resume", take_over)?;
        // A rotation that another copy of the keys directory started cannot be continued here,
        // because this copy lacks the new CA's private key.
        let is_foreign = |(role, _): &(_, _)| report.catch_up.foreign_rotation == Some(*role);
        let (rotated, delivered) = match issuer.keys().rotating()?.filter(|it| !is_foreign(it)) {
            Some((role, _)) => {
                let has_paused = issuer.keys().has_paused(role)?;
                let rotated =
                    self.continue_rotation(&mut issuer, role, goal, has_paused, on_step)?;
                (Some(rotated.clone()), rotated.delivered)
            }
            None => {
                on_step(RENEW_DUE)?;
                let certified = self.certify_outdated(&issuer)?;
                let delivered = self.deliver(issuer.keys(), on_step)?;
                if let Err(Failure { message, hint, .. }) = report.must_own_rotation() {
                    on_step(&format!("warning: {message}; {hint}"))?;
                }
                certified.must_be_complete()?;
                (None, delivered)
            }
        };
        // Resume node key rotations last, so that a stuck rotation on one node cannot delay the
        // delivery of the bundle and certificates to the other nodes.
        let replaced = self.resume_node_rotations(&mut issuer, on_step)?;
        // Each node key rotation delivers again, so report the outcome of the last delivery.
        Ok((rotated, replaced.into_iter().next_back().map_or(delivered, |last| last.delivered)))
    }
}

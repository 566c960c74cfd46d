//! Revokes a certificate or key on every node, by delivering a new trust bundle (the signed list of
//! trusted CAs and revocations).

use super::certified::Certified;
use super::commands::{KeyManager, Signing};
use super::delivery::Delivered;
use super::sidecars::Renewing;
use crate::facts::cluster::StepCallback;
use crate::keys::issued::{RevocationCause, Revoked, Target};
use crate::keys::people::new_key_note;
use crate::keys::{Issuer, KeysError, OPERATOR};
use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::wire::error::Failure;
use std::time::{Duration, SystemTime};

/// Converts `error` to a `Failure`. If the record lacks the name to revoke, another copy of the
/// keys directory may have issued it offline. The hint then also explains how to revoke such a
/// name.
fn refusal(error: KeysError, target: &Target) -> Failure {
    let advice = match (&error, target) {
        (KeysError::NotIssued(_), Target::Name(name)) if is_person_name(name) => ctl_hint!(
            "if another copy of the keys directory issued it, run: {}",
            "keys revoke person:{name}"
        ),
        _ => return error.into(),
    };
    let failure = Failure::from(error);
    let hint = format!("{}; {advice}", failure.hint);
    failure.with_hint(hint)
}

impl KeyManager<'_> {
    /// Revokes a certificate or key, and delivers the new trust bundle to every node. Nodes
    /// immediately close connections that use the revoked credential. If a node is unreachable,
    /// [`KeyManager::resume`] can deliver the bundle later.
    ///
    /// The command locks the hosts against other runs of `paxos-ctl`. If `take_over` is set, it
    /// takes these locks even if another run holds them, for example a run that hangs.
    pub fn revoke<'a>(
        &self,
        target: &Target,
        cause: impl Into<RevocationCause<'a>>,
        take_over: bool,
        on_step: StepCallback<'_>,
    ) -> Result<(Revoked, Vec<Delivered>), Failure> {
        self.revoke_by(&mut self.open_issuer()?, target, cause, Some(take_over), on_step)
    }

    /// Delivers the revocation that [`Issuer::issue_narrower`] has signed for `cause`. A sidecar
    /// gets its new certificate first. The hosts must be locked.
    pub fn deliver_narrowing(
        &self,
        issuer: &mut Issuer,
        name: &str,
        cause: RevocationCause<'_>,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<Delivered>, Failure> {
        let mut missed = Vec::new();
        if name.starts_with(SIDECAR_PREFIX) {
            missed = self.update_sidecars(issuer, Renewing::Nothing, on_step)?.missed;
        }
        let target = Target::Person(name.to_owned());
        let (_, delivered) = self.revoke_by(issuer, &target, cause, None, on_step)?;
        let failure = missed.into_iter().find(|(sidecar, _)| sidecar == name);
        failure.map_or(Ok(delivered), |(_, why)| Err(why))
    }

    /// Like `revoke`, with an existing `issuer`. If `take_over` is `Some`, this function locks the
    /// hosts, and the value has the same meaning as in `revoke`. Pass `None` if the caller has
    /// already locked them.
    pub(crate) fn revoke_by<'a>(
        &self,
        issuer: &mut Issuer,
        target: &Target,
        cause: impl Into<RevocationCause<'a>>,
        take_over: Option<bool>,
        on_step: StepCallback<'_>,
    ) -> Result<(Revoked, Vec<Delivered>), Failure> {
        let report = self.catch_up(issuer)?;
        let now = self.time_of_nodes();
        // Certificates that have expired are not revoked. A clock that is ahead could make a valid
        // certificate look expired, which would leave it unrevoked. So check expiry against the
        // earlier of two times: the nodes' time and this machine's time.
        let earliest = now.min(SystemTime::now());
        let cause = cause.into();

        // Validate the target before locking the hosts. Otherwise, a command with a mistyped name
        // and `take_over` would take the locks from another `paxos-ctl`, and then fail anyway.
        let already_signed = issuer.keys().signed_for(cause)?;
        let (target, fingerprints) = self.with_keys_of_name(issuer, target, on_step)?;
        let target = &target;
        let is_person = issuer.keys().person_in(target)?.is_some();
        match issuer.keys().would_change_bundle(target, earliest) {
            // An earlier run has already signed a bundle with this revocation. The bundle only has
            // to be delivered, so the root key is not needed.
            _ if already_signed.is_some() => {}
            // Load the root key only if a new bundle may have to be signed.
            Ok(changes) if changes || is_person => issuer.prepare(Signing::Bundle)?,
            Ok(_) => {}
            Err(error) => return Err(refusal(error, target)),
        }

        let _exclusive =
            take_over.map(|force| self.lock_hosts("keys revoke", force)).transpose()?;
        on_step("sign a new trust bundle")?;
        issuer.merge()?;
        let revoked = issuer.revoke_for(target, fingerprints, cause, earliest);
        let revoked = revoked.map_err(|error| refusal(error, target))?;
        report.catch_up.notes.iter().try_for_each(|note| on_step(note))?;
        let delivered = self.deliver(issuer.keys(), on_step);

        // The revocation may include the certificate that this operator uses, which must then be
        // reissued. Do that after the delivery, so that the revocation is not delayed.
        let replaces_key = issuer.keys().must_replace_key(OPERATOR, &issuer.plain_keys);
        let renewed = issuer.ensure_operator_for(now, Duration::ZERO).map_err(Failure::from);
        let is_renewed = matches!(renewed, Ok(true));
        let certified = Certified { unsigned: renewed.err(), ..Certified::default() };
        let delivered = delivered.map_err(|failure| certified.add_signing_error(failure))?;
        if is_renewed {
            on_step("issue the certificate of the admin user \"operator\"")?;
            if replaces_key {
                on_step(&new_key_note(OPERATOR))?;
            }
            self.publish(issuer.keys(), &delivered, on_step)?;
        }
        certified.must_be_complete().map_err(|failure| {
            let lines = revoked.lines().join(", ");
            let epoch = revoked.epoch;
            let message = format!("revoked {lines}; trust bundle {epoch}; {}", failure.message);
            failure.with_message(message)
        })?;
        Ok((revoked, delivered))
    }
}

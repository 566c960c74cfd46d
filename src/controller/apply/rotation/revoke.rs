//! Revokes a certificate or key on every node.

use super::certified::Certified;
use super::commands::{KeyManager, Signing};
use super::delivery::Delivered;
use crate::controller::facts::cluster::Say;
use crate::controller::keys::Issuer;
use crate::controller::keys::issued::{Revoked, Target};
use crate::wire::error::Failure;
use std::time::{Duration, SystemTime};

impl KeyManager<'_> {
    /// Revokes a certificate or key, and delivers the new trust bundle to every node. Nodes
    /// immediately close connections that use the revoked credential. If a node is unreachable,
    /// [`KeyManager::resume`] can deliver the bundle later. `take_over` steals the host locks from
    /// a hung `paxos-ctl`.
    pub(crate) fn revoke(
        &self,
        target: &Target,
        reason: &str,
        take_over: bool,
        say: Say<'_>,
    ) -> Result<(Revoked, Vec<Delivered>), Failure> {
        self.revoke_by(&mut self.bundle_issuer()?, target, reason, Some(take_over), say)
    }

    /// Like `revoke`, with an existing `issuer`. Pass `None` for `take_over` if the hosts are
    /// already locked.
    pub(crate) fn revoke_by(
        &self,
        issuer: &mut Issuer,
        target: &Target,
        reason: &str,
        take_over: Option<bool>,
        say: Say<'_>,
    ) -> Result<(Revoked, Vec<Delivered>), Failure> {
        let now = self.time_of_nodes();
        // Use the earlier clock. With a fast clock, valid certificates could be skipped as expired.
        let earliest = now.min(SystemTime::now());
        // Check the target first: a mistyped name must not interrupt another paxos-ctl.
        if issuer.keys().may_revoke(target, earliest)? {
            issuer.prepare(Signing::Bundle)?;
        }
        let _exclusive =
            take_over.map(|force| self.lock_hosts("keys revoke", force)).transpose()?;
        self.must_be_newest(issuer.keys())?;
        say("sign a bundle of the next epoch")?;
        let revoked = issuer.revoke(target, reason, earliest)?;
        let delivered = self.deliver(issuer.keys(), say);
        // The operator's own certificate may have been revoked. Reissue it only now, so that it
        // does not delay the delivery.
        let renewed = issuer.ensure_operator_for(now, Duration::ZERO).map_err(Failure::from);
        let is_renewed = matches!(renewed, Ok(true));
        let certified = Certified { unsigned: renewed.err(), ..Certified::default() };
        let delivered = delivered.map_err(|failure| certified.beside(failure))?;
        if is_renewed {
            say("issue the operator's certificate")?;
            self.publish(issuer.keys(), &delivered, say)?;
        }
        certified.must_be_all().map_err(|failure| {
            let (lines, epoch) = (revoked.lines().join(", "), revoked.epoch);
            let message = format!("revoked {lines}; trust bundle {epoch}; {}", failure.message);
            Failure { message, ..failure }
        })?;
        Ok((revoked, delivered))
    }
}

//! Tracks the login of one connection, and decides when the connection must be closed because it
//! has not logged in, or because its key or certificate has stopped being valid.

use crate::network::peers::inbound::loggable;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::transport::pki::live::{
    Changes, ClientLogin, LiveTrust, RenewalError, reverify,
};
use paxos_ssh_interface::transport::settings::Settings;
use russh::keys::{Certificate, HashAlg};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::{OwnedSemaphorePermit, SetOnce, watch};
use tokio_util::sync::CancellationToken;

pub(super) const TOO_SLOW: &str = "it did not authenticate in time";

/// A connection's current login, or `None` until the client has authenticated. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct CurrentLogin {
    current: watch::Sender<Option<ClientLogin>>,
    /// Set when the client has authenticated. Unlike `current`, it can be read without a lock.
    pub(super) completed: Arc<SetOnce<()>>,
}

impl CurrentLogin {
    pub(super) fn set(&self, login: ClientLogin) {
        self.current.send_replace(Some(login));
        // After a renewal, `completed` is already set.
        let _ = self.completed.set(());
    }

    /// Replaces the login's certificate with a renewed one, which is given in OpenSSH's text
    /// format. Returns the principal of the new certificate.
    pub(super) fn renew(&self, text: &str, trust: &LiveTrust) -> Result<Principal, RenewalError> {
        let certificate = Certificate::from_openssh(text).map_err(|_| RenewalError::Malformed)?;
        let login = self.current.borrow().clone().ok_or(RenewalError::OtherKey)?;
        let renewed = login.renewed(certificate, &trust.load(), SystemTime::now())?;
        let principal = renewed.principal.clone();
        self.set(renewed);
        Ok(principal)
    }

    /// Returns why an unauthenticated connection must be closed. Never returns after a login.
    ///
    /// `call` is set on a [call-back](crate::network::call_backs). It is a permit that counts this
    /// connection among the pending call-backs to the peer, and it is released once the peer has
    /// logged in.
    pub(super) async fn until_aborted(
        &self,
        settings: &Settings,
        call: Option<OwnedSemaphorePermit>,
        evicted: &CancellationToken,
    ) -> &'static str {
        // The other end of a call-back is a node, which needs no time to type a passphrase.
        let grace = if call.is_some() { settings.dial_timeout } else { settings.login_grace };
        tokio::select! {
            _login = self.completed.wait() => drop(call),
            () = tokio::time::sleep(grace) => return TOO_SLOW,
            () = evicted.cancelled() => return "too many unauthenticated connections",
        }
        std::future::pending().await
    }

    /// Waits until this node stops trusting the authenticated client, and returns the reason.
    /// `changes` must date from before the login was verified.
    pub(super) async fn until_untrusted(&self, trust: &LiveTrust, mut changes: Changes) -> String {
        let mut logins = self.current.subscribe();
        let mut login = authenticated(&mut logins).await;
        let why = loop {
            tokio::select! {
                biased;
                _renewed = logins.changed() => {}
                why = trust.until_untrusted(changes, &login) => break why,
                () = login.until_expired() => break "its certificate has expired".to_owned(),
            }
            changes = trust.changes();
            login = authenticated(&mut logins).await;
            // The renewed certificate may have been revoked just after it was verified.
            if let Err(why) = reverify(&login, &trust.load(), SystemTime::now()) {
                break why;
            }
        };
        format!("{}: {why}", login.principal.tenant_name())
    }
}

/// Waits until the client has authenticated, and returns its current login.
async fn authenticated(logins: &mut watch::Receiver<Option<ClientLogin>>) -> ClientLogin {
    let login = logins.wait_for(Option::is_some).await.ok().and_then(|login| login.clone());
    login.expect("the caller holds the sender")
}

/// Identifies a certificate in the log.
pub(super) fn describe(certificate: &Certificate) -> String {
    format!(
        "certificate {:?} serial {} for key {} by CA {}",
        loggable(certificate.key_id()),
        certificate.serial(),
        certificate.public_key().fingerprint(HashAlg::Sha256),
        certificate.signature_key().fingerprint(HashAlg::Sha256),
    )
}

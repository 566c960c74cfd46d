//! Holds a node's current `Trust` (its trusted CAs, keys and revocations), and verifies open
//! connections again when it changes.
//!
//! A key or certificate is first verified at login. Each connection's task then waits in
//! [`LiveTrust::until_untrusted`], and closes the connection if the remote end stops being trusted.
//! [`LiveTrust::replace`] is the only way to change the `Trust`, and it always wakes these tasks.
//!
//! A connection stays open if the same login would succeed under the new `Trust`, with the same
//! principal and permissions. The certificate must be valid at one of two times:
//!
//! * The time of the login. A link between nodes therefore survives the expiry of its certificate.
//! * The current time. This matters for a member that logged in with its plain key because its
//!   certificate had expired. Such a login is checked against this node's copy of the member's
//!   certificate. After a renewal, that copy is valid now, but was not yet valid at the time of the
//!   login.
//!
//! A user's connection is also closed when its certificate expires, unless the client has presented
//! a renewed certificate on that connection.
//!
//! Each connection keeps a copy of its key or certificate for these checks. The checks cost little,
//! because the `Trust` rarely changes.

use super::bundle::CaRole;
use super::identity::{Principal, Refusal, Trust};
use super::logins::is_company_user;
use arc_swap::ArcSwap;
use russh::keys::{Certificate, PublicKey};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

/// A node's current `Trust`, which can be replaced at run time.
pub struct LiveTrust {
    current: ArcSwap<Trust>,
    changes: watch::Sender<()>,
}

impl fmt::Debug for LiveTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveTrust").field("epoch", &self.load().epoch()).finish_non_exhaustive()
    }
}

impl LiveTrust {
    /// Creates an instance with `trust` as its initial value.
    pub fn new(trust: Trust) -> LiveTrust {
        LiveTrust { current: ArcSwap::from_pointee(trust), changes: watch::Sender::new(()) }
    }

    /// Returns the current `Trust`.
    pub fn load(&self) -> Arc<Trust> {
        self.current.load_full()
    }

    /// Replaces the `Trust`, and causes every open connection to be verified again.
    pub fn replace(&self, trust: Trust) {
        self.current.store(Arc::new(trust));
        self.changes.send_replace(());
    }

    /// Subscribes to changes. Call this before verifying a login, so that no later change is
    /// missed.
    pub fn changes(&self) -> Changes {
        Changes(self.changes.subscribe())
    }

    /// Waits until a change to the `Trust` invalidates `login`, and returns the reason.
    pub async fn until_untrusted(&self, mut changes: Changes, login: &impl Login) -> String {
        loop {
            // This cannot fail, because `self` holds the sender.
            if changes.0.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            if let Err(why) = reverify(login, &self.load(), SystemTime::now()) {
                return why;
            }
        }
    }
}

/// Signals that the trust was replaced.
pub struct Changes(watch::Receiver<()>);

/// A remote end that was accepted earlier.
pub trait Login {
    /// Returns when the login was accepted.
    fn at(&self) -> SystemTime;

    /// Checks whether `trust` would accept the same login at `time`. The error gives the reason.
    fn verify(&self, trust: &Trust, time: SystemTime) -> Result<(), String>;
}

/// Checks that `trust` still accepts `login`. The error gives the reason.
pub fn reverify(login: &impl Login, trust: &Trust, now: SystemTime) -> Result<(), String> {
    login.verify(trust, now).or_else(|_| login.verify(trust, login.at()))
}

/// The certificate or key that a client logged in with.
#[derive(Debug, Clone)]
pub enum Credential {
    Certificate(Box<Certificate>),
    Key(PublicKey),
}

impl Credential {
    pub fn verify(
        &self,
        trust: &Trust,
        source: IpAddr,
        time: SystemTime,
    ) -> Result<Principal, Refusal> {
        match self {
            Credential::Certificate(certificate) => {
                trust.accept_certificate(certificate, source, time)
            }
            Credential::Key(key) => trust.accept_key(key, source, time),
        }
    }
}

/// A client or peer that connected and logged in.
#[derive(Debug, Clone)]
pub struct ClientLogin {
    pub(crate) credential: Credential,
    pub(crate) source: IpAddr,
    pub(crate) at: SystemTime,
    pub principal: Principal,
    /// The certificate with which the client originally logged in. It is set only after a renewal
    /// has put a newer certificate in `credential`.
    first: Option<Box<Certificate>>,
}

/// How often to check the wall clock while waiting for an expiry. A single sleep would be wrong if
/// the clock were adjusted or the machine suspended.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until the wall clock reaches `seconds` in Unix time.
pub async fn sleep_until_unix_time(seconds: u64) {
    let Some(end) = UNIX_EPOCH.checked_add(Duration::from_secs(seconds)) else {
        return std::future::pending().await;
    };
    while let Ok(left) = end.duration_since(SystemTime::now()) {
        tokio::time::sleep(left.min(CLOCK_POLL_INTERVAL)).await;
    }
}

impl ClientLogin {
    pub fn new(
        credential: Credential,
        source: IpAddr,
        at: SystemTime,
        principal: Principal,
    ) -> ClientLogin {
        ClientLogin { credential, source, at, principal, first: None }
    }

    /// Waits until a user's certificate expires. For a node or a plain key, this waits forever.
    pub async fn until_expired(&self) {
        match (&self.credential, &self.principal) {
            (Credential::Certificate(certificate), Principal::Person { .. }) => {
                sleep_until_unix_time(certificate.valid_before()).await;
            }
            _ => std::future::pending().await,
        }
    }

    /// Returns this login with `certificate` in place of the user's current certificate.
    ///
    /// The certificate must be for the key with which the client has logged in. The name and the
    /// permissions must not change, because the connection's running commands keep theirs.
    ///
    /// Unlike a new login, this does not prove that the client still has the private key. Revoking
    /// the certificate of the login therefore closes the connection even after a renewal.
    pub fn renewed(
        &self,
        certificate: Certificate,
        trust: &Trust,
        now: SystemTime,
    ) -> Result<ClientLogin, RenewalError> {
        let old = match &self.credential {
            Credential::Certificate(old) if old.public_key() == certificate.public_key() => old,
            _ => return Err(RenewalError::OtherKey),
        };
        let principal = trust.accept_certificate(&certificate, self.source, now)?;
        let mut expected = self.principal.clone();
        let Principal::Person { serial, .. } = &mut expected else {
            return Err(RenewalError::OtherAccess);
        };
        *serial = Some(certificate.serial());
        if principal != expected {
            return Err(RenewalError::OtherAccess);
        }
        let credential = Credential::Certificate(Box::new(certificate));
        let first = Some(self.first.as_ref().unwrap_or(old).clone());
        Ok(ClientLogin { credential, source: self.source, at: now, principal, first })
    }

    /// Returns whether the certificate that renewals have replaced is revoked by its serial number
    /// or key ID. Its CA is not checked, because a rotation revokes the old CA.
    fn is_first_revoked(&self, trust: &Trust) -> bool {
        let Some(first) = &self.first else { return false };
        // Skip a certificate from an external CA. Its renewal has the same key ID, so a revocation
        // of that ID also rejects the current certificate. Its serial number comes from the
        // external CA, so the serial numbers revoked for the operator CA do not apply to it.
        !is_company_user(first)
            && trust
                .bundle
                .revokes_issue(CaRole::Operator, first.serial(), first.key_id())
                .is_some()
    }
}

/// Why a certificate cannot replace the one with which a connection has logged in.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error("it cannot be parsed")]
    Malformed,
    #[error("the connection has not logged in with a certificate for the same key")]
    OtherKey,
    #[error("it is not for the same user with the same permissions")]
    OtherAccess,
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl Login for ClientLogin {
    fn at(&self) -> SystemTime {
        self.at
    }

    fn verify(&self, trust: &Trust, time: SystemTime) -> Result<(), String> {
        if self.is_first_revoked(trust) {
            return Err("the certificate with which it has logged in is revoked".to_owned());
        }
        match self.credential.verify(trust, self.source, time) {
            Ok(principal) if principal == self.principal => Ok(()),
            Ok(_) => Err("its certificate now maps to a different name or permissions".to_owned()),
            Err(refusal) => Err(refusal.to_string()),
        }
    }
}

/// The host certificate of a dialled node, with the expected principal and the time of
/// verification.
#[derive(Debug, Clone)]
pub struct DialledHost {
    pub certificate: Certificate,
    pub(crate) expected: String,
    pub(crate) at: SystemTime,
}

impl Login for DialledHost {
    fn at(&self) -> SystemTime {
        self.at
    }

    fn verify(&self, trust: &Trust, time: SystemTime) -> Result<(), String> {
        let result = trust.accept_host(&self.certificate, &self.expected, time);
        result.map_err(|refusal| refusal.to_string())
    }
}

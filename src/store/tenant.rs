//! The name under which a client shares a cluster with others.

use super::leases::scope::{LoginName, Requester};
use std::fmt;
use std::sync::Arc;

/// The user of root and of the node's own account.
pub(crate) const LOCAL: &str = "local";

/// The users of a host's accounts begin with this.
const ACCOUNT: &str = "unix:";

/// A user, or a user of a sidecar. The second is written `via:CERTIFICATE/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tenant {
    /// The user that has logged in at the node.
    pub(crate) certificate: Arc<str>,
    /// The user that it speaks for. Any certificate may claim any name here.
    pub(crate) user: Option<LoginName>,
}

impl Tenant {
    pub(crate) fn named(name: &str) -> Tenant {
        Tenant { certificate: name.into(), user: None }
    }

    /// The login name of a program on a node's host is only shown, and makes no tenant.
    pub(crate) fn of(user: &Arc<str>, login: Option<&LoginName>) -> Tenant {
        let is_on_host = **user == *LOCAL || user.starts_with(ACCOUNT);
        Tenant { certificate: Arc::clone(user), user: login.filter(|_| !is_on_host).cloned() }
    }

    /// As rows and messages hold it.
    pub(crate) fn from_names(certificate: &str, user: Option<&str>) -> Tenant {
        Tenant {
            user: user.and_then(|it| LoginName::new(it.as_bytes())),
            ..Tenant::named(certificate)
        }
    }

    pub(crate) fn names(&self) -> (String, Option<String>) {
        (self.certificate.to_string(), self.user.as_ref().map(|it| it.as_str().to_owned()))
    }

    /// Whether this is its whole name, or that of its certificate.
    pub(crate) fn is_covered_by(&self, name: &str) -> bool {
        let user =
            || name.strip_prefix("via:")?.strip_prefix(&*self.certificate)?.strip_prefix('/');
        *self.certificate == *name
            || self.user.as_ref().is_some_and(|it| user() == Some(it.as_str()))
    }

    /// The same for a filter, which may also give the bare name of a sidecar's user.
    pub(crate) fn is_found_by(&self, name: &str) -> bool {
        self.is_covered_by(name) || self.user.as_ref().is_some_and(|it| it.as_str() == name)
    }
}

impl Requester {
    pub(crate) fn tenant(&self) -> Tenant {
        Tenant::of(&self.user, self.login.as_ref())
    }
}

/// Not escaped: a name may hold any character.
impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "via:{}/{}", self.certificate, user.as_str()),
            None => f.write_str(&self.certificate),
        }
    }
}

#[cfg(test)]
impl Tenant {
    pub(crate) fn via(certificate: &str, user: &str) -> Tenant {
        Tenant::of(&certificate.into(), LoginName::new(user.as_bytes()).as_ref())
    }
}

/// How much a tenant holds of a table that all stores share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stake {
    pub(crate) own: u64,
    /// With all other users of its certificate.
    pub(crate) of_certificate: u64,
}

impl Stake {
    /// A tenant alone gets eight ninths of a table, and two get eight seventeenths each.
    pub(crate) const USUAL_TIMES: u64 = 8;

    pub(crate) fn alone(own: u64) -> Stake {
        Stake { own, of_certificate: own }
    }

    /// Whether the mean of both amounts is below so many times what is free. So those that hold
    /// most stop first, and leave room for the next user and for the next certificate.
    pub(crate) fn is_below(self, times: u64, free: u64) -> bool {
        self.own.midpoint(self.of_certificate) < free.saturating_mul(times)
    }
}

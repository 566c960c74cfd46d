//! Tenants: the identities among which a cluster's shared resources are divided.

use super::leases::scope::{LoginName, Requester};
use std::fmt;
use std::sync::Arc;

/// The user name for local connections from root or from the node's own Unix account.
pub const LOCAL: &str = "local";

/// The prefix of the user names for other Unix accounts on a node's host.
const ACCOUNT: &str = "unix:";

/// Returns the tenant name for a person who logs in over SSH. This is the person's own name, except
/// that `local` becomes `person:local` to distinguish it from `LOCAL`. The result is unique,
/// because people's names cannot contain a colon.
pub fn person_name(name: &str) -> &str {
    if name == LOCAL { "person:local" } else { name }
}

/// An authenticated user, or a user of a *sidecar*: a proxy that serves several users under one
/// certificate. A sidecar's user is displayed as `via:CERTIFICATE/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenant {
    /// The user that authenticated to the node.
    pub certificate: Arc<str>,
    /// The sidecar's user. The node does not verify this name, so any authenticated client can
    /// claim to act for any user.
    pub user: Option<LoginName>,
}

impl Tenant {
    pub fn named(name: &str) -> Tenant {
        Tenant { certificate: name.into(), user: None }
    }

    /// Returns the tenant of a client that authenticated as `user`. If the client is a sidecar,
    /// `login` names the sidecar's user. Clients of a node's local socket also send a `login`, but
    /// only for display, so it is ignored for them.
    pub fn of(user: &Arc<str>, login: Option<&LoginName>) -> Tenant {
        let is_on_host = **user == *LOCAL || user.starts_with(ACCOUNT);
        let login = if is_on_host { None } else { login.cloned() };
        Tenant { certificate: Arc::clone(user), user: login }
    }

    /// Builds a tenant from the two names stored in a row or a message.
    pub fn from_names(certificate: &str, user: Option<&str>) -> Tenant {
        Tenant {
            user: user.and_then(|it| LoginName::new(it.as_bytes())),
            ..Tenant::named(certificate)
        }
    }

    pub fn names(&self) -> (String, Option<String>) {
        (self.certificate.to_string(), self.user.as_ref().map(|it| it.as_str().to_owned()))
    }

    /// Returns whether `name` is this tenant's full name or its certificate's name.
    pub fn is_covered_by(&self, name: &str) -> bool {
        let user =
            || name.strip_prefix("via:")?.strip_prefix(&*self.certificate)?.strip_prefix('/');
        *self.certificate == *name
            || self.user.as_ref().is_some_and(|it| user() == Some(it.as_str()))
    }

    /// Like `is_covered_by`, but also matches the bare name of a sidecar's user. Used for search
    /// filters.
    pub(crate) fn matches_search(&self, name: &str) -> bool {
        self.is_covered_by(name) || self.user.as_ref().is_some_and(|it| it.as_str() == name)
    }
}

impl Requester {
    pub fn tenant(&self) -> Tenant {
        Tenant::of(&self.user, self.login.as_ref())
    }
}

/// Writes the name without escaping, although it may contain any character.
impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "via:{}/{}", self.certificate, user.as_str()),
            None => f.write_str(&self.certificate),
        }
    }
}

/// A tenant's usage of a replicated table with limited capacity, such as the session table.
#[derive(Debug, Clone, Copy)]
pub struct TableUsage {
    pub own: u64,
    /// The combined usage of all tenants with the same certificate, including this tenant.
    pub of_certificate: u64,
}

impl TableUsage {
    /// The usual value for the `times` parameter of `is_below`. A tenant's usage may then grow to
    /// eight times the table's remaining free capacity. For example, a single tenant can fill 8/9
    /// of the table, which leaves 1/9 free. Two equally busy tenants can fill 8/17 each, which
    /// leaves 1/17 free.
    pub const USUAL_FACTOR: u64 = 8;

    pub fn alone(own: u64) -> TableUsage {
        TableUsage { own, of_certificate: own }
    }

    /// Returns whether the tenant may use more of the table, whose remaining capacity is `free`.
    ///
    /// The tenant's usage must be below `times × free`. This threshold falls as the table fills, so
    /// the heaviest users reach it first and leave capacity for the others.
    ///
    /// Usage is measured as the mean of `own` and `of_certificate`, so that the limit also
    /// restrains a certificate with many users.
    pub fn is_below(self, times: u64, free: u64) -> bool {
        self.own.midpoint(self.of_certificate) < free.saturating_mul(times)
    }
}

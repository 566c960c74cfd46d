//! Parses the [tenant](crate::tenants) names in the setting `limits`. The names are the same as in
//! the output of `paxos users`:
//!
//! * `NAME` is a user who connects to a node directly.
//! * `ca:CA/KEY_ID` is a user whose SSH certificate comes from a *company CA*, which is a CA that
//!   is managed outside the cluster.
//! * `via:CERTIFICATE/NAME` is the user `NAME` of a sidecar. A sidecar is a proxy that logs in with
//!   one certificate on behalf of all its users. `CERTIFICATE` identifies that certificate, and is
//!   itself written as `NAME` or `ca:CA/KEY_ID`.
//!
//! Nodes and `paxos-ctl` share this code, so they agree on what a name means.

use paxos_ssh_interface::command::show::escape::from_visible;
use paxos_ssh_interface::wire::client_request::{LoginName, Tenant};

/// Strips `prefix` from `name`, and splits the rest at the first slash. Returns `None` if either
/// part is empty.
fn split<'a>(name: &'a str, prefix: &str) -> Option<(&'a str, &'a str)> {
    let parts = name.strip_prefix(prefix)?.split_once('/');
    parts.filter(|(first, rest)| !first.is_empty() && !rest.is_empty())
}

/// Returns the CA and the key ID in a name of the form `ca:CA/KEY_ID`.
pub fn company_user(name: &str) -> Option<(&str, &str)> {
    split(name, "ca:")
}

/// Returns whether `name` has the form of a tenant's name.
pub(super) fn is_valid(name: &str) -> bool {
    let is_plain = !name.is_empty() && !name.starts_with("via:") && !name.contains(['/', '*']);
    is_plain || company_user(name).or_else(|| split(name, "via:")).is_some()
}

/// Returns the tenants that `name` can refer to. Escape sequences are not decoded, so `name` must
/// be unescaped, like the names in JSON output.
///
/// A name can be ambiguous, because both a key ID and a sidecar user's name may contain slashes.
/// For example, `via:ca:company/a/b/c` can mean key ID `a` with user `b/c`, or key ID `a/b` with
/// user `c`. Both tenants are returned.
pub fn resolve_literal(name: &str) -> Vec<Tenant> {
    let Some(path) = name.strip_prefix("via:") else { return vec![Tenant::named(name)] };
    let tenant = |(at, _): (usize, &str)| {
        let certificate = &path[..at];
        let user = LoginName::new(&path.as_bytes()[at + 1..])?;
        // Only the name of a company CA's user can contain a slash.
        let is_certificate = !certificate.contains('/') || company_user(certificate).is_some();
        is_certificate.then(|| Tenant { user: Some(user), ..Tenant::named(certificate) })
    };
    path.match_indices('/').filter_map(tenant).collect()
}

/// Like `resolve_literal`, but for a name that was copied from a table or a log, where backslashes
/// and unprintable characters are escaped.
pub fn resolve_escaped(name: &str) -> Vec<Tenant> {
    from_visible(name).map_or_else(Vec::new, |name| resolve_literal(&name))
}

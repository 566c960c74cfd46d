//! Interprets the tenant names in the setting `limits`, which are the names that `paxos users`
//! prints. Nodes and the controller share this code, so they agree on what a name means.

use crate::wire::client_request::{LoginName, Tenant};
use crate::wire::show::escape::from_visible;

/// Splits `PREFIX FIRST/REST` at its first slash. Neither part may be empty.
fn split<'a>(name: &'a str, prefix: &str) -> Option<(&'a str, &'a str)> {
    let parts = name.strip_prefix(prefix)?.split_once('/');
    parts.filter(|(first, rest)| !first.is_empty() && !rest.is_empty())
}

/// Returns the CA and the key ID in a name of the form `ca:CA/KEY_ID`.
pub(crate) fn company_user(name: &str) -> Option<(&str, &str)> {
    split(name, "ca:")
}

/// Returns whether `name` has the form of a tenant's name.
pub(super) fn is_valid(name: &str) -> bool {
    let is_plain = !name.is_empty() && !name.starts_with("via:") && !name.contains(['/', '*']);
    is_plain || company_user(name).or_else(|| split(name, "via:")).is_some()
}

/// Returns whether a binary needs the capability `tenant-names` to understand `name`.
pub(crate) fn needs_capability(name: &str) -> bool {
    company_user(name.strip_prefix("via:").unwrap_or(name)).is_some()
}

/// Returns the tenants whose unescaped name, as in JSON output, is `name`.
///
/// There can be several, because both a key ID and a sidecar user's name may contain slashes:
/// `via:ca:company/a/b/c` is the user `b/c` of the key ID `a`, and the user `c` of `a/b`.
pub(crate) fn exactly(name: &str) -> Vec<Tenant> {
    let Some(path) = name.strip_prefix("via:") else { return vec![Tenant::named(name)] };
    let tenant = |(at, _): (usize, &str)| {
        let (certificate, user) = (&path[..at], LoginName::new(&path.as_bytes()[at + 1..])?);
        let is_certificate = !certificate.contains('/') || company_user(certificate).is_some();
        is_certificate.then(|| Tenant { user: Some(user), ..Tenant::named(certificate) })
    };
    path.match_indices('/').filter_map(tenant).collect()
}

/// Returns the tenants that tables and logs show as `name`. They escape backslashes and
/// unprintable characters.
pub(crate) fn shown_as(name: &str) -> Vec<Tenant> {
    from_visible(name).map_or_else(Vec::new, |name| exactly(&name))
}

//! Limits and URL parsing for sidecars, the proxies that serve etcd's API and present themselves as
//! members of an etcd cluster. The sidecar enforces these rules at run time, and `paxos-ctl` checks
//! them before a deployment.

/// The maximum number of users per sidecar. It is limited because the sidecar keeps a separate
/// connection to a node for each user who has made a request.
pub const USERS_MAX: usize = 64;

/// The maximum sizes in bytes of a user's name (first element) and of the user's list of
/// permissions (second element). The list is limited because the whole list is searched for every
/// request.
pub const USER_BYTES_MAX: [usize; 2] = [64, 4096];

/// The maximum length of the member list, which is more than any real etcd cluster needs.
pub const MEMBERS_MAX: usize = 64;

/// Normalizes a member URL to `https://HOST:PORT` or `http://HOST:PORT`. Returns `None` if `text`
/// has any other form.
pub fn member_url(text: &str) -> Option<String> {
    let uri: hyper::Uri = text.trim().parse().ok()?;
    let host = uri.authority().filter(|it| !it.as_str().contains(['@', ',']))?;
    let is_plain = uri.path() == "/" && uri.query().is_none() && host.port_u16().is_some();
    let scheme = uri.scheme_str().filter(|it| ["http", "https"].contains(it))?;
    is_plain.then(|| format!("{scheme}://{}", host.as_str().to_ascii_lowercase()))
}

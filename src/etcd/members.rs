//! What sidecars that form a list of members, and the inventory that describes them, agree on.

/// The users of one sidecar. Each that has made a request keeps a connection to a node.
pub(crate) const USERS_MAX: usize = 64;

/// The longest name of a user, and the text of its rights: each request is judged against all.
pub(crate) const USER_BYTES_MAX: [usize; 2] = [64, 4096];

/// Members in the list: more than any etcd has.
pub(crate) const MEMBERS_MAX: usize = 64;

/// The URL of a member as etcd lists it: `https://HOST:PORT`, or with `http`. None for any other
/// text.
pub(crate) fn member_url(text: &str) -> Option<String> {
    let uri: hyper::Uri = text.trim().parse().ok()?;
    let host = uri.authority().filter(|it| !it.as_str().contains(['@', ',']))?;
    let is_plain = uri.path() == "/" && uri.query().is_none() && host.port_u16().is_some();
    let scheme = uri.scheme_str().filter(|it| ["http", "https"].contains(it))?;
    is_plain.then(|| format!("{scheme}://{}", host.as_str().to_ascii_lowercase()))
}

//! Lets a client, such as a sidecar, act on behalf of one of its own users.
//!
//! The client opens an SSH subsystem for RPCs, and encodes the user's permissions and name in the
//! subsystem name. For example, `paxos-rpc-2-for read alice` requests read access for the user
//! `alice`. The node grants the requested permissions only as far as the client's own certificate
//! has them.

use super::rights::Rights;
use crate::wire::client_request::LoginName;

const SUBSYSTEM: &str = "paxos-rpc-2-for ";

/// The size limit of a user's permissions in text form. It bounds the cost of authorization,
/// because every request is checked against the whole list.
const PERMISSIONS_BYTES_MAX: usize = 4096;

/// The user on whose behalf a client acts, and the upper bound on that user's permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegation {
    pub user: LoginName,
    pub rights: Rights,
}

impl Delegation {
    pub fn new(user: &str, rights: Rights) -> Result<Delegation, String> {
        let user =
            if user.contains(char::is_control) { None } else { LoginName::new(user.as_bytes()) };
        let user = user.ok_or("a name must be 1 to 64 bytes long, without control characters")?;
        if rights.to_string().len() > PERMISSIONS_BYTES_MAX {
            return Err(format!("a user's permissions must fit in {PERMISSIONS_BYTES_MAX} bytes"));
        }
        Ok(Delegation { user, rights })
    }

    /// Returns the subsystem name for this delegation. The user name comes last because it may
    /// contain spaces.
    pub fn subsystem(&self) -> String {
        format!("{SUBSYSTEM}{} {}", self.rights, self.user.as_str())
    }

    /// Parses a subsystem name. Returns `None` unless it is a valid delegation.
    pub fn of_subsystem(name: &str) -> Option<Delegation> {
        let (rights, user) = name.strip_prefix(SUBSYSTEM)?.split_once(' ')?;
        let rights = Some(rights).filter(|text| text.len() <= PERMISSIONS_BYTES_MAX)?;
        Delegation::new(user, rights.parse().ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::client_request::KeyRange;

    #[test]
    fn a_name_cannot_add_rights() {
        let delegation = Delegation::new("admin x,write", "read:/a,compact".parse().unwrap());
        let delegation = delegation.unwrap();
        assert_eq!(Delegation::of_subsystem(&delegation.subsystem()), Some(delegation));
        assert!(Delegation::new("a\nb", Rights::all()).is_err());
    }

    #[test]
    fn common_rights_allow_exactly_what_both_allow() {
        let prefixes = ["a", "a/", "ab", "a/b", "a/b/", "b"];
        let kinds = ["read", "write", "read-prefix", "write-prefix"];
        let words = kinds.iter().flat_map(|kind| prefixes.map(|it| format!("{kind}:{it}")));
        let others = ["admin", "read", "write,compact", "backup", "read,write:a"].map(String::from);
        let all: Vec<Rights> = words.chain(others).map(|it| it.parse().unwrap()).collect();
        let allowed = |rights: &Rights| {
            let keys =
                ["", "a", "a/", "ab", "ab/c", "a/b", "a/bc", "a/b/c", "b"].map(str::as_bytes);
            let ranges = keys.into_iter().flat_map(|it| [KeyRange::Key(it), KeyRange::Prefix(it)]);
            let on_keys = ranges.flat_map(|it| [rights.may_read_all(it), rights.may_write_all(it)]);
            on_keys.chain([rights.admin(), rights.may_compact(), rights.may_back_up()]).collect()
        };
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            let [first, second, common]: [Vec<bool>; 3] =
                [one, other, &one.common_with(other)].map(allowed);
            let both: Vec<bool> = first.iter().zip(second).map(|(a, b)| *a && b).collect();
            assert_eq!(common, both, "{one} and {other}");
        }
    }
}

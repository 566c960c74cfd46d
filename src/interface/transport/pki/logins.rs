//! Grants permissions to identities that users already have: Unix accounts on the node's host, and
//! certificates from external CAs.
//!
//! Each kind of identity is configured in its own file in the keys directory. Older releases ignore
//! both files. Permissions must come only from these files, and never from claims in an external
//! certificate. Nor may such a certificate ever identify a cluster member.

use super::key_types::check_person_key;
use super::rights::Rights;
use crate::wire::client_request::PRINCIPAL_BYTES_MAX;
use russh::keys::{Certificate, PublicKey};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The optional file for Unix accounts. Each line is `user UID RIGHTS`, `group GID RIGHTS`,
/// `all RIGHTS` or `all none`.
pub const ACCOUNTS: &str = "accounts";

/// The optional file for external CAs. Each line is `NAME PRINCIPAL RIGHTS KEY`.
pub const USER_CAS: &str = "user_cas";

/// The keyword `none` in the accounts file. By default, an account without any permissions may
/// still query the cluster's status. The line `all none` denies even that.
pub const NONE: &str = "none";

/// The prefixes of the principals in certificates that the cluster issues.
const OWN_PRINCIPALS: [&str; 3] = ["node:", "person:", "right:"];

/// The length of the hash that is appended to a truncated name.
const HASH_BYTES: usize = 16;

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn parse_permissions(words: &str) -> Result<Rights, String> {
    words.parse().map_err(|error: super::rights::RightsError| error.to_string())
}

/// The access level of a Unix account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccountAccess {
    Nothing,
    /// The account may only query the cluster's status.
    Status,
    Rights(Rights),
}

impl AccountAccess {
    /// Returns whether `self` allows everything that `other` allows.
    pub fn covers(&self, other: &AccountAccess) -> bool {
        match (self, other) {
            (AccountAccess::Rights(own), AccountAccess::Rights(other)) => own.covers(other),
            (_, AccountAccess::Rights(_)) | (AccountAccess::Nothing, AccountAccess::Status) => {
                false
            }
            _ => true,
        }
    }
}

/// The permissions of Unix accounts, keyed by UID and GID because a node does not resolve account
/// names.
#[derive(Debug, Clone, Default)]
pub struct Accounts {
    users: BTreeMap<u32, Rights>,
    groups: BTreeMap<u32, Rights>,
    /// The permissions that every account has.
    all: Option<Rights>,
    /// Whether the file has the line `all none`.
    hides_status: bool,
}

impl Accounts {
    pub(crate) fn parse(text: &str) -> Result<Accounts, String> {
        let mut accounts = Accounts::default();
        for line in lines(text) {
            let wrong = || format!("invalid line {line:?}");
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["all", NONE] => accounts.hides_status = true,
                ["all", words] => {
                    accounts.all.get_or_insert_default().extend(&parse_permissions(words)?)
                }
                [kind @ ("user" | "group"), number, words] => {
                    let of =
                        if kind == "user" { &mut accounts.users } else { &mut accounts.groups };
                    let number = number.parse().map_err(|_| wrong())?;
                    of.entry(number).or_default().extend(&parse_permissions(words)?);
                }
                _ => return Err(wrong()),
            }
        }
        Ok(accounts)
    }

    /// Returns the union of the permissions granted to `user`, to its `groups` and to all accounts.
    pub fn access(&self, user: u32, groups: &[u32]) -> AccountAccess {
        let of_groups = groups.iter().filter_map(|group| self.groups.get(group));
        match Rights::sum(self.users.get(&user).into_iter().chain(of_groups).chain(&self.all)) {
            Some(rights) => AccountAccess::Rights(rights),
            None if self.hides_status => AccountAccess::Nothing,
            None => AccountAccess::Status,
        }
    }
}

/// Grants permissions to the certificates from one external CA that list a given principal.
#[derive(Debug, Clone)]
pub struct CaPrincipal {
    pub ca: String,
    pub principal: String,
    pub rights: Rights,
    pub key: PublicKey,
}

impl CaPrincipal {
    pub fn parse_all(text: &str) -> Result<Vec<CaPrincipal>, String> {
        let parse = |line: &str| {
            let [ca, principal, rights, key] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
                return Err(format!("invalid line {line:?}"));
            };
            let key = PublicKey::from_openssh(key).map_err(|error| format!("{ca}: {error}"))?;
            let ca = ca.to_owned();
            let principal = principal.to_owned();
            Ok(CaPrincipal { ca, principal, rights: parse_permissions(rights)?, key })
        };
        lines(text).map(parse).collect()
    }
}

/// Returns whether a principal is reserved for certificates that the cluster issues. Such
/// principals are ignored in external certificates.
pub fn is_own_principal(principal: &str) -> bool {
    OWN_PRINCIPALS.iter().any(|start| principal.starts_with(start))
}

/// Returns whether this appears to be a user certificate from an external CA. That is the case if
/// at least one of its principals has none of the prefixes in `OWN_PRINCIPALS`.
pub fn is_company_user(certificate: &Certificate) -> bool {
    let mut principals = certificate.valid_principals().iter();
    certificate.cert_type().is_user() && principals.any(|it| !is_own_principal(it))
}

/// Returns whether nodes accept a CA with a key of this type and size.
pub fn is_verifiable(ca: &PublicKey) -> bool {
    check_person_key("the CA", ca.key_data()).is_ok()
}

/// Returns the user name for the Unix account with UID `user` on `node`.
pub fn account_user(user: u32, node: &str) -> String {
    within_limit(format!("unix:{user}@{node}"))
}

/// Returns the user name for a certificate from an external CA, in the form `ca:CA/KEY_ID`. The key
/// ID can be any text, so it is percent-encoded. Letters, digits and visible ASCII characters are
/// kept, except for `%`. Different key IDs always yield different names.
pub(crate) fn certificate_user(ca: &str, key_id: &str) -> String {
    let mut name = format!("ca:{ca}/");
    for character in key_id.chars() {
        if character.is_alphanumeric() || (character.is_ascii_graphic() && character != '%') {
            name.push(character);
        } else {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                write!(name, "%{byte:02X}").expect("writing to a string cannot fail");
            }
        }
    }
    within_limit(name)
}

/// Truncates a name that is too long, and appends `%%` and a hash of the full name. The hash keeps
/// truncated names distinct from each other. They cannot collide with other names either, because
/// percent-encoding never produces `%%`.
fn within_limit(name: String) -> String {
    if name.len() <= PRINCIPAL_BYTES_MAX {
        return name;
    }
    // Leave space for `%%` and for the hash in hexadecimal.
    let kept = &name[..name.floor_char_boundary(PRINCIPAL_BYTES_MAX - 2 - 2 * HASH_BYTES)];
    let hash = Sha256::digest(&name);
    format!("{kept}%%{}", hex::encode(&hash[..HASH_BYTES]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(words: &str) -> AccountAccess {
        AccountAccess::Rights(words.parse().unwrap())
    }

    #[test]
    fn entries_for_an_account_and_its_groups_add_up() {
        let text = "user 7 write:a/\ngroup 7 read:b/\ngroup 8 compact\n";
        let accounts = Accounts::parse(text).unwrap();
        assert_eq!(accounts.access(7, &[8, 9]), rights("write:a/,compact"));
        assert_eq!(accounts.access(8, &[7]), rights("read:b/"));
        assert_eq!(accounts.access(8, &[9]), AccountAccess::Status);
        let closed = Accounts::parse(&format!("{text}all none")).unwrap();
        assert_eq!(closed.access(8, &[9]), AccountAccess::Nothing);
        assert_eq!(closed.access(7, &[]), rights("write:a/"));
        for wrong in ["user alice read", "user 7", "user 7 none", "all", "host 7 read"] {
            assert!(Accounts::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_a_smaller_allowance_takes_something_away() {
        let rising = ["read:a/b/", "read:a/", "write:a/", "write", "write,backup", "admin"];
        let all =
            [&[AccountAccess::Nothing, AccountAccess::Status][..], &rising.map(rights)].concat();
        for (high, larger) in all.iter().enumerate() {
            for (low, smaller) in all.iter().enumerate() {
                assert_eq!(larger.covers(smaller), high >= low, "{larger:?} {smaller:?}");
            }
        }
    }

    #[test]
    fn key_ids_give_plain_and_distinct_names() {
        assert_eq!(certificate_user("co", "joão@example.com"), "ca:co/joão@example.com");
        assert_eq!(certificate_user("co", "a\n\x1b[2J b%"), "ca:co/a%0A%1B[2J%20b%25");
        let [one, other] = ["1", "2"].map(|end| certificate_user("co", &("é".repeat(200) + end)));
        assert!(one != other && one.len() <= PRINCIPAL_BYTES_MAX, "{one}");
    }
}

//! The permissions (*rights*) that a certificate or the inventory grants to a person or an
//! application.
//!
//! * `admin` allows everything.
//! * `read` and `write` apply to all keys. Write access includes read access.
//! * `read:PREFIX` and `write:PREFIX` apply to the keys under a path. For example, `write:/app1/`
//!   and `write:/app1` both cover `/app1/x`, but not `/app10`.
//! * `read-prefix:PREFIX` and `write-prefix:PREFIX` apply to all keys that start with the prefix,
//!   regardless of path boundaries.
//! * `compact` allows discarding history.
//! * `backup` allows copying all data.
//!
//! Nodes have none of these permissions. They only take part in the replication protocol.

use crate::wire::client_request::{KeyRange, Scope};
use std::fmt;
use std::str::FromStr;

/// The level of access to keys, ordered from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Read,
    Write,
}

/// A parsed read or write permission.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    access: Access,
    /// The key prefix. `None` covers every key.
    prefix: Option<String>,
    /// Whether the prefix only matches at a path boundary.
    is_path: bool,
}

impl Grant {
    /// Returns the intersection of two grants, or `None` if they have no keys in common. If two
    /// prefixes overlap at all, one contains the other. The intersection therefore has the narrower
    /// prefix, and the weaker of the two access levels.
    fn common_with(&self, other: &Grant) -> Option<Grant> {
        let is_within = |inner: &Grant, outer: &Grant| match inner.prefix.as_deref() {
            None => outer.prefix.is_none(),
            // A path such as `/app1` stands for that key, and for the keys under `/app1/`.
            Some(path) if inner.is_path && !path.ends_with('/') => {
                outer.covers(KeyRange::Key(path.as_bytes()))
                    && outer.covers(KeyRange::Prefix(format!("{path}/").as_bytes()))
            }
            Some(prefix) => outer.covers(KeyRange::Prefix(prefix.as_bytes())),
        };
        let (inner, _) =
            [(self, other), (other, self)].into_iter().find(|(a, b)| is_within(a, b))?;
        Some(Grant { access: self.access.min(other.access), ..inner.clone() })
    }

    fn covers(&self, keys: KeyRange<&[u8]>) -> bool {
        let Some(prefix) = self.prefix.as_ref().map(String::as_bytes) else { return true };
        let Some(rest) = keys.common_prefix().strip_prefix(prefix) else { return false };
        !self.is_path
            || prefix.ends_with(b"/")
            || rest.starts_with(b"/")
            || keys == KeyRange::Key(prefix)
    }
}

/// The permissions of one client. The default value allows nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rights {
    admin: bool,
    compacts: bool,
    backs_up: bool,
    grants: Vec<Grant>,
}

/// Why a list of permissions is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RightsError {
    /// The permission is not recognized.
    #[error(
        "unknown permission {0:?}; use admin, write, read, write:PREFIX, read:PREFIX, compact or \
         backup"
    )]
    Unknown(String),
    /// The prefix is empty, as in `write:`. This is rejected because it could mean no keys or all
    /// keys.
    #[error("{0:?} has an empty prefix; use plain read or write to cover every key")]
    EmptyPrefix(String),
    /// The permission contains a comma, whitespace or a control character, which would make a
    /// one-line list ambiguous.
    #[error("{0:?} contains a comma, whitespace or a control character; choose another prefix")]
    Unprintable(String),
    /// The list is empty.
    #[error("no permission given; use admin, write, read, write:PREFIX or read:PREFIX")]
    Nothing,
}

impl Rights {
    /// Returns the `admin` permission, which allows everything.
    pub fn all() -> Rights {
        Rights { admin: true, ..Rights::default() }
    }

    /// Parses a list of permissions.
    ///
    /// # Errors
    /// Fails if the list is empty or an item is invalid.
    pub fn from_words<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Rights, RightsError> {
        let mut rights = Rights::default();
        let mut any = false;
        for word in words {
            rights.add(word)?;
            any = true;
        }
        if any { Ok(rights) } else { Err(RightsError::Nothing) }
    }

    fn add(&mut self, word: &str) -> Result<(), RightsError> {
        if word.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control()) {
            return Err(RightsError::Unprintable(word.to_owned()));
        }
        let (verb, prefix) = match word.split_once(':') {
            Some((_, "")) => return Err(RightsError::EmptyPrefix(word.to_owned())),
            Some((verb, prefix)) => (verb, Some(prefix.to_owned())),
            None => (word, None),
        };
        let access = match (verb, &prefix) {
            ("admin", None) => {
                self.admin = true;
                return Ok(());
            }
            ("compact", None) => {
                self.compacts = true;
                return Ok(());
            }
            ("backup", None) => {
                self.backs_up = true;
                return Ok(());
            }
            ("write", _) | ("write-prefix", Some(_)) => Access::Write,
            ("read", _) | ("read-prefix", Some(_)) => Access::Read,
            _ => return Err(RightsError::Unknown(word.to_owned())),
        };
        let grant = Grant { access, prefix, is_path: !verb.ends_with("-prefix") };
        if !self.grants.contains(&grant) {
            self.grants.push(grant);
        }
        Ok(())
    }

    /// Returns a warning for each prefix that contains `*`, which is not a wildcard. Such a prefix
    /// is still valid, because keys may contain `*`.
    pub fn warnings(&self) -> Vec<String> {
        let warning = |word: &String| {
            let (verb, prefix) = word.split_once('*')?.0.split_once(':')?;
            let verb = verb.trim_end_matches("-prefix");
            let (keys, permission) = match prefix {
                "" => ("all keys".to_owned(), verb.to_owned()),
                _ => {
                    let kind = if prefix.ends_with('/') { "" } else { "-prefix" };
                    (format!("all keys that begin with {prefix}"), format!("{verb}{kind}:{prefix}"))
                }
            };
            Some(format!("the * in {word} is not a wildcard; for {keys}, use {permission}"))
        };
        self.words().iter().filter_map(warning).collect()
    }

    /// Adds the permissions of `other`.
    pub(crate) fn extend(&mut self, other: &Rights) {
        for word in other.words() {
            self.add(&word).expect("it was parsed before");
        }
    }

    /// Returns the union of the given permissions, or `None` if the iterator is empty.
    pub(crate) fn sum<'a>(all: impl IntoIterator<Item = &'a Rights>) -> Option<Rights> {
        let mut sum: Option<Rights> = None;
        all.into_iter().for_each(|rights| sum.get_or_insert_default().extend(rights));
        sum
    }

    /// Returns whether `self` allows everything that `other` allows.
    pub fn covers(&self, other: &Rights) -> bool {
        let has_all = |access| {
            // `None` means all keys, which is the empty prefix.
            let ranges = other.ranges(access).unwrap_or_else(|| vec![KeyRange::prefix("")]);
            ranges.iter().all(|keys| self.has(access, |grant| grant.covers(keys.borrowed())))
        };
        self.admin
            || (!other.admin
                && (self.compacts || !other.compacts)
                && (self.backs_up || !other.backs_up)
                && has_all(Access::Read)
                && has_all(Access::Write))
    }

    /// Returns the intersection of `self` and `other`.
    pub fn common_with(&self, other: &Rights) -> Rights {
        match (self.admin, other.admin) {
            (true, _) => return other.clone(),
            (_, true) => return self.clone(),
            _ => {}
        }
        let pairs = self.grants.iter().flat_map(|one| other.grants.iter().map(move |it| (one, it)));
        let mut grants: Vec<Grant> = pairs.filter_map(|(one, it)| one.common_with(it)).collect();
        grants.sort();
        grants.dedup();
        let compacts = self.compacts && other.compacts;
        let backs_up = self.backs_up && other.backs_up;
        Rights { admin: false, compacts, backs_up, grants }
    }

    /// Returns whether the client is an administrator, who may manage leadership, membership and
    /// credentials, and read and write every key.
    pub fn admin(&self) -> bool {
        self.admin
    }

    /// Returns whether the client may read `key`.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.may_read_all(KeyRange::Key(key))
    }

    /// Returns whether the client may write `key`.
    pub fn may_write(&self, key: &[u8]) -> bool {
        self.may_write_all(KeyRange::Key(key))
    }

    /// Returns whether the client may list `prefix`, which requires read access to every possible
    /// key under it.
    pub fn may_list(&self, prefix: &[u8]) -> bool {
        self.may_read_all(KeyRange::Prefix(prefix))
    }

    pub fn may_read_all(&self, keys: KeyRange<&[u8]>) -> bool {
        self.has_all(Access::Read, keys)
    }

    pub fn may_write_all(&self, keys: KeyRange<&[u8]>) -> bool {
        self.has_all(Access::Write, keys)
    }

    /// Returns whether `access` is granted for all of `keys`. Several grants may cover a range
    /// together. For example, grants for the prefixes `a` and `b` cover the range from `a` up to,
    /// but excluding, `c`.
    fn has_all(&self, access: Access, keys: KeyRange<&[u8]>) -> bool {
        if self.has(access, |grant| grant.covers(keys)) {
            return true;
        }
        let KeyRange::Between(start, end) = keys else { return false };
        start < end
            && self.ranges(access).is_some_and(|all| Scope::of(&all).covers(start, Some(end)))
    }

    /// Returns the writable key ranges, or `None` if every key is writable.
    pub fn writable(&self) -> Option<Vec<KeyRange>> {
        self.ranges(Access::Write)
    }

    /// Returns the readable key ranges, or `None` if every key is readable.
    pub fn readable(&self) -> Option<Vec<KeyRange>> {
        self.ranges(Access::Read)
    }

    /// Returns the key ranges for which `access` is granted, or `None` for all keys.
    fn ranges(&self, access: Access) -> Option<Vec<KeyRange>> {
        if self.admin {
            return None;
        }
        let mut ranges = Vec::new();
        for grant in self.grants.iter().filter(|grant| grant.access >= access) {
            let prefix = grant.prefix.as_ref()?;
            if grant.is_path && !prefix.ends_with('/') {
                ranges.extend([KeyRange::key(prefix), KeyRange::prefix(format!("{prefix}/"))]);
            } else {
                ranges.push(KeyRange::prefix(prefix));
            }
        }
        Some(ranges)
    }

    /// Returns the granted prefixes under which every key is readable.
    pub fn listable_prefixes(&self) -> Vec<String> {
        let prefixes = self.grants.iter().filter_map(|grant| grant.prefix.clone());
        let listable = |prefix: String| {
            [prefix.clone(), prefix + "/"].into_iter().find(|it| self.may_list(it.as_bytes()))
        };
        prefixes.filter_map(listable).collect()
    }

    pub fn may_read_any(&self) -> bool {
        self.has(Access::Read, |_| true)
    }

    pub fn may_write_any(&self) -> bool {
        self.has(Access::Write, |_| true)
    }

    pub fn may_compact(&self) -> bool {
        self.admin || self.compacts
    }

    pub fn may_back_up(&self) -> bool {
        self.admin || self.backs_up
    }

    fn has(&self, access: Access, fits: impl Fn(&Grant) -> bool) -> bool {
        self.admin || self.grants.iter().any(|grant| grant.access >= access && fits(grant))
    }

    /// Returns the permissions as text. `admin`, `compact` and `backup` come first, followed by the
    /// others in their original order.
    pub fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        if self.admin {
            words.push("admin".to_owned());
        }
        if self.compacts {
            words.push("compact".to_owned());
        }
        if self.backs_up {
            words.push("backup".to_owned());
        }
        for Grant { access, prefix, is_path } in &self.grants {
            let verb = match access {
                Access::Read => "read",
                Access::Write => "write",
            };
            words.push(match prefix {
                None => verb.to_owned(),
                Some(prefix) if *is_path => format!("{verb}:{prefix}"),
                Some(prefix) => format!("{verb}-prefix:{prefix}"),
            });
        }
        words
    }
}

impl FromStr for Rights {
    type Err = RightsError;

    /// Parses a comma-separated list of permissions. Spaces are allowed around commas and colons,
    /// but not within a prefix.
    fn from_str(text: &str) -> Result<Rights, RightsError> {
        let without_spaces = |word: &str| match word.split_once(':') {
            Some((verb, prefix)) => format!("{}:{}", verb.trim(), prefix.trim()),
            None => word.trim().to_owned(),
        };
        let words = Vec::from_iter(text.split(',').map(without_spaces));
        Rights::from_words(words.iter().map(String::as_str).filter(|word| !word.is_empty()))
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(text: &str) -> Rights {
        text.parse().unwrap()
    }

    #[test]
    fn a_prefix_ends_at_a_boundary() {
        for text in ["write:/app1/", "write:/app1"] {
            let rights = rights(text);
            assert!(rights.may_write(b"/app1/x"), "{text}");
            assert!(!rights.may_write(b"/app10"), "{text}");
            assert!(!rights.may_read(b"/app10/x"), "{text}");
            assert!(!rights.may_write(b"/ap"), "{text}");
            assert!(!rights.admin());
        }
    }

    #[test]
    fn writing_includes_reading_and_not_the_other_way_round() {
        assert!(rights("write:/a/").may_read(b"/a/x"));
        assert!(!rights("read:/a/").may_write(b"/a/x"));
        assert!(rights("read").may_read(b"anything") && !rights("read").may_write(b"anything"));
        assert!(rights("admin").may_write(b"anything"));
        assert!(!Rights::default().may_read(b"anything"));
    }

    #[test]
    fn listing_needs_every_key_below() {
        let rights = rights("read:/app1");
        assert!(rights.may_list(b"/app1/"));
        assert!(rights.may_list(b"/app1/x"));
        assert!(!rights.may_list(b"/app1"), "it would show /app10");
        assert!(!rights.may_list(b"/"));
        assert!(!rights.may_list(b""));
        assert!("read".parse::<Rights>().unwrap().may_list(b""));
    }

    #[test]
    fn a_range_needs_the_right_to_all_of_it() {
        let between = |start: &'static [u8], end: &'static [u8]| KeyRange::Between(start, end);
        assert!(rights("write:/a").may_write_all(between(b"/a/", b"/a0")));
        assert!(!rights("write:/a").may_write_all(between(b"/a/", b"/a1")));
        assert!(!rights("write:/a").may_read_all(KeyRange::From(b"/a/")));
        assert!(!rights("read:traefik").may_read_all(between(b"traefik", b"traefil")));
        assert!(rights("read-prefix:traefik").may_read_all(between(b"traefik", b"traefil")));
        assert!(!rights("write").may_compact() && rights("compact").may_compact());
    }

    #[test]
    fn the_writable_ranges_have_the_keys_that_may_be_written() {
        let rights = rights("write:/a,write:/b/,write-prefix:/c,read:/d/");
        let ranges = rights.writable().unwrap();
        for key in ["/a", "/a/x", "/a0", "/ab", "/b", "/b/", "/b/x", "/c", "/cx", "/d/x", "/"] {
            let is_within = ranges.iter().any(|range| range.contains(key.as_bytes()));
            assert_eq!(is_within, rights.may_write(key.as_bytes()), "{key}");
        }
        assert_eq!(
            ["admin", "write:/a,write"].map(|text| self::rights(text).writable()),
            [None, None]
        );
    }

    #[test]
    fn invalid_rights_are_refused() {
        assert!(matches!("root".parse::<Rights>(), Err(RightsError::Unknown(_))));
        assert!(matches!("admin:/x/".parse::<Rights>(), Err(RightsError::Unknown(_))));
        assert!(matches!("write:".parse::<Rights>(), Err(RightsError::EmptyPrefix(_))));
        assert!(matches!("".parse::<Rights>(), Err(RightsError::Nothing)));
        let spaced = Rights::from_words(["read:/a b"]);
        assert!(matches!(spaced, Err(RightsError::Unprintable(_))));
    }

    #[test]
    fn rights_round_trip_through_their_words() {
        let text = "admin,compact,backup,write:/app1/,read,read-prefix:traefik";
        assert_eq!(rights(text).to_string(), text);
    }
}

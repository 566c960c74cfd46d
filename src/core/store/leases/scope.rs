//! Sets of key ranges, such as the keys that a client may write, and the identity of a client.

use crate::store::range::{KeyRange, is_before};
use bytes::Bytes;
use std::sync::Arc;

/// A key range with an inclusive start and an exclusive end. An end of `None` is unbounded.
pub type Span = (Bytes, Option<Bytes>);

/// A set of keys, stored as sorted, non-empty ranges that neither overlap nor touch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope(Arc<[Span]>);

impl Scope {
    pub fn new(mut spans: Vec<Span>) -> Scope {
        spans.retain(|(start, end)| is_before(start, end.as_deref()));
        spans.sort();
        spans.dedup_by(|(start, end), (_, earlier_end)| {
            let touches = earlier_end.as_ref().is_none_or(|earlier_end| *start <= *earlier_end);
            if touches {
                *earlier_end =
                    earlier_end.take().zip(end.take()).map(|(one, other)| one.max(other));
            }
            touches
        });
        Scope(spans.into())
    }

    pub fn of<'a>(ranges: impl IntoIterator<Item = &'a KeyRange>) -> Scope {
        let span = |keys: &KeyRange| (keys.start().clone(), keys.end().map(Bytes::from));
        Scope::new(ranges.into_iter().map(span).collect())
    }

    pub fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Returns the last span that starts at or before `key`.
    fn span_at(&self, key: &[u8]) -> Option<&Span> {
        self.0[..self.0.partition_point(|(start, _)| **start <= *key)].last()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.span_at(key).is_some_and(|(_, end)| is_before(key, end.as_deref()))
    }

    /// Returns whether the set contains every key in `start..end`.
    pub fn covers(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.span_at(start).is_some_and(|(_, own_end)| match own_end {
            Some(own_end) => end.is_some_and(|end| *end <= **own_end),
            None => true,
        })
    }
}

/// The identity and write permissions of the client that sent a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Requester {
    pub user: Arc<str>,
    /// The keys that the client may write, or `None` if it may write all keys.
    pub scope: Option<Scope>,
    pub login: Option<LoginName>,
}

/// The maximum length of a login name. It is twice what `useradd` allows, because names from a
/// directory service can include a domain, as in `alice@example.com`.
pub(crate) const LOGIN_BYTES_MAX: usize = 64;

/// The Unix login name that a client reports for its user. It is displayed, but never trusted.
///
/// Every change in the history has a field of this type, so its size matters. `Arc<Box<str>>` is
/// the size of one pointer, whereas `Arc<str>` would be twice that.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoginName(Arc<Box<str>>);

impl LoginName {
    /// Returns `None` if `bytes` is empty, too long, or not UTF-8.
    pub fn new(bytes: &[u8]) -> Option<LoginName> {
        let text = str::from_utf8(bytes).ok()?;
        (1..=LOGIN_BYTES_MAX).contains(&text.len()).then(|| LoginName(Arc::new(text.into())))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_overlap_or_touch_are_merged() {
        let between =
            |start: &'static str, end: &'static str| KeyRange::Between(start.into(), end.into());
        let ranges = [
            KeyRange::prefix("a/x"),
            between("z", "y"),
            KeyRange::prefix("a/"),
            between("a0", "b"),
            KeyRange::key("c"),
        ];
        let scope = Scope::of(&ranges);
        let spans = [("a/".into(), Some("b".into())), ("c".into(), Some("c\0".into()))];
        assert_eq!(scope.spans(), spans);
        assert!(scope.contains(b"a1") && scope.contains(b"c") && !scope.contains(b"b"));
        assert!(scope.covers(b"a/", Some(b"b")) && !scope.covers(b"a/", Some(b"c")));
        assert!(
            !scope.covers(b"a/", None) && Scope::of(&[KeyRange::prefix("")]).covers(b"a", None)
        );
    }
}

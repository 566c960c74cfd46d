//! Stores the keys of one [tree](super::tree) node in a single allocation. The allocation is shared
//! between copies of the node.
//!
//! ```text
//! keys    count u8 | mark of the prefix | mark of each suffix | prefix | suffix | suffix | …
//! mark    end offset u32, from the start of the prefix | first four bytes as a u32
//! ```
//!
//! Adjacent keys usually have a common prefix, which is stored only once to save memory and cache
//! misses. Each key's suffix has a fixed-size index entry, called a *mark*. A search compares the
//! prefix first, and then the four bytes cached in each mark. It reads a full suffix only if those
//! four bytes match the search key.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

/// The end offset of a suffix, and its first four bytes. The mark of the prefix holds only an end
/// offset, and zero in place of the four bytes.
type Mark = [u8; 8];

/// The keys of one tree node.
#[derive(Debug, Clone, Default)]
pub(crate) struct TreeKeys(Arc<[u8]>);

/// A key, split into the node's common prefix and the key's own suffix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TreeKey<'a>(pub &'a [u8], pub &'a [u8]);

impl<'a> TreeKey<'a> {
    /// Returns the key as one contiguous slice.
    #[inline]
    pub(crate) fn whole(self) -> Cow<'a, [u8]> {
        match self {
            TreeKey(key, []) | TreeKey([], key) => Cow::Borrowed(key),
            TreeKey(prefix, suffix) => Cow::Owned([prefix, suffix].concat()),
        }
    }

    /// Calls `inspect` with the contiguous key. This does not allocate for short keys.
    pub(super) fn with_whole<T>(self, inspect: impl FnOnce(&[u8]) -> T) -> T {
        let TreeKey(prefix, suffix) = self;
        let mut buffer = [0; 32];
        let Some(key) = buffer.get_mut(..prefix.len() + suffix.len()) else {
            return inspect(&self.whole());
        };
        key[..prefix.len()].copy_from_slice(prefix);
        key[prefix.len()..].copy_from_slice(suffix);
        inspect(key)
    }
}

/// A borrowed view of [`TreeKeys`], split into the marks and the key bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeysView<'a> {
    /// Mark 0 belongs to the prefix, and mark `i + 1` to the suffix of key `i`.
    marks: &'a [Mark],
    text: &'a [u8],
}

/// Returns the first four bytes of `suffix`, zero-padded, as a big-endian number. A suffix with a
/// smaller number sorts before a suffix with a larger number.
fn head(suffix: &[u8]) -> u32 {
    let filled = || std::array::from_fn(|at| suffix.get(at).copied().unwrap_or(0));
    u32::from_be_bytes(suffix.first_chunk().copied().unwrap_or_else(filled))
}

fn mark(head: u32, end: usize) -> Mark {
    let end = u32::try_from(end).expect("keys are far shorter than 4 GiB");
    (u64::from(head) << 32 | u64::from(end)).to_le_bytes()
}

fn head_of(mark: &Mark) -> u32 {
    (u64::from_le_bytes(*mark) >> 32) as u32
}

fn end_of(mark: &Mark) -> usize {
    u64::from_le_bytes(*mark) as u32 as usize
}

impl<'a> KeysView<'a> {
    pub(crate) fn len(self) -> usize {
        self.marks.len().saturating_sub(1)
    }

    fn prefix(self) -> &'a [u8] {
        &self.text[..self.marks.first().map_or(0, end_of)]
    }

    fn suffix(self, at: usize) -> &'a [u8] {
        &self.text[end_of(&self.marks[at])..end_of(&self.marks[at + 1])]
    }

    #[inline]
    pub(crate) fn key(self, at: usize) -> TreeKey<'a> {
        TreeKey(self.prefix(), self.suffix(at))
    }

    /// Searches the keys from index `first` onwards, which must be sorted. Returns `Ok` with the
    /// index of `key`, or `Err` with the index at which to insert it.
    pub(super) fn search(self, first: usize, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        let Some((_, rest)) = key.split_at_checked(prefix.len()).filter(|it| it.0 == prefix) else {
            return Err(if key < prefix { first } else { self.len() });
        };
        let wanted = head(rest);
        let marks = self.marks.get(first + 1..).unwrap_or_default();
        let mut at = first + marks.partition_point(|mark| head_of(mark) < wanted);
        while self.marks.get(at + 1).is_some_and(|mark| head_of(mark) == wanted) {
            let suffix = self.suffix(at);
            // The first four bytes match. If either suffix is at most four bytes long, the longer
            // suffix starts with the shorter one, so comparing the lengths is enough.
            let is_short = suffix.len().min(rest.len()) <= size_of_val(&wanted);
            match if is_short { suffix.len().cmp(&rest.len()) } else { suffix.cmp(rest) } {
                Ordering::Less => at += 1,
                Ordering::Equal => return Ok(at),
                Ordering::Greater => break,
            }
        }
        Err(at)
    }
}

impl TreeKeys {
    /// Allocates space for `count` keys with `bytes` bytes of key data, and calls `fill` to write
    /// the marks and the data.
    fn filled(count: usize, bytes: usize, fill: impl FnOnce(&mut [Mark], &mut [u8])) -> TreeKeys {
        let text_at = 1 + (count + 1) * size_of::<Mark>();
        let mut keys: Arc<[u8]> = std::iter::repeat_n(0, text_at + bytes).collect();
        let (start, text) = Arc::get_mut(&mut keys).expect("not shared yet").split_at_mut(text_at);
        start[0] = u8::try_from(count).expect("a tree node has fewer than 256 keys");
        fill(start[1..].as_chunks_mut().0, text);
        TreeKeys(keys)
    }

    /// Builds one key for each item of `rests`, by appending the item to `prefix`.
    pub(crate) fn new<'a>(prefix: &[u8], rests: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        // `shared` shrinks to the bytes with which all items start. They become part of the stored
        // prefix.
        let Some(mut shared) = rests.clone().next() else { return TreeKeys::default() };
        let mut count = 0;
        let mut bytes = 0;
        for rest in rests.clone() {
            if !rest.starts_with(shared) {
                shared = &shared[..shared.iter().zip(rest).take_while(|(a, b)| a == b).count()];
            }
            (count, bytes) = (count + 1, bytes + rest.len());
        }
        TreeKeys::filled(count, prefix.len() + bytes - (count - 1) * shared.len(), |marks, text| {
            let mut end = prefix.len() + shared.len();
            text[..prefix.len()].copy_from_slice(prefix);
            text[prefix.len()..end].copy_from_slice(shared);
            marks[0] = mark(0, end);
            for (rest, its_mark) in rests.zip(&mut marks[1..]) {
                let suffix = &rest[shared.len()..];
                text[end..][..suffix.len()].copy_from_slice(suffix);
                end += suffix.len();
                *its_mark = mark(head(suffix), end);
            }
        })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub(crate) fn view(&self) -> KeysView<'_> {
        let Some((count, rest)) = self.0.split_first() else { return KeysView::default() };
        let (marks, text) = rest.split_at((usize::from(*count) + 1) * size_of::<Mark>());
        KeysView { marks: marks.as_chunks().0, text }
    }

    /// Returns a copy of the keys in the index range `range`.
    pub(crate) fn part(&self, range: Range<usize>) -> TreeKeys {
        let view = self.view();
        TreeKeys::new(view.prefix(), range.map(|at| view.suffix(at)))
    }

    /// Returns a copy in which the keys in the index range `range` are replaced with `key`, or are
    /// removed if `key` is `None`. The stored prefix is not extended, even if the remaining keys
    /// now have more bytes in common.
    pub(super) fn spliced(&self, range: Range<usize>, key: Option<&[u8]>) -> TreeKeys {
        let old = self.view();
        if old.len() == range.len() {
            return TreeKeys::new(&[], key.into_iter());
        }
        // If the new key lacks the common prefix, all keys must be encoded again.
        if key.is_some_and(|key| !key.starts_with(old.prefix())) {
            let mut keys: Vec<_> = self.whole().collect();
            keys.splice(range, key.map(Cow::Borrowed));
            return TreeKeys::new(&[], keys.iter().map(|key| &**key));
        }
        let suffix = key.map_or(&[][..], |key| &key[old.prefix().len()..]);
        let before = &old.marks[..=range.start];
        let after = &old.marks[range.end + 1..];
        // The bytes `from..to` of the old text are replaced with `suffix`, which ends at `end`.
        let from = end_of(&old.marks[range.start]);
        let to = end_of(&old.marks[range.end]);
        let end = from + suffix.len();
        let added = usize::from(key.is_some());
        let count = old.len() - range.len() + added;
        TreeKeys::filled(count, end + old.text.len() - to, |marks, text| {
            text[..from].copy_from_slice(&old.text[..from]);
            text[from..end].copy_from_slice(suffix);
            text[end..].copy_from_slice(&old.text[to..]);
            marks[..before.len()].copy_from_slice(before);
            marks[before.len()..][..added].fill(mark(head(suffix), end));
            for (new, old) in marks[before.len() + added..].iter_mut().zip(after) {
                *new = mark(head_of(old), end_of(old) - to + end);
            }
        })
    }

    /// Returns the concatenation of `self` and `others`.
    pub(super) fn joined(&self, others: &TreeKeys) -> TreeKeys {
        let keys: Vec<_> = self.whole().chain(others.whole()).collect();
        TreeKeys::new(&[], keys.iter().map(|key| &**key))
    }

    fn whole(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let view = self.view();
        (0..view.len()).map(move |at| view.key(at).whole())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_prefix_is_stored_once() {
        let stored = |keys: &TreeKeys| String::from_utf8_lossy(keys.view().text).into_owned();
        let keys = TreeKeys::new(b"/app", [&b"/lock"[..], b"/lock/a", b"/lock/b"].into_iter());
        assert_eq!(stored(&keys), "/app/lock/a/b");
        let wider = keys.spliced(3..3, Some(b"/apt"));
        assert_eq!(stored(&wider), "/app/lockp/lock/ap/lock/bt");
        assert_eq!(stored(&wider.part(1..3)), "/app/lock/ab");
        assert_eq!(stored(&keys.spliced(0..2, Some(b"/app/lock/0"))), "/app/lock/0/b");
        let probes = [&b"/"[..], b"/app/lock", b"/app/lock/aa", b"/b"];
        assert_eq!(probes.map(|key| keys.view().search(0, key)), [Err(0), Ok(0), Err(2), Err(3)]);
    }
}

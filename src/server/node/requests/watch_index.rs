//! An interval tree that finds the watches whose key range contains a given key.
//!
//! The tree is AVL-balanced, so each operation takes O(log n) steps for n watches, however their
//! ranges nest or overlap.

use bytes::Bytes;
use paxos_ssh_core::store::range::KeyRange;
use std::cmp::Ordering;
use std::sync::Arc;

/// The key range of one watch.
pub(super) struct Span {
    pub(super) id: u64,
    pub(super) keys: KeyRange,
    /// The exclusive end of the range, or `None` if it is unbounded.
    end: Option<Bytes>,
}

impl Span {
    /// Creates a span with its own copy of the range's bounds. Sharing the bytes of `keys` would
    /// keep the whole request buffer alive, which may be large.
    pub(super) fn new(id: u64, keys: &KeyRange) -> Span {
        let start = Bytes::copy_from_slice(keys.start());
        let end = keys.end().map(|end| Bytes::from(end.into_boxed_slice()));
        let keys = match keys {
            KeyRange::Key(_) => KeyRange::Key(start),
            KeyRange::Prefix(_) => KeyRange::Prefix(start),
            KeyRange::Between(..) => KeyRange::Between(start, end.clone().unwrap_or_default()),
            KeyRange::From(_) => KeyRange::From(start),
        };
        Span { id, keys, end }
    }

    /// Returns the memory used by the range's bounds.
    pub(super) fn bytes(&self) -> usize {
        self.keys.start().len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < end)
    }

    fn order(&self, other: &Span) -> Ordering {
        (self.keys.start(), self.id).cmp(&(other.keys.start(), other.id))
    }
}

type Tree = Option<Box<Node>>;

/// The indexes into `Node::children`. The opposite of `side` is `1 - side`.
const LEFT: usize = 0;
const RIGHT: usize = 1;

struct Node {
    span: Arc<Span>,
    /// The span with the greatest end in this subtree.
    furthest: Arc<Span>,
    height: u8,
    /// The left and right subtrees, ordered by the start of their spans.
    children: [Tree; 2],
}

fn height(tree: &Tree) -> u8 {
    tree.as_ref().map_or(0, |node| node.height)
}

impl Node {
    /// Recomputes `height` and `furthest` from the children.
    fn update(&mut self) {
        self.height = 1 + height(&self.children[LEFT]).max(height(&self.children[RIGHT]));
        let mut furthest = &self.span;
        for child in self.children.iter().flatten() {
            if furthest.end.as_ref().is_some_and(|end| child.furthest.ends_after(end)) {
                furthest = &child.furthest;
            }
        }
        if !Arc::ptr_eq(furthest, &self.furthest) {
            self.furthest = Arc::clone(furthest);
        }
    }

    /// Rotates the subtree so that the child on `side` becomes its root.
    fn lift(mut self: Box<Node>, side: usize) -> Box<Node> {
        let mut child = self.children[side].take().expect("the taller subtree is not empty");
        self.children[side] = child.children[1 - side].take();
        self.update();
        child.children[1 - side] = Some(self);
        child.update();
        child
    }

    /// Restores the AVL balance of this subtree with a single or a double rotation.
    fn balanced(mut self: Box<Node>) -> Box<Node> {
        let [left, right] = self.children.each_ref().map(height);
        if left.abs_diff(right) <= 1 {
            self.update();
            return self;
        }
        let side = if right > left { RIGHT } else { LEFT };
        self.children[side] = self.children[side].take().map(|child| {
            let leans_inwards = height(&child.children[1 - side]) > height(&child.children[side]);
            if leans_inwards { child.lift(1 - side) } else { child }
        });
        self.lift(side)
    }

    /// Removes the leftmost span, and returns it together with the remaining tree.
    fn without_first(mut self: Box<Node>) -> (Arc<Span>, Tree) {
        let Some(left) = self.children[LEFT].take() else {
            return (self.span, self.children[RIGHT].take());
        };
        let (first, rest) = left.without_first();
        self.children[LEFT] = rest;
        (first, Some(self.balanced()))
    }
}

fn with(tree: Tree, span: Arc<Span>) -> Box<Node> {
    let Some(mut node) = tree else {
        let furthest = Arc::clone(&span);
        return Box::new(Node { span, furthest, height: 1, children: [None, None] });
    };
    let side = if span.order(&node.span).is_gt() { RIGHT } else { LEFT };
    node.children[side] = Some(with(node.children[side].take(), span));
    node.balanced()
}

fn without(tree: Tree, span: &Span) -> Tree {
    let mut node = tree?;
    let order = span.order(&node.span);
    if order.is_eq() {
        let Some(right) = node.children[RIGHT].take() else { return node.children[LEFT].take() };
        (node.span, node.children[RIGHT]) = right.without_first();
    } else {
        let side = if order.is_gt() { RIGHT } else { LEFT };
        node.children[side] = without(node.children[side].take(), span);
    }
    Some(node.balanced())
}

/// Spans, in the order of their first keys.
#[derive(Default)]
pub(super) struct Index(Tree);

impl Index {
    pub(super) fn insert(&mut self, span: Arc<Span>) {
        self.0 = Some(with(self.0.take(), span));
    }

    pub(super) fn remove(&mut self, span: &Span) {
        self.0 = without(self.0.take(), span);
    }

    /// Removes one span that contains `key`, and returns the id of its watch.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<u64> {
        let mut node = self.0.as_ref()?;
        while !node.span.keys.contains(key) {
            // Go left if the left subtree has a span S that ends after the key, and otherwise go
            // right. Skipping the right subtree is safe. Either S contains the key, or S starts
            // after the key. In the second case, every span on the right also starts after the key.
            node = node.children.iter().flatten().find(|child| child.furthest.ends_after(key))?;
        }
        let span = Arc::clone(&node.span);
        self.remove(&span);
        Some(span.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(&[0, 1, 2, 255][..]), 0..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            key().prop_map(KeyRange::Key),
            key().prop_map(KeyRange::Prefix),
            key().prop_map(KeyRange::From),
            (key(), key()).prop_map(|(start, end)| KeyRange::Between(start, end)),
        ]
    }

    proptest! {
        #[test]
        fn it_finds_what_a_scan_finds(
            rounds in prop::collection::vec((prop::collection::vec(range(), 0..20), key()), 1..10),
        ) {
            let mut index = Index::default();
            let mut all = Vec::new();
            let mut ids = 0..;
            for (ranges, key) in rounds {
                for (keys, id) in ranges.iter().zip(&mut ids) {
                    all.push(Arc::new(Span::new(id, keys)));
                    index.insert(Arc::clone(&all[all.len() - 1]));
                }
                all.extract_if(.., |span| span.id % 7 == 0).for_each(|span| index.remove(&span));
                let mut found: Vec<u64> = std::iter::from_fn(|| index.take(&key)).collect();
                found.sort_unstable();
                let scanned = all.extract_if(.., |span| span.keys.contains(&key));
                prop_assert_eq!(found, scanned.map(|span| span.id).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn a_search_takes_few_steps_among_nested_prefixes_and_ranges_with_a_common_prefix() {
        let mut index = Index::default();
        for id in 0..4000 {
            index.insert(Arc::new(Span::new(id, &KeyRange::prefix("a".repeat(id as usize)))));
            let [start, end] = ["a", "b"].map(|last| format!("p/{id:04}{last}").into());
            index.insert(Arc::new(Span::new(4000 + id, &KeyRange::Between(start, end))));
        }
        assert!(height(&index.0) <= 18, "{}", height(&index.0));
    }
}

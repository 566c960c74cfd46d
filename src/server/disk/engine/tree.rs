//! A copy-on-write B+tree that maps byte strings to byte strings. Each key-value pair is called a
//! *row*. Clones of a tree share their nodes. An update copies only the shared nodes on the path
//! from the root to the changed leaf.
//!
//! In a large store, CPU cache misses dominate the run time. To reduce them, a search never reads a
//! value, and all keys of a node are stored in one allocation. A copy of a node shares that
//! allocation with the original.

use super::tree_keys::{KeysView, TreeKey, TreeKeys};
use std::borrow::Cow;
use std::hint::black_box;
use std::ops::Bound;
use std::sync::Arc;

/// The maximum number of keys in a node. Larger nodes would be more expensive to copy, because a
/// copy increments the reference count of each value or child.
const NODE_KEYS_MAX: usize = 16;

/// Adjacent nodes are merged if they have at most this many keys together. This leaves space to
/// grow before the next split.
const MERGED_KEYS_MAX: usize = NODE_KEYS_MAX * 3 / 4;

/// The size of a CPU cache line.
const CACHE_LINE_BYTES: usize = 64;

pub(crate) type Value = Arc<[u8]>;

/// An ordered map whose clones share memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tree(Arc<TreeNode>);

/// A node of the tree. Only the root can be empty.
///
/// In a leaf, key `i` belongs to `values[i]`. In an inner node, key `i` is a lower bound for all
/// keys in the subtree `children[i]`. Key 0 of an inner node is an exception: searches never read
/// it, so it need not be a valid lower bound.
#[derive(Debug, Default)]
struct TreeNode {
    keys: TreeKeys,
    values: Vec<Value>,
    children: Vec<Arc<TreeNode>>,
    /// The total number of rows in the children's subtrees.
    rows_below: usize,
}

/// Clones a slice of `Arc`s, after prefetching their reference counts.
///
/// Cloning increments each count atomically, and the CPU waits for the cache misses of atomic
/// operations one at a time. Plain reads can wait for memory in parallel, so it is faster to load
/// all counts into the cache with plain reads first.
fn share<T: ?Sized>(items: &[Arc<T>]) -> Vec<Arc<T>> {
    black_box(items.iter().map(Arc::strong_count).max());
    items.to_vec()
}

/// Prefetches `items` by reading one word from each cache line. The result depends on every read,
/// so that the compiler cannot remove them.
fn touch<T>(items: &[T], word: impl Fn(&T) -> usize) -> usize {
    let each_line = items.iter().step_by(CACHE_LINE_BYTES / size_of::<T>());
    each_line.chain(items.last()).fold(0, |all, item| all ^ word(item))
}

/// The source of the value that an insert stores.
pub(crate) trait NewValue {
    /// The information about the replaced value that an insert returns to its caller.
    type Old;

    fn replace(self, old: &mut Value) -> Self::Old;
    fn into_value(self) -> Value;
}

/// Copies the bytes, reusing the old allocation if it is unshared and has the same length. The
/// insert returns the length of the old value.
impl NewValue for &[u8] {
    type Old = usize;

    fn replace(self, old: &mut Value) -> usize {
        let length = old.len();
        match Arc::get_mut(old) {
            Some(bytes) if length == self.len() => bytes.copy_from_slice(self),
            _ => *old = self.into(),
        }
        length
    }

    fn into_value(self) -> Value {
        self.into()
    }
}

/// A function that computes the new value from the old value, if there is one. The insert returns
/// the old value.
pub(crate) struct ComputedValue<F>(pub F);

impl<F: FnOnce(Option<&[u8]>) -> Value> NewValue for ComputedValue<F> {
    type Old = Value;

    fn replace(self, old: &mut Value) -> Value {
        let new = self.0(Some(old));
        std::mem::replace(old, new)
    }

    fn into_value(self) -> Value {
        self.0(None)
    }
}

/// Inserts `item` without reserving extra capacity. `Vec` normally doubles its capacity when it
/// grows, which would leave about a third of the allocated memory unused.
#[inline]
fn insert_exactly<T>(items: &mut Vec<T>, at: usize, item: T) {
    items.reserve_exact(1);
    items.insert(at, item);
}

fn split_exactly<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let right = items.split_off(at.min(items.len()));
    items.shrink_to_fit();
    right
}

impl Clone for TreeNode {
    fn clone(&self) -> TreeNode {
        let values = share(&self.values);
        let children = share(&self.children);
        TreeNode { keys: self.keys.clone(), values, children, rows_below: self.rows_below }
    }
}

impl TreeNode {
    fn len(&self) -> usize {
        self.values.len() + self.children.len()
    }

    fn rows(&self) -> usize {
        self.values.len() + self.rows_below
    }

    fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    /// Prefetches all memory that a search of this node may read.
    fn touch(&self) -> usize {
        touch(self.keys.bytes(), |byte| usize::from(*byte))
            ^ touch(&self.values, |value| value.len())
            ^ touch(&self.children, |child| Arc::as_ptr(child).addr())
    }

    fn key(&self, at: usize) -> Cow<'_, [u8]> {
        self.keys.view().key(at).whole()
    }

    /// Removes the keys in `at..end`, and inserts `key` there if it is given.
    fn splice_keys(&mut self, at: usize, end: usize, key: Option<&[u8]>) {
        self.keys = self.keys.spliced(at..end, key);
    }

    /// Searches the keys from index `at` onwards. Returns `Ok` with the index of `key`, or `Err`
    /// with the index at which to insert it.
    fn search(&self, at: usize, key: &[u8]) -> Result<usize, usize> {
        self.keys.view().search(at, key)
    }

    /// Returns the index of the child whose subtree would contain `key`.
    fn child_for(&self, key: &[u8]) -> usize {
        self.search(1, key).unwrap_or_else(|after| after - 1)
    }

    fn add_child(&mut self, at: usize, child: Arc<TreeNode>) {
        self.splice_keys(at, at, Some(&child.key(0)));
        insert_exactly(&mut self.children, at, child);
    }

    fn take_child(&mut self, at: usize) -> Arc<TreeNode> {
        self.splice_keys(at, at + 1, None);
        self.children.remove(at)
    }

    fn split_off(&mut self, at: usize) -> TreeNode {
        let keys = self.keys.part(at..self.len());
        self.keys = self.keys.part(0..at);
        let values = split_exactly(&mut self.values, at);
        let children = split_exactly(&mut self.children, at);
        let rows_below = children.iter().map(|child| child.rows()).sum();
        self.rows_below -= rows_below;
        TreeNode { keys, values, children, rows_below }
    }

    #[inline]
    fn split_if_large(&mut self, at: usize) {
        if self.children[at].len() > NODE_KEYS_MAX {
            let right = Arc::make_mut(&mut self.children[at]).split_off(NODE_KEYS_MAX / 2);
            self.add_child(at + 1, Arc::new(right));
        }
    }

    /// Merges the children `at` and `at + 1` if they are small enough.
    #[inline]
    fn merge_if_small(&mut self, at: usize) {
        let Some([left, right]) = self.children.get(at..at + 2) else { return };
        if left.len() + right.len() > MERGED_KEYS_MAX {
            return;
        }
        let lowest = self.key(at + 1).into_owned();
        let mut right = Arc::unwrap_or_clone(self.take_child(at + 1));
        if !right.is_leaf() {
            // Key 0 of an inner node need not be a valid lower bound (see `TreeNode`). The merge
            // moves key 0 of `right` to a higher index, where it must be valid. So replace it with
            // the parent's lower bound for `right`.
            right.splice_keys(0, 1, Some(&lowest));
        }
        let left = Arc::make_mut(&mut self.children[at]);
        left.keys = left.keys.joined(&right.keys);
        left.values.append(&mut right.values);
        left.children.append(&mut right.children);
        left.rows_below += right.rows_below;
    }

    fn insert<V: NewValue>(&mut self, key: &[u8], value: V) -> Option<V::Old> {
        if !self.is_leaf() {
            let at = self.child_for(key);
            let before = Arc::make_mut(&mut self.children[at]).insert(key, value);
            self.rows_below += usize::from(before.is_none());
            self.split_if_large(at);
            return before;
        }
        match self.search(0, key) {
            Ok(at) => Some(value.replace(&mut self.values[at])),
            Err(at) => {
                self.splice_keys(at, at, Some(key));
                insert_exactly(&mut self.values, at, value.into_value());
                None
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<Value> {
        if self.is_leaf() {
            let at = self.search(0, key).ok()?;
            self.splice_keys(at, at + 1, None);
            return Some(self.values.remove(at));
        }
        let at = self.child_for(key);
        let before = Arc::make_mut(&mut self.children[at]).remove(key);
        self.rows_below -= usize::from(before.is_some());
        if self.children[at].len() == 0 {
            self.take_child(at);
        } else {
            self.merge_if_small(at);
            self.merge_if_small(at.saturating_sub(1));
        }
        before
    }

    /// Adds `leaf` as the last leaf below this inner node.
    fn append(&mut self, leaf: Arc<TreeNode>) {
        let last = self.children.len() - 1;
        self.rows_below += leaf.rows();
        if self.children[last].is_leaf() {
            return self.add_child(last + 1, leaf);
        }
        Arc::make_mut(&mut self.children[last]).append(leaf);
        self.split_if_large(last);
    }
}

impl Tree {
    pub(super) fn len(&self) -> usize {
        self.0.rows()
    }

    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Value> {
        let mut node = &*self.0;
        while !node.is_leaf() {
            node = &node.children[node.child_for(key)];
        }
        node.search(0, key).ok().map(|at| &node.values[at])
    }

    #[inline]
    pub(super) fn first_key(&self) -> Option<TreeKey<'_>> {
        let mut node = &*self.0;
        while let Some(first) = node.children.first() {
            node = first;
        }
        (node.len() > 0).then(|| node.keys.view().key(0))
    }

    /// Prefetches the memory that lookups of these keys will read. The lookups descend the tree
    /// together, level by level, so that the CPU can wait for their cache misses in parallel.
    pub(super) fn prefetch(&self, keys: &[&[u8]]) {
        let mut nodes = vec![&self.0; keys.len()];
        loop {
            black_box(nodes.iter().map(|node| Arc::strong_count(node) ^ node.len()).max());
            black_box(nodes.iter().map(|node| node.touch()).max());
            if nodes.iter().all(|node| node.is_leaf()) {
                break;
            }
            for (node, key) in nodes.iter_mut().zip(keys) {
                *node = &node.children[node.child_for(key)];
            }
        }
        let found = nodes.iter().zip(keys);
        let found = found.filter_map(|(leaf, key)| Some(&leaf.values[leaf.search(0, key).ok()?]));
        let values: Vec<&Value> = found.collect();
        black_box(values.into_iter().map(Arc::strong_count).max());
    }

    /// Returns the number of keys that are less than `key`.
    pub(crate) fn count_before(&self, key: &[u8]) -> usize {
        let mut node = &*self.0;
        let mut count = 0;
        while !node.is_leaf() {
            let at = node.child_for(key);
            count += node.children[..at].iter().map(|child| child.rows()).sum::<usize>();
            node = &node.children[at];
        }
        count + node.search(0, key).unwrap_or_else(|at| at)
    }

    #[inline]
    pub(crate) fn insert<V: NewValue>(&mut self, key: &[u8], value: V) -> Option<V::Old> {
        let before = Arc::make_mut(&mut self.0).insert(key, value);
        self.split_root_if_large();
        before
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Value> {
        let before = Arc::make_mut(&mut self.0).remove(key);
        while let [only] = &self.0.children[..] {
            self.0 = Arc::clone(only);
        }
        before
    }

    /// Appends rows that are sorted by key. Their keys must be greater than all existing keys.
    pub(crate) fn append(&mut self, rows: &[(&[u8], &[u8])]) {
        for rows in rows.chunks(NODE_KEYS_MAX) {
            let keys = TreeKeys::new(&[], rows.iter().map(|(key, _)| *key));
            let values = rows.iter().map(|(_, value)| Value::from(*value)).collect();
            let leaf = Arc::new(TreeNode { keys, values, ..TreeNode::default() });
            if self.0.len() == 0 {
                self.0 = leaf;
                continue;
            }
            let root = if self.0.is_leaf() { self.add_root() } else { Arc::make_mut(&mut self.0) };
            root.append(leaf);
            self.split_root_if_large();
        }
    }

    /// Frees all leaves before the leaf that contains `key`. The tree's row counts are invalid
    /// afterwards.
    pub(crate) fn release_before(&mut self, key: &[u8]) {
        let mut next = &mut self.0;
        while !next.is_leaf() {
            let node = Arc::make_mut(next);
            *node = node.split_off(node.child_for(key));
            next = &mut node.children[0];
        }
    }

    /// Makes the root the only child of a new root, and returns the new root.
    fn add_root(&mut self) -> &mut TreeNode {
        let child = std::mem::take(&mut self.0);
        let root = Arc::make_mut(&mut self.0);
        root.rows_below = child.rows();
        root.add_child(0, child);
        root
    }

    fn split_root_if_large(&mut self) {
        if self.0.len() > NODE_KEYS_MAX {
            self.add_root().split_if_large(0);
        }
    }

    /// Iterates over the rows in key order, starting at `from`.
    pub(crate) fn range(&self, from: Bound<&[u8]>) -> TreeRows<'_> {
        let mut rows = TreeRows::default();
        rows.descend(&self.0, from);
        rows
    }
}

/// The iterator returned by [`Tree::range`].
#[derive(Default)]
pub(crate) struct TreeRows<'a> {
    /// The unvisited children at each level of the tree.
    path: Vec<std::slice::Iter<'a, Arc<TreeNode>>>,
    keys: KeysView<'a>,
    /// The unvisited values of the current leaf. They belong to the last keys in `keys`.
    values: std::slice::Iter<'a, Value>,
}

impl<'a> TreeRows<'a> {
    fn descend(&mut self, mut node: &'a TreeNode, from: Bound<&[u8]>) {
        let key = match from {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        while !node.is_leaf() {
            let at = node.child_for(key);
            self.path.push(node.children[at + 1..].iter());
            node = &node.children[at];
        }
        let at = match node.search(0, key) {
            Ok(at) if matches!(from, Bound::Excluded(_)) => at + 1,
            Ok(at) | Err(at) => at,
        };
        self.keys = node.keys.view();
        self.values = node.values[at..].iter();
    }
}

impl<'a> Iterator for TreeRows<'a> {
    type Item = (TreeKey<'a>, &'a Value);

    fn next(&mut self) -> Option<Self::Item> {
        while self.values.as_slice().is_empty() {
            match self.path.last_mut()?.next() {
                Some(node) => self.descend(node, Bound::Unbounded),
                None => _ = self.path.pop(),
            }
            // A scan that continues beyond its first leaf is probably long, so prefetch all values
            // of the new leaf.
            let values = self.values.clone();
            black_box(values.map(|v| v.first().max(v.last()).copied()).max());
        }
        let key = self.keys.key(self.keys.len() - self.values.len());
        Some((key, self.values.next()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use std::collections::BTreeMap;

    type Model = BTreeMap<Vec<u8>, Value>;

    /// Converts a number to a test key. The keys vary in length: some are prefixes of others, some
    /// contain zero bytes, and one is empty. Many keys differ only after four equal bytes. This
    /// exercises the slow path of `TreeKeys`, which first compares just four cached bytes.
    fn key(number: u32) -> Vec<u8> {
        let bytes = |digit: u8| if digit % 2 == 1 { vec![1, 1, 1, 1, digit] } else { vec![digit] };
        number.to_string().trim_start_matches('0').bytes().flat_map(|d| bytes(d - b'0')).collect()
    }

    fn assert_equal(tree: &Tree, model: &Model, from: Bound<&[u8]>, rows: usize) {
        let wanted = model.range::<[u8], _>((from, Bound::Unbounded));
        let wanted = wanted.map(|(key, value)| (Cow::from(key), value));
        let found = tree.range(from).map(|(key, value)| (key.whole(), value));
        assert!(found.take(rows).eq(wanted.take(rows)), "from {from:?}");
    }

    /// Returns the number of leaves and their depth, which must be the same for all of them.
    fn leaves(node: &TreeNode) -> (usize, usize) {
        assert!(node.len() <= NODE_KEYS_MAX && node.keys.view().len() == node.len());
        let below = node.children.iter().map(|child| leaves(child)).reduce(|all, next| {
            assert_eq!(all.1, next.1);
            (all.0 + next.0, all.1)
        });
        below.map_or((1, 0), |(count, depth)| (count, depth + 1))
    }

    #[test]
    fn the_tree_is_an_ordered_map_whose_clones_never_change() {
        for (seed, keys) in (0..).zip([3, 40, 400, 400, 4000]) {
            let mut random = StdRng::seed_from_u64(seed);
            let mut model: Model = (0..keys).step_by(2).map(|n| (key(n), key(n).into())).collect();
            let rows: Vec<_> = model.iter().map(|(key, value)| (&key[..], &value[..])).collect();
            let mut tree = Tree::default();
            rows.chunks(37).for_each(|rows| tree.append(rows));
            for inserts in [0.5, 0.9, 0.05, 0.5, 0.0, 1.0] {
                let before = (tree.clone(), model.clone());
                let mut number = 0;
                for step in 0..3 * keys {
                    // Use runs of consecutive numbers, so that deletions empty whole leaves.
                    number = if step % 40 == 0 { random.random_range(0..keys) } else { number + 1 };
                    let (key, value) = (key(number % keys), Value::from(key(step)));
                    tree.prefetch(&[&key, b"", b"no such key"]);
                    assert_eq!(tree.get(&key), model.get(&key));
                    if step % 16 == 0 {
                        assert_eq!(tree.count_before(&key), model.range(..key.clone()).count());
                    }
                    assert_equal(&tree, &model, Bound::Included(&key), 2);
                    assert_equal(&tree, &model, Bound::Excluded(&key), 2);
                    if random.random_bool(inserts) {
                        let before = tree.insert(&key, &value[..]);
                        assert_eq!(before, model.insert(key, value).map(|value| value.len()));
                    } else {
                        assert_eq!(tree.remove(&key), model.remove(&key));
                    }
                }
                assert!(leaves(&tree.0).0 <= 2 + model.len() / 4, "deletions free nodes");
                let mut released = tree.clone();
                let from = key(number);
                released.release_before(&from);
                assert_equal(&released, &model, Bound::Included(&from), usize::MAX);
                let kept = released.range(Bound::Unbounded).filter(|row| *row.0.whole() < *from);
                assert!(kept.count() <= NODE_KEYS_MAX);
                assert_equal(&tree, &model, Bound::Unbounded, usize::MAX);
                assert_equal(&before.0, &before.1, Bound::Unbounded, usize::MAX);
            }
        }
    }
}

//! The shapes of the items in `sidecar` that `released_v0_4/` does not check.

use super::names::*;

implementations! {
    ['a] Headers<'a>: [Clone + Copy + Debug + Default + Send + Sync];
}

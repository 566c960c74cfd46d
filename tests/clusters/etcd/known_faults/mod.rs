//! Recreates the situations in which etcd has broken its consistency guarantees, and checks that
//! this implementation keeps them. The table covers etcd's robustness track record, to which
//! `docs/internals/testing.md` links.
//!
//! | etcd's issue numbers | situation |
//! |---|---|
//! | 13766, 14370 | crashes under load, of three nodes and of a single one |
//! | 14571 | permissions on a node that installed a snapshot |
//! | 15220 | a progress notification queued behind many events |
//! | 15271, 17247 | a watch across a partition, a snapshot and a crash |
//! | 17529 | starved watches during a compaction |
//! | 17780, 18089, 19179 | a compaction at the revision of a delete, followed by crashes |
//! | 18667 | a transaction that reads a compacted revision |
//! | 20221, twice | a watch from a future revision |
//! | 20418 | a read at a leader that was paused |
//! | 14685, 20271 | not applicable: there is no database file to defragment |
//! | 18055 | not applicable: our nodes receive a snapshot only when they request one |

mod crashes;
mod fixture;
mod lagging_nodes;
mod lagging_watches;
mod operations;

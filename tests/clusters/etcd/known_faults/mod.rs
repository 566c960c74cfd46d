//! Recreates the situations in which etcd has broken its consistency guarantees, and checks that
//! this implementation keeps them. `docs/internals/testing.md` lists etcd's bug reports.

mod crashes;
mod fixture;
mod lagging_nodes;
mod lagging_watches;
mod operations;

//! Tests the keys and certificates of clusters and nodes.

mod cluster_keys;
mod expired_member;
mod keyring;
pub(crate) mod node_files;

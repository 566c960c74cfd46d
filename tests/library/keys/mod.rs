//! Keys and certificates of clusters and nodes.

pub mod cluster_keys;
pub mod expired_member;
pub mod keyring;

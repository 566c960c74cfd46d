//! Tests a cluster's keys and certificates.
//!
//! A cluster has three certificate authorities (CAs). The *host CA* certifies nodes as SSH servers,
//! the *peer CA* certifies nodes as clients of each other, and the *operator CA* certifies users.
//! The *trust bundle* lists these CAs and the revocations. The *root key* signs it, and its *epoch*
//! increases with every change.

mod ca_import;
mod ca_in_agent;
mod ca_passphrases;
mod certificates;
mod fixtures;
mod node_keys;
mod passphrase_prompt;
mod renewal;
mod successors;
mod trust_bundles;

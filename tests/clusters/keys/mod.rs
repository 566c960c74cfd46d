//! Tests keys, certificates and access control. The tests use these terms:
//!
//! - The *keys directory* is where `paxos-ctl` keeps the CA keys, the issued certificates and the
//!   journals of its runs. In a test, it is `keys/` in the cluster's directory.
//! - The *trust bundle* lists the trusted CAs and the revocations. The root key signs it, every
//!   node has a copy, and each new version has a higher *epoch*.

mod access_lists;
mod ca_rotation;
mod company_ca;
mod copied_inventory;
mod expiry;
pub mod fixtures;
mod holders;
mod key_rotation;
mod keys_directory;
mod many_revocations;
mod misleading_names;
mod names;
mod record;
mod renewals;
mod repair;
mod resume;
mod revocation;
mod secrets;
mod supplied;
mod unknown_type;
mod wrong_clock;

//! The public key infrastructure: creates, stores, verifies and rotates keys and certificates.
//!
//! * Creation: `certify` generates keys and certificates, and `ca_key` signs with a local key or an
//!   ssh-agent. `trust_bundle` defines the signed list of CAs and revocations, and `bundle` exports
//!   its public types.
//! * Storage: `keyfiles` reads a node's keys directory, and `node_key` rotates the node's key.
//!   `no_follow` safely accesses a directory that another account can write to.
//! * Verification: `identity` accepts or rejects a login, using `checks`, `key_types`, `rights`,
//!   `source` and `refusal`. `logins` adds Unix accounts and external CAs. `delegation` lets a
//!   sidecar act for its users. `diagnosis` explains why a key would be accepted or rejected.
//!   `revoked_names` decides which certificates the revocation of a name covers.
//! * Rotation: `live` verifies open connections again after a change, and `revocations` ensures
//!   that revocations only grow. A node reloads its files in the server's `network::keyring`.

pub mod bundle;
pub mod ca_key;
pub mod certify;
pub mod checks;
pub mod delegation;
pub mod diagnosis;
pub mod identity;
pub mod key_types;
pub mod keyfiles;
pub mod live;
pub mod logins;
pub mod no_follow;
pub mod node_key;
pub mod refusal;
pub mod revocations;
pub mod revoked_names;
pub mod rights;
pub mod source;
pub mod trust_bundle;

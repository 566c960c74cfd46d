//! Keys, certificates and trust: how they are made, stored, checked and replaced.

pub mod bundle;
pub mod ca_key;
pub mod certify;
mod checks;
pub mod diagnosis;
pub mod identity;
pub(crate) mod keyfiles;
pub mod keyring;
mod last_valid;
pub mod live;
pub mod no_follow;
pub mod node_key;
pub(crate) mod refusal;
pub mod rights;
pub mod source;
pub mod succession;

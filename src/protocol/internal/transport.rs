//! Re-exports items of [`crate::transport`] that are not part of the public API.

pub use crate::transport::pki::revoked_names::RevokedName;
pub use crate::transport::pki::trust_bundle::{Bundle, Revocation};

//! Private items of [`crate::transport`].

pub use crate::transport::pki::revoked_names::RevokedName;
pub use crate::transport::pki::trust_bundle::{Bundle, Revocation};

//! The public types of the trust bundle: CAs, signatures and errors. The private module
//! `trust_bundle` defines them, together with the bundle and its format.

use std::sync::OnceLock;

pub use super::trust_bundle::{
    BundleError, Ca, CaRole, CaStage, NAMESPACE, Replay, Signature, fingerprint,
};

#[doc(hidden)]
pub use crate::released::v0_4::bundle::{Bundle, Revocation};

/// Storage for a bundle in its version 0.4 form, which released methods return by reference. It
/// stays empty unless one of those methods is called.
pub(crate) type ReleasedCopy = OnceLock<Box<Bundle>>;

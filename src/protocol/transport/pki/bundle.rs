//! Re-exports the public types of the *trust bundle*, which is a cluster's signed list of CAs and
//! revocations. The private module `trust_bundle` defines these types and the bundle's format.

use crate::released::v0_4::bundle::Bundle;
use std::sync::OnceLock;

pub use super::trust_bundle::{
    BundleError, Ca, CaRole, CaStage, NAMESPACE, Replay, Signature, fingerprint,
};

/// A cached copy of a trust bundle, converted to the `Bundle` type of release 0.4. Some public
/// methods from that release return `&Bundle`, so the converted value must outlive the call. The
/// cache is filled when such a method is first called.
pub type ReleasedCopy = OnceLock<Box<Bundle>>;

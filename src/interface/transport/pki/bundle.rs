//! Re-exports the public types of the *trust bundle*, which is a cluster's signed list of CAs and
//! revocations. The private module `trust_bundle` defines these types and the bundle's format.

pub use super::trust_bundle::{
    BundleError, Ca, CaRole, CaStage, NAMESPACE, Replay, Signature, fingerprint,
};

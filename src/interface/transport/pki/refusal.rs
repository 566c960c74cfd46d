//! The reasons for which a login can be refused.
//!
//! The messages are only for the local log. The remote end learns only that it was refused, so that
//! an attacker cannot find out which part of a forged certificate to improve.

use super::rights::RightsError;
use crate::advice::rounded;
use std::net::IpAddr;
use std::time::Duration;

/// Why a login was refused. The reason is logged, and never sent to the remote end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The signer is not a CA that we trust.
    #[error(
        "certificate {key_id:?} is signed by {ca}, which is not a trusted {role} CA of cluster \
         {cluster}; issue it with this cluster's keys"
    )]
    UnknownCa {
        /// The certificate's key id.
        key_id: String,
        /// Fingerprint of the signer.
        ca: String,
        /// The kind of CA that must sign such a certificate, for example "host".
        role: &'static str,
        /// The name of this cluster.
        cluster: String,
    },
    /// The CA's signature is invalid.
    #[error("certificate {0:?} has a bad signature; it was altered: issue it again")]
    BadSignature(String),
    /// A host certificate was presented instead of a user certificate, or vice versa.
    #[error(
        "certificate {key_id:?} is of type {found}, expected {wanted}; use the other certificate"
    )]
    WrongType {
        /// The certificate's key id.
        key_id: String,
        /// The certificate's type.
        found: &'static str,
        /// The required type.
        wanted: &'static str,
    },
    /// The certificate lacks the required principal, or has a principal that is not allowed.
    #[error(
        "certificate {key_id:?} has principals {found:?}, expected {wanted}; issue it again for \
         this cluster"
    )]
    WrongPrincipal {
        /// The certificate's key id.
        key_id: String,
        /// The principals in the certificate.
        found: Vec<String>,
        /// A description of the required principals.
        wanted: String,
    },
    /// The permissions in the certificate cannot be parsed.
    #[error("certificate {key_id:?} has invalid permissions: {source}")]
    WrongRights {
        /// The certificate's key id.
        key_id: String,
        /// The parse error.
        source: RightsError,
    },
    /// The certificate is not valid yet.
    #[error(
        "certificate {key_id:?} is not valid for another {}; compare the machines' clocks",
        rounded(*wait)
    )]
    NotYetValid {
        /// The certificate's key id.
        key_id: String,
        /// The time until it is valid.
        wait: Duration,
    },
    /// The certificate has expired.
    #[error("certificate {key_id:?} expired {} ago; issue a new one", rounded(*since))]
    Expired {
        /// The certificate's key id.
        key_id: String,
        /// The time since it expired.
        since: Duration,
    },
    /// The certificate has a critical option that we do not know or cannot enforce.
    #[error(
        "certificate {key_id:?} has the critical option {option:?}, which is not supported here"
    )]
    CriticalOption {
        /// The certificate's key id.
        key_id: String,
        /// The option.
        option: String,
    },
    /// The certificate may not be used from this address.
    #[error(
        "certificate {key_id:?} may be used from {allowed} only, but was used from {source_ip}"
    )]
    WrongSource {
        /// The certificate's key id.
        key_id: String,
        /// The addresses that it allows.
        allowed: String,
        /// The client's address.
        source_ip: IpAddr,
    },
    /// The key or certificate was revoked.
    #[error("{0} is revoked; if that was not intended, issue a new key and certificate")]
    Revoked(String),
    /// A signature or key of a kind that is not accepted.
    #[error("{what} uses {algorithm}, which is not accepted; {advice}")]
    Algorithm {
        /// The key or signature that uses the algorithm.
        what: String,
        /// The algorithm's name.
        algorithm: String,
        /// What to use instead.
        advice: &'static str,
    },
    /// The client presented a key without a certificate, and the key is not in the node's list of
    /// authorized keys.
    #[error("key {0} is not listed and came without a certificate; issue one, or list the key")]
    UnknownKey(String),
}

impl Refusal {
    /// All values that `kind` can return.
    pub const KINDS: [&str; 12] = [
        "algorithm",
        "bad_signature",
        "critical_option",
        "expired",
        "not_yet_valid",
        "revoked",
        "unknown_authority",
        "unknown_key",
        "wrong_principal",
        "wrong_rights",
        "wrong_source",
        "wrong_type",
    ];

    /// Returns the metric label for this kind of refusal.
    pub fn kind(&self) -> &'static str {
        match self {
            Refusal::UnknownCa { .. } => "unknown_authority",
            Refusal::BadSignature(_) => "bad_signature",
            Refusal::WrongType { .. } => "wrong_type",
            Refusal::WrongPrincipal { .. } => "wrong_principal",
            Refusal::WrongRights { .. } => "wrong_rights",
            Refusal::NotYetValid { .. } => "not_yet_valid",
            Refusal::Expired { .. } => "expired",
            Refusal::CriticalOption { .. } => "critical_option",
            Refusal::WrongSource { .. } => "wrong_source",
            Refusal::Revoked(_) => "revoked",
            Refusal::Algorithm { .. } => "algorithm",
            Refusal::UnknownKey(_) => "unknown_key",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    /// A kind that is missing from `Refusal::KINDS` would be missing from the metrics.
    #[test]
    fn every_kind_is_listed_once() {
        let text = String::new;
        let refusals = [
            Refusal::UnknownCa { key_id: text(), ca: text(), role: "", cluster: text() },
            Refusal::BadSignature(text()),
            Refusal::WrongType { key_id: text(), found: "", wanted: "" },
            Refusal::WrongPrincipal { key_id: text(), found: Vec::new(), wanted: text() },
            Refusal::WrongRights { key_id: text(), source: RightsError::Nothing },
            Refusal::NotYetValid { key_id: text(), wait: Duration::ZERO },
            Refusal::Expired { key_id: text(), since: Duration::ZERO },
            Refusal::CriticalOption { key_id: text(), option: text() },
            Refusal::WrongSource {
                key_id: text(),
                allowed: text(),
                source_ip: Ipv4Addr::LOCALHOST.into(),
            },
            Refusal::Revoked(text()),
            Refusal::Algorithm { what: text(), algorithm: text(), advice: "" },
            Refusal::UnknownKey(text()),
        ];
        let mut kinds: Vec<&str> = refusals.iter().map(Refusal::kind).collect();
        kinds.sort_unstable();
        assert_eq!(kinds, Refusal::KINDS);
    }
}

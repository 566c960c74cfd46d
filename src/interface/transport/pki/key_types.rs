//! Decides which types of keys and signatures are accepted.
//!
//! russh can verify RSA signatures that use SHA-1, and RSA keys of only 1,024 bits. Both are
//! refused here, for users and for the CAs that sign certificates.

use super::refusal::Refusal;
use russh::keys::ssh_key::public::{KeyData, RsaPublicKey};
use russh::keys::ssh_key::{Algorithm, Certificate, EcdsaCurve, HashAlg};
use std::ops::RangeInclusive;

/// The types of keys that users may have, as shown in messages.
pub const PERSON_KEYS: &str = "Ed25519, ECDSA, ML-DSA, or RSA with 2,048 to 8,192 bits";

/// The accepted sizes of an RSA key. The SSH library cannot verify a larger key.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// The hash with which our client signs if its key is RSA. In russh, `None` would select SHA-1.
pub(crate) const RSA_HASH: Option<HashAlg> = Some(HashAlg::Sha512);

/// The signature algorithms of users and CAs, including those of security keys and smart cards.
pub(crate) const PERSON_SIGNATURES: [Algorithm; 10] = [
    Algorithm::Ed25519,
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 },
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP384 },
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP521 },
    Algorithm::SkEd25519,
    Algorithm::SkEcdsaSha2NistP256,
    Algorithm::MlDsa44Ed25519,
    Algorithm::MlDsa87P384,
    Algorithm::Rsa { hash: Some(HashAlg::Sha512) },
    Algorithm::Rsa { hash: Some(HashAlg::Sha256) },
];

/// The advice for a key of a type that is not accepted.
const OTHER_KEY: &str = "use an ed25519 key";

/// Checks the type of a node's key. Only Ed25519 is allowed, so that there is only one algorithm to
/// audit. `what` names the key in the error.
pub(super) fn check_node_key(what: &str, key: &KeyData) -> Result<(), Refusal> {
    match key.algorithm() {
        Algorithm::Ed25519 => Ok(()),
        other => Err(refusal(what, other.to_string(), OTHER_KEY)),
    }
}

/// Checks the type and the size of the key of a user or a CA. `what` names the key in the error.
pub(crate) fn check_person_key(what: &str, key: &KeyData) -> Result<(), Refusal> {
    match key {
        KeyData::Rsa(rsa) if RSA_BITS.contains(&bits(rsa)) => Ok(()),
        KeyData::Rsa(rsa) => {
            let advice = "use an ed25519 key, or an RSA key with 2,048 to 8,192 bits";
            Err(refusal(what, format!("ssh-rsa with {} bits", bits(rsa)), advice))
        }
        _ if PERSON_SIGNATURES.contains(&key.algorithm()) => Ok(()),
        _ => Err(refusal(what, key.algorithm().to_string(), OTHER_KEY)),
    }
}

/// Checks the key with which a client offers to log in, and the `algorithm` of its signature.
///
/// # Errors
/// Fails if the key or the algorithm is not accepted.
pub fn check_offer(key: &KeyData, algorithm: &Algorithm) -> Result<(), Refusal> {
    check_person_key("the key", key)?;
    check_signature_type("the client's signature", algorithm)
}

/// Checks the certified key with `check_key`, and then the CA's key and signature.
pub(super) fn check_algorithms(
    certificate: &Certificate,
    check_key: fn(&str, &KeyData) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let what = |part: &str| format!("the {part} of certificate {:?}", certificate.key_id());
    check_key(&what("key"), certificate.public_key())?;
    check_person_key(&what("CA"), certificate.signature_key())?;
    check_signature_type(&what("signature"), &certificate.signature().algorithm())
}

fn check_signature_type(what: &str, algorithm: &Algorithm) -> Result<(), Refusal> {
    match algorithm {
        _ if PERSON_SIGNATURES.contains(algorithm) => Ok(()),
        Algorithm::Rsa { .. } => {
            Err(refusal(what, format!("{algorithm} (SHA-1)"), "sign with rsa-sha2-512 instead"))
        }
        _ => Err(refusal(what, algorithm.to_string(), OTHER_KEY)),
    }
}

/// Returns the exact size of the modulus. The library's `key_size` rounds up to whole bytes.
fn bits(key: &RsaPublicKey) -> usize {
    let modulus = key.n().as_bytes();
    let unused = modulus.first().map_or(0, |first| first.leading_zeros() as usize);
    8 * modulus.len() - unused
}

fn refusal(what: &str, algorithm: String, advice: &'static str) -> Refusal {
    // The name of an unknown algorithm comes from the client, and is written to the log.
    let algorithm = algorithm.escape_debug().to_string();
    Refusal::Algorithm { what: what.to_owned(), algorithm, advice }
}

#[cfg(test)]
mod tests {
    use super::*;
    use russh::keys::ssh_key::Mpint;

    #[test]
    fn the_size_of_an_rsa_key_is_checked_to_the_bit() {
        for bits in (1..=4).flat_map(|near| (2048 * near - 9)..(2048 * near + 9)) {
            let mut modulus = vec![0xff_u8; usize::div_ceil(bits, 8)];
            modulus[0] >>= 8 * modulus.len() - bits;
            let [e, n] = [&[1, 0, 1], &modulus[..]].map(|bytes| Mpint::from_bytes(bytes).unwrap());
            let key = KeyData::Rsa(RsaPublicKey::new(e, n).unwrap());
            let is_accepted = check_person_key("the key", &key).is_ok();
            assert_eq!(is_accepted, (2048..=8192).contains(&bits), "{bits}");
        }
    }
}

//! Explains why a cluster would accept or reject a key or certificate. A rejected client cannot
//! find this out from the node, which writes the reason only to its own log.
//!
//! A diagnosis runs the same checks as a node, and also reports the contents of the key or
//! certificate. It reveals details that must be hidden from unauthenticated clients, so it is only
//! for operators who hold the cluster's keys.

use super::bundle::{Ca, CaRole, fingerprint};
use super::checks::SOURCE_ADDRESS;
use super::identity::{Principal, Refusal, Trust};
use russh::keys::ssh_key::HashAlg;
use russh::keys::ssh_key::certificate::CertType;
use russh::keys::{Certificate, PrivateKey, PublicKey};
use std::net::{IpAddr, Ipv4Addr};
use std::time::SystemTime;

/// The key or certificate to check.
#[derive(Debug, Clone)]
pub enum Presented {
    /// A plain key.
    Key(PublicKey),
    /// A certificate.
    Certificate(Box<Certificate>),
}

/// The contents of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The key ID.
    pub key_id: String,
    /// The serial number.
    pub serial: u64,
    /// `true` for a host certificate, and `false` for a user certificate.
    pub host: bool,
    /// The fingerprint of the signing key.
    pub signer: String,
    /// The role and rotation stage of the signing CA, such as `operator, current`. `None` if the
    /// cluster does not know the CA.
    pub ca: Option<String>,
    /// The principals that the certificate lists.
    pub principals: Vec<String>,
    /// The start of the validity period (inclusive), in Unix seconds.
    pub valid_after: u64,
    /// The end of the validity period (exclusive), in Unix seconds.
    pub valid_before: u64,
    /// Its critical options.
    pub options: Vec<(String, String)>,
}

/// The result of a diagnosis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    /// Fingerprint of the key.
    pub key: String,
    /// The certificate's contents, or `None` for a plain key.
    pub certificate: Option<CertificateFacts>,
    /// The entry in the trust bundle that revokes the key or certificate, if there is one.
    pub revoked_by: Option<String>,
    /// The client IP address for which the login was checked.
    pub source: IpAddr,
    /// The identity and permissions that a login would get, or the reason why it would be rejected.
    pub verdict: Result<String, Refusal>,
}

impl Presented {
    /// Parses a private key, a public key or a certificate. For a private key, the result is its
    /// public key.
    ///
    /// # Errors
    /// Returns the parser's error message if the text is none of these.
    pub fn parse(text: &str) -> Result<Presented, String> {
        let text = text.trim();
        if text.contains("PRIVATE KEY-----") {
            let key = PrivateKey::from_openssh(text);
            let key = key.map_err(|error| format!("invalid private key: {error}"))?;
            return Ok(Presented::Key(key.public_key().clone()));
        }
        if text.split_whitespace().next().is_some_and(|kind| kind.contains("-cert-v01@")) {
            let certificate = Certificate::from_openssh(text);
            let certificate =
                certificate.map_err(|error| format!("invalid certificate: {error}"))?;
            return Ok(Presented::Certificate(Box::new(certificate)));
        }
        let key = PublicKey::from_openssh(text);
        key.map(Presented::Key).map_err(|error| format!("invalid key: {error}"))
    }
}

/// Reports whether a node would accept the key or certificate `presented` at the time `now`.
/// `trust` holds the node's trusted CAs and revocations. `source` is the client's IP address. If it
/// is `None`, the check uses an address that the certificate allows.
pub fn diagnose(
    trust: &Trust,
    presented: &Presented,
    source: Option<IpAddr>,
    now: SystemTime,
) -> Diagnosis {
    match presented {
        Presented::Key(key) => {
            let source = source.unwrap_or(Ipv4Addr::LOCALHOST.into());
            let print = fingerprint(key);
            let revoked = trust.trust_bundle().revokes_key(&print).map(ToString::to_string);
            Diagnosis {
                key: print,
                certificate: None,
                revoked_by: revoked,
                source,
                verdict: trust.accept_key(key, source, now).map(|principal| describe(&principal)),
            }
        }
        Presented::Certificate(certificate) => {
            let source = source.unwrap_or_else(|| allowed_source(certificate));
            Diagnosis {
                key: certificate.public_key().fingerprint(HashAlg::Sha256).to_string(),
                certificate: Some(facts(trust, certificate)),
                revoked_by: revoked_by(trust, certificate),
                source,
                verdict: verify(trust, certificate, source, now),
            }
        }
    }
}

fn verify(
    trust: &Trust,
    certificate: &Certificate,
    source: IpAddr,
    now: SystemTime,
) -> Result<String, Refusal> {
    if certificate.cert_type() == CertType::User {
        let accepted = trust.accept_certificate(certificate, source, now);
        return accepted.map(|principal| describe(&principal));
    }
    // Check a host certificate as if the host that it names had been dialled.
    let name = certificate.valid_principals().first().cloned().unwrap_or_default();
    trust.accept_host(certificate, &name, now).map(|()| format!("the host {name}"))
}

fn facts(trust: &Trust, certificate: &Certificate) -> CertificateFacts {
    let signer = certificate.signature_key();
    let ca = signed_by(trust, certificate);
    CertificateFacts {
        key_id: certificate.key_id().to_owned(),
        serial: certificate.serial(),
        host: certificate.cert_type() == CertType::Host,
        signer: signer.fingerprint(HashAlg::Sha256).to_string(),
        ca: (ca.map(|known| format!("{}, {}", known.role, known.stage)))
            .or_else(|| Some(format!("{} of paxos_user_cas", trust.user_ca_of(certificate)?))),
        principals: certificate.valid_principals().to_vec(),
        valid_after: certificate.valid_after(),
        valid_before: certificate.valid_before(),
        options: certificate
            .critical_options()
            .iter()
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect(),
    }
}

fn signed_by<'a>(trust: &'a Trust, certificate: &Certificate) -> Option<&'a Ca> {
    let mut ca_keys = trust.trust_bundle().ca_keys.iter();
    ca_keys.find(|known| known.key.key_data() == certificate.signature_key())
}

/// Returns the revocation that matches the certificate's serial, key ID, name, key or CA key.
fn revoked_by(trust: &Trust, certificate: &Certificate) -> Option<String> {
    let bundle = trust.trust_bundle();
    let role = match (signed_by(trust, certificate), certificate.cert_type()) {
        (Some(ca), _) => ca.role,
        (None, CertType::Host) => CaRole::Host,
        (None, CertType::User) => CaRole::Operator,
    };
    let prints = [certificate.public_key(), certificate.signature_key()]
        .map(|key| key.fingerprint(HashAlg::Sha256).to_string());
    // Revocations by serial, key ID or name do not apply to a certificate from an external CA.
    let issue = if trust.user_ca_of(certificate).is_some() {
        None
    } else {
        bundle.revokes_certificate(role, certificate)
    };
    let line = issue.or_else(|| prints.iter().find_map(|print| bundle.revokes_key(print)));
    line.map(ToString::to_string)
}

/// Returns the first address in the certificate's `source-address` option, or localhost. With this
/// address the source check passes, so the diagnosis can reveal any other problem.
fn allowed_source(certificate: &Certificate) -> IpAddr {
    let list = certificate.critical_options().get(SOURCE_ADDRESS);
    let first = list.and_then(|list| list.split([',', '/']).next()?.parse().ok());
    first.unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn describe(principal: &Principal) -> String {
    match principal {
        Principal::Node { id } => format!("node {}", id.0),
        Principal::Person { name, rights, force_command: None, .. } => {
            format!("{name}, with {rights}")
        }
        Principal::Person { name, rights, force_command: Some(command), .. } => {
            format!("{name}, with {rights}, for the command {command:?} only")
        }
        Principal::Local => "anyone who may open the socket".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::bundle::CaStage;
    use super::super::certify::{self, PersonGrant, Validity};
    use super::super::trust_bundle::{Bundle, Revocation};
    use super::*;
    use paxos_ssh_core::paxos::ballot::ClusterId;
    use std::time::{Duration, UNIX_EPOCH};

    const HOUR: Duration = Duration::from_secs(3600);

    fn now() -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn bundle(operator: &PrivateKey) -> Bundle {
        Bundle {
            epoch: 4,
            cluster: "local".to_owned(),
            cluster_id: ClusterId(7),
            ca_keys: vec![Ca {
                role: CaRole::Operator,
                stage: CaStage::Retiring,
                key: operator.public_key().clone(),
            }],
            revocations: vec![Revocation::KeyId("bob@local/9".to_owned())],
        }
    }

    fn certificate(signer: &PrivateKey, name: &str, serial: u64, from: Option<&str>) -> Presented {
        let subject = certify::new_key("").unwrap();
        let grant = PersonGrant {
            name: name.to_owned(),
            rights: "write:/app1/".parse().unwrap(),
            source_addresses: from.map(str::to_owned),
            force_command: None,
        };
        let validity = Validity::starting(now(), HOUR);
        let made = certify::person_certificate(
            signer,
            subject.public_key(),
            &grant,
            "local",
            serial,
            validity,
        );
        Presented::parse(&certify::certificate_line(&made.unwrap())).unwrap()
    }

    #[test]
    fn each_refusal_is_reported_with_the_certificates_contents() {
        let operator = certify::new_key("").unwrap();
        let trust = Trust::from_bundle(bundle(&operator), Vec::new());
        let verify = |presented: &Presented, time| diagnose(&trust, presented, None, time);

        let alice = certificate(&operator, "alice", 8, Some("10.1.0.0/16"));
        let good = verify(&alice, now());
        assert_eq!(good.verdict.as_deref(), Ok("alice, with write:/app1/"));
        assert_eq!(good.source, "10.1.0.0".parse::<IpAddr>().unwrap());
        let facts = good.certificate.unwrap();
        assert_eq!(facts.ca.as_deref(), Some("operator, retiring"));
        assert_eq!((facts.key_id.as_str(), facts.serial, facts.host), ("alice@local/8", 8, false));
        assert_eq!(facts.options, [("source-address".to_owned(), "10.1.0.0/16".to_owned())]);
        let elsewhere = diagnose(&trust, &alice, Some(Ipv4Addr::LOCALHOST.into()), now());
        assert!(matches!(elsewhere.verdict, Err(Refusal::WrongSource { .. })));
        assert!(matches!(verify(&alice, now() + HOUR).verdict, Err(Refusal::Expired { .. })));
        let early = verify(&alice, now() - HOUR).verdict;
        assert!(matches!(early, Err(Refusal::NotYetValid { .. })));

        let bob = verify(&certificate(&operator, "bob", 9, None), now());
        assert_eq!(bob.revoked_by.as_deref(), Some("key-id bob@local/9"));
        assert!(matches!(bob.verdict, Err(Refusal::Revoked(_))));

        let stranger = certify::new_key("").unwrap();
        let eve = verify(&certificate(&stranger, "eve", 1, None), now());
        assert!(matches!(eve.verdict, Err(Refusal::UnknownCa { .. })));
        let facts = eve.certificate.unwrap();
        assert_eq!((facts.ca, facts.signer), (None, fingerprint(stranger.public_key())));

        let key = Presented::Key(stranger.public_key().clone());
        assert!(matches!(verify(&key, now()).verdict, Err(Refusal::UnknownKey(_))));
    }

    #[test]
    fn the_kind_of_a_key_file_is_detected() {
        let key = certify::new_key("").unwrap();
        let private = key.to_openssh(russh::keys::ssh_key::LineEnding::LF).unwrap();
        for text in [private.as_str(), &certify::public_line(key.public_key())] {
            let Ok(Presented::Key(parsed)) = Presented::parse(text) else { panic!("{text}") };
            assert_eq!(parsed.key_data(), key.public_key().key_data());
        }
        for text in ["", "hello", "ssh-ed25519 AAAA", "ssh-ed25519-cert-v01@openssh.com AAAA"] {
            assert!(Presented::parse(text).is_err(), "{text:?}");
        }
    }
}

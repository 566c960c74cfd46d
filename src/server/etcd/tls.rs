//! Client and server TLS that accepts the same certificate files as etcd and etcdctl.
//!
//! rustls verifies certificates. etcd uses Go's TLS library, so this module makes these adjustments
//! to match Go's behaviour:
//!
//! * If the peer's own certificate is in the CA file, it is trusted without checking its issuer.
//! * A certificate in the CA file acts as an issuer only if it is allowed to sign and is currently
//!   valid.
//! * A client certificate may have the extended key usage "any" instead of `clientAuth`.
//! * Key usages, path lengths and critical extensions are checked for every certificate in a
//!   client's chain, including the trusted certificate from the CA file.

use super::x509::{CLIENT_PURPOSES, CertFields, Restriction, RevocationList};
use std::cell::Cell;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, VerifiedPath,
};
use zeroize::Zeroizing;

/// The maximum file size, which is enough for a revocation list with 300,000 entries.
const FILE_BYTES_MAX: u64 = 16 << 20;

pub(crate) fn provider() -> Arc<CryptoProvider> {
    aws_lc_rs::default_provider().into()
}

/// A file with certificates, a key or revocations.
#[derive(PartialEq, Eq)]
pub struct Pem {
    path: PathBuf,
    bytes: Zeroizing<Vec<u8>>,
}

impl Pem {
    pub fn read(path: &Path) -> Result<Pem, String> {
        let mut bytes = Zeroizing::new(Vec::new());
        let file = std::fs::File::open(path);
        let read = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        match read.map_err(|error| format!("cannot read {}: {error}", path.display()))? as u64 {
            ..=FILE_BYTES_MAX => Ok(Pem { path: path.to_owned(), bytes }),
            _ => Err(format!("{} has more than {FILE_BYTES_MAX} bytes", path.display())),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the expiry time of each certificate, in seconds since the Unix epoch.
    pub fn expiry_times(&self) -> Vec<u64> {
        let all = self.certificates().unwrap_or_default();
        all.iter().filter_map(|one| Some(*CertFields::of(one)?.validity.end())).collect()
    }

    /// Returns the contents without a leading byte order mark.
    fn text(&self) -> &[u8] {
        self.bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.bytes)
    }

    pub(super) fn error(&self, what: &str) -> String {
        format!("{} {what}", self.path.display())
    }

    /// Returns the file's certificates. Fails if there are none, or if any is malformed.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        match CertificateDer::pem_slice_iter(self.text()).collect::<Result<Vec<_>, _>>() {
            Ok(all) if all.is_empty() => Err(self.error("contains no PEM certificate")),
            Ok(all) if all.iter().all(|one| CertFields::of(one).is_some()) => Ok(all),
            _ => Err(self.error("has a damaged certificate")),
        }
    }

    /// Returns the certificates that are allowed to sign and are currently valid. rustls checks
    /// neither condition for a trust anchor.
    pub(crate) fn signers(&self) -> Vec<CertificateDer<'static>> {
        let mut all = self.certificates().unwrap_or_default();
        let now = UnixTime::now().as_secs();
        all.retain(|one| {
            CertFields::of(one).is_some_and(|it| it.may_sign && it.validity.contains(&now))
        });
        all
    }

    /// Returns the revocation lists in the file, which may be PEM or DER.
    pub fn revocations(&self) -> Result<Vec<RevocationList>, String> {
        let lists = CertificateRevocationListDer::pem_slice_iter(self.text());
        let mut lists: Vec<_> = lists.map(|list| RevocationList::of(&list.ok()?)).collect();
        if lists.is_empty() {
            lists.push(RevocationList::of(&self.bytes));
        }
        let lists: Option<Vec<_>> = lists.into_iter().collect();
        lists.ok_or_else(|| self.error("is not a PEM or DER revocation list"))
    }
}

fn is_revoked(lists: &[RevocationList], certificate: &CertFields<'_>) -> bool {
    lists.iter().any(|list| list.revokes(certificate))
}

/// Loads the certificate chain and private key that this process presents to its TLS peers, and
/// checks that the key belongs to the certificate. rustls offers the same check, but its
/// implementation rejects X.509 version 1 certificates.
pub fn identity(certificate: &Pem, key: &Pem) -> Result<Arc<SingleCertAndKey>, String> {
    let chain = certificate.certificates()?;
    // Discard the parser's error, which may quote part of the private key.
    let private = PrivateKeyDer::from_pem_slice(key.text());
    let private = private.map_err(|_| key.error("contains no unencrypted PEM private key"))?;
    let private = provider().key_provider.load_private_key(private).map_err(|_| {
        key.error("has a key that is neither ECDSA, Ed25519, nor RSA of 2,048 to 8,192 bits")
    })?;
    let pair = private.public_key().zip(CertFields::of(&chain[0]));
    if pair.is_some_and(|(public, facts)| !facts.has_key(&public)) {
        let other = certificate.path.display();
        return Err(key.error(&format!("is not the key of the first certificate in {other}")));
    }
    Ok(Arc::new(CertifiedKey::new(chain, private).into()))
}

/// Verifies the peer's certificate.
#[derive(Debug)]
pub struct Verifier<V: ?Sized> {
    /// The rustls verifier, or `None` if the CA file contains no usable issuer.
    inner: Option<Arc<V>>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The trusted certificates from the CA file.
    authorities: Vec<CertificateDer<'static>>,
    revoked: Vec<RevocationList>,
}

impl<V: ?Sized> Verifier<V> {
    fn new(
        file: &Pem,
        revoked: Vec<RevocationList>,
        inner: impl FnOnce(RootCertStore) -> Option<Arc<V>>,
    ) -> Result<Self, String> {
        let mut authorities = file.certificates()?;
        let mut roots = RootCertStore::empty();
        // Remove revoked intermediate CAs from the trusted set. During a handshake, revocation is
        // checked only for certificates that the client sends. If a revoked intermediate stayed
        // trusted, a client could evade the check by not sending it.
        //
        // Root CAs are kept even if revoked. To stop trusting a root, the operator must remove it
        // from the file.
        let is_trusted = |one: &CertificateDer<'_>| {
            CertFields::of(one).is_some_and(|it| it.is_self_issued() || !is_revoked(&revoked, &it))
        };
        authorities.retain(is_trusted);
        roots.add_parsable_certificates(file.signers().into_iter().filter(is_trusted));
        let algorithms = provider().signature_verification_algorithms;
        Ok(Verifier { inner: inner(roots), algorithms, authorities, revoked })
    }

    fn inner(&self) -> Result<&V, CertificateError> {
        self.inner.as_deref().ok_or(CertificateError::UnknownIssuer)
    }

    /// Returns whether the certificate appears in the CA file. Fails if it appears there but is not
    /// valid at `now`.
    fn is_listed(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        let listed = self.authorities.iter().find(|it| it[..] == certificate[..]);
        match listed.and_then(|it| CertFields::of(it)).map(|facts| facts.validity) {
            None => Ok(false),
            Some(dates) if now.as_secs() < *dates.start() => {
                Err(CertificateError::NotValidYet.into())
            }
            Some(dates) if now.as_secs() > *dates.end() => Err(CertificateError::Expired.into()),
            Some(_) => Ok(true),
        }
    }
}

pub(crate) fn server_verifier(authorities: &Pem) -> Result<Verifier<WebPkiServerVerifier>, String> {
    Verifier::new(authorities, Vec::new(), |roots| {
        WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build().ok()
    })
}

pub fn client_verifier(
    authorities: &Pem,
    revocations: Option<&Pem>,
) -> Result<Verifier<dyn ClientCertVerifier>, String> {
    let revoked = revocations.map(Pem::revocations).transpose()?.unwrap_or_default();
    Verifier::new(authorities, revoked, |roots| {
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build().ok()
    })
}

/// Implements the signature methods of the client and server verifier traits by delegating to
/// rustls.
macro_rules! signatures {
    ($($verify:ident),*) => {
        $(fn $verify(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            crypto::$verify(message, certificate, signature, &self.algorithms)
        })*

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        status: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.is_listed(certificate, now)? {
            return self.inner()?.verify_server_cert(certificate, chain, name, status, now);
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!(verify_tls12_signature, verify_tls13_signature);
}

/// Accepts a certificate whose extended key usage is absent, or includes `clientAuth` or
/// `anyExtendedKeyUsage`.
struct ForClients;

impl ExtendedKeyUsageValidator for ForClients {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let purposes = purposes.collect::<Result<Vec<_>, _>>()?;
        let fits = purposes.is_empty()
            || CLIENT_PURPOSES.iter().any(|it| purposes.contains(&KeyPurposeId::new(it)));
        if fits { Ok(()) } else { Err(webpki::Error::ExtensionValueInvalid) }
    }
}

/// The reason why a client's certificate is refused although its signatures are valid. Each message
/// completes a sentence that starts with "the certificate".
#[derive(Debug, thiserror::Error)]
enum ChainRejection {
    #[error("{0}")]
    Own(Restriction),
    #[error("depends on the CA {0}, which {1}")]
    OfCa(String, Restriction),
}

impl From<ChainRejection> for Error {
    fn from(refusal: ChainRejection) -> Error {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

impl Verifier<dyn ClientCertVerifier> {
    /// Checks that the certificates that a client has sent, its own first, would still be accepted.
    pub(crate) fn verify_again(&self, all: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (certificate, chain) = all.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify_client_cert(certificate, chain, UnixTime::now()).map(drop)
    }

    /// Checks that a client's chain is valid at `time` and leads to a CA in the CA file. Only CAs
    /// for which `accepts` returns true are considered. If several certification paths exist, one
    /// valid path is enough.
    ///
    /// Returns `Err(Some(_))` if a path exists but violates a restriction of one of its CAs.
    /// Returns `Err(None)` if there is no path at all.
    fn check_chain(
        &self,
        accepts: impl Fn(&CertFields<'_>) -> bool,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        time: UnixTime,
    ) -> Result<(), Option<ChainRejection>> {
        let (signers, roots): (Vec<_>, Vec<_>) = self
            .authorities
            .iter()
            .filter(|ca| CertFields::of(ca).is_some_and(|it| it.may_sign && accepts(&it)))
            .filter_map(|ca| Some((ca, webpki::anchor_from_trusted_cert(ca).ok()?)))
            .unzip();
        let refusal = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| -> Result<(), webpki::Error> {
            // webpki reports only the trust anchor at which the path ends, so look up the CA
            // certificate that the anchor was built from. Compare pointers instead of values: an
            // anchor omits the key usages and the path length, so two different certificates can
            // yield equal anchors.
            let index = roots.iter().position(|root| std::ptr::eq(root, path.anchor()));
            let root = signers[index.ok_or(webpki::Error::UnknownIssuer)?];
            let intermediates = Vec::from_iter(path.intermediate_certificates().map(|it| it.der()));
            for (below, ca) in intermediates.iter().chain([root]).enumerate() {
                let ca = CertFields::of(ca).ok_or(webpki::Error::BadDer)?;
                if let Err(restriction) = ca.check_as_client_ca(below) {
                    refusal.set(Some(ChainRejection::OfCa(ca.label(), restriction)));
                    return Err(webpki::Error::UnknownIssuer);
                }
            }
            Ok(())
        };
        let Ok(client) = EndEntityCert::try_from(certificate) else { return Err(None) };
        let algorithms = self.algorithms.all;
        let path = client.verify_for_usage(
            algorithms,
            &roots,
            chain,
            time,
            ForClients,
            None,
            Some(&check_path),
        );
        path.map(drop).map_err(|_| refusal.take())
    }
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no list of acceptable CAs. Given such a list, a Go client sends its certificate only
        // if the issuer is listed. That would lock out a client whose own certificate is in the CA
        // file but whose issuer is not.
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        for presented in chain.iter().chain([certificate]) {
            let fields = CertFields::of(presented).ok_or(CertificateError::BadEncoding)?;
            if is_revoked(&self.revoked, &fields) {
                return Err(CertificateError::Revoked.into());
            }
        }
        if !self.is_listed(certificate, now)? {
            let is_valid = |ca: &CertFields<'_>| ca.validity.contains(&now.as_secs());
            return match self.check_chain(is_valid, certificate, chain, now) {
                Ok(()) => Ok(ClientCertVerified::assertion()),
                Err(Some(refusal)) => Err(refusal.into()),
                // There is no path to a CA. Run rustls's verifier to get a precise error, which
                // also determines the TLS alert that the client receives.
                Err(None) => {
                    self.inner()?.verify_client_cert(certificate, chain, now)?;
                    Err(CertificateError::UnknownIssuer.into())
                }
            };
        }
        // The client's own certificate is in the CA file, so it only has to be well-formed and
        // suitable.
        ParsedCertificate::try_from(certificate)?;
        let facts = CertFields::of(certificate).ok_or(CertificateError::BadEncoding)?;
        facts.check_for_clients().map_err(ChainRejection::Own)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!(verify_tls12_signature, verify_tls13_signature);
}

/// Describes the problem with the peer's certificate, or returns `None` if the handshake failed for
/// another reason.
pub(crate) fn fault_in(error: &io::Error) -> Option<String> {
    fault(error.get_ref()?.downcast_ref()?)
}

/// Describes a certificate error as a phrase that follows "the certificate", such as "has expired".
pub fn fault(error: &Error) -> Option<String> {
    use CertificateError::*;
    let error = match error {
        Error::NoCertificatesPresented => return Some("is missing".to_owned()),
        Error::InvalidCertificate(error) => error,
        _ => return None,
    };
    let text = match error {
        Expired | ExpiredContext { .. } => "has expired",
        NotValidYet | NotValidYetContext { .. } => "is not valid yet; check the clocks",
        Revoked => "is revoked",
        UnknownIssuer => "is not signed by a trusted, currently valid CA",
        BadSignature => {
            "is not signed by a trusted, currently valid CA, or its chain has an RSA key below \
             2,048 bits"
        }
        NotValidForName | NotValidForNameContext { .. } => {
            "does not have this host's name or address as a subjectAltName"
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "has an extendedKeyUsage for the other end of a connection"
        }
        BadEncoding => "is damaged",
        UnsupportedSignatureAlgorithmContext { .. } => "is signed with an old hash, such as SHA-1",
        UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "or one of its CAs has an unsupported key type"
        }
        Other(other) if other.0.is::<ChainRejection>() => return Some(other.0.to_string()),
        Other(other) => other.0.downcast_ref().map_or(MALFORMED, fault_of_chain),
        _ => MALFORMED,
    };
    Some(text.to_owned())
}

const MALFORMED: &str = "or one of its CAs has a field that violates RFC 5280; sign it again";

fn fault_of_chain(error: &webpki::Error) -> &'static str {
    use webpki::Error::*;
    match error {
        UnsupportedCertVersion => {
            "uses X.509 version 1; sign it again with -extfile and any extension"
        }
        CaUsedAsEndEntity => {
            "is a CA certificate that is not in the CA file; sign it again with CA:FALSE"
        }
        UnsupportedCriticalExtension => {
            "or an intermediate has an unsupported critical extension, such as a policy; add that \
             intermediate to the CA file, or sign it again without the extension"
        }
        NameConstraintViolation | UnsupportedNameType => {
            "violates the name constraints of a CA, or the constraints are of an unsupported type \
             (directory names, email addresses or URIs); to trust the certificate, add it to the \
             CA file"
        }
        EndEntityUsedAsCa => "is signed by a certificate without CA:TRUE",
        PathLenConstraintViolated => "has more intermediates than the pathlen of a CA allows",
        MaximumPathDepthExceeded
        | MaximumPathBuildCallsExceeded
        | MaximumSignatureChecksExceeded
        | MaximumNameConstraintComparisonsExceeded => {
            "has too many intermediates or names; add its issuer to the CA file"
        }
        _ => MALFORMED,
    }
}

/// Finds the certificates in a CA file whose restrictions would cause clients to be rejected.
/// Returns the label and the restriction of each.
pub fn restrictions(pem: &[u8]) -> Vec<(String, Restriction)> {
    let text = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem);
    let restriction = |certificate: CertificateDer<'_>| {
        let facts = CertFields::of(&certificate)?;
        // The clients' chains are unknown here, so assume the longest possible chain. Any limit on
        // the path length is then reported.
        let checked = match facts.may_sign {
            true => facts.check_as_client_ca(usize::MAX),
            false => facts.check_for_clients(),
        };
        Some((facts.label(), checked.err()?))
    };
    CertificateDer::pem_slice_iter(text).flatten().filter_map(restriction).collect()
}

//! Decides whether a new TLS file may replace the file in use. The sidecar and `paxos-ctl` apply
//! the same rule: if the old file is currently usable, the new file must be usable too. For
//! example, a valid certificate is not replaced by a certificate that only becomes valid tomorrow.

use super::tls::Pem;
use super::x509::CertFields;
use sha2::{Digest, Sha256};
use tokio_rustls::rustls::pki_types::UnixTime;

/// Returns the first 48 bits of a file's SHA-256 digest, for export as a Prometheus metric.
/// Prometheus stores values as floats, so it might round a longer checksum.
pub fn checksum(file: &Pem) -> i64 {
    Sha256::digest(file.bytes()).iter().take(6).fold(0, |sum, byte| (sum << 8) | i64::from(*byte))
}

/// What a file of certificates is used for.
#[derive(Clone, Copy)]
pub enum CertificateFile {
    /// The server's certificate, followed by its intermediate CAs.
    Server,
    /// The CAs that sign the certificates of clients.
    ClientCas,
}

impl CertificateFile {
    /// Fails if `old` can be used now and `new` cannot.
    pub fn check_replacement(self, old: &Pem, new: &Pem) -> Result<(), String> {
        let now = UnixTime::now().as_secs();
        if self.check(old, now).is_ok() { self.check(new, now) } else { Ok(()) }
    }

    fn check(self, file: &Pem, now: u64) -> Result<(), String> {
        let certificates = file.certificates()?;
        let all: Vec<CertFields<'_>> =
            certificates.iter().filter_map(|one| CertFields::of(one)).collect();
        let fault = match self {
            CertificateFile::Server => server_fault(&all, now),
            CertificateFile::ClientCas if all.iter().any(|ca| ca.validity.contains(&now)) => None,
            CertificateFile::ClientCas => Some("has no currently valid certificate"),
        };
        fault.map_or(Ok(()), |fault| Err(file.error(fault)))
    }
}

/// Looks for a defect in a server's certificate chain that would make every client reject it,
/// regardless of which root CAs the client trusts. Returns a description of the defect.
fn server_fault(chain: &[CertFields<'_>], now: u64) -> Option<&'static str> {
    let (own, others) = chain.split_first()?;
    // Check only the CA that issued the server's certificate. An expired CA higher in the chain may
    // be harmless, because a client may know another path to a root that it trusts.
    let issuers: Vec<_> =
        others.iter().filter(|ca| ca.is_issuer_of(own) && !ca.is_self_issued()).collect();
    if now < *own.validity.start() {
        Some("is not valid yet")
    } else if now > *own.validity.end() {
        Some("has expired")
    } else if !own.allows_servers() {
        Some("has an extendedKeyUsage without serverAuth")
    } else if !issuers.is_empty() && !issuers.iter().any(|ca| ca.validity.contains(&now)) {
        Some("has an intermediate CA that has expired or is not valid yet")
    } else {
        None
    }
}

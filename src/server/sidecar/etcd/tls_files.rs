//! Loads the TLS files of the etcd API (certificate, key, client CAs and revocation list), and
//! reloads them while the sidecar runs. If a file becomes invalid, its previous content stays in
//! use, and the other files are still reloaded.

use crate::etcd::replacement::{CertificateFile, checksum};
use crate::etcd::tls::{self, Pem, Verifier};
use crate::sidecar::etcd_settings::TlsFiles;
use crate::sidecar::metrics::{FileChecksums, Metrics};
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

/// How often the files are reloaded. This bounds the delay before a revocation takes effect.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The values of the label `file` in metrics.
const LABELS: [&str; 3] = ["certificate", "client_ca", "client_crl"];

/// The TLS configuration built from the files.
pub(super) struct LoadedTls {
    pub(super) config: Arc<ServerConfig>,
    /// Verifies client certificates. `None` if no client CA is configured.
    pub(super) clients: Option<Arc<Verifier<dyn ClientCertVerifier>>>,
}

/// The last good content of each file.
struct Contents {
    files: TlsFiles,
    /// The server's certificate and its private key.
    identity: (Pem, Pem),
    authorities: Option<Pem>,
    revocations: Option<Pem>,
    /// The client CAs that were valid at the last reload. When one expires, the TLS configuration
    /// is rebuilt and open connections are verified again, even though the file has not changed.
    signers: Vec<CertificateDer<'static>>,
}

fn identity(files: &TlsFiles) -> Result<(Pem, Pem), String> {
    Ok((Pem::read(&files.certificate)?, Pem::read(&files.key)?))
}

fn optional(file: Option<&Path>) -> Result<Option<Pem>, String> {
    file.map(Pem::read).transpose()
}

/// Replaces the content in use (`used`) with the file's current content (`read`), if they differ
/// and `check(old, new)` succeeds. Returns whether `used` was replaced.
fn replace<T: PartialEq, U>(
    used: &mut T,
    read: Result<T, String>,
    check: impl Fn(&T, &T) -> Result<U, String>,
) -> Result<bool, String> {
    let read = read?;
    if read == *used {
        return Ok(false);
    }
    check(used, &read)?;
    *used = read;
    Ok(true)
}

impl Contents {
    fn read(files: TlsFiles) -> Result<Contents, String> {
        let authorities = optional(files.client_ca.as_deref())?;
        Ok(Contents {
            signers: authorities.as_ref().map(Pem::signers).unwrap_or_default(),
            identity: identity(&files)?,
            revocations: optional(files.client_crl.as_deref())?,
            authorities,
            files,
        })
    }

    /// Reloads the files. Returns the new configuration if anything changed. Also returns three
    /// optional errors: for the certificate with its key, for the client CAs, and for the
    /// revocation list.
    fn reload(&mut self) -> (Option<LoadedTls>, [Option<String>; 3]) {
        let Contents { files, authorities, revocations, .. } = self;
        let new_cas = optional(files.client_ca.as_deref());
        let new_crl = optional(files.client_crl.as_deref());
        let results = [
            replace(&mut self.identity, identity(files), |(old, _), (new, key)| {
                tls::identity(new, key)?;
                CertificateFile::Server.check_replacement(old, new)
            }),
            replace(authorities, new_cas, |old, new| {
                let (Some(old), Some(new)) = (old, new) else { return Ok(()) };
                new.certificates()?;
                CertificateFile::ClientCas.check_replacement(old, new)
            }),
            replace(revocations, new_crl, |_, new| new.as_ref().map(Pem::revocations).transpose()),
        ];
        let signers = authorities.as_ref().map(Pem::signers).unwrap_or_default();
        let has_changed = signers != self.signers || results.contains(&Ok(true));
        self.signers = signers;
        (has_changed.then(|| self.trust().ok()).flatten(), results.map(Result::err))
    }

    /// Exports the checksums of the loaded files as metrics. After `paxos-ctl` has installed new
    /// files, it reads these metrics to confirm that the sidecar uses them.
    fn publish(&self, checksums: &FileChecksums) {
        let files = [Some(&self.identity.0), self.authorities.as_ref(), self.revocations.as_ref()];
        for (label, file) in LABELS.into_iter().zip(files) {
            checksums.get_or_create_owned(&[("file", label)]).set(file.map_or(0, checksum));
        }
    }

    /// Builds the TLS configuration from the current contents.
    fn trust(&self) -> Result<LoadedTls, String> {
        let builder = ServerConfig::builder_with_provider(tls::provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(|it| it.to_string())?;
        let clients =
            self.authorities.as_ref().map(|it| tls::client_verifier(it, self.revocations.as_ref()));
        let clients = clients.transpose()?.map(Arc::new);
        let builder = match clients.clone() {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config =
            builder.with_cert_resolver(tls::identity(&self.identity.0, &self.identity.1)?);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        // Disable session resumption, which would skip the expiry check of the client's
        // certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(LoadedTls { config: Arc::new(config), clients })
    }
}

/// Loads the files, and spawns a task that reloads them until all receivers are dropped.
pub(super) fn open(
    files: TlsFiles,
    metrics: &Metrics,
) -> Result<watch::Receiver<LoadedTls>, Failure> {
    let unusable = |why| {
        let hint = "set --etcd-cert, --etcd-key and --etcd-client-ca to the files that etcd uses \
            as --cert-file, --key-file and --trusted-ca-file";
        Failure::new(Code::BadSettings, format!("cannot serve TLS: {why}"), hint)
    };
    let mut contents = Contents::read(files).map_err(unusable)?;
    let (sender, receiver) = watch::channel(contents.trust().map_err(unusable)?);
    let checksums = metrics.etcd_files.clone();
    contents.publish(&checksums);
    let mut reloads = LABELS.map(|file| metrics.reloads(file, "its old content stays in use"));
    tokio::spawn(async move {
        while tokio::time::timeout(RELOAD_INTERVAL, sender.closed()).await.is_err() {
            let reading = spawn_blocking(move || (contents.reload(), contents));
            let Ok(((trust, faults), reloaded)) = reading.await else { return };
            contents = reloaded;
            reloads.iter_mut().zip(faults).for_each(|(report, fault)| report(fault));
            if let Some(trust) = trust {
                sender.send_replace(trust);
                contents.publish(&checksums);
                let file = contents.files.certificate.display();
                info!(%file, "reloaded the TLS files");
            }
        }
    });
    Ok(receiver)
}

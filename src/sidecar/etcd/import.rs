//! Implements `--etcd-await-import`: during a migration from etcd, the sidecar serves no calls
//! until etcd's keys have been imported.
//!
//! Otherwise a client could see the empty store and act on it. For example, Patroni would bootstrap
//! a new database.

use super::tcp_port::TcpPort;
use super::{Etcd, TIMEOUT, member};
use crate::etcd::serving;
use crate::sidecar::etcd_settings::AwaitedImport;
use crate::sidecar::keys;
use crate::wire::client_request::{ImportStep, Request, Response};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tracing::{info, warn};

/// How often to check whether the import is complete. The interval is short because it adds to the
/// migration's write downtime.
const ASK_EVERY: Duration = Duration::from_millis(200);

const REHEARSAL: &str = "the import in the store was complete while etcd had this port, so it is \
                         a rehearsal: delete its prefix, and import again once etcd has moved";

impl Etcd {
    /// Returns, for each completed import, the addresses on which etcd was serving when that import
    /// finished.
    async fn sources(&self, prefix: Option<Bytes>) -> Result<Vec<Bytes>, Failure> {
        let ask = |step| async move {
            keys::ask(&self.cluster, &mut Request::ImportStep(step).into(), TIMEOUT).await
        };
        let found = ask(ImportStep::Find(prefix.clone())).await?;
        if !matches!(found, Response::ImportFound { is_complete: true, .. }) {
            return Ok(Vec::new());
        }
        match ask(ImportStep::FindSources(prefix)).await {
            Ok(Response::ImportSources { sources, .. }) => Ok(sources),
            // The cluster version is too old to record the addresses.
            Err(Failure { code: Code::ConditionFailed, .. }) => Ok(vec![Bytes::new()]),
            other => other.map(|_| Vec::new()),
        }
    }

    fn replaces(&self, source: &[u8], ports: &[TcpPort]) -> bool {
        String::from_utf8_lossy(source).split(' ').any(|word| {
            self.advertised_id == Some(member::id_of(word))
                || ports.iter().any(|port| serving::is_replaced_by(word, port.address))
        })
    }

    /// Polls until the import is complete or the sidecar stops. The response raises the minimum
    /// revision of the sidecar's reads, so even a stale read cannot return the state from before
    /// the import.
    pub(super) async fn await_import(
        self: Arc<Etcd>,
        AwaitedImport { prefix }: AwaitedImport,
        ports: Vec<TcpPort>,
    ) {
        info!(prefix, "etcd's API answers \"no leader\" until an import from etcd is complete");
        let prefix = prefix.map(Bytes::from);
        let asking = async {
            let (mut said, mut has_warned) = (None, false);
            loop {
                // While etcd still listens on one of the ports it can accept writes, even if the
                // import is recorded as complete.
                let has_ports = ports.iter().all(TcpPort::is_taken);
                match self.sources(prefix.clone()).await {
                    Ok(all) => {
                        let is_real = all.iter().any(|source| !self.replaces(source, &ports));
                        if is_real && has_ports {
                            break;
                        }
                        let is_rehearsal = !is_real && !all.is_empty();
                        if is_rehearsal && !has_warned {
                            warn!("{REHEARSAL}");
                        }
                        has_warned = is_rehearsal;
                    }
                    Err(Failure { code, message, hint, .. })
                        if said.replace(code) != Some(code) =>
                    {
                        warn!("cannot tell whether the import is complete: {message}; {hint}");
                    }
                    Err(_) => {}
                }
                tokio::time::sleep(ASK_EVERY).await;
            }
            info!("the import is complete");
            self.awaits_import.store(false, Ordering::Release);
            self.metrics.awaits_import.set(0);
        };
        self.stop.run_until_cancelled(asking).await;
    }
}

//! `--etcd-await-import`: no call is served before the keys of the etcd are in the store.
//!
//! A client that saw the empty store would act on it: Patroni would bootstrap a new database.

use super::tcp_port::TcpPort;
use super::{Etcd, TIMEOUT};
use crate::sidecar::etcd_settings::AwaitedImport;
use crate::sidecar::keys;
use crate::wire::client_request::{ImportStep, Request, Response};
use crate::wire::error::Failure;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tracing::{info, warn};

/// It adds to the time without writes.
const ASK_EVERY: Duration = Duration::from_millis(200);

impl Etcd {
    /// Asks until the import is complete, or the sidecar stops. The answer raises the sidecar's
    /// revision, so not even a stale read shows the store as it was before.
    pub(super) async fn await_import(
        self: Arc<Etcd>,
        AwaitedImport { prefix }: AwaitedImport,
        port: Option<TcpPort>,
    ) {
        info!(prefix, "etcd's API answers \"no leader\" until an import from etcd is complete");
        let find = Request::ImportStep(ImportStep::Find(prefix.map(Into::into)));
        let asking = async {
            // While etcd has the port it takes writes, so an import can only be a rehearsal.
            while port.as_ref().is_some_and(|port| !port.is_taken()) {
                tokio::time::sleep(ASK_EVERY).await;
            }
            let mut said = None;
            loop {
                match keys::ask(&self.cluster, &mut find.clone().into(), TIMEOUT).await {
                    Ok(Response::ImportFound { is_complete: true, .. }) => break,
                    Err(Failure { code, message, hint, .. })
                        if said.replace(code) != Some(code) =>
                    {
                        warn!("cannot tell whether the import is complete: {message}; {hint}");
                    }
                    _ => {}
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

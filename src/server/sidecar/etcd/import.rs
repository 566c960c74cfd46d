//! Implements `--etcd-await-import`: during a migration from etcd, the sidecar serves no calls
//! until etcd's keys have been imported.
//!
//! Otherwise a client could see the empty store and act on it. For example, Patroni (a PostgreSQL
//! failover manager) would bootstrap a new database.
//!
//! The sidecar takes over the port on which clients reached etcd. etcd must stop listening on that
//! port before the import, or clients could make writes that the import misses. An import that
//! completed while etcd still had the port is called *stale*. The sidecar ignores stale imports and
//! keeps waiting. It detects them in two ways:
//!
//! * Each import records the addresses on which etcd was serving. The import is stale if the
//!   sidecar's own address is among them.
//! * The sidecar polls its port. If etcd is still listening there, every import that is already
//!   complete is stale.

use super::tcp_port::{PortOwner, TcpPort};
use super::{Etcd, TIMEOUT, member};
use crate::etcd::serving;
use crate::sidecar::etcd_settings::AwaitedImport;
use crate::sidecar::keys;
use crate::sidecar::settings::SidecarSettings;
use bytes::Bytes;
use futures::future::join_all;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::transport::pki::certify::write_file;
use paxos_ssh_interface::wire::client_request::{ImportStep, Request, Response};
use paxos_ssh_interface::wire::error::Failure;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often to check whether the import is complete. The interval is short because it adds to the
/// migration's write downtime.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const STALE: &str = "not serving the imported data: the import was already complete while etcd \
    still had this port, so it may be a rehearsal or an earlier migration. If etcd has the \
    current data, delete the imported prefix, and import again once etcd has moved. If clients \
    already write through other sidecars, delete nothing, and start this sidecar without \
    --etcd-await-import";

/// The stale imports: those that were already complete when the sidecar last found etcd listening
/// on one of the sidecar's ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Stale {
    /// The sidecar saw etcd, but has not yet received the list of imports from the cluster. Every
    /// import in the first list that it receives counts as stale.
    Unknown,
    /// The imports, each identified by its [list of addresses](serving).
    Known(Vec<String>),
}

impl Stale {
    const NONE: Stale = Stale::Known(Vec::new());

    /// Returns the state after a poll. `complete` lists the completed imports. `sees_etcd` is true
    /// if etcd was still listening on one of the ports after that list was fetched.
    fn after(&self, complete: &[String], sees_etcd: bool) -> Stale {
        match self {
            Stale::Known(stale) if !sees_etcd => {
                // An import by an older version has no unique ID, so it looks the same as a later
                // import from the same addresses. Forget such an import once it has been deleted
                // from the store, so that the later import is not mistaken for it.
                let kept = stale.iter().filter(|it| serving::has_id(it) || complete.contains(it));
                Stale::Known(kept.cloned().collect())
            }
            _ => Stale::Known(complete.to_vec()),
        }
    }

    fn includes(&self, import: &str) -> bool {
        match self {
            Stale::Unknown => true,
            Stale::Known(stale) => stale.iter().any(|it| it == import),
        }
    }
}

/// Returns the directory in which the service manager keeps this service's files across reboots.
fn state_directory() -> Option<PathBuf> {
    let list = environment::variable("STATE_DIRECTORY")?;
    std::env::split_paths(&list).find(|path| path.is_absolute())
}

/// Saves the list of stale imports in a file. Without the file, a sidecar that restarts after etcd
/// has left the port would forget that these imports are stale. The file is in the
/// [`state_directory`], or else next to one of the sockets.
pub(super) struct StaleImports {
    stale: Stale,
    file: Option<PathBuf>,
}

impl StaleImports {
    /// Reads the file. Deletes it if the sidecar was started without `--etcd-await-import`.
    pub(super) fn open(settings: &SidecarSettings, ports: &[TcpPort]) -> StaleImports {
        let sockets = [&settings.etcd_socket, &settings.socket, &settings.api_socket];
        // Name the file after the socket, so that `paxos-ctl` deletes it when it deletes the
        // socket.
        let file = sockets.into_iter().flatten().find_map(|socket| {
            let name = format!(".{}.stale-imports", socket.file_name()?.display());
            match state_directory() {
                Some(directory) => Some(directory.join(name)),
                None => std::path::absolute(socket.with_file_name(name)).ok(),
            }
        });
        let saved = file.as_ref().and_then(|file| std::fs::read(file).ok());
        let stale =
            saved.map_or(Stale::NONE, |it| serde_json::from_slice(&it).unwrap_or(Stale::Unknown));
        let mut imports = StaleImports { stale, file };
        if settings.etcd_import.is_none() {
            imports.set(Stale::NONE);
        } else if ports.iter().any(|port| port.began_with_etcd) {
            imports.set(Stale::Unknown);
        }
        imports
    }

    fn set(&mut self, stale: Stale) {
        if stale == self.stale {
            return;
        }
        self.stale = stale;
        let Some(file) = &self.file else { return };
        let saved = if self.stale == Stale::NONE {
            std::fs::remove_file(file).map_err(|error| error.to_string())
        } else {
            let text = serde_json::json!(self.stale).to_string();
            write_file(file, text.as_bytes(), 0o600).map_err(|error| error.to_string())
        };
        if let Err(error) = saved {
            warn!(file = %file.display(), error, "cannot save the list of stale imports");
        }
    }

    /// Checks which process listens on each port, and updates the stale imports accordingly.
    /// `complete` lists the completed imports. Returns whether this sidecar has bound all its
    /// ports.
    async fn observe(&mut self, complete: &[String], ports: &[TcpPort]) -> bool {
        let holders = join_all(ports.iter().map(TcpPort::holder)).await;
        let sees_etcd = holders.contains(&PortOwner::Etcd);
        // A sidecar that already serves the imported data has accepted the import as current.
        if !sees_etcd && holders.contains(&PortOwner::ServingSidecar) {
            self.set(Stale::NONE);
        } else {
            self.set(self.stale.after(complete, sees_etcd));
        }
        holders.iter().all(|holder| *holder == PortOwner::ThisSidecar)
    }
}

impl Etcd {
    /// Returns, for each completed import, the addresses on which etcd was serving when that import
    /// finished.
    async fn sources(&self, prefix: Option<Bytes>) -> Result<Vec<String>, Failure> {
        let query = |step| async move {
            keys::send(&self.cluster, &mut Request::ImportStep(step).into(), TIMEOUT).await
        };
        let found = query(ImportStep::Find(prefix.clone())).await?;
        if !matches!(found, Response::ImportFound { is_complete: true, .. }) {
            return Ok(Vec::new());
        }
        let Response::ImportSources { sources, .. } =
            query(ImportStep::FindSources(prefix)).await?
        else {
            return Ok(Vec::new());
        };
        Ok(sources.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect())
    }

    /// Returns whether this sidecar's own address is among the space-separated addresses in
    /// `source`. If so, etcd was still serving on that address during the import, so the import is
    /// stale.
    fn replaces(&self, source: &str, ports: &[TcpPort]) -> bool {
        source.split(' ').any(|entry| {
            self.advertised_id == Some(member::id_of(entry))
                || ports.iter().any(|port| serving::is_replaced_by(entry, port.address))
        })
    }

    /// Polls until the import is complete or the sidecar stops.
    ///
    /// Once the import is complete, every read includes it, even a read from a lagging node. This
    /// holds because the last poll returns a revision that includes the import, and the sidecar
    /// never serves a revision older than one that it has already seen.
    pub(super) async fn await_import(
        self: Arc<Etcd>,
        AwaitedImport { prefix }: AwaitedImport,
        ports: Vec<TcpPort>,
        mut imports: StaleImports,
    ) {
        info!(prefix, "etcd's API returns \"no leader\" until an import from etcd is complete");
        let prefix = prefix.map(Bytes::from);
        let polling = async {
            let mut logged = None;
            let mut has_warned = false;
            loop {
                match self.sources(prefix.clone()).await {
                    Ok(all) => {
                        let has_ports = imports.observe(&all, &ports).await;
                        let is_current = all.iter().any(|import| {
                            !self.replaces(import, &ports) && !imports.stale.includes(import)
                        });
                        if is_current && has_ports {
                            break;
                        }
                        let is_stale = !is_current && !all.is_empty();
                        if is_stale && !has_warned {
                            warn!("{STALE}");
                        }
                        has_warned = is_stale;
                    }
                    Err(Failure { code, message, hint, .. })
                        if logged.replace(code) != Some(code) =>
                    {
                        warn!("cannot tell whether the import is complete: {message}; {hint}");
                    }
                    Err(_) => {}
                }
                self.has_checked_import.store(true, Ordering::Release);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            info!("the import is complete");
            ports.iter().for_each(TcpPort::mark_as_serving);
            self.awaits_import.store(false, Ordering::Release);
            self.metrics.awaits_import.set(0);
        };
        self.stop.run_until_cancelled(polling).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a series of polls, with etcd listening on the port during the first few. Each poll
    /// finds either a new import or the same import as before. The test tries every such sequence.
    #[test]
    fn an_import_is_stale_exactly_if_etcd_was_seen_after_it() {
        const POLLS: u32 = 6;
        for polls_with_etcd in 1..POLLS {
            for new_imports in 0..1_u32 << POLLS {
                let mut stale = Stale::Unknown;
                let mut import = serving::new_id();
                let mut since = 0;
                for poll in 0..POLLS {
                    if new_imports & (1 << poll) != 0 {
                        (import, since) = (serving::new_id(), poll);
                    }
                    stale = stale.after(std::slice::from_ref(&import), poll < polls_with_etcd);
                    assert_eq!(stale.includes(&import), since < polls_with_etcd);
                }
            }
        }
    }

    #[test]
    fn an_import_without_an_id_is_stale_until_it_is_deleted() {
        let import = [String::new()];
        let stale = Stale::Unknown.after(&import, false).after(&import, false);
        assert!(stale.includes(""));
        assert!(!stale.after(&[], false).after(&import, false).includes(""));
    }

    #[test]
    fn the_file_of_stale_imports_keeps_its_format() {
        let import = "192.0.2.1:2379 id=00000000000000ff";
        assert!(serving::has_id(import));
        let known = Stale::Known(vec![import.to_owned()]);
        for (stale, sample) in [
            (Stale::Unknown, r#""Unknown""#),
            (known, r#"{"Known":["192.0.2.1:2379 id=00000000000000ff"]}"#),
        ] {
            assert_eq!(serde_json::to_string(&stale).unwrap(), sample);
            assert_eq!(serde_json::from_str::<Stale>(sample).unwrap(), stale);
        }
    }
}

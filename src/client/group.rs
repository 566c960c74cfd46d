//! Closes the SSH connections of several clients at once when their certificate is replaced, or
//! moves them to the new certificate if it has the same permissions.
//!
//! Dropping the clients is not enough, because a running request or command keeps its connection
//! open. That connection would still have the permissions of the old certificate.

use super::endpoint::AskError;
use paxos_ssh_interface::transport::client::{ClientIdentity, Connection};
use paxos_ssh_interface::transport::pki::certify::Certificate;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// The pauses, in seconds, before a refused certificate is presented again. A node may refuse it at
/// first, for example because the node has not loaded a new CA yet.
const RETRY_PAUSES: [u64; 6] = [1, 2, 4, 8, 16, 32];

/// All connections of the clients that were created with this group.
#[derive(Default)]
pub struct ConnectionGroup(Mutex<State>);

#[derive(Default)]
struct State {
    is_closed: bool,
    connections: Vec<Weak<Connection>>,
    /// The task that presents the newest certificate again where it was refused.
    retries: Option<tokio::task::JoinHandle<()>>,
}

impl ConnectionGroup {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Aborts every connection. From now on, the group's clients fail as if every node had rejected
    /// their key.
    pub fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        for connection in state.connections.drain(..).filter_map(|weak| weak.upgrade()) {
            connection.cut();
        }
    }

    /// Presents the renewed certificate of `identity` on every connection. Where that fails, it is
    /// retried in the background for about a minute. If that fails too, the connection stays open
    /// until its old certificate expires.
    pub async fn renew(&self, identity: &ClientIdentity) {
        let Some(certificate) = identity.certificate() else { return };
        // A retry must not replace this certificate with the previous one.
        if let Some(retries) = self.lock().retries.take() {
            retries.abort();
        }
        let all = self.lock().connections.clone();
        let refused = present(all, certificate).await;
        if !refused.is_empty() {
            self.lock().retries = Some(tokio::spawn(retry(refused, certificate.clone())));
        }
    }

    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Adds a new connection, or aborts it if the group was closed during the handshake.
    pub(super) fn add(&self, connection: &Arc<Connection>) -> Result<(), AskError> {
        let mut state = self.lock();
        if state.is_closed {
            connection.cut();
            return Err(closed());
        }
        state.connections.retain(|weak| weak.strong_count() > 0);
        state.connections.push(Arc::downgrade(connection));
        Ok(())
    }
}

/// Presents `certificate` on the connections that still exist. Returns those on which that failed.
async fn present(
    connections: Vec<Weak<Connection>>,
    certificate: &Certificate,
) -> Vec<Weak<Connection>> {
    let mut attempts = Vec::new();
    for connection in connections.iter().filter_map(Weak::upgrade) {
        attempts.push(async move {
            if connection.renew(certificate).await {
                None
            } else {
                Some(Arc::downgrade(&connection))
            }
        });
    }
    futures::future::join_all(attempts).await.into_iter().flatten().collect()
}

async fn retry(mut refused: Vec<Weak<Connection>>, certificate: Certificate) {
    for pause in RETRY_PAUSES {
        tokio::time::sleep(Duration::from_secs(pause)).await;
        refused = present(refused, &certificate).await;
        if refused.is_empty() {
            return;
        }
    }
}

/// Returns the error that a client gets if it tries to log in after its group has been closed.
pub(super) fn closed() -> AskError {
    AskError::Denied("the credentials were replaced during the request".to_owned())
}

//! Closes the SSH connections of several clients at once when their certificate is replaced, or
//! moves them to the new certificate if it has the same permissions.
//!
//! Dropping the clients is not enough, because a running request or command keeps its connection
//! open. That connection would still have the permissions of the old certificate.

use super::endpoint::AskError;
use crate::transport::client::{ClientIdentity, Connection};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// All connections of the clients that were created with this group.
#[derive(Default)]
pub struct ConnectionGroup(Mutex<State>);

#[derive(Default)]
struct State {
    is_closed: bool,
    connections: Vec<Weak<Connection>>,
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

    /// Presents the renewed certificate of `identity` on every connection. A connection on which
    /// that fails stays open until its old certificate expires.
    pub async fn renew(&self, identity: &ClientIdentity) {
        let Some(certificate) = identity.certificate() else { return };
        let open: Vec<_> = self.lock().connections.iter().filter_map(Weak::upgrade).collect();
        futures::future::join_all(open.iter().map(|it| it.renew(certificate))).await;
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

/// Returns the error that a client gets if it tries to log in after its group has been closed.
pub(super) fn closed() -> AskError {
    AskError::Denied("the credentials were replaced during the request".to_owned())
}

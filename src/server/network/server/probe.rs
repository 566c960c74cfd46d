//! Checks that the client of a connection is still responsive.

use russh::server::Session;
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};

/// A client that leaves more pings unanswered is disconnected, because russh keeps each of them.
const UNANSWERED_PINGS_MAX: usize = 4096;

/// Sends liveness probes to the client of one connection.
#[derive(Debug, Clone)]
pub(super) struct Probe(pub(super) russh::server::Handle);

impl Probe {
    /// Sends a probe, and waits until the client responds or the connection closes.
    pub(super) async fn ping(&self) {
        // russh's handle cannot send a ping. As a substitute, ask the client to cancel a port
        // forwarding that does not exist. The client must respond with a rejection (RFC 4254,
        // sections 4 and 7.1), which shows that it is alive.
        let _ = self.0.cancel_forward_tcpip(String::new(), 0).await;
    }
}

/// Sends pings from the callbacks of one connection.
pub(super) struct Pings(Arc<Semaphore>);

impl Pings {
    pub(super) fn new() -> Pings {
        Pings(Arc::new(Semaphore::new(UNANSWERED_PINGS_MAX)))
    }

    /// Sends a ping. The returned future tells whether the client has answered it.
    pub(super) fn send(
        &self,
        session: &mut Session,
    ) -> Result<impl Future<Output = bool> + use<>, russh::Error> {
        let permit = Arc::clone(&self.0).try_acquire_owned().or(Err(russh::Error::Disconnect))?;
        let (answered, answer) = oneshot::channel();
        session.send_ping(answered)?;
        Ok(async move {
            let _permit = permit;
            answer.await.is_ok()
        })
    }
}

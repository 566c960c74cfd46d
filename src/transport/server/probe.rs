//! Asks the client of a connection for a sign of life.

/// Finds out whether the client of a connection is still there.
#[derive(Debug, Clone)]
pub(super) struct Probe(pub(super) russh::server::Handle);

impl Probe {
    /// Resolves when the client has answered, or the connection has ended.
    pub(super) async fn answered(&self) {
        // russh's handle has no ping. A client must answer every global request, and refuses this
        // one (RFC 4254, sections 4 and 7.1).
        let _refused = self.0.cancel_forward_tcpip(String::new(), 0).await;
    }
}

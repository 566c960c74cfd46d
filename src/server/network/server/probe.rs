//! Checks that the client of a connection is still responsive.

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

//! Logs in to a peer over a call-back. If this node cannot dial a peer, the peer opens the TCP
//! connection instead, which is called a *call-back*. Although this node accepted that connection,
//! it acts as the SSH client on it.

use super::proxy::Stream;
use super::{ClientIdentity, Connection, DialError, Dialler, Endpoint, handshake};
use crate::transport::settings::Settings;
use crate::transport::socket::SocketControl;
use tokio::net::TcpStream;

/// Verifies the host and authenticates over `stream`, exactly as on a dialled connection. The
/// caller must apply a timeout.
pub async fn log_in_on(
    stream: TcpStream,
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, DialError> {
    let stream = Stream::Dialled(stream);
    let control = SocketControl::default();
    // This guard aborts the connection if the handshake fails or is cancelled.
    let unfinished = control.abort_on_drop();
    let secured = handshake(Dialler::Peer, stream, endpoint, identity.into(), settings, &control);
    let mut connection = secured.await?;
    unfinished.disarm();
    // Clear `address`, which is meant to be the peer's listening address. On a call-back, the
    // socket only shows the source address from which the peer connected.
    connection.address = None;
    Ok(connection)
}

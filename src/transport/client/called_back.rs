//! A login on a connection that the peer has made.

use super::proxy::Stream;
use super::{ClientIdentity, Connection, DialError, Dialler, Endpoint, secure};
use crate::transport::settings::Settings;
use crate::transport::socket::SocketControl;
use tokio::net::TcpStream;

/// Checks the host and logs in, as after a dial. The caller sets the time limit.
pub(in crate::transport) async fn log_in_on(
    stream: TcpStream,
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, DialError> {
    let (stream, control) = (Stream::Dialled(stream), SocketControl::default());
    let unfinished = control.cut_on_drop();
    let secured = secure(Dialler::Peer, stream, endpoint, (identity, &[]), settings, &control);
    let mut connection = secured.await?;
    unfinished.disarm();
    // The peer does not listen where the connection came from.
    connection.address = None;
    Ok(connection)
}

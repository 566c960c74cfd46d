//! Recognizes call-backs among accepted connections.
//!
//! If this node cannot dial a peer, it asks the peer to open the TCP connection instead. Such a
//! connection is a *call-back*. The peer first sends a line of text with a *ticket*, which
//! identifies the dial attempt that is waiting for the connection.
//!
//! The server checks for a ticket only while some dial attempt is waiting. At other times, it
//! treats every connection as SSH, and the handshake rejects a ticket line as an invalid version
//! string.

use crate::formats::peer::call_back::{LINE_BYTES, LINE_START, Ticket};
use crate::network::call_backs::CallBacks;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// How long to wait for a connection's first byte before assuming that it is an SSH connection.
/// This is long enough for one lost packet to be retransmitted.
///
/// Nodes and OpenSSH send their first bytes immediately. An SSH client that sends nothing until it
/// has received the server's version string is delayed by this long.
const FIRST_BYTE_WAIT: Duration = Duration::from_secs(1);

/// The result of checking an accepted connection for a ticket.
pub(super) enum Opening {
    /// The connection is not a call-back. No bytes have been consumed.
    Ssh(TcpStream),
    /// The connection is a call-back, and was passed to the waiting dial.
    Redeemed,
    /// The ticket was invalid or did not arrive in time, and the connection was closed.
    Refused,
}

/// Checks whether `stream` is a call-back. If so, reads exactly the ticket line, with `limit` as
/// the timeout, and passes the stream to the waiting dial.
pub(super) async fn open(
    mut stream: TcpStream,
    call_backs: &CallBacks,
    limit: Duration,
) -> Opening {
    let mut line = [0; LINE_BYTES];
    // After a timeout or an error, `line` stays zero, so the connection is treated as SSH.
    let _ = tokio::time::timeout(FIRST_BYTE_WAIT, stream.peek(&mut line[..1])).await;
    if !LINE_START.as_bytes().starts_with(&line[..1]) {
        return Opening::Ssh(stream);
    }
    if let Ok(Ok(_)) = tokio::time::timeout(limit, stream.read_exact(&mut line)).await
        && let Some(ticket) = Ticket::from_line(&line)
        // Detach the stream from this runtime, because the dial may run on another thread.
        && let Ok(stream) = stream.into_std()
        && call_backs.redeem(ticket, stream)
    {
        return Opening::Redeemed;
    }
    Opening::Refused
}

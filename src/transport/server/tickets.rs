//! Recognizes call-backs among accepted connections.
//!
//! A *call-back* is a TCP connection that a peer opens at this node's request, because the peer
//! cannot be dialled. It starts with a line of text containing the *ticket* that identifies the
//! request.
//!
//! The server only checks for a ticket while a dial is waiting for a call-back. At other times, the
//! SSH handshake rejects the line as an invalid version string.

use crate::transport::call_backs::CallBacks;
use crate::wire::peer::call_back::{LINE_BYTES, LINE_START, Ticket};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// How long to wait for the first byte, which allows for one lost packet. Nodes and OpenSSH send
/// immediately. A client that waits for the server's version string first is delayed by this long.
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
    let _silent_or_gone = tokio::time::timeout(FIRST_BYTE_WAIT, stream.peek(&mut line[..1])).await;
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

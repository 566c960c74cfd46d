//! Tells call-backs from other accepted connections, by their first bytes.
//!
//! Only while a dial waits for one. At other times SSH refuses the line, like any other that is no
//! version line.

use crate::transport::call_backs::CallBacks;
use crate::wire::peer::call_back::{LINE_BYTES, LINE_START, Ticket};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// How long to wait for the first byte: time for one lost packet. Nodes and OpenSSH send at once; a
/// client that waits for our version line is delayed by this much.
const FIRST_BYTE_WAIT: Duration = Duration::from_secs(1);

/// What an accepted connection turned out to be.
pub(super) enum Opening {
    /// No call-back. Nothing was read from it.
    Ssh(TcpStream),
    /// A dial has taken it.
    Redeemed,
    /// Its line came late or had no open ticket, and it is closed.
    Refused,
}

/// Reads the line of a call-back, within `limit`, and nothing beyond it.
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
        // The dial may run on another thread.
        && let Ok(stream) = stream.into_std()
        && call_backs.redeem(ticket, stream)
    {
        return Opening::Redeemed;
    }
    Opening::Refused
}

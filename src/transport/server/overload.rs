//! Tells a client that there is no room for it, in a message that every SSH client shows.
//!
//! The message is the protocol's own: SSH_MSG_DISCONNECT may be sent right after the version line,
//! before any key is exchanged, so it costs the node neither a handshake nor a place among its
//! connections.

use russh::Disconnect;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

/// How long a client may take to read why it is not served.
const READ_MAX: Duration = Duration::from_secs(2);

/// Clients that are told at once. In a flood of more, the others are closed without a word: each
/// holds a file descriptor until it has read the message.
const AT_ONCE_MAX: usize = 64;

/// The message's number in the protocol.
const MSG_DISCONNECT: u8 = 1;

/// While nothing is encrypted, a packet is a multiple of this long, with so much padding at least.
const BLOCK_BYTES: usize = 8;
const PADDING_BYTES_MIN: usize = 4;

/// Says goodbye to clients over the limit.
#[derive(Debug, Clone)]
pub(crate) struct Farewell(Arc<Semaphore>);

impl Default for Farewell {
    fn default() -> Farewell {
        Farewell(Arc::new(Semaphore::new(AT_ONCE_MAX)))
    }
}

impl Farewell {
    /// Sends the reason, and closes the connection once the client has read it.
    pub(crate) fn send(&self, stream: TcpStream, version: &str, reason: &str) {
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else { return };
        let message = [version.as_bytes(), b"\r\n", &disconnect(reason)].concat();
        tokio::spawn(async move {
            let _gone_or_slow = tokio::time::timeout(READ_MAX, tell(stream, &message)).await;
            drop(permit);
        });
    }
}

/// Reads until the client hangs up: a socket that is closed with something unread in it takes the
/// message back.
async fn tell(mut stream: TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(message).await?;
    stream.shutdown().await?;
    let mut ignored = [0; 1024];
    while stream.read(&mut ignored).await? > 0 {}
    Ok(())
}

/// The packet: its length, that of the padding, the message, the padding.
fn disconnect(reason: &str) -> Vec<u8> {
    let text = |text: &str| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
    let code = (Disconnect::TooManyConnections as u32).to_be_bytes();
    let message = [&[MSG_DISCONNECT][..], &code, &text(reason), &text("")].concat();
    let unpadded = size_of::<u32>() + 1 + message.len();
    let padding = BLOCK_BYTES - unpadded % BLOCK_BYTES;
    let padding = if padding < PADDING_BYTES_MIN { padding + BLOCK_BYTES } else { padding };
    let length = 1 + message.len() + padding;
    [&(length as u32).to_be_bytes()[..], &[padding as u8], &message, &vec![0; padding]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_has_whole_blocks_and_enough_padding() {
        for length in 0..20 {
            let packet = disconnect(&"x".repeat(length));
            assert_eq!(packet.len() % BLOCK_BYTES, 0);
            assert_eq!(packet[..4], (packet.len() as u32 - 4).to_be_bytes());
            let padding = usize::from(packet[4]);
            assert!((PADDING_BYTES_MIN..PADDING_BYTES_MIN + BLOCK_BYTES).contains(&padding));
            assert_eq!(packet.len(), 4 + 1 + (1 + 4 + 4 + length + 4) + padding);
        }
    }
}

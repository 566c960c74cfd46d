//! Rejects a client when the node is at its connection limit, with a message that every SSH client
//! displays.
//!
//! SSH allows `SSH_MSG_DISCONNECT` directly after the version string, before the key exchange. A
//! rejection therefore needs no handshake and does not count towards the connection limit.

use russh::Disconnect;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

/// How long a client has to read the message.
const READ_MAX: Duration = Duration::from_secs(2);

/// The limit on concurrent rejections, each of which holds a file descriptor until the client has
/// read the message. Further connections are closed without a message.
const AT_ONCE_MAX: usize = 64;

/// The message number of `SSH_MSG_DISCONNECT`.
const MSG_DISCONNECT: u8 = 1;

/// The length of an unencrypted SSH packet must be a multiple of this block size.
const BLOCK_BYTES: usize = 8;
const PADDING_BYTES_MIN: usize = 4;

/// Sends disconnect messages to clients that exceed the connection limit.
#[derive(Debug, Clone)]
pub(crate) struct Rejector(Arc<Semaphore>);

impl Default for Rejector {
    fn default() -> Rejector {
        Rejector(Arc::new(Semaphore::new(AT_ONCE_MAX)))
    }
}

impl Rejector {
    /// Sends the reason, and closes the connection once the client has read it.
    pub(crate) fn send(&self, stream: TcpStream, version: &str, reason: &str) {
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else { return };
        let message = [version.as_bytes(), b"\r\n", &disconnect(reason)].concat();
        tokio::spawn(async move {
            let _ = tokio::time::timeout(READ_MAX, send_and_drain(stream, &message)).await;
            drop(permit);
        });
    }
}

/// Sends `message`, and then discards the client's input until the client disconnects. If the
/// server closed the socket with input still unread, the kernel would send a TCP reset, and the
/// client could lose the message.
async fn send_and_drain(mut stream: TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(message).await?;
    stream.shutdown().await?;
    let mut ignored = [0; 1024];
    while stream.read(&mut ignored).await? > 0 {}
    Ok(())
}

/// Encodes a disconnect packet, which consists of the packet length, the padding length, the
/// message and the padding.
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

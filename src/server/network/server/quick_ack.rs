//! Makes the kernel acknowledge a client's packets at once during the login.
//!
//! OpenSSH's client leaves Nagle's algorithm on until it has logged in. When it writes twice in a
//! row, it therefore holds back the second write until the first is acknowledged. The node has
//! nothing to send at that point, so Linux would delay the acknowledgement by 40 ms.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::SetOnce;

/// A TCP connection without delayed acknowledgements, until a login of type `L` is recorded.
pub(super) struct QuickAck<L> {
    stream: TcpStream,
    login: Arc<SetOnce<L>>,
}

impl<L> QuickAck<L> {
    pub(super) fn until(login: Arc<SetOnce<L>>, stream: TcpStream) -> QuickAck<L> {
        QuickAck { stream, login }
    }
}

/// Sends any pending acknowledgement. The kernel resets this option by itself, so it must be set
/// after each read.
#[cfg(target_os = "linux")]
fn acknowledge(stream: &TcpStream) {
    // A failure only makes the login slower.
    let _ = rustix::net::sockopt::set_tcp_quickack(stream, true);
}

#[cfg(not(target_os = "linux"))]
fn acknowledge(_stream: &TcpStream) {}

impl<L> AsyncRead for QuickAck<L> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(context, out))?;
        if !self.login.initialized() {
            acknowledge(&self.stream);
        }
        Poll::Ready(Ok(()))
    }
}

impl<L> AsyncWrite for QuickAck<L> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use rustix::net::sockopt::{set_tcp_quickack, tcp_quickack};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_read_turns_delayed_acknowledgements_off_only_during_the_login() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let login = Arc::new(SetOnce::new());
        let mut server = QuickAck::until(Arc::clone(&login), listener.accept().await.unwrap().0);
        client.write_all(b"abc").await.unwrap();
        server.read_u8().await.unwrap();
        // The rest has arrived and is acknowledged, so no timer of the kernel changes the option.
        let mut is_quick_after_read = async || {
            set_tcp_quickack(&server.stream, false).unwrap();
            server.read_u8().await.unwrap();
            tcp_quickack(&server.stream).unwrap()
        };
        assert!(is_quick_after_read().await);
        login.set(()).unwrap();
        assert!(!is_quick_after_read().await);
    }
}

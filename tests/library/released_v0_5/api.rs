//! The shapes of the items in `api` that `released_v0_4/` does not check.

use super::names::*;

traits! {
    NodeHandle: [Backend<View = Sight>];
    TcpListener: [Listener<Stream = TcpStream>];
    UnixListener Socket: [Listener<Stream = UnixStream>];
}

implementations! {
    [B: Sync + Send] Api<B>: [Send + Sync];
    [B: Debug] Api<B>: [Debug];
    [B] Api<B>: [Clone];
    [B: Backend] Api<B>: [Sessions];
    [This: Backend] This::View: [Reads];
    [This: Backend] This: ['static + Clone + Send + Sync];
    [This: Reads] This: ['static + Send + Sync];
    [This: Listener] This::Stream: ['static + AsyncRead + AsyncWrite + Send + Unpin];
    [This: Listener] This: ['static + Send];
    [This: HttpService] This: ['static + Send + Sync];
}

fn check_hides_close<This: Listener>() -> bool {
    This::HIDES_CLOSE
}

//! Opens the server's listening sockets for IPv4 and IPv6.

use super::BACKLOG;
use rustix::io::Errno;
use rustix::net::sockopt::set_ipv6_v6only;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::{TcpListener, TcpSocket};

/// Returns whether `addresses` contains the IPv4 wildcard address with `port`.
pub(super) fn has_all_of_ipv4(addresses: &[SocketAddr], port: u16) -> bool {
    addresses.contains(&(Ipv4Addr::UNSPECIFIED, port).into())
}

/// Binds a listener. An IPv6 wildcard socket normally accepts IPv4 too. Setting `leaves_ipv4` turns
/// that off, so that a separate IPv4 socket can use the same port.
pub(super) fn listen_on(address: SocketAddr, leaves_ipv4: bool) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Connections of a previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    if leaves_ipv4 {
        set_ipv6_v6only(&socket, true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Returns whether `error` means that the kernel does not support IPv6.
pub(super) fn lacks_ipv6(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error())
}

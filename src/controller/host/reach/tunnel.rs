//! Forwards standard input and output to a local TCP port, like `nc`.
//!
//! The controller runs this inside a pod to reach the node, because a pod's address works only
//! inside Kubernetes. For SSH hosts it uses `ssh -W` instead. The tunnel only relays the encrypted
//! SSH stream, so the client and the node still authenticate each other as usual.

use super::pipe::each_chunk;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream};

/// The hidden subcommand that runs the tunnel. Its argument is the port.
pub const TUNNEL: &str = "become-tunnel";

/// Connects to a local port and relays data in both directions until the node closes the
/// connection.
///
/// # Errors
/// Fails if nothing listens on the port, or on an I/O error.
pub fn run(port: u16, input: impl Read + Send + 'static, output: impl Write) -> io::Result<()> {
    // Avoid the name `localhost`, because a container image may have no `/etc/hosts`.
    let here: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let stream = TcpStream::connect(&here.map(|ip| SocketAddr::new(ip, port))[..])?;
    stream.set_nodelay(true)?;
    let to_node = stream.try_clone()?;
    std::thread::spawn(move || {
        // Ignore errors while copying from the client to the node. The shutdown below tells the
        // node that the input has ended.
        let _broken = relay(input, &to_node);
        let _closed_already = to_node.shutdown(Shutdown::Write);
    });
    relay(stream, output)
}

/// Copies `from` to `to`. Flushes after every chunk, because the sender may be waiting for a
/// response.
fn relay(from: impl Read, mut to: impl Write) -> io::Result<()> {
    each_chunk(from, |chunk| to.write_all(chunk).and_then(|()| to.flush()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn data_and_end_of_file_pass_in_both_directions() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let node = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut received = Vec::new();
            stream.read_to_end(&mut received).unwrap();
            received.reverse();
            stream.write_all(&received).unwrap();
        });
        let mut response = Vec::new();
        run(port, &b"\x00\x01abc"[..], &mut response).unwrap();
        assert_eq!(response, b"cba\x01\x00");
        node.join().unwrap();
        assert!(run(port, io::empty(), io::sink()).is_err(), "nothing listens any more");
    }
}

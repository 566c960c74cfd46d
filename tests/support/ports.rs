//! TCP ports for the servers that tests start.
//!
//! A port must stay free while its node is stopped, and test programs may run at the same time. So
//! each process reserves blocks of ports, by binding the first port of a block for UDP. The kernel
//! releases that reservation when the process exits.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex};
use tokio::net::TcpSocket;

/// The ports to allocate. They are below the kernel's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;

/// A local node also serves HTTP, on its SSH port plus this offset. Every second range of 1000 in
/// [`PORTS`] is therefore left free for HTTP.
const HTTP_OFFSET: u16 = 1000;

/// The size of a block. There are enough blocks for 100 processes, and each process needs only a
/// few, at one file descriptor per block.
const BLOCK_PORTS: u16 = 50;

/// Allocates ports from the blocks that this process has reserved.
#[derive(Default)]
pub struct PortAllocator {
    blocks: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl PortAllocator {
    /// Returns an unused port, and reserves another block if necessary.
    pub fn take(&mut self) -> u16 {
        loop {
            match self.unused.find(|port| is_free(*port) && is_free(port + HTTP_OFFSET)) {
                Some(port) => return port,
                None => self.reserve_block(),
            }
        }
    }

    fn reserve_block(&mut self) {
        let (first, socket) = PORTS
            .step_by(BLOCK_PORTS.into())
            .filter(|first| (first / HTTP_OFFSET).is_multiple_of(2))
            .find_map(|first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?)))
            .expect("a block of ports is free");
        self.blocks.push(socket);
        self.unused = first..first + BLOCK_PORTS;
    }
}

/// Returns whether the port can be bound. The socket does not listen, because a child process that
/// another thread is starting keeps a copy of it until `exec`, and would then occupy the port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a file descriptor is free");
    socket.set_reuseaddr(true).expect("every socket has this option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// Returns an unused port that no other test will get while this process runs.
pub fn free_port() -> u16 {
    static ALLOCATOR: LazyLock<Mutex<PortAllocator>> = LazyLock::new(Mutex::default);
    ALLOCATOR.lock().expect("the ports have not run out").take()
}

/// A port that listens but accepts no connection. It stands in for another program.
pub struct OccupiedPort(pub TcpListener);

impl OccupiedPort {
    /// Listens on a free port of the loopback interface.
    pub fn bind() -> OccupiedPort {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, free_port()));
        OccupiedPort(listener.expect("the port is free"))
    }

    /// Returns the address as `HOST:PORT`.
    pub fn address(&self) -> String {
        self.0.local_addr().expect("the socket is bound").to_string()
    }
}

impl Drop for OccupiedPort {
    /// Closing the socket is not enough. A child process that another thread is starting has a copy
    /// of it until its `exec`, and that copy would accept connections and then reset them.
    fn drop(&mut self) {
        let _unsupported = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}

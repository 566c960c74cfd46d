//! TCP ports for the servers that tests start.
//!
//! A port must stay free while its node is stopped, and test programs may run at the same time. So
//! each process reserves blocks of ports, by binding the first port of a block for UDP. The kernel
//! releases that reservation when the process exits.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;
use tokio::net::TcpSocket;

/// The ports to allocate. They are below the kernel's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;

/// A local node also serves HTTP, this far above its SSH port. Every other thousand of [`PORTS`] is
/// left to those listeners.
const HTTP_OFFSET: u16 = 1000;

/// Small enough for a hundred processes, and large enough that each needs few file descriptors.
const BLOCK_PORTS: u16 = 50;

/// The ports of one process.
struct Reserved {
    blocks: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Reserved {
    const NONE: Reserved = Reserved { blocks: Vec::new(), unused: 0..0 };

    fn take(&mut self) -> u16 {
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

/// Binds the port without listening. A child process that another thread is starting keeps a copy
/// of the socket until its `exec`, and a copy that listens would occupy the port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a file descriptor is free");
    socket.set_reuseaddr(true).expect("every socket has this option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// Returns an unused port that no other test will get while this process runs.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved::NONE);
    RESERVED.lock().expect("the ports have not run out").take()
}

#[test]
fn two_processes_share_no_port_for_ssh_or_http() {
    let (mut processes, mut taken) = ([Reserved::NONE; 2], std::collections::BTreeSet::new());
    for nth in 0..=usize::from(HTTP_OFFSET) {
        let port = processes[nth % 2].take();
        assert!(taken.insert(port) && taken.insert(port + HTTP_OFFSET), "{port} is used twice");
    }
}

//! Uses `/proc` to find which node opened a local TCP connection.
//!
//! All nodes connect from 127.0.0.1, so the address does not identify them. `/proc/net/tcp` gives
//! the socket's inode, and each node's file descriptors show who owns it. A lookup takes a few
//! milliseconds. A lookup for a closed connection must be as fast, or a busy proxy would never
//! catch up.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The index of the inode column in `/proc/net/tcp`.
const INODE_COLUMN: usize = 9;

/// How often to read `/proc/net/tcp`. A read can miss a line while other sockets open and close.
const LOOKS: usize = 10;

/// Returns the index of the node that connected from `from` to `to`, or `None` for any other
/// process. `directory` has a subdirectory for each node, which contains that node's executable.
pub fn node_at(
    from: SocketAddr,
    to: SocketAddr,
    directory: &Path,
    nodes: &[&'static str],
) -> Option<usize> {
    let socket = format!("socket:[{}]", socket_number(from, to)?);
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let path = process.path();
        let Ok(executable) = fs::read_link(path.join("exe")) else { continue };
        let Ok(below) = executable.strip_prefix(directory) else { continue };
        let node = nodes.iter().position(|node| below.starts_with(node));
        let Some(node) = node else { continue };
        let mut files = fs::read_dir(path.join("fd")).into_iter().flatten().flatten();
        let holds = |target: &Path| target.as_os_str().as_bytes() == socket.as_bytes();
        if files.any(|file| fs::read_link(file.path()).is_ok_and(|target| holds(&target))) {
            return Some(node);
        }
    }
    None
}

/// Returns the inode of the socket that connected from `from` to `to`, or `None` if it is closed.
fn socket_number(from: SocketAddr, to: SocketAddr) -> Option<String> {
    let (from, to) = (as_the_kernel_writes(from)?, as_the_kernel_writes(to)?);
    // A closed connection is listed with inode 0, so there is no need to retry.
    (0..LOOKS).find_map(|_| listed_number(&from, &to)).filter(|number| number != "0")
}

/// Looks up the inode. Stops at the first match, because the kernel generates the table on demand.
fn listed_number(from: &str, to: &str) -> Option<String> {
    let table = BufReader::new(fs::File::open("/proc/net/tcp").ok()?);
    table.lines().map_while(Result::ok).find_map(|line| {
        let mut columns = line.split_ascii_whitespace();
        let is_it = columns.nth(1) == Some(from) && columns.next() == Some(to);
        // The iterator has already consumed three columns.
        if is_it { columns.nth(INODE_COLUMN - 3).map(str::to_owned) } else { None }
    })
}

/// Formats an address as in `/proc/net/tcp`: hexadecimal, with the IP in native byte order.
fn as_the_kernel_writes(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

#[test]
fn a_socket_is_found_by_its_ends() {
    use std::os::fd::AsRawFd;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let dialled = listener.local_addr().expect("it is bound");
    let client = std::net::TcpStream::connect(dialled).expect("it listens");
    let link = fs::read_link(format!("/proc/self/fd/{}", client.as_raw_fd()));
    let link = link.expect("our own files can be seen").display().to_string();
    let address = client.local_addr().expect("it is connected");
    let number = socket_number(address, dialled).expect("it is listed");
    assert_eq!(format!("socket:[{number}]"), link);
    let nodes = ["node1"];
    assert_eq!(node_at(address, dialled, Path::new("/nowhere"), &nodes), None, "it is no node's");
    // Treat the test process as a node that is named after its executable.
    let executable = std::env::current_exe().expect("there is one");
    let name: &'static str =
        executable.file_name().and_then(|n| n.to_str()).expect("text").to_owned().leak();
    let directory = executable.parent().expect("it is a file");
    assert_eq!(node_at(address, dialled, directory, &["other", name]), Some(1));
}

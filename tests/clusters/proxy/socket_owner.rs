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

/// The most reads of `/proc/net/tcp`. A read can miss a line while other sockets open and close.
const READS_MAX: usize = 10;

/// Returns the index of the node that connected from `from` to `to`, or `None` for any other
/// process. `directory` has a subdirectory for each node, which contains that node's executable.
pub fn connecting_node(
    from: SocketAddr,
    to: SocketAddr,
    directory: &Path,
    nodes: &[&'static str],
) -> Option<usize> {
    let socket = format!("socket:[{}]", socket_inode(from, to)?);
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let path = process.path();
        let Ok(executable) = fs::read_link(path.join("exe")) else { continue };
        let Ok(relative) = executable.strip_prefix(directory) else { continue };
        let node = nodes.iter().position(|node| relative.starts_with(node));
        let Some(node) = node else { continue };
        let mut files = fs::read_dir(path.join("fd")).into_iter().flatten().flatten();
        let is_socket = |target: &Path| target.as_os_str().as_bytes() == socket.as_bytes();
        if files.any(|file| fs::read_link(file.path()).is_ok_and(|target| is_socket(&target))) {
            return Some(node);
        }
    }
    None
}

/// Returns the inode of the socket that connected from `from` to `to`, or `None` if it is closed.
fn socket_inode(from: SocketAddr, to: SocketAddr) -> Option<String> {
    let (from, to) = (proc_format(from)?, proc_format(to)?);
    // A closed connection is listed with inode 0, so there is no need to retry.
    (0..READS_MAX).find_map(|_| find_inode(&from, &to)).filter(|inode| inode != "0")
}

/// Looks up the inode. Stops at the first match, because the kernel generates the table on demand.
fn find_inode(from: &str, to: &str) -> Option<String> {
    let table = BufReader::new(fs::File::open("/proc/net/tcp").ok()?);
    table.lines().map_while(Result::ok).find_map(|line| {
        let mut columns = line.split_ascii_whitespace();
        let is_match = columns.nth(1) == Some(from) && columns.next() == Some(to);
        // The iterator has already consumed three columns.
        if is_match { columns.nth(INODE_COLUMN - 3).map(str::to_owned) } else { None }
    })
}

/// Formats an address as in `/proc/net/tcp`: hexadecimal, with the IP in native byte order.
fn proc_format(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

#[test]
fn the_owner_of_a_socket_is_found_by_its_addresses() {
    use std::os::fd::AsRawFd;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = listener.local_addr().expect("the socket is bound");
    let client = std::net::TcpStream::connect(server).expect("the server listens");
    let link = fs::read_link(format!("/proc/self/fd/{}", client.as_raw_fd()));
    let link = link.expect("the socket has a link in /proc").display().to_string();
    let address = client.local_addr().expect("the client is connected");
    let inode = socket_inode(address, server).expect("the socket is listed");
    assert_eq!(format!("socket:[{inode}]"), link);
    let nodes = ["node1"];
    assert_eq!(
        connecting_node(address, server, Path::new("/nowhere"), &nodes),
        None,
        "no node owns the socket"
    );
    // Treat the test process as a node that is named after its executable.
    let executable = std::env::current_exe().expect("the test program has a path");
    let name: &'static str = executable
        .file_name()
        .and_then(|name| name.to_str())
        .expect("the name is UTF-8")
        .to_owned()
        .leak();
    let directory = executable.parent().expect("the path has a parent");
    assert_eq!(connecting_node(address, server, directory, &["other", name]), Some(1));
}

//! Finds the processes that hold a node's listen addresses, and detects whether they are other
//! `paxos` nodes.
//!
//! The detection needs no privileges, because `/proc` shows the owner of each listening socket and
//! the arguments of each process to all users. A node is therefore recognised even if it runs as
//! another account or was started from another home directory.

use crate::host::found::{OtherNode, PortHolder};
use crate::host::process;
use crate::host::system::user_name;
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::transport::pki::no_follow;
use procfs_core::net::{TcpNetEntries, TcpState};
use procfs_core::{ExplicitSystemInfo, FromReadSI};
use serde::Deserialize;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

/// Returns the addresses in `listen` that are already in use, with the process that holds each.
pub(crate) fn port_conflicts(listen: &[String], node: &str) -> Vec<PortHolder> {
    let in_use = |address: &SocketAddr| match TcpListener::bind(address) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => true,
        // Without root, `bind` cannot test a port below 1024. Read `/proc/net/tcp` instead.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            !listening(address.port()).is_empty()
        }
        _ => false,
    };
    let addresses = listen.iter().filter_map(|text| address_of(text));
    let found = addresses.filter(in_use).map(|address| {
        let process = listener(address).or_else(|| guess_listener(address.port(), node));
        let node = process.as_ref().and_then(|(pid, _)| node_of(*pid));
        PortHolder { address: address.to_string(), process, node }
    });
    found.collect()
}

/// Returns the port conflicts that a running node would have after moving from its current
/// addresses (`now`) to `listen`.
pub(super) fn new_port_conflicts(listen: &[String], now: &[String], node: &str) -> Vec<PortHolder> {
    let port = |text: &String| text.rsplit_once(':').map(|(_, port)| port.to_owned());
    // Skip the node's current ports, which the node itself holds.
    let on_new_ports = listen.iter().filter(|it| now.iter().all(|old| port(old) != port(it)));
    port_conflicts(&on_new_ports.cloned().collect::<Vec<_>>(), node)
}

/// Returns the addresses in `listen` that are not assigned to this machine. The node's current
/// addresses (`now`) are not checked.
pub(super) fn missing(listen: &[String], now: &[String]) -> Vec<String> {
    let is_missing = |address: &SocketAddr| {
        let bound = TcpListener::bind((address.ip(), 0));
        !address.ip().is_unspecified()
            && bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    };
    let new = listen.iter().filter(|it| !now.contains(it)).filter_map(|text| address_of(text));
    new.filter(is_missing).map(|address| address.to_string()).collect()
}

/// Parses `ip:port` or `localhost:port`. Returns `None` for other host names, because resolving
/// them may be slow.
fn address_of(text: &str) -> Option<SocketAddr> {
    let local = || {
        let port = text.strip_prefix("localhost:")?.parse().ok()?;
        Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
    };
    text.parse().ok().or_else(local)
}

/// Guesses which process listens on `port`, and returns its pid and process name.
///
/// This is the fallback for another user's process, whose file descriptors cannot be read. It finds
/// the user who owns the socket, and searches that user's processes for a node named `node`.
fn guess_listener(port: u16, node: &str) -> Option<(u32, String)> {
    let users: Vec<u32> = listening(port).into_iter().map(|(_, user)| user).collect();
    let is_the_node = |pid: &u32| {
        process::user_of(*pid).is_some_and(|user| users.contains(&user))
            && process::settings_of(*pid).is_some_and(|settings| {
                cluster_and_node(&settings).is_some_and(|(_, name)| name == node)
            })
    };
    let pid = process::pids()?.find(is_the_node)?;
    Some((pid, process::name_of(pid)))
}

/// Describes the node that runs as process `pid`, or returns `None` if the process is not a node.
fn node_of(pid: u32) -> Option<OtherNode> {
    let settings = process::settings_of(pid)?;
    let (cluster, name) = cluster_and_node(&settings)?;
    // A node's working directory is its data directory. If the working directory cannot be read,
    // assume that the data directory is the one that contains the node's settings file.
    let directory = fs::read_link(format!("/proc/{pid}/cwd")).ok().filter(|path| path.is_dir());
    let directory = directory.or_else(|| settings.parent().map(Path::to_owned))?;
    let user = process::user_of(pid).map(user_name)?;
    Some(OtherNode { cluster, name, directory, user })
}

/// Returns the pid and name of the process that listens on the port of `address`, if its file
/// descriptors can be read.
fn listener(address: SocketAddr) -> Option<(u32, String)> {
    let inodes = listening(address.port());
    let socket_links: Vec<PathBuf> =
        inodes.iter().map(|(inode, _)| PathBuf::from(format!("socket:[{inode}]"))).collect();
    for pid in process::pids()? {
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { continue };
        let is_listening_socket =
            |link: io::Result<PathBuf>| link.is_ok_and(|link| socket_links.contains(&link));
        if files.flatten().any(|file| is_listening_socket(fs::read_link(file.path()))) {
            return Some((pid, process::name_of(pid)));
        }
    }
    None
}

/// Returns the inode and the owner's UID of every socket that listens on `port`.
fn listening(port: u16) -> Vec<(u64, u32)> {
    // The parser of these tables uses only the byte order, so the other fields are placeholders.
    let system = ExplicitSystemInfo {
        boot_time_secs: 0,
        ticks_per_second: 0,
        page_size: 0,
        is_little_endian: cfg!(target_endian = "little"),
    };
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(|table| TcpNetEntries::from_file(table, &system).ok())
        .flat_map(|table| table.0)
        .filter(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port)
        .map(|socket| (socket.inode, socket.uid))
        .collect()
}

/// The node that a settings file belongs to.
#[derive(Deserialize)]
pub(crate) struct SettingsOwner {
    pub cluster: String,
    pub node: String,
    pub id: u64,
    /// The data directory as written, so possibly with a leading `~/`.
    pub data_dir: Option<PathBuf>,
}

impl SettingsOwner {
    /// Reads the node's identity from the contents of a settings file. Returns `None` if they are
    /// missing or invalid.
    pub fn of(settings: Option<&[u8]>) -> Option<SettingsOwner> {
        yaml::deserialize(std::str::from_utf8(settings?).ok()?).ok()
    }

    /// Returns the node name in `settings` if it differs from `node`.
    pub fn other_than(node: &str, settings: Option<&[u8]>) -> Option<String> {
        Some(SettingsOwner::of(settings)?.node).filter(|owner| owner != node)
    }
}

/// Returns the cluster name and node name from a settings file. If the file cannot be read, takes
/// the names from its path, which is assumed to end in `CLUSTER/NODE/config.yaml`.
fn cluster_and_node(settings: &Path) -> Option<(String, String)> {
    let read = no_follow::read(settings).ok();
    if let Some(SettingsOwner { cluster, node, .. }) = SettingsOwner::of(read.as_deref()) {
        return Some((cluster, node));
    }
    let directory: PathBuf = settings.parent()?.to_owned();
    let part = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
    Some((part(directory.parent()?)?, part(&directory)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_reported_with_its_holder() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let found = port_conflicts(std::slice::from_ref(&address), "n1");
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].address, address);
        assert_eq!(found[0].process.as_ref().map(|(pid, _)| *pid), Some(std::process::id()));
        assert_eq!(found[0].node, None, "it is not a node");
        let by_name = format!("localhost:{}", socket.local_addr().unwrap().port());
        assert_eq!(port_conflicts(&[by_name], "n1").len(), 1);
        drop(socket);
        // The port may stay in use for a moment, so retry. If another test has just forked, its
        // child holds a copy of the socket until the child calls `exec`.
        let free = |_| port_conflicts(std::slice::from_ref(&address), "n1").is_empty();
        assert!((0..1000).any(free), "the port is free");
    }

    #[test]
    fn a_node_is_named_by_its_settings_or_their_path() {
        let folder = tempfile::tempdir().unwrap();
        let settings = folder.path().join("paxos/c/n1/config.yaml");
        let is = |cluster: &str, node: &str| Some((cluster.to_owned(), node.to_owned()));
        assert_eq!(cluster_and_node(&settings), is("c", "n1"), "the settings file is missing");
        fs::create_dir_all(settings.parent().unwrap()).unwrap();
        fs::write(&settings, "cluster: d\nnode: n2\nid: 2\nlisten: []\n").unwrap();
        assert_eq!(cluster_and_node(&settings), is("d", "n2"));
    }
}

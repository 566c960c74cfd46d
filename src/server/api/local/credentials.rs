//! Gets the UID and groups of a Unix socket's peer from the kernel; see unix(7).

use std::io;
use tokio::net::UnixStream;

/// The UID and group IDs that a process had when it connected.
#[derive(Debug, Clone)]
pub(super) struct Credentials {
    pub(super) user: u32,
    pub(super) groups: Vec<u32>,
}

impl Credentials {
    pub(super) fn of(stream: &UnixStream) -> io::Result<Credentials> {
        let peer = stream.peer_cred()?;
        let mut groups = supplementary_groups(stream)?;
        groups.push(peer.gid());
        Ok(Credentials { user: peer.uid(), groups })
    }
}

/// Returns the peer's supplementary groups using `SO_PEERGROUPS`, which requires Linux 4.13.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither rustix nor nix has this option")]
fn supplementary_groups(stream: &UnixStream) -> io::Result<Vec<u32>> {
    use nix::libc::{ENOPROTOOPT, ERANGE, SO_PEERGROUPS, SOL_SOCKET, getsockopt, socklen_t};
    use std::os::fd::AsRawFd;
    let mut groups: Vec<u32> = Vec::new();
    // If the buffer is too small, the first call fails and reports the required size. The second
    // call then succeeds, because the kernel recorded the groups when the peer connected, and they
    // cannot change between the calls.
    for _ in 0..2 {
        let mut bytes = size_of_val(&groups[..]) as socklen_t;
        let socket = stream.as_raw_fd();
        let buffer = groups.as_mut_ptr().cast();
        // SAFETY: the socket is open, and the kernel writes at most `bytes` to the buffer.
        let result = unsafe { getsockopt(socket, SOL_SOCKET, SO_PEERGROUPS, buffer, &mut bytes) };
        let error = io::Error::last_os_error();
        groups.resize(bytes as usize / size_of::<u32>(), 0);
        match error.raw_os_error() {
            _ if result == 0 => return Ok(groups),
            Some(ERANGE) => {}
            Some(ENOPROTOOPT) => return Ok(Vec::new()),
            _ => return Err(error),
        }
    }
    Err(io::Error::from_raw_os_error(ERANGE))
}

#[cfg(not(target_os = "linux"))]
fn supplementary_groups(_: &UnixStream) -> io::Result<Vec<u32>> {
    Ok(Vec::new())
}

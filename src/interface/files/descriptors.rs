//! Keeps connections from taking the file descriptors that a node needs for its log.
//!
//! The kernel always assigns the lowest free descriptor. The highest descriptors therefore stay
//! available for files if every socket that gets one of them is closed at once. This needs no
//! counter, and holds however many listeners there are and whatever their own limits allow.

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// The number of descriptors that no connection may keep. A node has fewer than twenty files open
/// at once, for its log, snapshots, keys, settings and metrics.
const RESERVED_FOR_FILES: u64 = 32;

/// The number of further descriptors that only [`Priority::Node`] may use.
const RESERVED_FOR_NODE: u64 = 16;

/// Under a very low limit, at most one descriptor in this many is reserved.
const RESERVED_ONE_IN: u64 = 4;

/// Decides which connections are closed first when descriptors run short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Anyone can open such a connection.
    Client,
    /// The node or its operator opened the connection.
    Node,
}

/// Returns the process's limit on open files.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Checks that a new connection may keep its descriptor.
///
/// # Errors
/// Fails with `EMFILE` if the descriptor is reserved. The caller must then close the connection.
pub fn check(socket: &impl AsFd, priority: Priority) -> io::Result<()> {
    let descriptor = u64::from(socket.as_fd().as_raw_fd().unsigned_abs());
    if descriptor < first_reserved(limit(), priority) { Ok(()) } else { Err(Errno::MFILE.into()) }
}

fn first_reserved(limit: u64, priority: Priority) -> u64 {
    let reserved = match priority {
        Priority::Client => RESERVED_FOR_FILES + RESERVED_FOR_NODE,
        Priority::Node => RESERVED_FOR_FILES,
    };
    limit - reserved.min(limit / RESERVED_ONE_IN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_descriptors_are_reserved_but_never_most_of_them() {
        let first = |limit| [Priority::Client, Priority::Node].map(|it| first_reserved(limit, it));
        assert_eq!([1024, 256, 64, 0].map(first), [[976, 992], [208, 224], [48, 48], [0, 0]]);
    }
}

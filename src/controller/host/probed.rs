//! Types for the host measurements of `paxos-ctl check`.
//!
//! The measurement of one host is called a *probe*. It is performed by the *agent*, a helper
//! process that `paxos-ctl` (the controller) starts on the host. The agent sends the results to the
//! controller, which evaluates them. The field names are serialized, so renaming one changes the
//! protocol.

use super::mount::Mount;
use super::{HostState, names};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The files that identify which node and cluster a data directory belongs to. A probe returns
/// their contents in [`HostState::files`], in this order.
pub(crate) const IDENTITY_FILES: [&str; 2] = [names::SETTINGS, "keys/root.pub"];

/// The measurements of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    /// The host's wall-clock time when the probe started, in microseconds since the Unix epoch.
    pub came: i64,
    /// The host's wall-clock time when the probe finished, in the same unit.
    pub left: i64,
    /// The state of the node's files and process, including the contents of [`IDENTITY_FILES`].
    pub found: HostState,
    /// The CPU architecture, such as `x86_64`.
    pub architecture: String,
    /// The C library, such as `glibc 2.36`, if known.
    pub libc: Option<String>,
    /// Bytes of memory available without swapping, if known.
    pub memory: Option<u64>,
    /// The node's limit on open files. `None` means unlimited.
    pub open_files: Option<u64>,
    /// Whether the data directory is usable.
    #[serde(rename = "ground")]
    pub directory: DirectoryState,
    pub disk: Disk,
    /// The file system of the data directory. `None` if it is unknown or the agent is too old to
    /// report it.
    #[serde(default)]
    pub mount: Option<Mount>,
    /// The public key that this host will use for test logins to other hosts. See
    /// `agent::trial_login`.
    pub caller: Result<String, String>,
}

/// Returns this machine's wall-clock time in microseconds since the Unix epoch. Used to measure
/// clock skew.
pub(crate) fn wall_clock() -> i64 {
    let micros = |time: Duration| i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => micros(since),
        Err(before) => -micros(before.duration()),
    }
}

/// Whether a node can keep its data in its directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryState {
    /// The directory is not empty and belongs to the node's account.
    Held,
    /// The directory is empty, or is missing and can be created.
    Free,
    /// The directory is unusable for the given reason.
    Unusable(String),
}

/// The free space and speed of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The directory that was measured: the data directory, or its nearest existing ancestor.
    pub at: PathBuf,
    /// The free space available to unprivileged users.
    pub free_bytes: u64,
    /// The number of inodes available to unprivileged users, if the file system limits them.
    pub free_files: Option<u64>,
    /// The fsync latency, or the error from measuring it. `None` if the measurement was skipped
    /// because the data directory is unusable.
    pub syncs: Option<Result<Syncs, String>>,
}

/// A summary of a disk's fsync latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Syncs {
    pub count: u64,
    /// The 99th percentile, in microseconds.
    pub p99_micros: u64,
    pub max_micros: u64,
}

/// The timeout for a test connection, including the SSH handshake and login. Latency within a
/// cluster is well below a second, so a host that takes this long is considered unreachable.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The target of a test connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dial {
    pub node: String,
    /// The host name or IP address that other nodes will use to reach the target.
    pub host: String,
    pub port: u16,
    /// The principal that the target's host certificate must contain.
    pub principal: String,
    /// The public keys, in OpenSSH format, of the CAs trusted to sign the host certificate. Empty
    /// if they are unknown.
    #[serde(rename = "authorities")]
    pub ca_keys: Vec<String>,
    /// Whether the target is a temporary test server instead of a running node.
    #[serde(rename = "stand_in")]
    pub test_listener: bool,
}

/// The result of a test connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dialled {
    pub node: String,
    /// The connection's source address, if known. It helps the operator to find the relevant
    /// firewall rule.
    pub from: Option<IpAddr>,
    pub micros: u64,
    pub outcome: Outcome,
    /// Whether an [`Outcome::Broken`] was caused by the loss of large packets. A separate `Outcome`
    /// variant would be more natural, but older controllers could not decode it.
    #[serde(default)]
    pub loses_large_packets: bool,
}

/// How far a test connection got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The target's host certificate is valid, and the login succeeded.
    LoggedIn,
    /// The target's host certificate is valid, but the connecting host has no keys to log in with
    /// yet.
    Recognised,
    /// An SSH server responded, but no CA key was available to verify it.
    Answered,
    /// The connection was refused, because no process listens on the port or a firewall rejected
    /// it.
    Refused,
    /// There was no response within [`DIAL_TIMEOUT`].
    Silent,
    /// The target's host name could not be resolved.
    Unresolved(String),
    /// The TCP connection failed with a network error.
    Unreachable(String),
    /// An SSH server responded, but it is not the expected host.
    Stranger(String),
    /// The target's host certificate is valid, but the login was rejected.
    Denied(String),
    /// The TCP connection was established, but then failed.
    Broken(String),
}

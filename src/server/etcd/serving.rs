//! Records the addresses at which etcd was still serving when its keys were imported. The record
//! detects a migration whose steps were run in the wrong order. The correct order is:
//!
//! 1. etcd stops listening on the address that its clients use, so that they cannot write. It stays
//!    reachable at another address for the import.
//! 2. etcd's keys are imported.
//! 3. A sidecar (a proxy that serves etcd's API) serves the clients at that address.
//!
//! If a sidecar finds its own address in the record, step 1 had not happened at the time of the
//! import. Clients may have written to etcd afterwards, and the imported data would lack those
//! writes. The sidecar therefore refuses to serve the data.
//!
//! The record is a space-separated list. Each entry is one of:
//!
//! * `IP:PORT`.
//! * `IP:PORT@HOSTNAME`, if the IP is a loopback or wildcard address.
//! * A URL that etcd advertises.
//! * A random ID, which tells apart two imports that have the same addresses. Older versions
//!   neither write nor use the ID.

use std::net::{SocketAddr, UdpSocket};

const ID_PREFIX: &str = "id=";

/// Creates the list entry that identifies an import.
pub fn new_id() -> String {
    format!("{ID_PREFIX}{:016x}", rand::random::<u64>())
}

pub(crate) fn has_id(list: &str) -> bool {
    list.split(' ').any(|entry| entry.starts_with(ID_PREFIX))
}

/// Formats the list entry for an address at which this machine reached etcd.
pub fn format_entry(address: SocketAddr) -> String {
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        format!("{address}@{}", rustix::system::uname().nodename().to_string_lossy())
    } else {
        address.to_string()
    }
}

/// Returns whether a socket bound to `listener` on this machine would receive the connections meant
/// for etcd. `text` is the list entry with etcd's address.
pub(crate) fn is_replaced_by(text: &str, listener: SocketAddr) -> bool {
    let Some(Ok(address)) = text.split('@').next().map(str::parse::<SocketAddr>) else {
        return false;
    };
    let [theirs, ours] = [address, listener].map(|it| it.ip().to_canonical());
    // Binding succeeds only for an address of this machine.
    let is_of_this_machine = || UdpSocket::bind((theirs, 0)).is_ok();
    // The comparison with `format_entry` rejects an entry that has another machine's host name.
    address.port() == listener.port()
        && format_entry(address) == text
        && (theirs == ours
            || theirs.is_unspecified()
            || (ours.is_unspecified() && is_of_this_machine()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_port_of_the_same_machine_is_replaced() {
        let here = format_entry("127.0.0.1:2379".parse().unwrap());
        for (text, listener, expected) in [
            (&*here, "127.0.0.1:2379", true),
            (&here, "0.0.0.0:2379", true),
            (&here, "127.0.0.1:2479", false),
            (&here, "127.0.0.2:2379", false),
            ("127.0.0.1:2379@elsewhere", "127.0.0.1:2379", false),
            ("", "0.0.0.0:2379", false),
        ] {
            assert_eq!(
                is_replaced_by(text, listener.parse().unwrap()),
                expected,
                "{text} {listener}"
            );
        }
    }
}

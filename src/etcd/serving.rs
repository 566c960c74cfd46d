//! Where an etcd was serving at the end of an import. For a sidecar that is to take its place
//! there, that import was a rehearsal: clients could go on writing to etcd.
//!
//! The store keeps it as words with blanks: `IP:PORT`, an advertised URL, or `IP:PORT@MACHINE` for
//! an address that every machine has.

use std::net::{SocketAddr, UdpSocket};

/// The word for an address that this machine has reached.
pub(crate) fn word(address: SocketAddr) -> String {
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        format!("{address}@{}", rustix::system::uname().nodename().to_string_lossy())
    } else {
        address.to_string()
    }
}

/// Whether a listener of this machine gets the clients of the address in a word.
pub(crate) fn is_replaced_by(text: &str, listener: SocketAddr) -> bool {
    let Some(Ok(address)) = text.split('@').next().map(str::parse::<SocketAddr>) else {
        return false;
    };
    let [theirs, ours] = [address, listener].map(|it| it.ip().to_canonical());
    let is_of_this_machine = || UdpSocket::bind((theirs, 0)).is_ok();
    address.port() == listener.port()
        && word(address) == text
        && (theirs == ours
            || theirs.is_unspecified()
            || (ours.is_unspecified() && is_of_this_machine()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_port_of_the_same_machine_is_replaced() {
        let here = word("127.0.0.1:2379".parse().unwrap());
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

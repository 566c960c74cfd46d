//! Tests SSH logins between hosts for `paxos-ctl check`.
//!
//! A [test listener](super::test_listener) listens on the address of a node that is not running
//! yet. The other hosts connect to that address, verify the host certificate and log in. The ports
//! and the handshake are the same as between real nodes, so a network that passes this test also
//! works for the cluster.
//!
//! If the target node is already running, the other hosts connect to that node instead. Each host
//! then logs in with its own node's keys, if they are installed.
//!
//! After logging in, the test sends enough data to fill a maximum-size packet. If the MTU is
//! misconfigured, that packet is lost although the login succeeded.
//!
//! Private keys never leave this process. The whole test takes two handshakes for every pair of
//! hosts, one in each direction.

use crate::host::error::HostError;
use crate::host::probed::{DIAL_TIMEOUT, Dial, Dialled, Outcome};
use crate::host::{NodePaths, names};
use futures::stream::{self, StreamExt};
use paxos_ssh_interface::transport::client::{
    ClientIdentity, DialError, Endpoint, HostCheck, PROBE, dial,
};
use paxos_ssh_interface::transport::pki::certify::{self, PrivateKey, PublicKey};
use paxos_ssh_interface::transport::pki::identity::NodeKeys;
use paxos_ssh_interface::transport::settings::Settings;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// The maximum number of concurrent connection attempts from one host. At this concurrency, one
/// call of `dial_all` can test a few hundred hosts. With a much higher limit, the handshakes would
/// compete for the CPU and could exceed [`DIAL_TIMEOUT`].
const DIALS_AT_ONCE: usize = 32;

/// The minimum time to wait for the peer to acknowledge the large packets of the MTU test.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The private key that this process uses to log in to test listeners. It exists only in memory.
static CLIENT_KEY: LazyLock<Result<Arc<PrivateKey>, String>> = LazyLock::new(|| {
    let key = certify::new_key("paxos-ctl check");
    key.map(Arc::new).map_err(|error| error.to_string())
});

/// Returns the public key, in OpenSSH format, that this process logs in with. Fails only if key
/// generation fails, which would be a bug.
pub fn caller() -> Result<String, String> {
    CLIENT_KEY.clone().map(|key| certify::public_line(key.public_key()))
}

pub(super) fn event_loop() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Dials each node from this host, and returns the results in the same order. Fails if this host
/// cannot dial at all.
pub fn dial_all(paths: &NodePaths, to: &[Dial]) -> Result<Vec<Dialled>, HostError> {
    let unable = |reason| {
        let hint = "check the limits of open files and threads on that host";
        HostError::new(paths, "log in to the other nodes", reason, hint)
    };
    let runtime = event_loop().map_err(|e| unable(format!("cannot start an event loop: {e}")))?;
    let caller = CLIENT_KEY.as_ref().map_err(|reason| unable(reason.clone()))?;
    let settings = Settings { dial_timeout: DIAL_TIMEOUT, ..Settings::default() };
    let keys = paths.open().and_then(|directory| directory.folder(names::KEYS)).ok();
    let own = keys.and_then(|keys| NodeKeys::load_confined(&keys).ok());
    let dials = to.iter().map(|dial| {
        let own = if dial.test_listener { None } else { own.as_ref() };
        let identity = match own {
            Some(NodeKeys { peer_key, peer_certificate, .. }) => ClientIdentity::Certificate {
                key: Arc::clone(peer_key),
                certificate: Box::new(peer_certificate.clone()),
            },
            None => ClientIdentity::Key(Arc::clone(caller)),
        };
        // A test listener accepts this process's key. A real node accepts only a node's key.
        let may_log_in = dial.test_listener || own.is_some();
        try_one(dial, identity, may_log_in, &settings)
    });
    let dialled = runtime.block_on(stream::iter(dials).buffered(DIALS_AT_ONCE).collect());
    // Do not wait for host name lookups that are still running.
    runtime.shutdown_background();
    Ok(dialled)
}

async fn try_one(
    to: &Dial,
    identity: ClientIdentity,
    may_log_in: bool,
    settings: &Settings,
) -> Dialled {
    let started = Instant::now();
    let ca_keys: Vec<PublicKey> =
        to.ca_keys.iter().filter_map(|line| PublicKey::from_openssh(line.trim()).ok()).collect();
    let known = !ca_keys.is_empty();
    let endpoint = Endpoint {
        host: to.host.clone(),
        port: to.port,
        host_principal: to.principal.clone(),
        check: HostCheck::by(ca_keys),
        by_way_of: None,
    };
    let mut loses_large_packets = false;
    let outcome = match dial(&endpoint, &identity, settings).await {
        Ok(connection) => {
            // Test the MTU: send the large message `PROBE`, and wait for its acknowledgement.
            let left = DIAL_TIMEOUT.saturating_sub(started.elapsed()).max(PROBE_TIMEOUT_MIN);
            match tokio::time::timeout(left, connection.receipt(&PROBE)).await {
                Ok(true) => {
                    connection.close().await;
                    Outcome::LoggedIn
                }
                Ok(false) => Outcome::Broken("it was closed right after the login".to_owned()),
                Err(_late) => {
                    connection.cut();
                    loses_large_packets = true;
                    Outcome::Broken("small packets arrive, but large ones are lost".to_owned())
                }
            }
        }
        Err(error) => classify_error(&error, known, may_log_in),
    };
    let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let from = match outcome {
        Outcome::LoggedIn | Outcome::Unresolved(_) => None,
        _ => source(&to.host, to.port).await,
    };
    Dialled { node: to.node.clone(), from, micros, outcome, loses_large_packets }
}

/// Classifies a connection error. `known` is true if a CA was available to verify the host, and
/// `may_log_in` is true if the host was expected to accept the login.
fn classify_error(error: &DialError, known: bool, may_log_in: bool) -> Outcome {
    match error {
        DialError::Resolve { source, .. } => Outcome::Unresolved(source.to_string()),
        DialError::Connect { .. } if error.is_refused() => Outcome::Refused,
        DialError::Connect { attempts, .. } => {
            let texts = attempts.iter().map(|(address, error)| format!("{address}: {error}"));
            Outcome::Unreachable(texts.collect::<Vec<_>>().join(", "))
        }
        DialError::Timeout { stage: "connecting", .. } => Outcome::Silent,
        DialError::Timeout { stage, .. } => {
            Outcome::Broken(format!("timed out after {DIAL_TIMEOUT:?} during {stage}"))
        }
        DialError::Host { .. } if !known => Outcome::Answered,
        DialError::Host { reason, .. } => Outcome::Stranger(reason.clone()),
        DialError::Denied { .. } if !may_log_in => Outcome::Recognised,
        DialError::Denied { presented, .. } => Outcome::Denied(presented.clone()),
        DialError::Broken { stage, source, .. } => {
            Outcome::Broken(format!("the connection broke during {stage}: {source}"))
        }
        error => Outcome::Broken(error.to_string()),
    }
}

/// Returns the source address that the kernel would use for a connection to `host`. Sends no
/// packets to `host`.
async fn source(host: &str, port: u16) -> Option<IpAddr> {
    let looked_up =
        tokio::time::timeout(DIAL_TIMEOUT, paxos_ssh_interface::names::look_up(host, port));
    let address = *looked_up.await.ok()?.ok()?.first()?;
    let any: IpAddr = match address.ip() {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(address).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::super::test_listener::TestListener;
    use super::*;
    use paxos_ssh_interface::transport::pki::identity::host_principal;
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};

    /// Returns an address that was free a moment ago, and its port.
    fn free_address() -> (String, u16) {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        (address.to_string(), address.port())
    }

    fn dial_to(port: u16, ca: &str) -> Dial {
        Dial {
            node: "n2".to_owned(),
            host: "127.0.0.1".to_owned(),
            port,
            principal: host_principal("n2", "c"),
            ca_keys: vec![ca.to_owned()],
            test_listener: true,
        }
    }

    fn outcome(to: Dial) -> Outcome {
        dialled(to).outcome
    }

    fn dialled(to: Dial) -> Dialled {
        let folder = tempfile::tempdir().unwrap();
        let dialled = dial_all(&NodePaths::in_test(folder.path()), &[to]).unwrap();
        assert_eq!(dialled.len(), 1);
        assert_eq!(dialled[0].node, "n2");
        dialled[0].clone()
    }

    /// Dials a test listener through a proxy that simulates an MTU problem. At the first large
    /// packet, the proxy stops forwarding, and passes the client's connection to the callback
    /// `then`.
    fn through_narrow_proxy(then: fn(&TcpStream)) -> Dialled {
        let listen = [free_address().0];
        let listener = TestListener::open(&listen, "n2", "c", &[caller().unwrap()]).unwrap();
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = dial_to(proxy.local_addr().unwrap().port(), listener.ca());
        std::thread::scope(|scope| {
            let dial = scope.spawn(|| dialled(to));
            let (mut near, _) = proxy.accept().unwrap();
            let mut far = TcpStream::connect(&listen[0]).unwrap();
            let mut back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            scope.spawn(move || io::copy(&mut back.0, &mut back.1));
            let mut packet = vec![0; PROBE.len()];
            while let Ok(bytes @ 1..) = near.read(&mut packet)
                && bytes < packet.len()
            {
                far.write_all(&packet[..bytes]).unwrap();
            }
            then(&near);
            let dialled = dial.join();
            let _closed_already = far.shutdown(Shutdown::Both);
            dialled.unwrap()
        })
    }

    #[test]
    fn a_path_that_loses_large_packets_is_found() {
        let dialled = through_narrow_proxy(|_| ());
        assert!(matches!(dialled.outcome, Outcome::Broken(_)), "{dialled:?}");
        assert!(dialled.loses_large_packets, "{dialled:?}");
    }

    #[test]
    fn a_connection_that_closes_at_a_large_packet_does_not_pass() {
        let dialled = through_narrow_proxy(|near| near.shutdown(Shutdown::Both).unwrap());
        assert_eq!(dialled.outcome, Outcome::Broken("it was closed right after the login".into()));
        assert!(!dialled.loses_large_packets);
    }

    #[test]
    fn only_expected_keys_can_log_in() {
        let (address, port) = free_address();
        let listen = std::slice::from_ref(&address);
        let callers = [caller().unwrap()];
        let test_listener = TestListener::open(listen, "n2", "c", &callers).unwrap();
        let right = dial_to(port, test_listener.ca());
        assert_eq!(outcome(right.clone()), Outcome::LoggedIn);
        let other = Dial { principal: host_principal("n3", "c"), ..right.clone() };
        assert!(matches!(outcome(other), Outcome::Stranger(_)), "the listener is for n2");
        let stranger = certify::new_key("").unwrap();
        let other = dial_to(port, &certify::public_line(stranger.public_key()));
        assert!(matches!(outcome(other), Outcome::Stranger(_)), "a different CA signed its key");
        let without_ca = Dial { ca_keys: Vec::new(), ..right.clone() };
        assert_eq!(outcome(without_ca), Outcome::Answered);
        let taken = TestListener::open(listen, "n3", "c", &callers);
        assert!(taken.is_err_and(|reason| reason.contains(&address)), "the port is taken");
        drop(test_listener);
        // The port may stay open for a moment, so retry. If another test has just forked, its child
        // holds a copy of the socket until the child calls `exec`.
        let is_refused = |_| outcome(right.clone()) == Outcome::Refused;
        assert!((0..100).any(is_refused), "{:?}", outcome(right.clone()));
        let again = TestListener::open(listen, "n2", "c", &[]).unwrap();
        let closed = dial_to(port, again.ca());
        assert!(matches!(outcome(closed.clone()), Outcome::Denied(_)), "no key is authorised");
        let without_keys = Dial { test_listener: false, ..closed };
        assert_eq!(outcome(without_keys), Outcome::Recognised);
    }

    #[test]
    fn a_logged_in_client_cannot_run_commands() {
        let (address, port) = free_address();
        let key = certify::new_key("").unwrap();
        let callers = [certify::public_line(key.public_key())];
        let test_listener = TestListener::open(&[address], "n2", "c", &callers).unwrap();
        let to = dial_to(port, test_listener.ca());
        let signer = PublicKey::from_openssh(to.ca_keys[0].trim()).unwrap();
        let endpoint = Endpoint {
            host: to.host,
            port,
            host_principal: to.principal,
            check: HostCheck::by(vec![signer]),
            by_way_of: None,
        };
        let identity = ClientIdentity::Key(Arc::new(key));
        event_loop().unwrap().block_on(async {
            let connection = dial(&endpoint, &identity, &Settings::default()).await.unwrap();
            if let Ok(mut channel) = connection.exec("paxos status").await {
                use paxos_ssh_interface::transport::client::ChannelEvent::{Closed, Exit};
                let event = tokio::time::timeout(DIAL_TIMEOUT, channel.next()).await;
                assert!(matches!(event, Ok(Closed(_) | Exit(1..))), "{event:?}");
            }
            assert!(connection.subsystem("paxos-consensus").await.is_err(), "it is not a node");
        });
    }

    #[test]
    fn a_dial_to_a_silent_host_times_out() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = silent.local_addr().unwrap().port();
        let started = Instant::now();
        assert!(matches!(outcome(dial_to(port, "")), Outcome::Broken(_)));
        assert!(started.elapsed() < DIAL_TIMEOUT * 3, "the attempt must time out");
    }

    #[test]
    fn the_source_address_is_reported() {
        let source = event_loop().unwrap().block_on(source("127.0.0.1", 9));
        assert_eq!(source, Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        let (_, port) = free_address();
        let dialled = dialled(dial_to(port, ""));
        assert_eq!(dialled.outcome, Outcome::Refused);
        assert_eq!(dialled.from, source);
    }

    #[test]
    fn an_address_of_another_machine_cannot_be_listened_on() {
        // This address is reserved for documentation, so the test machine does not have it.
        let listen = ["192.0.2.1:7022".to_owned()];
        assert!(TestListener::open(&listen, "n2", "c", &[]).is_err());
    }
}

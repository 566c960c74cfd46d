//! A temporary SSH server that lets `paxos-ctl check` test a node's addresses before the node is
//! deployed. It is the same server that nodes use, with throwaway keys.
//!
//! Invariants:
//!
//! * The listener never executes anything for a client. Clients have no permissions, and their
//!   requests are dropped unread.
//! * The listener never stays open indefinitely. It stops on the controller's request, when its
//!   process exits, or after [`LISTEN_TIMEOUT`].
//!
//! The cost is one thread on each host, and a port that is open for a few seconds.

use super::trial_login::event_loop;
use crate::host::NodePaths;
use crate::host::error::HostError;
use crate::host::probed::DIAL_TIMEOUT;
use arc_swap::ArcSwap;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId};
use paxos_ssh_interface::transport::pki::certify::{self, PublicKey, Validity};
use paxos_ssh_interface::transport::pki::identity::{ListedKey, NodeKeys, Trust};
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::counters::Counters;
use paxos_ssh_server::network::server::session::ExecSession;
use paxos_ssh_server::network::server::{LinkDown, PeerEvents, Server, ServerOptions, Sessions};
use paxos_ssh_server::network::{Lane, LocalNode};
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};
use tokio_util::sync::CancellationToken;

/// The maximum lifetime of a test listener, in case the controller fails to stop it.
pub const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a test listener may take to bind its addresses, including host name resolution.
const BIND_TIMEOUT: Duration = Duration::from_secs(10);

/// The validity period of a test listener's certificates: 100 years from 1970. The certificates are
/// thus accepted even by a host whose clock is wrong. `paxos-ctl check` tests the clocks
/// separately.
const VALID_FOR: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Drops all messages and requests to a test listener.
struct DiscardHandler;

impl PeerEvents for DiscardHandler {
    fn frame(&self, _from: NodeId, _lane: Lane, _body: Bytes) {}

    fn link_up(&self, _peer: NodeId, _lane: Lane) {}

    fn link_down(&self, _peer: NodeId, _lane: Lane, _why: LinkDown) {}
}

impl Sessions for DiscardHandler {
    fn start(&self, session: ExecSession) {
        drop(session);
    }
}

/// An SSH server that listens on a node's addresses until it is dropped.
pub struct TestListener {
    ca: String,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl TestListener {
    /// Starts an SSH server on the addresses in `listen`, with a host certificate for the name
    /// `node`. Clients can log in with the public keys in `callers`, which are in OpenSSH format.
    ///
    /// If an address cannot be bound, this fails with the same message as a real node would.
    pub fn open(
        listen: &[String],
        node: &str,
        cluster: &str,
        callers: &[String],
    ) -> Result<TestListener, String> {
        let (options, ca) = options(node, cluster, callers).map_err(|error| error.to_string())?;
        let stop = CancellationToken::new();
        let (listens, bound) = sync_channel(1);
        let addresses = listen.to_vec();
        let until = stop.clone();
        let thread = std::thread::Builder::new().name("stand-in".to_owned());
        let thread = thread.spawn(move || serve(&addresses, options, &until, &listens));
        let thread = Some(thread.map_err(|error| format!("cannot start a thread: {error}"))?);
        let mut test_listener = TestListener { ca, stop, thread };
        match bound.recv_timeout(BIND_TIMEOUT) {
            Ok(Ok(())) => Ok(test_listener),
            Ok(Err(reason)) => Err(reason),
            Err(_timed_out_or_gone) => {
                // The thread is still resolving a host name, so detach it. It exits when the lookup
                // finishes.
                test_listener.thread = None;
                Err(format!("timed out after {} s", BIND_TIMEOUT.as_secs()))
            }
        }
    }

    /// Returns the public key, in OpenSSH format, of the CA that signed the listener's host
    /// certificate.
    pub fn ca(&self) -> &str {
        &self.ca
    }
}

impl Drop for TestListener {
    fn drop(&mut self) {
        self.stop.cancel();
        // This does not block for long, because the server waits only briefly for its connections
        // to close.
        if let Some(thread) = self.thread.take() {
            let _nothing_panics_there = thread.join();
        }
    }
}

/// Generates throwaway keys. Returns the server options and the CA's public key in OpenSSH format.
fn options(
    node: &str,
    cluster: &str,
    callers: &[String],
) -> Result<(ServerOptions, String), Box<dyn Error>> {
    let signer = certify::new_key("stand-in")?;
    let key = certify::new_key("stand-in")?;
    let valid = Validity { after: UNIX_EPOCH, before: UNIX_EPOCH + VALID_FOR };
    let subject = key.public_key();
    let dummy_id = NodeId(0);
    let host_certificate = certify::host_certificate(&signer, subject, node, cluster, 1, valid)?;
    // The listener dials no node, so this certificate is never presented.
    let peer_certificate =
        certify::peer_certificate(&signer, subject, dummy_id, cluster, 1, valid)?;
    let key = Arc::new(key);
    let host_key = Arc::clone(&key);
    let peer_key = key;
    let keys = NodeKeys { host_key, host_certificate, peer_key, peer_certificate };
    let people = callers.iter().map(|line| {
        let key = PublicKey::from_openssh(line.trim())?;
        Ok(ListedKey { name: "check".to_owned(), rights: Rights::default(), key })
    });
    // The listener trusts no CA, so it rejects every client certificate. Only the keys in `callers`
    // can log in.
    let bundle = Bundle {
        epoch: 1,
        cluster: cluster.to_owned(),
        cluster_id: ClusterId(0),
        ca_keys: Vec::new(),
        revocations: Vec::new(),
    };
    let trust = Trust::from_bundle(bundle, people.collect::<Result<_, Box<dyn Error>>>()?);
    let options = ServerOptions {
        local: LocalNode { id: dummy_id, cluster: cluster.to_owned(), cluster_id: String::new() },
        settings: Settings { login_grace: DIAL_TIMEOUT, ..Settings::default() },
        trust: Arc::new(LiveTrust::new(trust)),
        keys: Arc::new(ArcSwap::from_pointee(keys)),
        peers: Arc::new(DiscardHandler),
        sessions: Arc::new(DiscardHandler),
        counters: Arc::new(Counters::default()),
        watchdog: Watchdog::default(),
    };
    Ok((options, certify::public_line(signer.public_key())))
}

/// Runs the server on the listener's thread, and reports the result of binding through `listens`.
fn serve(
    listen: &[String],
    options: ServerOptions,
    stop: &CancellationToken,
    listens: &SyncSender<Result<(), String>>,
) {
    // Ignore a send error, because the receiver may have timed out.
    let report = |result: Result<(), String>| _ = listens.send(result);
    let runtime = match event_loop() {
        Ok(runtime) => runtime,
        Err(error) => return report(Err(format!("cannot start an event loop: {error}"))),
    };
    runtime.block_on(async {
        let server = match Server::bind(listen, options).await {
            Ok(server) => server,
            Err(error) => return report(Err(error.to_string())),
        };
        report(Ok(()));
        let end = async {
            let _either = tokio::time::timeout(LISTEN_TIMEOUT, stop.cancelled()).await;
            stop.cancel();
        };
        tokio::join!(server.run(stop.clone()), end);
    });
    runtime.shutdown_background();
}

/// The running test listeners, by node name. This process serves only one `paxos-ctl` command, and
/// thus only one cluster, so the node names in this global map cannot collide.
static LISTENERS: Mutex<BTreeMap<String, TestListener>> = Mutex::new(BTreeMap::new());

fn listeners() -> MutexGuard<'static, BTreeMap<String, TestListener>> {
    LISTENERS.lock().expect("the lock is not poisoned")
}

/// Starts a test listener on the node's addresses. Returns the public key, in OpenSSH format, of
/// the CA that signed its host certificate.
pub(crate) fn listen(
    paths: &NodePaths,
    cluster: &str,
    callers: &[String],
) -> Result<String, HostError> {
    let opened = TestListener::open(&paths.listen, &paths.node, cluster, callers);
    let test_listener = opened.map_err(|reason| {
        let hint = "find the process that uses the port (ss -ltnp), and check that the addresses \
            in paxos_listen belong to this host";
        HostError::new(paths, "start a test listener", reason, hint)
    })?;
    let ca = test_listener.ca().to_owned();
    // Drop the old listener after releasing the mutex, because stopping it takes a moment.
    let older = listeners().insert(paths.node.clone(), test_listener);
    drop(older);
    Ok(ca)
}

/// Stops the node's test listener, if there is one.
pub(crate) fn stop_listening(paths: &NodePaths) {
    let test_listener = listeners().remove(&paths.node);
    drop(test_listener);
}

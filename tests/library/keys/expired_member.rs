//! Tests a member with an expired certificate over real connections. The member is admitted and
//! counted in a metric, unless the cluster enforces expiry. The SSH library rejects an expired
//! certificate, so the member logs in with its plain key instead.

use arc_swap::ArcSwap;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId};
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::{
    ClientIdentity, Connection, DialError, Endpoint, HostCheck,
};
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, CaStage};
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::certify::{PrivateKey, PublicKey, Validity};
use paxos_ssh_interface::transport::pki::identity::{NodeKeys, PeerExpiry, Trust};
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::counters::Counters;
use paxos_ssh_server::network::peers::{PeerAddress, Peers, PeersOptions};
use paxos_ssh_server::network::server::session::ExecSession;
use paxos_ssh_server::network::server::{LinkDown, PeerEvents, Server, ServerOptions, Sessions};
use paxos_ssh_server::network::{Lane, LocalNode};
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const HOUR: Duration = Duration::from_secs(3600);

/// Far longer than a local link takes to come up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// An upper bound on link-up events: two links to one peer, plus some reconnections.
const LINKS_MAX: usize = 16;

/// A cluster's host CA and peer CA.
struct Authorities {
    host: PrivateKey,
    peer: PrivateKey,
    /// The validity period of all certificates that this fixture signs.
    validity: Validity,
}

/// Reports to the test each peer whose link comes up.
struct LinkEvents(mpsc::Sender<NodeId>);

impl PeerEvents for LinkEvents {
    fn frame(&self, _from: NodeId, _lane: Lane, _body: Bytes) {}

    fn link_up(&self, peer: NodeId, _lane: Lane) {
        // The test may have finished already.
        self.0.try_send(peer).ok();
    }

    fn link_down(&self, _peer: NodeId, _lane: Lane, _why: LinkDown) {}
}

/// Ignores client sessions, which these tests do not open.
struct NoSessions;

impl Sessions for NoSessions {
    fn start(&self, _session: ExecSession) {}
}

impl Authorities {
    fn new(validity: Validity) -> Authorities {
        let key = || certify::new_key("").unwrap();
        Authorities { host: key(), peer: key(), validity }
    }

    /// Creates a key and certificates for a node.
    fn keys(&self, id: u64) -> NodeKeys {
        let key = certify::new_key("").unwrap();
        let (public, name) = (key.public_key(), format!("node{id}"));
        let Authorities { host, peer, validity } = self;
        let host_certificate =
            certify::host_certificate(host, public, &name, "local", 1, *validity).unwrap();
        let peer_certificate =
            certify::peer_certificate(peer, public, NodeId(id), "local", 1, *validity).unwrap();
        let key = Arc::new(key);
        NodeKeys { host_key: Arc::clone(&key), host_certificate, peer_key: key, peer_certificate }
    }

    /// Returns the trust settings of a node that knows the certificates of `nodes`, and these
    /// member ids.
    fn trust(&self, nodes: &[&NodeKeys], members: &[u64], expiry: PeerExpiry) -> Trust {
        let current =
            |role, key: &PublicKey| Ca { role, stage: CaStage::Current, key: key.clone() };
        let bundle = Bundle {
            epoch: 1,
            cluster: "local".to_owned(),
            cluster_id: ClusterId(7),
            ca_keys: vec![
                current(CaRole::Host, self.host.public_key()),
                current(CaRole::Peer, self.peer.public_key()),
            ],
            revocations: Vec::new(),
        };
        let members: BTreeMap<_, _> =
            members.iter().map(|id| (NodeId(*id), format!("node{id}"))).collect();
        Trust::from_bundle(bundle, Vec::new())
            .with_members(members)
            .with_member_certificates(
                nodes.iter().map(|node| node.peer_certificate.clone()).collect(),
            )
            .with_peer_expiry(expiry)
    }
}

fn local_node(id: u64) -> LocalNode {
    LocalNode { id: NodeId(id), cluster: "local".to_owned(), cluster_id: "c1".to_owned() }
}

fn swappable<T>(value: T) -> Arc<ArcSwap<T>> {
    Arc::new(ArcSwap::from_pointee(value))
}

fn link_channel() -> (Arc<LinkEvents>, mpsc::Receiver<NodeId>) {
    let (sender, receiver) = mpsc::channel(LINKS_MAX);
    (Arc::new(LinkEvents(sender)), receiver)
}

/// Node 1, running as an SSH server, and the keys of node 2, which connects to it.
struct Fixture {
    authorities: Authorities,
    server_keys: NodeKeys,
    client_keys: NodeKeys,
    address: SocketAddr,
    counters: Arc<Counters>,
    _server: AbortOnDrop,
}

struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Fixture {
    /// `members` and `expiry` are the member list and the expiry policy of node 1.
    async fn new(validity: Validity, members: &[u64], expiry: PeerExpiry) -> Fixture {
        let authorities = Authorities::new(validity);
        let (server_keys, client_keys) = (authorities.keys(1), authorities.keys(2));
        let counters = Arc::new(Counters::default());
        let options = ServerOptions {
            local: local_node(1),
            settings: Settings::default(),
            trust: Arc::new(LiveTrust::new(authorities.trust(
                &[&server_keys, &client_keys],
                members,
                expiry,
            ))),
            keys: swappable(server_keys.clone()),
            peers: link_channel().0,
            sessions: Arc::new(NoSessions),
            counters: counters.clone(),
            watchdog: Watchdog::default(),
        };
        let server = Server::bind(&["127.0.0.1:0".to_owned()], options).await.unwrap();
        let address = server.addresses()[0];
        let task = tokio::spawn(async move {
            server.run(CancellationToken::new()).await;
        });
        Fixture {
            authorities,
            server_keys,
            client_keys,
            address,
            counters,
            _server: AbortOnDrop(task),
        }
    }

    /// Node 2 tolerates node 1's certificate, so that only its own is under test.
    fn client_trust(&self) -> Arc<LiveTrust> {
        let trust = self.authorities.trust(
            &[&self.server_keys, &self.client_keys],
            &[1, 2],
            PeerExpiry::Warn,
        );
        Arc::new(LiveTrust::new(trust))
    }

    /// Starts node 2, and waits until its link to node 1 is up.
    async fn wait_for_link(&self) {
        let (link_events, mut links_up) = link_channel();
        let options = PeersOptions {
            local: local_node(2),
            settings: Settings::default(),
            trust: self.client_trust(),
            keys: swappable(self.client_keys.clone()),
            counters: Arc::new(Counters::default()),
            watchdog: Watchdog::default(),
        };
        let peers = Peers::start(options, link_events);
        let address = self.address.to_string();
        peers.set_members(vec![PeerAddress { id: NodeId(1), name: "node1".to_owned(), address }]);
        let up = tokio::time::timeout(WAIT_TIMEOUT, links_up.recv()).await.unwrap();
        assert_eq!(up, Some(NodeId(1)));
    }

    /// Connects once with node 2's plain key, and returns the result.
    async fn dial_once(&self) -> Result<Connection, DialError> {
        let endpoint = Endpoint {
            host: self.address.ip().to_string(),
            port: self.address.port(),
            host_principal: "node1.local.paxos".to_owned(),
            check: HostCheck::Trust(self.client_trust()),
            by_way_of: None,
        };
        let identity = ClientIdentity::Key(self.client_keys.peer_key.clone());
        client::dial(&endpoint, &identity, &Settings::default()).await
    }
}

fn expired() -> Validity {
    let now = SystemTime::now();
    Validity { after: now - 3 * HOUR, before: now - 2 * HOUR }
}

#[tokio::test]
async fn an_expired_member_is_admitted_and_counted() {
    let fixture = Fixture::new(expired(), &[1, 2], PeerExpiry::Warn).await;
    fixture.wait_for_link().await;
    assert!(fixture.counters.overdue_members.value() > 0);
}

#[tokio::test]
async fn a_valid_member_is_admitted_and_not_counted() {
    let valid = Validity::starting(SystemTime::now(), HOUR);
    let fixture = Fixture::new(valid, &[1, 2], PeerExpiry::Enforce).await;
    fixture.wait_for_link().await;
    assert_eq!(fixture.counters.overdue_members.value(), 0);
}

#[tokio::test]
async fn an_expired_member_is_rejected_if_expiry_is_enforced() {
    let fixture = Fixture::new(expired(), &[1, 2], PeerExpiry::Enforce).await;
    assert!(matches!(fixture.dial_once().await, Err(DialError::Denied { .. })));
}

#[tokio::test]
async fn an_expired_node_that_is_not_a_member_is_rejected() {
    let fixture = Fixture::new(expired(), &[1], PeerExpiry::Warn).await;
    assert!(matches!(fixture.dial_once().await, Err(DialError::Denied { .. })));
}

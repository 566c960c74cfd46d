//! Tests that a flood of gossip does not slow down a leader's writes or health checks.
//!
//! Nodes use gossip to learn about members that do not vote, such as the client-only node `edge`
//! here. The flood comes from connections that authenticate as one of the followers.

use super::health::probe::{DELAY_MAX, Probe};
use crate::permit;
use bytes::{Bytes, BytesMut};
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::RpcClient;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_core::gossip::message::{Digest, GossipMessage};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::ClientIdentity;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::certify::Validity;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::frame::{
    FrameKind, Hello, PROTOCOL_VERSIONS, encode_hello, put_frame,
};
use paxos_ssh_server::formats::peer::gossip::encode_gossip;
use paxos_ssh_server::network::peers::gossip::GOSSIP_SUBSYSTEM;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};
use support::failover::Pauses;
use support::{ALL_ROLES, CLUSTER, Cluster, NODES, Quorums, pause, poll_until};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// The number of connections that flood a node.
const CONNECTIONS: usize = 100;

/// The messages that each connection sends every [`SEND_EVERY`], for a total of 50,000 per second.
const MESSAGES: usize = 5;
const SEND_EVERY: Duration = Duration::from_millis(10);

/// The lowest acceptable flood rate, in messages per second. It is 1,000 times the normal rate.
const FLOOD_MIN: f64 = 10_000.0;

/// The number of clients, each of which sends one write at a time.
const WRITERS: usize = 8;

/// How long each flood lasts. The two targets alternate `ROUNDS` times, because background load
/// varies.
const FLOOD_DURATION: Duration = Duration::from_secs(4);
const ROUNDS: usize = 3;

/// The timeout of a write.
const TIMEOUT: Duration = Duration::from_secs(5);

fn runtime() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().expect("the runtime starts")
}

/// Creates credentials that authenticate as the node `id`.
fn peer_identity(cluster: &Cluster, id: NodeId) -> ClientIdentity {
    let ca = cluster.path("keys").join("peer-authority");
    let ca = certify::load_private_key(&ca).expect("the peer CA's key is valid");
    let key = certify::new_key("flood").expect("a key can be generated");
    let validity = Validity::starting(SystemTime::now(), Duration::from_secs(3600));
    let serial = 99;
    let certificate =
        certify::peer_certificate(&ca, key.public_key(), id, CLUSTER, serial, validity).unwrap();
    ClientIdentity::Certificate { key: Arc::new(key), certificate: Box::new(certificate) }
}

/// Sends gossip to one node from many connections at once.
struct GossipFlood {
    runtime: Runtime,
    stop: Arc<AtomicBool>,
    offered: Arc<AtomicUsize>,
    senders: Vec<JoinHandle<()>>,
}

impl GossipFlood {
    fn start(cluster: &Cluster, from: NodeId, to: &str) -> GossipFlood {
        let runtime = runtime();
        let config = SshConfig::load(&cluster.ssh_config()).expect("ssh_config is valid");
        let endpoint = config.node(to, None).expect("ssh_config lists the node").endpoint;
        let identity = peer_identity(cluster, from);
        let (stop, offered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let mut greeting = BytesMut::new();
        let (cluster, software) = (String::new(), "flood".to_owned());
        let hello = Hello { protocol: PROTOCOL_VERSIONS, cluster, node: from.0, software };
        put_frame(&mut greeting, FrameKind::Hello, &encode_hello(&hello));
        // This digest matches no node's gossip table, so every message calls for a response.
        let digest = encode_gossip(&GossipMessage::Digest(Digest([7; 32])));
        let mut messages = BytesMut::new();
        (0..MESSAGES).for_each(|_| put_frame(&mut messages, FrameKind::Message, &digest));
        let (greeting, messages) = (greeting.freeze(), messages.freeze());
        let settings = Settings::default();
        let senders = (0..CONNECTIONS).map(|_| {
            let connecting = client::dial(&endpoint, &identity, &settings);
            let connection = runtime.block_on(connecting).unwrap_or_else(|error| panic!("{error}"));
            let opened = runtime.block_on(connection.subsystem(GOSSIP_SUBSYSTEM));
            let channel = opened.expect("the gossip channel opens");
            let (greeting, messages) = (greeting.clone(), messages.clone());
            let (stop, offered) = (Arc::clone(&stop), Arc::clone(&offered));
            runtime.spawn(async move {
                let _connection = connection;
                let _closed = channel.send(greeting).await;
                let mut ticks = tokio::time::interval(SEND_EVERY);
                while !stop.load(Ordering::Relaxed) {
                    ticks.tick().await;
                    offered.fetch_add(MESSAGES, Ordering::Relaxed);
                    // Messages that the node does not accept in time are dropped.
                    let _full =
                        tokio::time::timeout(SEND_EVERY, channel.send(messages.clone())).await;
                }
            })
        });
        let senders = senders.collect();
        offered.store(0, Ordering::Relaxed);
        GossipFlood { runtime, stop, offered, senders }
    }

    /// Stops the flood and returns how many messages it tried to send.
    fn stop(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        for sender in self.senders {
            self.runtime.block_on(sender).expect("no sender panics");
        }
        self.offered.load(Ordering::Relaxed)
    }
}

/// Clients that write to one node.
struct Writers {
    runtime: Runtime,
    clients: Vec<RpcClient>,
    /// The connections of `clients`, which must stay open.
    _connections: Vec<client::Connection>,
}

impl Writers {
    fn new(cluster: &Cluster, node: &str) -> Writers {
        let runtime = runtime();
        let config = SshConfig::load(&cluster.ssh_config()).expect("ssh_config is valid");
        let node = config.node(node, None).expect("ssh_config lists the node");
        let (mut clients, mut connections) = (Vec::new(), Vec::new());
        for _ in 0..WRITERS {
            let (connection, client) = runtime.block_on(async {
                let connecting =
                    client::dial(&node.endpoint, &node.identity, &Settings::default()).await;
                let connection = connecting.unwrap_or_else(|error| panic!("{error}"));
                let client = RpcClient::open(&connection).await.expect("the channel opens");
                (connection, client)
            });
            clients.push(client);
            connections.push(connection);
        }
        Writers { runtime, clients, _connections: connections }
    }

    /// Writes until the deadline. Each task returns the latencies of its writes.
    fn write(&self, until: Instant) -> Vec<JoinHandle<Vec<Duration>>> {
        let write = |(number, client): (usize, &RpcClient)| {
            let client = client.clone();
            self.runtime.spawn(async move {
                let mut took = Vec::new();
                while Instant::now() < until {
                    let key = Bytes::from(format!("gossip/{number}"));
                    let value = Bytes::from_static(&[b'v'; 256]);
                    let condition = Condition::Always;
                    let put = ClientRequest::put_if(key, value, condition);
                    let begun = Instant::now();
                    client.submit(put, TIMEOUT).await.expect("no write fails");
                    took.push(begun.elapsed());
                }
                took
            })
        };
        self.clients.iter().enumerate().map(write).collect()
    }
}

/// Returns what `node` has learned through gossip about the non-voting node `edge`.
fn edge_from_gossip(cluster: &Cluster, node: &str) -> Option<serde_json::Value> {
    let members = cluster.ssh(node, "paxos members -o json").expect(0).json();
    let edge = members["members"].as_array()?.iter().find(|member| member["name"] == "edge")?;
    edge["gossip"].is_object().then(|| edge.clone())
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of gossip"]
fn a_flood_of_gossip_does_not_slow_down_the_leader() {
    let _permit = permit::exclusive();
    let nodes = [NODES.map(|node| (node, ALL_ROLES)).as_slice(), &[("edge", "")]].concat();
    let cluster = Cluster::start_with(&nodes, Quorums::Majority);
    for node in &cluster.nodes {
        let edge = poll_until("gossip about edge has arrived", || edge_from_gossip(&cluster, node));
        assert_eq!((&edge["state"], &edge["gossip"]["health"]), (&"up".into(), &"healthy".into()));
        assert_eq!(edge["gossip"]["version"], env!("CARGO_PKG_VERSION"));
    }

    let leader = cluster.leader();
    let follower = NODES.iter().position(|node| *node != leader).expect("there are three nodes");
    // Node IDs start at 1.
    let follower = NodeId(follower as u64 + 1);
    let ballot = || cluster.status(leader).expect("the node responds")["ballot"].clone();
    let before = ballot();
    let writers = Writers::new(&cluster, leader);
    let mut health = Probe::new(&cluster, leader);
    // Flood `edge`, which writes do not need, as a baseline, and then the leader. Compare the best
    // rounds: background load affects only some rounds, but the flood would affect all.
    let (mut baseline_p99, mut flooded_p99) = (Duration::MAX, Duration::MAX);
    for _ in 0..ROUNDS {
        for (target, best_p99) in [("edge", &mut baseline_p99), (leader, &mut flooded_p99)] {
            let mut took = Pauses::default();
            let flood = GossipFlood::start(&cluster, follower, target);
            let until = Instant::now() + FLOOD_DURATION;
            let tasks = writers.write(until);
            while Instant::now() < until {
                assert_eq!(health.get("/readyz").expect("the node responds").status, 200);
                pause();
            }
            for writer in tasks {
                let latencies = writers.runtime.block_on(writer).expect("no writer panics");
                latencies.into_iter().for_each(|latency| took.add(latency));
            }
            let offered = flood.stop() as f64 / FLOOD_DURATION.as_secs_f64();
            println!("{target} was offered {offered:.0} messages per second");
            println!("{}", took.line("writes during the flood"));
            assert!(offered > FLOOD_MIN, "the flood was too weak");
            *best_p99 = took.percentile(99).min(*best_p99);
        }
    }
    assert!(
        flooded_p99 < baseline_p99 * 2,
        "the 99th percentile went from {baseline_p99:?} to {flooded_p99:?}"
    );
    assert!(health.delay("health of the leader, flooded half of the time") < DELAY_MAX);
    assert_eq!(ballot(), before, "the flood caused an election");
    // The leader must have rate-limited the gossip.
    let metrics = cluster.ssh(leader, "paxos metrics").expect(0).stdout();
    let refused = metrics.lines().find(|line| line.starts_with("paxos_ssh_gossip_refused_total"));
    assert!(refused.is_some_and(|line| !line.ends_with(" 0")), "{refused:?}");
}

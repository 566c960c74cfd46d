//! A node that is assembled from released parts serves a released client.

use crate::client::connect_to;
use crate::disk_fixture::genesis;
use crate::fakes::FakePeers;
use arc_swap::ArcSwap;
use paxos_ssh::api::Api;
use paxos_ssh::client::rpc::CallError;
use paxos_ssh::config::{StoreLimit, TimeoutBounds};
use paxos_ssh::disk::Log;
use paxos_ssh::disk::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::NoSnapshots;
use paxos_ssh::internal;
use paxos_ssh::node::clock::SystemWorld;
use paxos_ssh::node::driver::{Driver, Parts};
use paxos_ssh::node::event::Event;
use paxos_ssh::node::handle::NodeHandle;
use paxos_ssh::node::inbox::Inbox;
use paxos_ssh::node::report::Identity;
use paxos_ssh::node::runner::{Runner, watched};
use paxos_ssh::node::{state, world};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::request::Consistency;
use paxos_ssh::telemetry::metrics::Metrics;
use paxos_ssh::telemetry::watchdog::Watchdog;
use paxos_ssh::wire::failure::Code;
use paxos_ssh::wire::peer::condition::Report;
use paxos_ssh::wire::peer::member_call::MemberMessage;
use paxos_ssh::wire::peer::{self, body};
use paxos_ssh::wire::rpc::{Call, Reply};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Only a node that hangs takes this long.
const PATIENCE: Duration = Duration::from_secs(60);

struct WithoutReports(Vec<peer::PeerMessage>);

impl world::Peers for WithoutReports {
    fn send(&mut self, _: &[NodeId], message: peer::PeerMessage) {
        self.0.push(message);
    }
}

struct WithReports(Vec<body::PeerMessage>, Vec<Report>);

impl state::world::Peers for WithReports {
    fn send(&mut self, _: &[NodeId], message: body::PeerMessage) {
        self.0.push(message);
    }

    fn report(&mut self, _: &[NodeId], report: &Report) {
        self.1.push(report.clone());
    }
}

#[test]
fn released_peers_get_the_messages_that_they_know() {
    use internal::wire::PeerMessage::{Members, Padding};
    let (mut older, mut newer) = (WithoutReports(Vec::new()), WithReports(Vec::new(), Vec::new()));
    for peers in [&mut older as &mut dyn internal::node::Peers, &mut newer] {
        peers.send(&[NodeId(2)], Members(MemberMessage::BecomeVoter));
        peers.send(&[NodeId(2)], Padding(3));
    }
    assert_eq!(older.0, [peer::PeerMessage::Members(MemberMessage::BecomeVoter.into())]);
    assert_eq!(newer.0, [body::PeerMessage::Members(MemberMessage::BecomeVoter)]);
    assert_eq!(newer.1, [Report::Padding(3)]);
}

fn assemble(disk: &MemoryDisk) -> (Runner<MemoryLog, FakePeers, SystemWorld>, NodeHandle) {
    disk.open().unwrap().0.append(vec![genesis()]);
    disk.sync();
    let (log, recovered) = disk.open().unwrap();
    let (id, world, metrics) = (NodeId(1), SystemWorld::start(), Arc::new(Metrics::new("c", "n")));
    let parts = Parts {
        id,
        cluster: "test".into(),
        log,
        recovered,
        peers: FakePeers::default(),
        world,
        bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(2) },
        metrics: metrics.consensus.clone(),
        judge: Box::new(|_, _| None),
        snapshots: Box::new(NoSnapshots),
        loaded: None,
        snapshot_after: u64::MAX,
    };
    let driver = Driver::new(parts).unwrap();
    let identity = Identity { cluster: "test".into(), cluster_id: None, node: "node1".into(), id };
    let status = Arc::new(ArcSwap::from_pointee(driver.status(&identity)));
    let (inbox, watchdog) = (Arc::new(Inbox::default()), Watchdog::default());
    let (beat, views, started) = (watchdog.watch(watched()), driver.views(), world.started());
    let handle =
        NodeHandle::new(inbox.clone(), views, status.clone(), metrics.clone(), watchdog, started);
    (Runner { driver, inbox, identity, status, metrics, beat }, handle)
}

#[tokio::test]
async fn a_released_node_serves_and_publishes_its_status() {
    let disk = MemoryDisk::new();
    let (runner, handle) = assemble(&disk);
    let inbox = runner.inbox.clone();
    let api = Api::new(handle.clone(), runner.metrics.clone(), "/nonexistent".into());
    let client = connect_to(&api, CancellationToken::new());
    let syncs = async {
        loop {
            inbox.push_own(Event::Persisted(disk.sync(), Duration::ZERO));
            tokio::time::sleep(world::TICK).await;
        }
    };
    let requests = async {
        let put = |key: &'static str| client.call(Call::put(key.into(), "v".into()), PATIENCE);
        assert_eq!(put("k").await, Ok(Reply::Written { revision: 1 }));
        let consistency = Consistency::Linearizable;
        let found = client.call(Call::Get { key: "k".into(), consistency }, PATIENCE).await;
        assert!(matches!(&found, Ok(Reply::Value { value, .. }) if value == "v"), "{found:?}");
        let list = Call::List {
            prefix: "".into(),
            after: None,
            limit: None,
            keys_only: true,
            consistency,
        };
        let found = client.call(list, PATIENCE).await;
        assert!(matches!(&found, Ok(Reply::Listed(page)) if page.items.len() == 1), "{found:?}");

        inbox.push_own(Event::StoreLimit(StoreLimit { bytes: 1, is_default: false }));
        let Err(CallError::Failed(full)) = put("more").await else { panic!("it was not refused") };
        assert_eq!(full.code, Code::NoSpace);
        assert!(full.message.ends_with("nothing was written"), "{full:?}");
        while handle.status().revision != Some(1) {
            tokio::time::sleep(world::TICK).await;
        }
    };
    tokio::select! {
        _ = Box::pin(runner.run()) => panic!("the node stopped"),
        () = syncs => {}
        done = tokio::time::timeout(PATIENCE, requests) => done.expect("the node hangs"),
    }
}

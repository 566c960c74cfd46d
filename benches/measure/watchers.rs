//! Watchers that run in lockstep, so that each page has the same number of events on any machine.

use crate::measure::VALUE;
use paxos_ssh_client::{Client, KeyRange, Op, Txn, Watch};
use paxos_ssh_controller::tools::bench::loops;
use paxos_ssh_controller::tools::bench::loops::Kind;
use paxos_ssh_interface::wire::error::Failure;
use std::sync::Arc;
use support::{COMMAND_TIMEOUT, Cluster};
use tokio::sync::Barrier;
use tokio::time::timeout;

const PREFIX: &str = "watched/";

/// The events per page. One transaction writes them all, so that they share a page.
const PAGE_EVENTS: usize = 32;

/// A client that reads one page of events per request. One watcher writes the events for all.
pub struct Watcher {
    client: Client,
    events: Watch,
    all: Arc<Barrier>,
}

/// Opens `count` watchers with one connection each. All must make the same number of requests.
pub async fn open(cluster: &Cluster, count: usize) -> Vec<Watcher> {
    let (all, mut watchers) = (Arc::new(Barrier::new(count)), Vec::new());
    for _ in 0..count {
        let client = Client::open(cluster.ssh_config()).expect("the controller wrote it");
        let events = client.watch(KeyRange::prefix(PREFIX), Default::default()).await;
        let events = events.expect("the cluster is healthy");
        watchers.push(Watcher { client, events, all: Arc::clone(&all) });
    }
    watchers
}

impl loops::Client for Watcher {
    async fn request(&mut self, _: Kind, _: u64) -> Result<(), Failure> {
        let read = timeout(COMMAND_TIMEOUT, Box::pin(self.read_page())).await;
        read.expect("no event is lost, and no other watcher has failed");
        Ok(())
    }
}

impl Watcher {
    async fn read_page(&mut self) {
        if self.all.wait().await.is_leader() {
            let then = (0..PAGE_EVENTS).map(|nth| Op::put(format!("{PREFIX}{nth}"), VALUE));
            let txn = Txn { then: then.collect(), ..Txn::default() };
            self.client.txn(txn).await.expect("the cluster is healthy");
        }
        for _ in 0..PAGE_EVENTS {
            self.events.next().await.expect("it has no end").expect("the history has it");
        }
    }
}

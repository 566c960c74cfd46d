//! Generates writes, either at full speed or at a fixed rate.

use bytes::Bytes;
use paxos_ssh_client::cluster::Cluster as Client;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::ssh_config::{Node, SshConfig};
use paxos_ssh_interface::wire::client_request::ClientRequest;
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::{Cluster, WAIT_TIMEOUT};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const VALUE: &[u8] = &[b'v'; 256];

/// The size of one key and its value.
pub const DATA_BYTES: u64 = 24 + VALUE.len() as u64;

/// Requests in flight on the connection, which is half of a node's limit.
const UNDER_WAY: usize = 512;

/// At the fixed rate, the nodes are polled only once per this many writes, because polling uses
/// CPU.
const WRITES_PER_LOOK: usize = 10;

/// The timeout of a fixed-rate phase: ten times as long as transferring ten million keys takes.
const PHASE_MAX: Duration = Duration::from_secs(1000);

/// A prime, whose multiples visit every key once in a scattered order.
const STRIDE: u64 = 2_654_435_761;

pub fn key(number: u64) -> String {
    format!("key/{number:020}")
}

/// One connection to one node. A write that fails ends the benchmark.
pub struct Load {
    runtime: Runtime,
    client: Arc<Client<Node>>,
    keys: u64,
    rate: u64,
    pub written: u64,
}

impl Load {
    pub fn new(cluster: &Cluster, node: &str, keys: u64, rate: u64) -> Load {
        let config = SshConfig::load(&cluster.ssh_config()).expect("the controller wrote it");
        let client = Arc::new(Client::new(vec![config.node(node, None).expect("it is a node")]));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Load { runtime: runtime.expect("a runtime"), client, keys, rate, written: 0 }
    }

    /// Sends the write with this number and returns its latency.
    fn put(&self, number: u64) -> impl Future<Output = Duration> + use<> {
        let key = Bytes::from(key(number * STRIDE % self.keys));
        let (client, value) = (Arc::clone(&self.client), Bytes::from_static(VALUE));
        let put = ClientRequest::put(key, value);
        let begun = Instant::now();
        async move {
            client.submit(put, WAIT_TIMEOUT).await.expect("the write is acknowledged");
            begun.elapsed()
        }
    }

    /// Sends up to `writes` writes at full speed, stopping early if `is_done` returns true.
    pub fn flood(&mut self, writes: u64, is_done: impl Fn() -> bool) {
        self.written += self.runtime.block_on(async {
            let (mut under_way, mut count) = (JoinSet::new(), 0);
            while count < writes && !(count.is_multiple_of(UNDER_WAY as u64) && is_done()) {
                if under_way.len() == UNDER_WAY {
                    under_way.join_next().await.expect("there are some").expect("it succeeds");
                }
                under_way.spawn(self.put(self.written + count));
                count += 1;
            }
            under_way.join_all().await;
            count
        });
    }

    /// Writes at the fixed rate until `is_done`, without waiting for responses. Returns the
    /// latencies.
    pub fn pace(&mut self, mut is_done: impl FnMut() -> bool) -> Vec<Duration> {
        let deadline = Instant::now() + PHASE_MAX;
        let took = self.runtime.block_on(async {
            let mut times = tokio::time::interval(Duration::from_nanos(1_000_000_000 / self.rate));
            let mut writes = JoinSet::new();
            while !(writes.len().is_multiple_of(WRITES_PER_LOOK) && is_done()) {
                assert!(Instant::now() < deadline, "not done after {PHASE_MAX:?}");
                times.tick().await;
                writes.spawn(self.put(self.written + writes.len() as u64));
            }
            writes.join_all().await
        });
        self.written += took.len() as u64;
        took
    }
}

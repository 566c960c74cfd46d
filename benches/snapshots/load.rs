//! Writers: as fast as the nodes go, or at a fixed rate.

use crate::harness::{Cluster, PATIENCE};
use bytes::Bytes;
use paxos_ssh::client::cluster::Cluster as Client;
use paxos_ssh::client::ssh_config::{Node, SshConfig};
use paxos_ssh::internal::client::Submit;
use paxos_ssh::internal::wire::ClientRequest;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const VALUE: &[u8] = &[b'v'; 256];

/// Of a key and its value.
pub const DATA_BYTES: u64 = 24 + VALUE.len() as u64;

/// Requests under way on the connection: half of what a node takes.
const UNDER_WAY: usize = 512;

/// At the fixed rate, so many writes lie between two looks at the nodes, which take processor time.
const WRITES_PER_LOOK: usize = 10;

/// No phase at a fixed rate takes longer: ten times the transfer of ten million keys.
const PHASE_MAX: Duration = Duration::from_secs(1000);

/// A prime: its multiples reach every key once, in no order.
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

    /// Answers how long the write with this number took.
    fn put(&self, number: u64) -> impl Future<Output = Duration> + use<> {
        let key = Bytes::from(key(number * STRIDE % self.keys));
        let (client, value) = (Arc::clone(&self.client), Bytes::from_static(VALUE));
        let put = ClientRequest::put(key, value);
        let begun = Instant::now();
        async move {
            client.submit(put, PATIENCE).await.expect("the write is acknowledged");
            begun.elapsed()
        }
    }

    /// Makes so many writes at full speed, unless it is done sooner.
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

    /// Writes at the fixed rate, whatever the answers take, and answers that.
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

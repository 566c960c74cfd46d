//! Overloads a node with many connections, each of which keeps the maximum number of calls in
//! flight.

use bytes::Bytes;
use paxos_ssh::client::rpc::RpcClient;
use paxos_ssh::client::ssh_config::SshConfig;
use paxos_ssh::internal::client::{RpcError, Submit};
use paxos_ssh::internal::wire::ClientRequest;
use paxos_ssh::transport::client::{self, Connection};
use paxos_ssh::transport::settings::Settings;
use paxos_ssh::wire::error::Code;
use paxos_ssh::wire::words::request::Consistency;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::Cluster;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Connections to the node.
const CONNECTIONS: usize = 16;

/// Calls in flight per connection. The total exceeds what the node will queue.
const CALLS: usize = 1024;

/// The timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The outcomes of the calls.
#[derive(Debug, Default, Clone)]
pub struct Told {
    /// Calls that succeeded.
    pub done: usize,
    /// Calls that were rejected because of overload, or timed out.
    pub refused: usize,
    /// The peak number of calls in flight.
    pub most_under_way: usize,
    /// Errors that no client should get here.
    pub other: Vec<String>,
}

/// A flood that continues until it is stopped.
pub struct Flood {
    runtime: Runtime,
    stop: Arc<AtomicBool>,
    told: Arc<Mutex<Told>>,
    /// Kept open until the flood ends.
    connections: Vec<Connection>,
    callers: Vec<JoinHandle<()>>,
}

impl Flood {
    /// Half of the calls write, half read linearizably.
    pub fn start(cluster: &Cluster, node: &str) -> Flood {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.expect("threads can be started");
        let config = SshConfig::load(&cluster.ssh_config()).expect("the controller wrote it");
        let node = config.node(node, None).expect("it is in the file");
        let settings = Settings::default();
        let stop = Arc::new(AtomicBool::new(false));
        let told = Arc::new(Mutex::new(Told::default()));
        let under_way = Arc::new(AtomicUsize::new(0));
        let (mut connections, mut callers) = (Vec::new(), Vec::new());
        for connection in 0..CONNECTIONS {
            let (open, client) = runtime.block_on(async {
                let dialled = client::dial(&node.endpoint, &node.identity, &settings).await;
                let open = dialled.unwrap_or_else(|error| panic!("{error}"));
                let client = RpcClient::open(&open).await.expect("the channel opens");
                (open, client)
            });
            connections.push(open);
            for caller in 0..CALLS {
                let caller = Caller {
                    client: client.clone(),
                    call: call(connection * CALLS + caller),
                    stop: Arc::clone(&stop),
                    told: Arc::clone(&told),
                    under_way: Arc::clone(&under_way),
                };
                callers.push(runtime.spawn(caller.run()));
            }
        }
        Flood { runtime, stop, told, connections, callers }
    }

    /// Stops the flood, waits for the calls in flight, and returns the outcomes.
    pub fn stop(mut self) -> Told {
        self.stop.store(true, Ordering::Relaxed);
        for caller in self.callers.drain(..) {
            self.runtime.block_on(caller).expect("no caller panics");
        }
        self.connections.clear();
        self.told.lock().expect("no caller panics").clone()
    }
}

/// Stops the calling tasks if a test fails.
impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn call(number: usize) -> ClientRequest {
    let key = Bytes::from(format!("flood/{number}"));
    if number.is_multiple_of(2) {
        let value = Bytes::from_static(&[b'v'; 256]);
        ClientRequest::put(key, value)
    } else {
        ClientRequest::get(key, Consistency::Linearizable)
    }
}

struct Caller {
    client: RpcClient,
    call: ClientRequest,
    stop: Arc<AtomicBool>,
    told: Arc<Mutex<Told>>,
    under_way: Arc<AtomicUsize>,
}

impl Caller {
    async fn run(self) {
        while !self.stop.load(Ordering::Relaxed) {
            let now = self.under_way.fetch_add(1, Ordering::Relaxed) + 1;
            let answer = self.client.submit(self.call.clone(), TIMEOUT).await;
            self.under_way.fetch_sub(1, Ordering::Relaxed);
            let mut told = self.told.lock().expect("no caller panics");
            told.most_under_way = told.most_under_way.max(now);
            match answer {
                Ok(_) => told.done += 1,
                Err(RpcError::Failed(failure)) => match failure.code {
                    // Nothing was written under the key yet.
                    Code::NotFound => told.done += 1,
                    Code::Busy | Code::UnknownOutcome | Code::NoQuorum => told.refused += 1,
                    _ => told.other.push(failure.to_text()),
                },
                Err(RpcError::Lost(_)) => told.refused += 1,
                // The channel is broken, so every further call would fail without yielding.
                Err(error) => return told.other.push(error.to_string()),
            }
        }
    }
}

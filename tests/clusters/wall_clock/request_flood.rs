//! Overloads a node with many connections, each of which keeps the maximum number of calls in
//! flight.

use bytes::Bytes;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::RpcClient;
use paxos_ssh_client::rpc_error::RpcError;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::Connection;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Code;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::Cluster;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// The number of connections to the node.
const CONNECTIONS: usize = 16;

/// Calls in flight per connection. The total exceeds what the node will queue.
const CALLS: usize = 1024;

/// The timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The outcomes of the calls.
#[derive(Debug, Default, Clone)]
pub struct Outcomes {
    /// Calls that succeeded.
    pub succeeded: usize,
    /// Calls that were rejected because of overload, or timed out.
    pub refused: usize,
    /// The peak number of calls in flight.
    pub peak_in_flight: usize,
    /// Errors that overload does not explain.
    pub unexpected: Vec<String>,
}

/// A flood that continues until it is stopped.
pub struct RequestFlood {
    runtime: Runtime,
    stop: Arc<AtomicBool>,
    outcomes: Arc<Mutex<Outcomes>>,
    /// The connections, which must stay open until the flood ends.
    connections: Vec<Connection>,
    callers: Vec<JoinHandle<()>>,
}

impl RequestFlood {
    /// Starts flooding a node. Half of the calls are writes, and half are linearizable reads.
    pub fn start(cluster: &Cluster, node: &str) -> RequestFlood {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.expect("the runtime starts");
        let config = SshConfig::load(&cluster.ssh_config()).expect("ssh_config is valid");
        let node = config.node(node, None).expect("ssh_config lists the node");
        let settings = Settings::default();
        let stop = Arc::new(AtomicBool::new(false));
        let outcomes = Arc::new(Mutex::new(Outcomes::default()));
        let in_flight = Arc::new(AtomicUsize::new(0));
        let (mut connections, mut callers) = (Vec::new(), Vec::new());
        for index in 0..CONNECTIONS {
            let (connection, client) = runtime.block_on(async {
                let connecting = client::dial(&node.endpoint, &node.identity, &settings).await;
                let connection = connecting.unwrap_or_else(|error| panic!("{error}"));
                let client = RpcClient::open(&connection).await.expect("the channel opens");
                (connection, client)
            });
            connections.push(connection);
            for caller in 0..CALLS {
                let caller = Caller {
                    client: client.clone(),
                    call: call(index * CALLS + caller),
                    stop: Arc::clone(&stop),
                    outcomes: Arc::clone(&outcomes),
                    in_flight: Arc::clone(&in_flight),
                };
                callers.push(runtime.spawn(caller.run()));
            }
        }
        RequestFlood { runtime, stop, outcomes, connections, callers }
    }

    /// Stops the flood, waits for the calls in flight, and returns the outcomes.
    pub fn stop(mut self) -> Outcomes {
        self.stop.store(true, Ordering::Relaxed);
        for caller in self.callers.drain(..) {
            self.runtime.block_on(caller).expect("no caller panics");
        }
        self.connections.clear();
        self.outcomes.lock().expect("no caller panics").clone()
    }
}

/// Stops the calling tasks if a test fails.
impl Drop for RequestFlood {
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

/// A task that repeats one call, with one attempt in flight at a time.
struct Caller {
    client: RpcClient,
    call: ClientRequest,
    stop: Arc<AtomicBool>,
    outcomes: Arc<Mutex<Outcomes>>,
    in_flight: Arc<AtomicUsize>,
}

impl Caller {
    async fn run(self) {
        while !self.stop.load(Ordering::Relaxed) {
            let count = self.in_flight.fetch_add(1, Ordering::Relaxed) + 1;
            let response = self.client.submit(self.call.clone(), TIMEOUT).await;
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            let mut outcomes = self.outcomes.lock().expect("no caller panics");
            outcomes.peak_in_flight = outcomes.peak_in_flight.max(count);
            match response {
                Ok(_) => outcomes.succeeded += 1,
                Err(RpcError::Failed(failure)) => match failure.code {
                    // A read of an absent key has succeeded too.
                    Code::NotFound => outcomes.succeeded += 1,
                    Code::Busy | Code::UnknownOutcome | Code::NoQuorum => outcomes.refused += 1,
                    _ => outcomes.unexpected.push(failure.to_text()),
                },
                Err(RpcError::Lost(_)) => outcomes.refused += 1,
                // The channel is broken, so every further call would fail without yielding.
                Err(error) => return outcomes.unexpected.push(error.to_string()),
            }
        }
    }
}

//! The kinds of load with which the tenant `noisy` exhausts a resource pool.

use super::fixture::TwoTenants;
use crate::etcd::create_request;
use futures::stream;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{WatchCreate, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use std::io::{BufWriter, Write};
use std::process::Stdio;
use std::time::Duration;
use support::ChildGuard;

/// Returns the input line with this number, or `None` after the last line.
type Input = fn(usize) -> Option<String>;

/// Returns an encoded gRPC request.
type Request = fn() -> Vec<u8>;

pub enum Load {
    /// Runs `count` copies of `ssh ARGS` and discards their output.
    Commands { count: usize, args: &'static str, input: Input },
    /// Like `Commands`, but their output is never read.
    UnreadCommands { count: usize, args: &'static str, input: Input },
    /// Makes `each` concurrent calls on each sidecar connection, and never reads the responses.
    Calls { connections: usize, each: usize, method: Method, request: Request },
    /// Sends 100 range requests on each connection, each as soon as the previous response starts.
    /// The responses are never read.
    UnreadRanges { connections: usize, request: Request },
    /// Opens `each` watches on each connection. The bounds of their key range have a suffix of
    /// `key_length` bytes.
    Watches { connections: usize, each: usize, key_length: usize },
}

impl Load {
    /// Starts the load, which runs until the runtime stops and the returned processes are dropped.
    pub async fn start(&self, tenants: &TwoTenants) -> Vec<ChildGuard> {
        match *self {
            Load::Commands { count, args, input } => {
                return (0..count)
                    .map(|_| start_ssh(tenants, args, input, Stdio::null()))
                    .collect();
            }
            Load::UnreadCommands { count, args, input } => {
                return (0..count)
                    .map(|_| start_ssh(tenants, args, input, Stdio::piped()))
                    .collect();
            }
            Load::Calls { connections, each, method, request } => {
                start_calls(tenants, connections, each, method, request()).await;
            }
            Load::UnreadRanges { connections, request } => {
                for _ in 0..connections {
                    tokio::spawn(send_unread_ranges(tenants.connect("noisy").await, request));
                }
            }
            Load::Watches { connections, each, key_length } => {
                let bound = |letter| format!("noisy/{letter:-<key_length$}").into();
                let [key, range_end] = ["x", "y"].map(bound);
                let watch = create_request(WatchCreate { key, range_end, ..Default::default() });
                // All watches of a connection are created on a single stream.
                let requests = Format::Grpc.encode(&watch).repeat(each);
                start_calls(tenants, connections, 1, Method::Watch, requests).await;
            }
        }
        Vec::new()
    }
}

/// Starts `ssh ARGS` as `noisy`, and a thread that writes its input.
fn start_ssh(tenants: &TwoTenants, args: &str, input: Input, output: Stdio) -> ChildGuard {
    let mut ssh = tenants.cluster.ssh_with(&tenants.cluster.path("noisy.config"));
    ssh.args(args.split(' ')).env("TERM", "xterm").stderr(Stdio::null());
    let mut child = ssh.stdin(Stdio::piped()).stdout(output).spawn().unwrap();
    // `child` keeps the original descriptor, so the input stays open after the last line.
    let stdin = rustix::io::fcntl_dupfd_cloexec(child.stdin.as_mut().unwrap(), 0).unwrap();
    let mut stdin = BufWriter::new(std::fs::File::from(stdin));
    std::thread::spawn(move || {
        (0..).map_while(input).try_for_each(|line| writeln!(stdin, "{line}"))
    });
    ChildGuard(child)
}

async fn send_unread_ranges(client: Client, request: Request) {
    let mut unread = Vec::new();
    for _ in 0..100 {
        unread.push(client.open(Method::Range.grpc_path(), stream::iter([request()])).await);
    }
}

async fn start_calls(
    tenants: &TwoTenants,
    connections: usize,
    each: usize,
    method: Method,
    request: Vec<u8>,
) {
    for _ in 0..connections {
        for client in vec![tenants.connect("noisy").await; each] {
            tokio::spawn(hold_call_open(client, method, request.clone()));
        }
    }
}

/// Retries a call until the sidecar accepts it, and then keeps it open forever. Only the responses
/// of a watch are read.
async fn hold_call_open(client: Client, method: Method, request: Vec<u8>) {
    let open = || client.open(method.grpc_path(), stream::iter([request.clone()]));
    let mut responses = open().await;
    while responses.is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
        responses = open().await;
    }
    if let (Ok(responses), Method::Watch) = (&mut responses, method) {
        while let Ok(Some(_)) = responses.next::<WatchResponse>().await {}
    }
    std::future::pending::<()>().await;
}

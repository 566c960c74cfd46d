//! Tests the sidecar's etcd API against real nodes, and compares it with a real etcd.

pub mod certificates;
mod differential;
mod generate;
mod import;
mod known_faults;
pub mod limits;
mod migration;
mod ports;
mod renewals;
pub mod services;
mod states;
mod tls;
pub mod users;
mod watches;

use bytes::Bytes;
use futures::channel::mpsc;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use paxos_ssh::internal::etcd::client::{Client, ResponseStream, TlsFiles};
use paxos_ssh::internal::etcd::frames::{Format, Message};
use paxos_ssh::internal::etcd::messages::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreate, WatchRequest, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use serde_json::Value;
use std::process::{Command, Stdio};
use support::{ChildGuard, Cluster, WAIT_TIMEOUT, free_port, poll_until};

/// A process that serves etcd's API on a port.
pub struct Server {
    pub process: ChildGuard,
    pub address: String,
}

impl Server {
    pub fn listening(command: &mut Command, address: String) -> Server {
        let process = ChildGuard(command.stdin(Stdio::null()).spawn().unwrap());
        poll_until("the port is open", || std::net::TcpStream::connect(&address).ok());
        Server { process, address }
    }

    pub fn sidecar_with(cluster: &Cluster, flags: &[&str]) -> Server {
        Server::sidecar_at(cluster, format!("127.0.0.1:{}", free_port()), flags)
    }

    pub fn sidecar_at(cluster: &Cluster, address: String, flags: &[&str]) -> Server {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.args(["sidecar", "--socket=off", "--api-socket=off", "--etcd-listen", &address]);
        command.env("PAXOS_CFG__SSH_CONFIG", cluster.ssh_config()).env_remove("SSH_AUTH_SOCK");
        command.env("STATE_DIRECTORY", cluster.path("state"));
        Server::listening(command.args(flags), address)
    }

    pub fn sidecar(cluster: &Cluster) -> Server {
        Server::sidecar_with(cluster, &["--etcd-auth=none"])
    }

    /// Starts the etcd on the `PATH`. Skips the test and returns `None` unless it is version 3.5.
    pub fn etcd(cluster: &Cluster, scheme: &str, flags: &[&str]) -> Option<Server> {
        let version = Command::new("etcd").arg("--version").output();
        if !version.is_ok_and(|it| it.stdout.starts_with(b"etcd Version: 3.5.")) {
            support::skip::skip("it needs etcd 3.5: PATH=$(scripts/fetch-etcd):$PATH");
            return None;
        }
        let [address, peers] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let (clients, peers) = (format!("{scheme}://{address}"), format!("http://{peers}"));
        let mut command = Command::new("etcd");
        command.current_dir(cluster.path("")).args(["--unsafe-no-fsync", "--log-level=fatal"]);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.arg(format!("--initial-cluster=default={peers}")).args(flags);
        Some(Server::listening(&mut command, address))
    }

    pub async fn grpc(&self) -> Client {
        Client::connect(&self.address, &TlsFiles::default()).await.unwrap()
    }

    pub async fn gateway(&self) -> Gateway {
        let stream = tokio::net::TcpStream::connect(&self.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Gateway { sender, header: None }
    }
}

/// A connection to the JSON gateway.
pub struct Gateway {
    sender: http1::SendRequest<Full<Bytes>>,
    pub header: Option<(&'static str, String)>,
}

/// The JSON objects of a response.
pub struct Objects(Incoming, Vec<u8>);

impl Gateway {
    pub async fn open(&mut self, path: &str, body: impl Into<Bytes>) -> (u16, Objects) {
        let mut head = hyper::Request::post(path).header("host", "localhost");
        if let Some((name, value)) = &self.header {
            head = head.header(*name, value);
        }
        self.sender.ready().await.unwrap();
        let response = self.sender.send_request(head.body(Full::new(body.into())).unwrap());
        let response = response.await.unwrap();
        (response.status().as_u16(), Objects(response.into_body(), Vec::new()))
    }

    pub async fn post(&mut self, path: &str, body: impl Into<Bytes>) -> (u16, Value) {
        let (status, mut objects) = self.open(path, body).await;
        let only = objects.next().await.expect("there is an answer");
        assert_eq!(objects.next().await, None);
        (status, only)
    }
}

impl Objects {
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            let mut values = serde_json::Deserializer::from_slice(&self.1).into_iter();
            if let Some(Ok(value)) = values.next() {
                self.1.drain(..values.byte_offset());
                return Some(value);
            }
            let frame = with_timeout(self.0.frame()).await?.unwrap();
            self.1.extend(frame.data_ref().into_iter().flatten());
        }
    }
}

pub async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, work).await.expect("an answer comes")
}

pub async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let asking = async {
        while !holds().await {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, asking).await.expect(what);
}

pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(test))
}

/// A call with streams in both directions.
pub struct Stream {
    pub requests: mpsc::UnboundedSender<Vec<u8>>,
    pub answers: ResponseStream,
}

impl Stream {
    /// Opens a stream and sends `first`, because etcd responds only after the first message.
    pub async fn open(client: &Client, method: Method, first: &impl Message) -> Stream {
        let (requests, sent) = mpsc::unbounded();
        requests.unbounded_send(Format::Grpc.encode(first)).unwrap();
        Stream {
            requests,
            answers: with_timeout(client.open(method.grpc_path(), sent)).await.unwrap(),
        }
    }

    /// Opens a watch and waits until the server confirms its creation.
    pub async fn watch(client: &Client, plan: WatchCreate) -> Stream {
        let mut stream = Stream::open(client, Method::Watch, &create(plan)).await;
        let created: WatchResponse = stream.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        stream
    }

    pub fn send(&self, request: &impl Message) {
        self.requests.unbounded_send(Format::Grpc.encode(request)).unwrap();
    }

    pub async fn next<A: Message>(&mut self) -> A {
        with_timeout(self.answers.next()).await.unwrap().expect("the stream goes on")
    }
}

pub fn create(plan: WatchCreate) -> WatchRequest {
    WatchRequest { create_request: Some(plan), ..Default::default() }
}

pub fn ask_for_progress() -> WatchRequest {
    WatchRequest { progress_request: Some(Default::default()), ..Default::default() }
}

const ZERO: Bytes = Bytes::from_static(&[0]);

pub fn all_keys() -> RangeRequest {
    RangeRequest { key: ZERO, range_end: ZERO, ..Default::default() }
}

pub fn all_changes() -> WatchCreate {
    WatchCreate { key: ZERO, range_end: ZERO, ..Default::default() }
}

/// Writes a key and returns the new revision.
pub async fn put(client: &Client, key: &str, value: impl Into<Bytes>) -> i64 {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    let response: PutResponse = client.call(Method::Put, &request).await.unwrap();
    response.header.unwrap().revision
}

pub async fn range(client: &Client, request: RangeRequest) -> RangeResponse {
    client.call(Method::Range, &request).await.unwrap()
}

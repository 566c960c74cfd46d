//! Builds and sends the gRPC requests that many tests of etcd's API need.

use super::with_timeout;
use bytes::Bytes;
use futures::channel::mpsc;
use paxos_ssh_server::etcd::client::{Client, ResponseStream};
use paxos_ssh_server::etcd::frames::{Format, Message};
use paxos_ssh_server::etcd::messages::{
    AuthenticateRequest, AuthenticateResponse, Done, GrantRequest, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Renewed, WatchCreate, WatchRequest, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;

/// A single zero byte. As `key` it is the smallest key, and as `range_end` it means "no end".
pub const ZERO: Bytes = Bytes::from_static(&[0]);

/// The `watch_id` in the response to a [`progress_request`].
pub const PROGRESS_ID: i64 = -1;

/// The `kind` of a watch event that reports a deletion.
pub const DELETE_EVENT: i32 = 1;

/// The lease ID that lets the server choose the ID of a new lease.
pub const ANY_ID: i64 = 0;

/// A gRPC call with streams in both directions, such as a watch.
pub struct GrpcStream {
    requests: mpsc::UnboundedSender<Vec<u8>>,
    pub responses: ResponseStream,
}

impl GrpcStream {
    /// Opens a stream and sends `first`, because etcd responds only after the first message.
    pub async fn open(client: &Client, method: Method, first: &impl Message) -> GrpcStream {
        let (requests, receiver) = mpsc::unbounded();
        requests.unbounded_send(Format::Grpc.encode(first)).unwrap();
        GrpcStream {
            requests,
            responses: with_timeout(client.open(method.grpc_path(), receiver)).await.unwrap(),
        }
    }

    /// Opens a watch and waits until the server confirms its creation.
    pub async fn watch(client: &Client, watch: WatchCreate) -> GrpcStream {
        let mut stream = GrpcStream::open(client, Method::Watch, &create_request(watch)).await;
        let created: WatchResponse = stream.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        stream
    }

    pub fn send(&self, request: &impl Message) {
        self.requests.unbounded_send(Format::Grpc.encode(request)).unwrap();
    }

    /// Returns the next response. Panics if the stream fails, ends or stays silent.
    pub async fn next<Response: Message>(&mut self) -> Response {
        with_timeout(self.responses.next()).await.unwrap().expect("the stream stays open")
    }
}

/// Builds the request that adds `watch` to a watch stream.
pub fn create_request(watch: WatchCreate) -> WatchRequest {
    WatchRequest { create_request: Some(watch), ..Default::default() }
}

/// Builds a progress request. The server responds with a revision, once it has sent all events up
/// to that revision on the stream.
pub fn progress_request() -> WatchRequest {
    WatchRequest { progress_request: Some(Default::default()), ..Default::default() }
}

/// Builds a request that reads every key.
pub fn all_keys() -> RangeRequest {
    RangeRequest { key: ZERO, range_end: ZERO, ..Default::default() }
}

/// Describes a watch on every key.
pub fn all_changes() -> WatchCreate {
    WatchCreate { key: ZERO, range_end: ZERO, ..Default::default() }
}

/// Describes a watch on one key.
pub fn changes_of(key: &'static str) -> WatchCreate {
    WatchCreate { key: key.into(), ..Default::default() }
}

/// Writes a key and returns the new revision.
pub async fn put(client: &Client, key: &str, value: impl Into<Bytes>) -> i64 {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    let response: PutResponse = client.call(Method::Put, &request).await.unwrap();
    response.header.unwrap().revision
}

/// Writes an empty value under `key`, and attaches the key to `lease`.
pub async fn put_with_lease(client: &Client, key: &str, lease: i64) -> Result<(), Status> {
    let request = PutRequest { key: key.to_owned().into(), lease, ..Default::default() };
    client.call::<Done>(Method::Put, &request).await.map(drop)
}

pub async fn range(client: &Client, request: RangeRequest) -> RangeResponse {
    client.call(Method::Range, &request).await.unwrap()
}

/// Grants a lease with a TTL of ten minutes, which outlasts the test. Returns the lease's ID.
pub async fn grant(client: &Client, id: i64) -> i64 {
    grant_with_ttl(client, id, 600).await
}

pub async fn grant_with_ttl(client: &Client, id: i64, ttl: i64) -> i64 {
    client.call::<Renewed>(Method::Grant, &GrantRequest { ttl, id }).await.unwrap().id
}

/// Authenticates with a password, and returns a client that sends the resulting token. Both clients
/// share one connection.
pub async fn log_in(client: &Client, name: &str, password: &str) -> Result<Client, Status> {
    let login = AuthenticateRequest { name: name.into(), password: password.into() };
    let response: AuthenticateResponse = client.call(Method::Authenticate, &login).await?;
    let mut client = client.clone();
    client.token = Some(response.token);
    Ok(client)
}

//! Reads, writes and checks that tolerate node failures.
//!
//! [`write_revisions`] creates known keys at known revisions, so that [`expect_events`] can check
//! exactly what a watch delivers.

use crate::etcd::{GrpcStream, all_changes, all_keys, with_timeout};
use futures::future::join_all;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::Message;
use paxos_ssh_server::etcd::messages::{
    AtRevision, Compare, Done, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    WatchCreate, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use std::ops::RangeInclusive;

/// Repeats an idempotent call while the cluster is unavailable.
pub async fn call_with_retries<Response: Message>(
    client: &Client,
    method: Method,
    request: &impl Message,
) -> Result<Response, Status> {
    let retrying = async {
        loop {
            match client.call(method, request).await {
                Err(status) if status.code == UNAVAILABLE => {}
                result => return result,
            }
        }
    };
    with_timeout(Box::pin(retrying)).await
}

/// Reads all keys, including every write that was acknowledged before.
pub async fn read_linearizable(client: &Client) -> RangeResponse {
    call_with_retries(client, Method::Range, &all_keys()).await.unwrap()
}

/// Reads all keys as the sidecar's node has them, even if that node lags behind.
pub async fn read_local(client: &Client) -> RangeResponse {
    let request = RangeRequest { serializable: true, ..all_keys() };
    call_with_retries(client, Method::Range, &request).await.unwrap()
}

pub fn revision_of(response: &RangeResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

/// Waits until the nodes behind these clients have applied all writes, asserts that their data is
/// equal, and returns it.
pub async fn expect_equal_stores(clients: &[Client]) -> RangeResponse {
    let comparing = async {
        loop {
            let newest = read_linearizable(&clients[0]).await;
            // The reads are linearizable, because the revision does not show whether a node has
            // applied a compaction.
            let stores = join_all(clients.iter().map(read_linearizable)).await;
            if stores.iter().all(|store| revision_of(store) == revision_of(&newest)) {
                stores.iter().for_each(|store| assert_eq!(store.kvs, newest.kvs));
                return newest;
            }
        }
    };
    with_timeout(comparing).await
}

/// Builds a transaction operation that puts a value of length `bytes`.
pub fn put_op(key: String, bytes: usize) -> RequestOp {
    let put = PutRequest { key: key.into(), value: vec![0; bytes].into(), ..Default::default() };
    RequestOp { request_put: Some(Box::new(put)), ..Default::default() }
}

/// Returns the two keys that [`write_revisions`] creates in this revision.
fn keys_of(revision: i64) -> [String; 2] {
    ["a", "b"].map(|suffix| format!("{revision}/{suffix}"))
}

/// Creates exactly these revisions. Each is a transaction that puts two new keys.
pub async fn write_revisions(client: &Client, revisions: RangeInclusive<i64>) {
    write_revisions_of_size(client, revisions, 1).await;
}

/// Like [`write_revisions`], with values of length `bytes`.
pub async fn write_revisions_of_size(
    client: &Client,
    revisions: RangeInclusive<i64>,
    bytes: usize,
) {
    for revision in revisions {
        let keys = keys_of(revision);
        // The default comparison is "version equals 0". It makes a retry harmless.
        let is_absent = Compare { key: keys[0].clone().into(), ..Default::default() };
        let success = keys.map(|key| put_op(key, bytes)).into();
        let txn = TxnRequest { compare: vec![is_absent], success, failure: Vec::new() };
        let done: Done = call_with_retries(client, Method::Txn, &txn).await.unwrap();
        assert_eq!(done.header.unwrap().revision, revision);
    }
}

pub async fn compact(client: &Client, revision: i64) {
    if let Err(status) =
        call_with_retries::<Done>(client, Method::Compact, &AtRevision { revision }).await
    {
        assert_eq!(status, Status::COMPACTED, "only a repeated call may fail");
    }
}

/// Describes a watch on every key that starts at this revision.
pub fn changes_from(start_revision: i64) -> WatchCreate {
    WatchCreate { start_revision, ..all_changes() }
}

/// Checks that `message` continues a watch that has delivered all revisions up to `reached`, and
/// updates `reached`. A message without events is a progress notification.
pub fn check_and_advance(reached: &mut i64, message: &WatchResponse) {
    assert!(!message.canceled, "{message:?}");
    if message.events.is_empty() {
        assert_eq!(message.header.as_ref().unwrap().revision, *reached, "progress is out of order");
    }
    for events in message.events.chunks(2) {
        *reached += 1;
        let changed = events.iter().map(|event| event.kv.clone().unwrap());
        let changed: Vec<_> = changed.map(|entry| (entry.key, entry.mod_revision)).collect();
        assert_eq!(changed, keys_of(*reached).map(|key| (key.into(), *reached)));
    }
}

/// Asserts that the stream next delivers the events of `revisions`, once each and in order.
pub async fn expect_events(stream: &mut GrpcStream, revisions: RangeInclusive<i64>) {
    let mut reached = revisions.start() - 1;
    while reached < *revisions.end() {
        check_and_advance(&mut reached, &stream.next().await);
    }
    assert_eq!(reached, *revisions.end());
}

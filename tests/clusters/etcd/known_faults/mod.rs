//! The situations in which etcd has broken its guarantees. `docs/internals/testing.md` lists the
//! reports.

mod crashes;
mod lagging;
mod rig;
mod streams;

use super::{Stream, all_changes, all_keys, with_timeout};
use futures::future::join_all;
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::frames::Message;
use paxos_ssh::internal::etcd::messages::{
    AtRevision, Compare, Done, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    WatchCreate, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{Status, UNAVAILABLE};
use std::ops::RangeInclusive;

/// The `watch_id` of a requested progress notification.
const PROGRESS: i64 = -1;

/// Repeats an idempotent call while the cluster is unavailable.
async fn retried<A: Message>(
    client: &Client,
    method: Method,
    request: &impl Message,
) -> Result<A, Status> {
    let asking = async {
        loop {
            match client.call(method, request).await {
                Err(status) if status.code == UNAVAILABLE => {}
                answer => return answer,
            }
        }
    };
    with_timeout(Box::pin(asking)).await
}

async fn read_all(client: &Client, serializable: bool) -> RangeResponse {
    retried(client, Method::Range, &RangeRequest { serializable, ..all_keys() }).await.unwrap()
}

fn revision_of(found: &RangeResponse) -> i64 {
    found.header.as_ref().unwrap().revision
}

/// Waits until the nodes behind these sidecars have applied all writes, and compares their data.
async fn equal_stores(clients: &[Client]) -> RangeResponse {
    let level = async {
        loop {
            let newest = read_all(&clients[0], false).await;
            // The reads are linearizable, because the revision does not show whether a node has
            // applied a compaction.
            let stores = join_all(clients.iter().map(|client| read_all(client, false))).await;
            if stores.iter().all(|store| revision_of(store) == revision_of(&newest)) {
                stores.iter().for_each(|store| assert_eq!(store.kvs, newest.kvs));
                return newest;
            }
        }
    };
    with_timeout(level).await
}

fn put_op(key: String, bytes: usize) -> RequestOp {
    let put = PutRequest { key: key.into(), value: vec![0; bytes].into(), ..Default::default() };
    RequestOp { request_put: Some(Box::new(put)), ..Default::default() }
}

/// The keys that [`write`] creates in this revision.
fn keys_of(revision: i64) -> [String; 2] {
    ["a", "b"].map(|last| format!("{revision}/{last}"))
}

/// Creates exactly these revisions. Each is a transaction that puts two values of length `bytes`.
async fn write(client: &Client, revisions: RangeInclusive<i64>, bytes: usize) {
    for revision in revisions {
        let keys = keys_of(revision);
        let is_absent = Compare { key: keys[0].clone().into(), ..Default::default() };
        let success = keys.map(|key| put_op(key, bytes)).into();
        let txn = TxnRequest { compare: vec![is_absent], success, failure: Vec::new() };
        let done: Done = retried(client, Method::Txn, &txn).await.unwrap();
        assert_eq!(done.header.unwrap().revision, revision);
    }
}

async fn compact(client: &Client, revision: i64) {
    if let Err(status) = retried::<Done>(client, Method::Compact, &AtRevision { revision }).await {
        assert_eq!(status, Status::COMPACTED, "only a repeated call may fail");
    }
}

fn changes_from(start_revision: i64) -> WatchCreate {
    WatchCreate { start_revision, ..all_changes() }
}

/// Checks that `message` has the next events of [`write`] after `reached`, and updates `reached`.
fn advance(reached: &mut i64, message: &WatchResponse) {
    assert!(!message.canceled, "{message:?}");
    if message.events.is_empty() {
        assert_eq!(message.header.as_ref().unwrap().revision, *reached, "progress is out of place");
    }
    for events in message.events.chunks(2) {
        *reached += 1;
        let changed = events.iter().map(|event| event.kv.clone().unwrap());
        let changed: Vec<_> = changed.map(|it| (it.key, it.mod_revision)).collect();
        assert_eq!(changed, keys_of(*reached).map(|key| (key.into(), *reached)));
    }
}

/// Asserts that the stream next delivers the events of `revisions`, once each and in order.
async fn expect_events(stream: &mut Stream, revisions: RangeInclusive<i64>) {
    let mut reached = revisions.start() - 1;
    while reached < *revisions.end() {
        advance(&mut reached, &stream.next().await);
    }
    assert_eq!(reached, *revisions.end());
}

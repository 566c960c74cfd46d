//! Stores stay equal and complete through crashes and compactions.

use super::rig::with_rig;
use super::{changes_from, compact, equal_stores, put_op, retried, revision_of, write};
use crate::etcd::services::one_node;
use crate::etcd::{Server, Stream, all_keys, block_on};
use bytes::Bytes;
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{
    DeleteRequest, Done, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{Status, UNAVAILABLE};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use support::{Cluster, NODES, poll_until};
use tokio::task::JoinSet;

const WRITERS: usize = 12;

/// The event type of a deletion in etcd's API.
const DELETE: i32 = 1;

fn crash(cluster: &Cluster, nodes: &[&'static str]) {
    nodes.iter().for_each(|node| cluster.kill(node));
    nodes.iter().for_each(|node| cluster.start_node(node));
}

#[derive(Default)]
struct Load {
    /// Keys with their revisions.
    acknowledged: Mutex<Vec<(Bytes, i64)>>,
    is_over: AtomicBool,
}

impl Load {
    /// Puts each key once. The puts are unconditional, so a put that is applied twice is visible.
    async fn write(self: Arc<Load>, client: Client, writer: usize) {
        for number in (0..u64::MAX).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let put = PutRequest { key: format!("{writer}/{number}").into(), ..Default::default() };
            match client.call::<Done>(Method::Put, &put).await.map(|done| done.header.unwrap()) {
                Ok(header) => self.acknowledged.lock().unwrap().push((put.key, header.revision)),
                Err(status) => assert_eq!(status.code, UNAVAILABLE, "{status:?}"),
            }
        }
    }

    fn wait_for_writes(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let wanted = count() + 10 * WRITERS;
        poll_until("writes succeed", || (count() >= wanted).then_some(()));
    }
}

async fn crash_under_load(cluster: &Cluster, clients: &[Client], rounds: &[&[&'static str]]) {
    let (load, mut writers) = (Arc::new(Load::default()), JoinSet::new());
    for (writer, client) in clients.iter().cycle().take(WRITERS).enumerate() {
        writers.spawn(Arc::clone(&load).write(client.clone(), writer));
    }
    load.wait_for_writes();
    for nodes in rounds {
        crash(cluster, nodes);
        load.wait_for_writes();
    }
    load.is_over.store(true, Ordering::Relaxed);
    writers.join_all().await;
    let store = equal_stores(clients).await;
    assert_eq!(revision_of(&store), 1 + store.count, "each put makes one revision");
    let stored: BTreeMap<_, _> = store.kvs.iter().map(|it| (&it.key, it.mod_revision)).collect();
    for (key, revision) in load.acknowledged.lock().unwrap().iter() {
        assert_eq!(stored.get(key), Some(revision), "{key:?}");
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of crashes"]
fn crashes_under_load_leave_equal_stores() {
    with_rig(async |rig, clients| {
        let rounds: [&[&str]; 4] = [&["node1"], &["node2"], &["node3"], &NODES];
        crash_under_load(&rig.cluster, clients, &rounds).await;
    });
}

#[test]
fn a_single_node_keeps_acknowledged_writes() {
    let _permit = crate::permit::ordinary();
    let cluster = one_node();
    let sidecars = [(); 2].map(|()| Server::sidecar(&cluster));
    block_on(async {
        let clients = [sidecars[0].grpc().await, sidecars[1].grpc().await];
        crash_under_load(&cluster, &clients, &[&cluster.nodes[..]; 5]).await;
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of crashes"]
fn a_compaction_at_a_delete_keeps_its_event_and_revision() {
    with_rig(async |rig, clients| {
        let check = async || {
            assert_eq!(revision_of(&equal_stores(clients).await), 4);
            for client in clients {
                let mut too_early = Stream::watch(client, changes_from(3)).await;
                assert_eq!(too_early.next::<WatchResponse>().await.compact_revision, 4);
                let mut stream = Stream::watch(client, changes_from(4)).await;
                let message: WatchResponse = stream.next().await;
                let [event] = &message.events[..] else { panic!("{message:?}") };
                let deleted = event.kv.as_ref().unwrap();
                assert_eq!((event.kind, deleted.mod_revision), (DELETE, 4));
                assert_eq!(deleted.key, "2/a");
            }
        };
        write(&clients[0], 2..=3, 1).await;
        let delete = DeleteRequest { key: "2/a".into(), ..Default::default() };
        retried::<Done>(&clients[1], Method::Delete, &delete).await.unwrap();
        // Compact the key's creation first, so that only its deletion remains in the history.
        compact(&clients[2], 3).await;
        compact(&clients[2], 4).await;
        check().await;
        crash(&rig.cluster, &NODES);
        check().await;
        rig.truncate_logs(&clients[0], &[0, 1, 2]).await;
        crash(&rig.cluster, &NODES);
        check().await;
        write(&clients[1], 5..=5, 1).await;
    });
}

#[test]
fn a_transaction_that_reads_a_compacted_revision_writes_nowhere() {
    with_rig(async |rig, clients| {
        write(&clients[0], 2..=4, 1).await;
        compact(&clients[0], 4).await;
        let request_range = Some(Box::new(RangeRequest { revision: 2, ..all_keys() }));
        let read = RequestOp { request_range, ..Default::default() };
        let success = vec![put_op("refused".to_owned(), 1), read];
        let txn = TxnRequest { success, ..Default::default() };
        for client in clients {
            assert_eq!(retried::<Done>(client, Method::Txn, &txn).await, Err(Status::COMPACTED));
        }
        write(&clients[0], 5..=5, 1).await;
        assert_eq!(equal_stores(clients).await.count, 8);
        // When nodes replay their logs, no client is waiting for the result of the range request.
        crash(&rig.cluster, &NODES);
        assert_eq!(equal_stores(clients).await.count, 8);
    });
}

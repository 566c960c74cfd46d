//! Tests that all nodes keep equal and complete data through crashes and compactions.

use super::fixture::with_pinned_sidecars;
use super::operations::{
    call_with_retries, changes_from, compact, expect_equal_stores, put_op, revision_of,
    write_revisions,
};
use crate::etcd::{DELETE_EVENT, GrpcStream, Server, all_keys, block_on, one_node};
use crate::permit;
use bytes::Bytes;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{
    DeleteRequest, Done, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use support::{Cluster, NODES, poll_until};
use tokio::task::JoinSet;

const WRITERS: usize = 12;

fn kill_and_restart(cluster: &Cluster, nodes: &[&'static str]) {
    nodes.iter().for_each(|node| cluster.kill(node));
    nodes.iter().for_each(|node| cluster.start_node(node));
}

/// The state that concurrent writers share.
#[derive(Default)]
struct Load {
    /// The keys of the successful puts, with their revisions.
    acknowledged: Mutex<Vec<(Bytes, i64)>>,
    should_stop: AtomicBool,
}

impl Load {
    /// Puts each key once. The puts are unconditional, so a put that is applied twice is visible.
    async fn write(self: Arc<Load>, client: Client, writer: usize) {
        for number in (0..u64::MAX).take_while(|_| !self.should_stop.load(Ordering::Relaxed)) {
            let put = PutRequest { key: format!("{writer}/{number}").into(), ..Default::default() };
            match client.call::<Done>(Method::Put, &put).await.map(|done| done.header.unwrap()) {
                Ok(header) => self.acknowledged.lock().unwrap().push((put.key, header.revision)),
                Err(status) => assert_eq!(status.code, UNAVAILABLE, "{status:?}"),
            }
        }
    }

    /// Waits until ten more puts per writer have succeeded, on average.
    fn wait_for_writes(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let wanted = count() + 10 * WRITERS;
        poll_until("writes succeed", || (count() >= wanted).then_some(()));
    }
}

/// Kills and restarts the nodes of each round while clients write. Then checks that every node has
/// each acknowledged write exactly once.
async fn crash_under_load(cluster: &Cluster, clients: &[Client], rounds: &[&[&'static str]]) {
    let (load, mut writers) = (Arc::new(Load::default()), JoinSet::new());
    for (writer, client) in clients.iter().cycle().take(WRITERS).enumerate() {
        writers.spawn(Arc::clone(&load).write(client.clone(), writer));
    }
    load.wait_for_writes();
    for nodes in rounds {
        kill_and_restart(cluster, nodes);
        load.wait_for_writes();
    }
    load.should_stop.store(true, Ordering::Relaxed);
    writers.join_all().await;
    let store = expect_equal_stores(clients).await;
    assert_eq!(revision_of(&store), 1 + store.count, "each put makes one revision");
    let stored: BTreeMap<_, _> =
        store.kvs.iter().map(|entry| (&entry.key, entry.mod_revision)).collect();
    for (key, revision) in load.acknowledged.lock().unwrap().iter() {
        assert_eq!(stored.get(key), Some(revision), "{key:?}");
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of crashes"]
fn crashes_under_load_leave_equal_stores() {
    with_pinned_sidecars(async |fixture, clients| {
        let rounds: [&[&str]; 4] = [&["node1"], &["node2"], &["node3"], &NODES];
        crash_under_load(&fixture.cluster, clients, &rounds).await;
    });
}

#[test]
fn a_single_node_keeps_acknowledged_writes() {
    let _permit = permit::ordinary();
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
    with_pinned_sidecars(async |fixture, clients| {
        // The deletion is revision 4. Every node must refuse a watch from revision 3, and deliver
        // the deletion to a watch from revision 4.
        let check = async || {
            assert_eq!(revision_of(&expect_equal_stores(clients).await), 4);
            for client in clients {
                let mut too_early = GrpcStream::watch(client, changes_from(3)).await;
                assert_eq!(too_early.next::<WatchResponse>().await.compact_revision, 4);
                let mut stream = GrpcStream::watch(client, changes_from(4)).await;
                let message: WatchResponse = stream.next().await;
                let [event] = &message.events[..] else { panic!("{message:?}") };
                let deleted = event.kv.as_ref().unwrap();
                assert_eq!((event.kind, deleted.mod_revision), (DELETE_EVENT, 4));
                assert_eq!(deleted.key, "2/a");
            }
        };
        write_revisions(&clients[0], 2..=3).await;
        let delete = DeleteRequest { key: "2/a".into(), ..Default::default() };
        call_with_retries::<Done>(&clients[1], Method::Delete, &delete).await.unwrap();
        // Compact the key's creation first, so that only its deletion remains in the history.
        compact(&clients[2], 3).await;
        compact(&clients[2], 4).await;
        check().await;
        kill_and_restart(&fixture.cluster, &NODES);
        check().await;
        // The first restart replayed the logs. The second one loads snapshots.
        fixture.truncate_logs(&clients[0], &[0, 1, 2]).await;
        kill_and_restart(&fixture.cluster, &NODES);
        check().await;
        write_revisions(&clients[1], 5..=5).await;
    });
}

#[test]
fn a_transaction_that_reads_a_compacted_revision_writes_on_no_node() {
    with_pinned_sidecars(async |fixture, clients| {
        write_revisions(&clients[0], 2..=4).await;
        compact(&clients[0], 4).await;
        let request_range = Some(Box::new(RangeRequest { revision: 2, ..all_keys() }));
        let read = RequestOp { request_range, ..Default::default() };
        let success = vec![put_op("refused".to_owned(), 1), read];
        let txn = TxnRequest { success, ..Default::default() };
        for client in clients {
            assert_eq!(
                call_with_retries::<Done>(client, Method::Txn, &txn).await,
                Err(Status::COMPACTED)
            );
        }
        write_revisions(&clients[0], 5..=5).await;
        // Revisions 2 to 5 have two keys each, and the key `refused` is absent.
        assert_eq!(expect_equal_stores(clients).await.count, 8);
        // The transaction must also fail when nodes replay their logs, although no client is then
        // waiting for the result of its read.
        kill_and_restart(&fixture.cluster, &NODES);
        assert_eq!(expect_equal_stores(clients).await.count, 8);
    });
}

//! Watches and writes through a sidecar while nodes fail.

use super::services::one_node;
use super::{
    Server, Stream, all_changes, all_keys, ask_for_progress, block_on, create, put, range,
};
use crate::permit;
use paxos_ssh::internal::etcd::frames::Format;
use paxos_ssh::internal::etcd::messages::{RangeRequest, WatchCreate, WatchResponse};
use paxos_ssh::internal::etcd::methods::Method;
use support::{Cluster, poll_until};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

#[test]
fn a_killed_node_causes_no_error_no_repeat_and_no_gap_and_progress_keeps_its_place() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let (sidecar, finished) = (Server::sidecar(&cluster), CancellationToken::new());
    let faults = || {
        // The guard stops the load even if this thread panics.
        let _guard = finished.clone().drop_guard();
        for _ in 0..3 {
            for node in [cluster.leader(), "node1"] {
                cluster.kill(node);
                cluster.start_node(node);
                cluster.wait_healthy();
            }
        }
    };
    let load = async {
        let client = sidecar.grpc().await;
        let mut stream = Stream::watch(&client, all_changes()).await;
        stream.send(&create(WatchCreate { key: "k0".into(), ..Default::default() }));
        assert!(stream.next::<WatchResponse>().await.created);
        let (mut writes, mut reached, mut of_one_key, mut reports) = (0, 1, 1, 0);
        while !finished.is_cancelled() {
            stream.send(&ask_for_progress());
            let keys = ["k0", "k1", "k2", "k3"];
            futures::future::join_all(keys.map(|key| put(&client, key, "v"))).await;
            writes += 4;
            while reached < writes + 1 {
                let message: WatchResponse = stream.next().await;
                let revisions =
                    message.events.iter().map(|it| it.kv.as_ref().unwrap().mod_revision);
                match message.watch_id {
                    0 => revisions.for_each(|revision| {
                        reached += 1;
                        assert_eq!(revision, reached);
                    }),
                    1 => revisions.for_each(|revision| {
                        assert!(revision > of_one_key, "behind an event or a progress");
                        of_one_key = revision;
                    }),
                    _ => {
                        assert_eq!(message.header.unwrap().revision, reached);
                        assert!(reached >= of_one_key);
                        (of_one_key, reports) = (reached, reports + 1);
                    }
                }
            }
        }
        let found = range(&client, all_keys()).await;
        assert!(found.kvs.iter().all(|key| key.version == writes / 4), "{writes}: {found:?}");
        assert!(reports > 0);
    };
    std::thread::scope(|scope| {
        scope.spawn(faults);
        block_on(load);
    });
}

#[test]
fn without_a_quorum_only_streams_that_ask_for_a_leader_end() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        put(&client, "k", "before").await;
        let mut patient = Stream::watch(&client, all_changes()).await;
        gateway.header = Some(("grpc-metadata-hasleader", "true".to_owned()));
        let body = Format::Json.encode(&create(all_changes()));
        let (_, mut strict) = gateway.open("/v3/watch", body.clone()).await;
        assert_eq!(strict.next().await.unwrap()["result"]["created"], true);
        let lost = ["node2", "node3"];
        block_in_place(|| lost.iter().for_each(|node| cluster.kill(node)));
        assert_eq!(strict.next().await.unwrap()["error"]["message"], "etcdserver: no leader");
        assert_eq!(strict.next().await, None);
        assert_eq!(gateway.post("/v3/watch", body).await.0, 503);
        let stale = RangeRequest { serializable: true, ..all_keys() };
        assert_eq!(range(&client, stale).await.kvs[0].value, "before");
        let refused = client.call::<WatchResponse>(Method::Range, &all_keys()).await.unwrap_err();
        assert_eq!((refused.code, &*refused.message), (14, "etcdserver: no leader"));
        block_in_place(|| {
            lost.iter().for_each(|node| cluster.start_node(node));
            cluster.wait_healthy();
        });
        put(&client, "k", "after").await;
        let event = patient.next::<WatchResponse>().await.events.remove(0);
        assert_eq!(event.kv.unwrap().value, "after");
    });
}

/// Patroni reads its keys, watches from the revision of that read, and begins again when the stream
/// ends.
#[test]
fn a_watch_from_the_newest_revision_works_at_the_second_try_when_the_history_lacks_it() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let set = "    paxos_settings: {history_bytes_max: 1MiB}\n  hosts:";
    cluster.edit_inventory(|inventory| inventory.replacen("  hosts:", set, 1));
    cluster.deploy().expect(0);
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", vec![0; 1_500_000]).await;
        // The replaced value is larger than `history_bytes_max`.
        let newest = put(&client, "k", "small").await;
        let is_dropped = || {
            let words = format!("paxos watch k --from-revision {newest} --limit 1");
            (cluster.ssh("node1", &words).code() == 3).then_some(())
        };
        block_in_place(|| poll_until("the history is dropped", is_dropped));
        for is_second in [false, true] {
            let start_revision = range(&client, all_keys()).await.header.unwrap().revision;
            let body =
                Format::Json.encode(&create(WatchCreate { start_revision, ..all_changes() }));
            let mut gateway = sidecar.gateway().await;
            let (_, mut watch) = gateway.open("/v3/watch", body).await;
            assert_eq!(watch.next().await.unwrap()["result"]["created"], true);
            if is_second {
                put(&client, "k", "seen").await;
                assert!(watch.next().await.unwrap()["result"]["events"].is_array());
            } else {
                assert_eq!(watch.next().await.unwrap()["result"]["canceled"], true);
                assert_eq!(watch.next().await.unwrap()["error"]["code"], 11);
            }
        }
    });
}

/// A progress request polls all watches at once, which is more than the client's queue holds.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of watches"]
fn a_request_behind_the_polls_of_many_watches_is_answered() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        let quiet = || WatchCreate { key: "quiet".into(), ..Default::default() };
        let mut stream = Stream::watch(&client, quiet()).await;
        for _ in 0..4000 {
            stream.send(&create(quiet()));
            assert!(stream.next::<WatchResponse>().await.created);
        }
        for _ in 0..20 {
            put(&client, "other", "v").await;
            stream.send(&ask_for_progress());
            loop {
                stream.send(&create(quiet()));
                let answer: WatchResponse = stream.next().await;
                assert!(!answer.canceled, "{answer:?}");
                if answer.watch_id == -1 {
                    break;
                }
            }
            assert!(stream.next::<WatchResponse>().await.created);
        }
    });
}

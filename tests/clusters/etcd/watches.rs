//! Tests watches through a sidecar's etcd API while nodes fail, the history is compacted,
//! permissions change, or thousands of watches share a stream.

use super::{
    GrpcStream, PROGRESS_ID, Server, all_changes, all_keys, block_on, changes_of, create_request,
    one_node, progress_request, put, range, with_timeout,
};
use crate::keys::fixtures::issue_without_revoking;
use crate::permit;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{RangeRequest, WatchCreate, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use std::time::Duration;
use support::{Cluster, poll_until};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

#[test]
fn killed_nodes_cause_no_error_and_no_lost_repeated_or_reordered_event() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let (sidecar, finished) = (Server::sidecar(&cluster), CancellationToken::new());
    let kill_nodes = || {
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
    let write_and_watch = async {
        let client = sidecar.grpc().await;
        // The stream carries watch 0 on all keys, and watch 1 on the key `k0`.
        let mut stream = GrpcStream::watch(&client, all_changes()).await;
        stream.send(&create_request(changes_of("k0")));
        assert!(stream.next::<WatchResponse>().await.created);
        let (mut writes, mut progress_responses) = (0, 0);
        // The revision that each watch has reached. An empty store is at revision 1.
        let (mut all_keys_revision, mut k0_revision) = (1, 1);
        while !finished.is_cancelled() {
            stream.send(&progress_request());
            let keys = ["k0", "k1", "k2", "k3"];
            futures::future::join_all(keys.map(|key| put(&client, key, "v"))).await;
            writes += 4;
            while all_keys_revision < writes + 1 {
                let message: WatchResponse = stream.next().await;
                let revisions =
                    message.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
                match message.watch_id {
                    0 => revisions.for_each(|revision| {
                        all_keys_revision += 1;
                        assert_eq!(revision, all_keys_revision);
                    }),
                    1 => revisions.for_each(|revision| {
                        assert!(revision > k0_revision, "an event arrived out of order");
                        k0_revision = revision;
                    }),
                    // A progress response must follow all events up to its revision, and precede
                    // all later ones.
                    _ => {
                        assert_eq!(message.header.unwrap().revision, all_keys_revision);
                        assert!(all_keys_revision >= k0_revision);
                        k0_revision = all_keys_revision;
                        progress_responses += 1;
                    }
                }
            }
        }
        // Every put was applied exactly once.
        let stored = range(&client, all_keys()).await;
        assert!(stored.kvs.iter().all(|key| key.version == writes / 4), "{writes}: {stored:?}");
        assert!(progress_responses > 0);
    };
    std::thread::scope(|scope| {
        scope.spawn(kill_nodes);
        block_on(write_and_watch);
    });
}

/// A client sets etcd's "require leader" option with the metadata `hasleader`.
#[test]
fn without_a_quorum_only_watches_that_require_a_leader_are_closed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        put(&client, "k", "before").await;
        let mut default_watch = GrpcStream::watch(&client, all_changes()).await;
        gateway.header = Some(("grpc-metadata-hasleader", "true".to_owned()));
        let body = Format::Json.encode(&create_request(all_changes()));
        let (_, mut leader_watch) = gateway.open("/v3/watch", body.clone()).await;
        assert_eq!(leader_watch.next().await.unwrap()["result"]["created"], true);
        let majority = ["node2", "node3"];
        block_in_place(|| majority.iter().for_each(|node| cluster.kill(node)));
        assert_eq!(leader_watch.next().await.unwrap()["error"]["message"], "etcdserver: no leader");
        assert_eq!(leader_watch.next().await, None);
        assert_eq!(gateway.post("/v3/watch", body).await.0, 503);
        let local_read = RangeRequest { serializable: true, ..all_keys() };
        assert_eq!(range(&client, local_read).await.kvs[0].value, "before");
        let refused = client.call::<WatchResponse>(Method::Range, &all_keys()).await.unwrap_err();
        assert_eq!((refused.code, &*refused.message), (UNAVAILABLE, "etcdserver: no leader"));
        block_in_place(|| {
            majority.iter().for_each(|node| cluster.start_node(node));
            cluster.wait_healthy();
        });
        put(&client, "k", "after").await;
        let event = default_watch.next::<WatchResponse>().await.events.remove(0);
        assert_eq!(event.kv.unwrap().value, "after");
    });
}

/// Patroni, a PostgreSQL failover manager, reads its keys, watches from the revision of that read,
/// and starts over when the stream ends. If the newest revision is compacted, it would loop
/// forever. So the sidecar advances the revision when it cancels such a watch.
#[test]
fn a_watch_from_a_compacted_newest_revision_succeeds_when_it_is_retried() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let setting = "    paxos_settings: {history_bytes_max: 1MiB}\n  hosts:";
    cluster.edit_inventory(|inventory| inventory.replacen("  hosts:", setting, 1));
    cluster.deploy().expect(0);
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", vec![0; 1_500_000]).await;
        // The replaced value exceeds `history_bytes_max`, so this revision is compacted at once.
        let newest = put(&client, "k", "small").await;
        const EXIT_COMPACTED: i32 = 3;
        let is_compacted = || {
            let args = format!("paxos watch k --from-revision {newest} --limit 1");
            (cluster.ssh("node1", &args).code() == EXIT_COMPACTED).then_some(())
        };
        block_in_place(|| poll_until("the revision is compacted", is_compacted));
        for is_retry in [false, true] {
            let start_revision = range(&client, all_keys()).await.header.unwrap().revision;
            let body = Format::Json
                .encode(&create_request(WatchCreate { start_revision, ..all_changes() }));
            let mut gateway = sidecar.gateway().await;
            let (_, mut watch) = gateway.open("/v3/watch", body).await;
            assert_eq!(watch.next().await.unwrap()["result"]["created"], true);
            if is_retry {
                put(&client, "k", "seen").await;
                assert!(watch.next().await.unwrap()["result"]["events"].is_array());
            } else {
                assert_eq!(watch.next().await.unwrap()["result"]["canceled"], true);
                // The gRPC code 11 is OUT_OF_RANGE, with which etcd reports a compaction.
                assert_eq!(watch.next().await.unwrap()["error"]["code"], 11);
            }
        }
    });
}

/// For a progress request, the sidecar polls the cluster for all watches of the stream at once.
/// Those polls exceed the sidecar's request queue, but must not make other requests fail.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of watches"]
fn a_watch_can_be_created_while_a_progress_request_polls_thousands_of_watches() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;

        let mut stream = GrpcStream::watch(&client, changes_of("quiet")).await;
        for _ in 0..4000 {
            stream.send(&create_request(changes_of("quiet")));
            assert!(stream.next::<WatchResponse>().await.created);
        }
        for _ in 0..20 {
            put(&client, "other", "v").await;
            stream.send(&progress_request());
            // Keep creating watches until the progress response arrives.
            loop {
                stream.send(&create_request(changes_of("quiet")));
                let response: WatchResponse = stream.next().await;
                assert!(!response.canceled, "{response:?}");
                if response.watch_id == PROGRESS_ID {
                    break;
                }
            }
            assert!(stream.next::<WatchResponse>().await.created);
        }
    });
}

#[test]
fn a_watch_that_loses_its_permission_ends_with_the_permission_error() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let config = cluster.path("keys/people/app.ssh_config");
    let flags = ["--etcd-auth=none", "--ssh-config", config.to_str().unwrap()];
    let sidecar = Server::sidecar_with(&cluster, &flags);
    block_on(async {
        let client = sidecar.grpc().await;

        let mut permitted = GrpcStream::watch(&client, changes_of("own/k")).await;
        // The sidecar is about to lose access to `pay/`. A stream that watches only keys there
        // fails permanently. A stream that also has a permitted watch gets an error that clients
        // retry.
        let mut affected = Vec::new();
        for (second_key, status) in [("pay/b", Status::DENIED), ("own/k", Status::NOT_SERVED)] {
            let mut stream = GrpcStream::watch(&client, changes_of("pay/a")).await;
            stream.send(&create_request(changes_of(second_key)));
            assert!(!stream.next::<WatchResponse>().await.canceled);
            affected.push((stream, status));
        }
        issue_without_revoking(&cluster, "app", "write:own/", Duration::from_secs(3600));
        for (mut stream, status) in affected {
            assert_eq!(with_timeout(stream.responses.next::<WatchResponse>()).await, Err(status));
        }
        put(&client, "own/k", "v").await;
        assert_eq!(permitted.next::<WatchResponse>().await.events.len(), 1);
    });
}

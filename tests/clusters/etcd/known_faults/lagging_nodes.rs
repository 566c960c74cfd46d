//! Tests what clients see while their node falls behind, because it is partitioned or paused.
//!
//! `clients[i]` reaches only node `i`. A range such as `2..=10` is a range of revisions.

use super::fixture::with_pinned_sidecars;
use super::operations::{
    call_with_retries, changes_from, check_and_advance, compact, expect_equal_stores,
    expect_events, read_linearizable, read_local, revision_of, write_revisions,
};
use crate::etcd::{
    ANY_ID, GrpcStream, PROGRESS_ID, all_changes, all_keys, create_request, log_in,
    progress_request,
};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{
    Done, Empty, GrantRequest, PutRequest, RangeRequest, Renewed, WatchCreate, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use rustix::process::Signal;
use support::NODES;
use tokio::task::JoinHandle;

/// The index of the node that is isolated.
const LAGGING: usize = 2;

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_watch_gets_each_event_once_across_a_snapshot() {
    with_pinned_sidecars(async |fixture, clients| {
        let mut streams = Vec::new();
        for client in clients {
            streams.push(GrpcStream::watch(client, all_changes()).await);
        }
        write_revisions(&clients[LAGGING], 2..=10).await;
        for stream in &mut streams {
            expect_events(stream, 2..=10).await;
        }
        fixture.isolate(LAGGING);
        write_revisions(&clients[0], 11..=15).await;
        assert_eq!(revision_of(&read_local(&clients[LAGGING]).await), 10);
        fixture.rejoin_by_snapshot(LAGGING, clients).await;
        write_revisions(&clients[1], 16..=20).await;
        for stream in &mut streams {
            expect_events(stream, 11..=20).await;
        }
        // After a crash, the node continues the open watch, and can still replay the whole history.
        fixture.cluster.kill(NODES[LAGGING]);
        fixture.cluster.start_node(NODES[LAGGING]);
        write_revisions(&clients[LAGGING], 21..=21).await;
        expect_events(&mut streams[LAGGING], 21..=21).await;
        expect_events(&mut GrpcStream::watch(&clients[LAGGING], changes_from(2)).await, 2..=21)
            .await;
        expect_equal_stores(clients).await;
    });
}

/// As in etcd, one node serves a watch. Whether that node sends the old events or reports the
/// compaction, the client misses no event unknowingly.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_node_serves_old_events_until_it_has_applied_their_compaction() {
    with_pinned_sidecars(async |fixture, clients| {
        write_revisions(&clients[0], 2..=4).await;
        expect_equal_stores(clients).await;
        fixture.isolate(LAGGING);
        compact(&clients[0], 4).await;
        expect_events(&mut GrpcStream::watch(&clients[LAGGING], changes_from(3)).await, 3..=4)
            .await;
        fixture.rejoin(LAGGING);
        expect_equal_stores(clients).await;
        let mut too_early = GrpcStream::watch(&clients[LAGGING], changes_from(3)).await;
        assert_eq!(too_early.next::<WatchResponse>().await.compact_revision, 4);
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_sidecar_that_fails_over_to_a_lagging_node_serves_no_older_data() {
    with_pinned_sidecars(async |fixture, clients| {
        let sidecar = fixture.sidecar(&[0, LAGGING], "--etcd-auth=none");
        let client = sidecar.grpc().await;
        let mut stream = GrpcStream::watch(&client, all_changes()).await;
        fixture.isolate(LAGGING);
        write_revisions(&clients[1], 2..=5).await;
        expect_events(&mut stream, 2..=5).await;
        // The sidecar has seen revision 5, and must now use a node that is at revision 1.
        fixture.cluster.kill(NODES[0]);
        stream.send(&progress_request());
        assert_eq!(revision_of(&read_local(&clients[LAGGING]).await), 1);
        let local_read = RangeRequest { serializable: true, ..all_keys() };
        assert_eq!(client.call::<Done>(Method::Range, &local_read).await, Err(Status::NO_LEADER));
        fixture.rejoin(LAGGING);
        write_revisions(&clients[1], 6..=7).await;
        expect_events(&mut stream, 6..=7).await;
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_watch_from_a_future_revision_gets_nothing_older() {
    with_pinned_sidecars(async |fixture, clients| {
        const IDLE_WATCH_ID: i64 = 9;
        let client = &clients[LAGGING];
        let with_notifications =
            |start| WatchCreate { progress_notify: true, ..changes_from(start) };
        fixture.isolate(LAGGING);
        write_revisions(&clients[0], 2..=10).await;
        assert_eq!(revision_of(&read_local(client).await), 1);
        // The first watch starts at a revision inside the snapshot, as if its client came from
        // another sidecar. The second starts after the snapshot.
        let mut within_snapshot = GrpcStream::watch(client, with_notifications(7)).await;
        let mut after_snapshot = GrpcStream::watch(client, with_notifications(15)).await;
        within_snapshot.send(&progress_request());
        after_snapshot.send(&progress_request());
        // Once this extra watch has had two periodic notifications, the future watch on the same
        // stream must also have been due for a notification.
        after_snapshot.send(&create_request(WatchCreate {
            key: "quiet".into(),
            watch_id: IDLE_WATCH_ID,
            ..with_notifications(0)
        }));
        assert!(after_snapshot.next::<WatchResponse>().await.created);
        fixture.rejoin_by_snapshot(LAGGING, clients).await;
        expect_events(&mut within_snapshot, 7..=10).await;
        for _ in 0..2 {
            let message: WatchResponse = after_snapshot.next().await;
            assert_eq!(message.watch_id, IDLE_WATCH_ID, "{message:?}");
        }
        write_revisions(&clients[0], 11..=16).await;
        // The future watch gets exactly the revisions 15 and 16, and its delayed progress response.
        let (mut reached, mut has_progress_response) = (14, false);
        while reached < 16 || !has_progress_response {
            let message: WatchResponse = after_snapshot.next().await;
            has_progress_response |= message.watch_id == PROGRESS_ID;
            if message.watch_id != IDLE_WATCH_ID {
                check_and_advance(&mut reached, &message);
            }
        }
    });
}

/// Snapshots do not contain the list of users, but they do contain the holder of each lease.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn permissions_are_the_same_at_a_node_that_installed_a_snapshot() {
    const USERS: &str = "alice: {rights: \"write:alice/\", password_file: password}\n\
                         bob: {rights: \"write:bob/\", password_file: password}\n";
    with_pinned_sidecars(async |fixture, clients| {
        std::fs::write(fixture.cluster.path("users"), USERS).unwrap();
        std::fs::write(fixture.cluster.path("password"), "secret").unwrap();
        let flag = format!("--etcd-users={}", fixture.cluster.path("users").display());
        let sidecars = [0, LAGGING].map(|node| fixture.sidecar(&[node], &flag));
        let user = async |index: usize, name| {
            log_in(&sidecars[index].grpc().await, name, "secret").await.unwrap()
        };
        fixture.isolate(LAGGING);
        let grant = GrantRequest { ttl: 600, id: ANY_ID };
        let lease: Renewed =
            call_with_retries(&user(0, "alice").await, Method::Grant, &grant).await.unwrap();
        fixture.rejoin_by_snapshot(LAGGING, clients).await;
        // Only Alice may attach keys to her lease, on either node.
        for (name, expected) in [("bob", Err(Status::DENIED)), ("alice", Ok(()))] {
            for index in 0..sidecars.len() {
                let key = format!("{name}/{index}").into();
                let put = PutRequest { key, lease: lease.id, ..Default::default() };
                let response =
                    call_with_retries::<Done>(&user(index, name).await, Method::Put, &put).await;
                assert_eq!(response.map(drop), expected, "{name} at sidecar {index}");
            }
        }
        assert_eq!(expect_equal_stores(clients).await.count, 2);
    });
}

/// Starts a linearizable read, and gives it a round trip's time to reach the sidecar. The returned
/// task yields the revision of the read.
async fn begin_read(client: &Client) -> JoinHandle<i64> {
    let reader = client.clone();
    let read = tokio::spawn(async move { revision_of(&read_linearizable(&reader).await) });
    call_with_retries::<Done>(client, Method::MemberList, &Empty {}).await.unwrap();
    read
}

#[test]
fn a_paused_leader_serves_no_stale_read() {
    with_pinned_sidecars(async |fixture, clients| {
        for revision in 2..=4 {
            let name = fixture.cluster.leader();
            let leader = NODES.iter().position(|node| *node == name).unwrap();
            // Delay the peers' confirmations of the leadership until after the pause. The old
            // leader must not use them for a read that started after a new leader's write.
            fixture.hold_messages_to(leader);
            let read_before_pause = begin_read(&clients[leader]).await;
            fixture.cluster.signal(name, Signal::STOP);
            write_revisions(&clients[(leader + 1) % NODES.len()], revision..=revision).await;
            let read_during_pause = begin_read(&clients[leader]).await;
            fixture.cluster.signal(name, Signal::CONT);
            assert_eq!(revision_of(&read_local(&clients[leader]).await), revision - 1);
            fixture.rejoin(leader);
            assert_eq!(read_during_pause.await.unwrap(), revision);
            assert!(read_before_pause.await.unwrap() >= revision - 1);
            expect_equal_stores(clients).await;
        }
    });
}

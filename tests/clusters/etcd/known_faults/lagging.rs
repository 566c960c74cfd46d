//! A node falls behind, by a partition or a pause, while its sidecar has clients.

use super::rig::with_rig;
use super::{
    PROGRESS, advance, changes_from, compact, equal_stores, expect_events, read_all, retried,
    revision_of, write,
};
use crate::etcd::users::log_in;
use crate::etcd::{Stream, all_changes, all_keys, ask_for_progress, create};
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{
    Done, Empty, GrantRequest, PutRequest, RangeRequest, Renewed, WatchCreate, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::Status;
use rustix::process::Signal;
use support::NODES;
use tokio::task::JoinHandle;

/// The node that is isolated.
const BEHIND: usize = 2;

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_watch_gets_each_event_once_across_a_snapshot() {
    with_rig(async |rig, clients| {
        let mut streams = Vec::new();
        for client in clients {
            streams.push(Stream::watch(client, all_changes()).await);
        }
        write(&clients[BEHIND], 2..=10, 1).await;
        for stream in &mut streams {
            expect_events(stream, 2..=10).await;
        }
        rig.isolate(BEHIND);
        write(&clients[0], 11..=15, 1).await;
        assert_eq!(revision_of(&read_all(&clients[BEHIND], true).await), 10);
        rig.rejoin_by_snapshot(BEHIND, clients).await;
        write(&clients[1], 16..=20, 1).await;
        for stream in &mut streams {
            expect_events(stream, 11..=20).await;
        }
        rig.cluster.kill(NODES[BEHIND]);
        rig.cluster.start_node(NODES[BEHIND]);
        write(&clients[BEHIND], 21..=21, 1).await;
        expect_events(&mut streams[BEHIND], 21..=21).await;
        expect_events(&mut Stream::watch(&clients[BEHIND], changes_from(2)).await, 2..=21).await;
        equal_stores(clients).await;
    });
}

/// As in etcd, one node serves a watch. Whether that node sends the old events or reports the
/// compaction, the client misses no event unknowingly.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_node_serves_old_events_until_it_has_applied_their_compaction() {
    with_rig(async |rig, clients| {
        write(&clients[0], 2..=4, 1).await;
        equal_stores(clients).await;
        rig.isolate(BEHIND);
        compact(&clients[0], 4).await;
        expect_events(&mut Stream::watch(&clients[BEHIND], changes_from(3)).await, 3..=4).await;
        rig.rejoin(BEHIND);
        equal_stores(clients).await;
        let mut too_early = Stream::watch(&clients[BEHIND], changes_from(3)).await;
        assert_eq!(too_early.next::<WatchResponse>().await.compact_revision, 4);
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_sidecar_that_moves_to_a_lagging_node_does_not_go_back() {
    with_rig(async |rig, clients| {
        let sidecar = rig.sidecar(&[0, BEHIND], "--etcd-auth=none");
        let client = sidecar.grpc().await;
        let mut stream = Stream::watch(&client, all_changes()).await;
        rig.isolate(BEHIND);
        write(&clients[1], 2..=5, 1).await;
        expect_events(&mut stream, 2..=5).await;
        rig.cluster.kill(NODES[0]);
        stream.send(&ask_for_progress());
        assert_eq!(revision_of(&read_all(&clients[BEHIND], true).await), 1);
        let stale = RangeRequest { serializable: true, ..all_keys() };
        assert_eq!(client.call::<Done>(Method::Range, &stale).await, Err(Status::NO_LEADER));
        rig.rejoin(BEHIND);
        write(&clients[1], 6..=7, 1).await;
        expect_events(&mut stream, 6..=7).await;
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn a_watch_from_a_future_revision_gets_nothing_older() {
    with_rig(async |rig, clients| {
        let client = &clients[BEHIND];
        let notified = |start| WatchCreate { progress_notify: true, ..changes_from(start) };
        rig.isolate(BEHIND);
        write(&clients[0], 2..=10, 1).await;
        assert_eq!(revision_of(&read_all(client, true).await), 1);
        // The first watch starts at a revision inside the snapshot, as if its client came from
        // another sidecar. The second starts after the snapshot.
        let mut within = Stream::watch(client, notified(7)).await;
        let mut after = Stream::watch(client, notified(15)).await;
        within.send(&ask_for_progress());
        after.send(&ask_for_progress());
        // Once this extra watch has had two periodic notifications, the future watch on the same
        // stream must also have been due for a notification.
        after.send(&create(WatchCreate { key: "quiet".into(), watch_id: 9, ..notified(0) }));
        assert!(after.next::<WatchResponse>().await.created);
        rig.rejoin_by_snapshot(BEHIND, clients).await;
        expect_events(&mut within, 7..=10).await;
        for _ in 0..2 {
            let message: WatchResponse = after.next().await;
            assert_eq!(message.watch_id, 9, "{message:?}");
        }
        write(&clients[0], 11..=16, 1).await;
        let (mut reached, mut is_answered) = (14, false);
        while reached < 16 || !is_answered {
            let message: WatchResponse = after.next().await;
            is_answered |= message.watch_id == PROGRESS;
            if message.watch_id != 9 {
                advance(&mut reached, &message);
            }
        }
    });
}

/// Snapshots do not contain the list of users, but they do contain the holder of each lease.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lagging nodes"]
fn rights_are_the_same_at_a_node_that_installed_a_snapshot() {
    const USERS: &str = "alice: {rights: \"write:alice/\", password_file: password}\n\
                         bob: {rights: \"write:bob/\", password_file: password}\n";
    with_rig(async |rig, clients| {
        std::fs::write(rig.cluster.path("users"), USERS).unwrap();
        std::fs::write(rig.cluster.path("password"), "secret").unwrap();
        let flag = format!("--etcd-users={}", rig.cluster.path("users").display());
        let sidecars = [0, BEHIND].map(|node| rig.sidecar(&[node], &flag));
        let user = async |at: usize, name| {
            log_in(&sidecars[at].grpc().await, name, "secret").await.unwrap()
        };
        rig.isolate(BEHIND);
        let grant = GrantRequest { ttl: 600, id: 0 };
        let lease: Renewed = retried(&user(0, "alice").await, Method::Grant, &grant).await.unwrap();
        rig.rejoin_by_snapshot(BEHIND, clients).await;
        for (name, expected) in [("bob", Err(Status::DENIED)), ("alice", Ok(()))] {
            for at in 0..sidecars.len() {
                let key = format!("{name}/{at}").into();
                let put = PutRequest { key, lease: lease.id, ..Default::default() };
                let answer = retried::<Done>(&user(at, name).await, Method::Put, &put).await;
                assert_eq!(answer.map(drop), expected, "{name} at sidecar {at}");
            }
        }
        assert_eq!(equal_stores(clients).await.count, 2);
    });
}

/// Starts a linearizable read, and gives it a round trip's time to reach the sidecar.
async fn begin_read(client: &Client) -> JoinHandle<i64> {
    let reader = client.clone();
    let read = tokio::spawn(async move { revision_of(&read_all(&reader, false).await) });
    retried::<Done>(client, Method::MemberList, &Empty {}).await.unwrap();
    read
}

#[test]
fn a_paused_leader_serves_no_stale_read() {
    with_rig(async |rig, clients| {
        for revision in 2..=4 {
            let name = rig.cluster.leader();
            let leader = NODES.iter().position(|node| *node == name).unwrap();
            // Confirmations of its leadership from before the pause arrive after it.
            rig.hold_messages_to(leader);
            let before = begin_read(&clients[leader]).await;
            rig.cluster.signal(name, Signal::STOP);
            write(&clients[(leader + 1) % NODES.len()], revision..=revision, 1).await;
            let after = begin_read(&clients[leader]).await;
            rig.cluster.signal(name, Signal::CONT);
            assert_eq!(revision_of(&read_all(&clients[leader], true).await), revision - 1);
            rig.rejoin(leader);
            assert_eq!(after.await.unwrap(), revision);
            assert!(before.await.unwrap() >= revision - 1);
            equal_stores(clients).await;
        }
    });
}

//! Tests watches that lag, because they start at an old revision or their client stops reading.
//!
//! `clients[i]` reaches only node `i`. A range such as `2..=LAST` is a range of revisions.

use super::fixture::with_pinned_sidecars;
use super::operations::{
    call_with_retries, changes_from, check_and_advance, compact, write_revisions,
    write_revisions_of_size,
};
use crate::etcd::{GrpcStream, PROGRESS_ID, all_keys, create_request, progress_request};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{Done, RangeRequest, WatchCreate, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use std::collections::BTreeMap;

/// The revisions up to `LAST` take 10 MiB: several pages, and more than a stream buffers.
const VALUE_BYTES: usize = 128 << 10;
const LAST: i64 = 41;

/// Waits until the sidecar's node has applied all writes so far.
async fn catch_up(client: &Client) {
    let count = RangeRequest { count_only: true, ..all_keys() };
    call_with_retries::<Done>(client, Method::Range, &count).await.unwrap();
}

#[test]
fn progress_does_not_overtake_events() {
    with_pinned_sidecars(async |_, clients| {
        write_revisions_of_size(&clients[0], 2..=LAST, VALUE_BYTES).await;
        for client in clients {
            catch_up(client).await;
            let (mut stream, mut reached) = (GrpcStream::watch(client, changes_from(2)).await, 1);
            stream.send(&progress_request());
            loop {
                let message = stream.next().await;
                check_and_advance(&mut reached, &message);
                if message.watch_id == PROGRESS_ID {
                    break;
                }
            }
            assert_eq!(reached, LAST);

            // After etcd's first fix of this bug, a watch without events got no progress response.
            let quiet = WatchCreate { key: "quiet".into(), ..changes_from(2) };
            let mut stream = GrpcStream::watch(client, quiet).await;
            stream.send(&progress_request());
            check_and_advance(&mut reached, &stream.next().await);
        }
    });
}

#[test]
fn a_starved_watch_is_cancelled_and_skips_nothing() {
    const WATCHES: i64 = 8;
    with_pinned_sidecars(async |_, clients| {
        // Each stream carries several watches, and is not read until after the compaction.
        let mut streams = Vec::new();
        for client in clients {
            let mut stream = GrpcStream::watch(client, changes_from(2)).await;
            for _ in 1..WATCHES {
                stream.send(&create_request(changes_from(2)));
                assert!(stream.next::<WatchResponse>().await.created);
            }
            streams.push(stream);
        }
        write_revisions_of_size(&clients[0], 2..=LAST, VALUE_BYTES).await;
        compact(&clients[1], LAST).await;
        write_revisions(&clients[2], LAST + 1..=LAST + 1).await;
        for (client, mut stream) in clients.iter().zip(streams) {
            catch_up(client).await;
            // For each open watch, the last revision that it has delivered. A watch must deliver
            // revisions without a gap until it is cancelled.
            let mut reached: BTreeMap<i64, i64> = (0..WATCHES).map(|id| (id, 1)).collect();
            while !reached.is_empty() {
                let message: WatchResponse = stream.next().await;
                if message.canceled {
                    assert_eq!(message.compact_revision, LAST);
                    reached.remove(&message.watch_id).unwrap();
                } else {
                    check_and_advance(reached.get_mut(&message.watch_id).unwrap(), &message);
                }
            }
        }
    });
}

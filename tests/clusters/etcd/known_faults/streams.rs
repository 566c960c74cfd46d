//! Tests watches that lag, because they start at an old revision or their client stops reading.

use super::rig::with_rig;
use super::{PROGRESS, advance, changes_from, compact, retried, write};
use crate::etcd::{Stream, all_keys, ask_for_progress, create};
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{Done, RangeRequest, WatchCreate, WatchResponse};
use paxos_ssh::internal::etcd::methods::Method;
use std::collections::BTreeMap;

/// The revisions up to `LAST` take 10 MiB: several pages, and more than a stream buffers.
const VALUE_BYTES: usize = 128 << 10;
const LAST: i64 = 41;

/// Waits until the sidecar's node has applied all writes so far.
async fn catch_up(client: &Client) {
    let count = RangeRequest { count_only: true, ..all_keys() };
    retried::<Done>(client, Method::Range, &count).await.unwrap();
}

#[test]
fn progress_does_not_overtake_events() {
    with_rig(async |_, clients| {
        write(&clients[0], 2..=LAST, VALUE_BYTES).await;
        for client in clients {
            catch_up(client).await;
            let (mut stream, mut reached) = (Stream::watch(client, changes_from(2)).await, 1);
            stream.send(&ask_for_progress());
            loop {
                let message = stream.next().await;
                advance(&mut reached, &message);
                if message.watch_id == PROGRESS {
                    break;
                }
            }
            assert_eq!(reached, LAST);

            // After etcd's first fix of this bug, a watch without events got no progress response.
            let quiet = WatchCreate { key: "quiet".into(), ..changes_from(2) };
            let mut stream = Stream::watch(client, quiet).await;
            stream.send(&ask_for_progress());
            advance(&mut reached, &stream.next().await);
        }
    });
}

#[test]
fn a_starved_watch_is_cancelled_and_skips_nothing() {
    const WATCHES: i64 = 8;
    with_rig(async |_, clients| {
        let mut streams = Vec::new();
        for client in clients {
            let mut stream = Stream::watch(client, changes_from(2)).await;
            for _ in 1..WATCHES {
                stream.send(&create(changes_from(2)));
                assert!(stream.next::<WatchResponse>().await.created);
            }
            streams.push(stream);
        }
        write(&clients[0], 2..=LAST, VALUE_BYTES).await;
        compact(&clients[1], LAST).await;
        write(&clients[2], LAST + 1..=LAST + 1, 1).await;
        for (client, mut stream) in clients.iter().zip(streams) {
            catch_up(client).await;
            let mut reached: BTreeMap<i64, i64> = (0..WATCHES).map(|id| (id, 1)).collect();
            while !reached.is_empty() {
                let message: WatchResponse = stream.next().await;
                if message.canceled {
                    assert_eq!(message.compact_revision, LAST);
                    reached.remove(&message.watch_id).unwrap();
                } else {
                    advance(reached.get_mut(&message.watch_id).unwrap(), &message);
                }
            }
        }
    });
}

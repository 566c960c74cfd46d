//! The encoding of a page of watch events in the binary client protocol.
//!
//! Each event is encoded separately for every client that watches the key, so this encoding is
//! optimised for speed. The key is not repeated in the event's new and previous state, and both the
//! encoder and the decoder borrow keys and values.

use bytes::Bytes;
use paxos_ssh_core::codec::flat::flat_struct;
use paxos_ssh_core::codec::share;
use paxos_ssh_core::store::events::{Event, Events, Position};
use paxos_ssh_core::store::range::{Item, LeaseId};
use serde::Deserialize;
use std::sync::Arc;

/// A page of events. Fields: request id, revision, offset, events. The revision and the offset are
/// the position at which the next page starts.
#[derive(Deserialize)]
pub(super) struct EventsFields<'a>(u64, u64, u64, #[serde(borrow)] Vec<EventFields<'a>>);
flat_struct!(EventsFields<'a>: 0 1 2 3);

/// One change. Fields: key, revision, user who made the change, new state, previous state.
#[derive(Deserialize)]
struct EventFields<'a>(
    #[serde(with = "serde_bytes")] &'a [u8],
    u64,
    &'a str,
    #[serde(borrow)] Option<RowFields<'a>>,
    #[serde(borrow)] Option<RowFields<'a>>,
);
flat_struct!(EventFields<'a>: 0 1 2 3 4);

/// The state of a key. Fields: value, revision, create revision, version, lease id.
#[derive(Deserialize)]
struct RowFields<'a>(#[serde(with = "serde_bytes")] &'a [u8], u64, u64, u64, Option<i64>);
flat_struct!(RowFields<'a>: 0 1 2 3 4);

impl<'a> EventsFields<'a> {
    pub(super) fn of(id: u64, page: &'a Events) -> EventsFields<'a> {
        let row = |item: &'a Item| {
            let lease = item.lease.map(|lease| lease.0);
            RowFields(&item.value, item.revision, item.create_revision, item.version, lease)
        };
        let event = |Event { key, revision, item, previous, user }: &'a Event| {
            EventFields(key, *revision, user, item.as_ref().map(row), previous.as_ref().map(row))
        };
        let events = page.events.iter().map(event).collect();
        EventsFields(id, page.next.revision, page.next.offset, events)
    }

    /// Returns the request id and the events. Keys and values share the buffer of `body`.
    pub(super) fn into_page(self, body: &Bytes) -> (u64, Events) {
        let EventsFields(id, revision, offset, events) = self;
        let mut last = Arc::<str>::default();
        let event = |EventFields(key, revision, user, item, previous)| {
            let row = |RowFields(value, revision, create_revision, version, lease)| Item {
                key: share(body, key),
                value: share(body, value),
                revision,
                create_revision,
                version,
                lease: lease.map(LeaseId),
            };
            // Consecutive events of the same user share one string.
            if *last != *user {
                last = user.into();
            }
            let key = share(body, key);
            let user = Arc::clone(&last);
            Event { key, revision, item: item.map(row), previous: previous.map(row), user }
        };
        let events = events.into_iter().map(event).collect();
        (id, Events { events, next: Position { revision, offset } })
    }
}

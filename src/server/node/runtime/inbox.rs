//! The inbox of the driver, which is the event loop that owns the node's state. All events from
//! peers, clients and the disk arrive through the inbox.
//!
//! It has four queues (*lanes*), so that a flood in one cannot starve the others:
//!
//! * `own`: internal events, such as completed disk writes and timer ticks;
//! * `peers`: messages from other nodes;
//! * `clients`: client requests;
//! * `urgent`: lease renewals, and requests for a read-only view of the store. A local read makes
//!   such a request only if the driver is not already sharing a view with other threads.
//!
//! The driver takes the waiting events as one batch, so it wakes up and locks the inbox only once
//! per batch.
//!
//! Every lane is bounded. If `peers` is full, further messages are dropped, which the protocol
//! tolerates. If too many client requests are queued, further requests are refused with `busy`.
//! Internal events are never dropped. Their number is bounded because they result from work that
//! the driver started.

use crate::network::client_threads::defer_wake;
use crate::node::state::events::{Asked, Event, RequestError};
use paxos_ssh_core::store::request::Request;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// The maximum number of queued peer messages: a few milliseconds of work for the driver.
pub const PEER_EVENTS_MAX: usize = 8192;

/// The limit on queued client requests that `offer_request` enforces. It does not apply to the
/// requests that the driver has already taken from the inbox, of which there may be far more.
pub const CLIENT_EVENTS_MAX: usize = 8192;

/// The maximum number of client requests per batch, so that peer and disk events are not delayed
/// for long.
const CLIENT_EVENTS_PER_BATCH: usize = 1024;

/// Limits the total number of comparisons and operations in the transactions of one batch. Once the
/// total reaches this number, the remaining client requests wait for the next batch.
const CLIENT_PARTS_PER_BATCH: u64 = 16 * 1024;

#[derive(Default)]
struct Lanes {
    own: VecDeque<Event>,
    peers: VecDeque<Event>,
    clients: VecDeque<Event>,
    urgent: VecDeque<Event>,
    /// An estimate of how many queued requests came through `offer_request`. That method refuses
    /// requests once this count reaches `CLIENT_EVENTS_MAX`.
    ///
    /// The estimate can be too low, because `take_batch` subtracts every client request that it
    /// removes, including those that came through `push_admitted`.
    without_permit: usize,
    closed: bool,
    /// The driver's waker, while it is waiting. Only the first event of a batch has to wake it.
    reader: Option<Waker>,
}

impl Lanes {
    fn is_ready(&self) -> bool {
        self.closed
            || self.own.len() + self.peers.len() + self.clients.len() + self.urgent.len() > 0
    }
}

/// Releases the lock, and wakes the driver if it is waiting.
fn wake(mut lanes: MutexGuard<'_, Lanes>) {
    let reader = lanes.reader.take();
    drop(lanes);
    if let Some(reader) = reader {
        reader.wake();
    }
}

/// The events that wait for the driver.
#[derive(Default)]
pub struct Inbox {
    lanes: Mutex<Lanes>,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Lanes> {
        // Poisoning is harmless: the lock's holders only push or take whole events.
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an internal event, such as a disk completion. Internal events are never dropped.
    pub fn push_news(&self, event: Event) {
        let mut lanes = self.lock();
        lanes.own.push_back(event);
        wake(lanes);
    }

    /// Queues a peer's message. Returns false if it was dropped because the lane is full.
    pub(crate) fn push_message(&self, event: Event) -> bool {
        let mut lanes = self.lock();
        if lanes.peers.len() >= PEER_EVENTS_MAX {
            return false;
        }
        lanes.peers.push_back(event);
        wake(lanes);
        true
    }

    /// Queues a client's request. Returns the request as an error if the inbox is full or closed.
    pub(crate) fn offer_request<E: Into<Event>>(&self, event: E) -> Result<(), E> {
        let mut lanes = self.lock();
        if lanes.without_permit >= CLIENT_EVENTS_MAX || lanes.closed {
            return Err(event);
        }
        lanes.without_permit += 1;
        match event.into() {
            view @ Event::View(_) => lanes.urgent.push_back(view),
            other => lanes.clients.push_back(other),
        }
        wake(lanes);
        Ok(())
    }

    /// Queues a client's request for which the caller has acquired a permit from one of the node's
    /// request pools. No limit is checked here, because the number of permits is already limited.
    pub(crate) fn push_admitted(&self, request: Event) {
        let mut lanes = self.lock();
        if lanes.closed {
            drop(lanes);
            request.refuse(RequestError::inbox_full);
            return;
        }
        let lane = match &request {
            Event::View(_) | Event::Request(Asked { request: Request::RenewLease(_), .. }) => {
                &mut lanes.urgent
            }
            _ => &mut lanes.clients,
        };
        lane.push_back(request);
        // `defer_wake` returns true if it will wake the driver later, after more requests.
        if !lanes.reader.as_ref().is_some_and(defer_wake) {
            wake(lanes);
        }
    }

    /// Closes the inbox to new requests, and makes the driver's task exit after its next batch.
    pub fn close(&self) {
        let mut lanes = self.lock();
        lanes.closed = true;
        wake(lanes);
    }

    /// Resolves when an event is waiting or the inbox is closed. Only one task may call this.
    ///
    /// It yields even if events are already waiting, so that the connection tasks on the same
    /// thread can send the messages that the driver has queued.
    pub async fn arrived(&self) {
        if self.lock().is_ready() {
            return tokio::task::yield_now().await;
        }
        std::future::poll_fn(|context| {
            let mut lanes = self.lock();
            if lanes.is_ready() {
                return Poll::Ready(());
            }
            lanes.reader = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Moves the next batch of events into `batch`, internal events first. Returns false if the
    /// inbox is closed.
    pub(crate) fn take_batch(&self, batch: &mut Vec<Event>) -> bool {
        let mut lanes = self.lock();
        batch.extend(lanes.own.drain(..));
        let urgent = lanes.urgent.len().min(CLIENT_EVENTS_MAX);
        batch.extend(lanes.urgent.drain(..urgent));
        batch.extend(lanes.peers.drain(..));
        let mut parts = 0;
        let fits = |event: &&Event| {
            let before = parts;
            parts += if let Event::Request(call) = event { call.request.part_count() } else { 0 };
            before < CLIENT_PARTS_PER_BATCH
        };
        let clients = lanes.clients.iter().take(CLIENT_EVENTS_PER_BATCH).take_while(fits).count();
        batch.extend(lanes.clients.drain(..clients));
        lanes.without_permit = lanes.without_permit.saturating_sub(clients + urgent);
        !lanes.closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::NodeId;

    #[test]
    fn a_flood_of_clients_is_bounded_and_blocks_no_other_events() {
        let inbox = Inbox::default();
        let mut taken = 0;
        while inbox.offer_request(Event::LinkUp(NodeId(9))).is_ok() {
            taken += 1;
        }
        assert_eq!(taken, CLIENT_EVENTS_MAX);
        assert!(inbox.push_message(Event::LinkUp(NodeId(1))));
        inbox.push_news(Event::Tick);
        let mut batch = Vec::new();
        assert!(inbox.take_batch(&mut batch));
        assert!(matches!(batch[0], Event::Tick));
        assert!(matches!(batch[1], Event::LinkUp(NodeId(1))));
        assert_eq!(batch.len(), 2 + CLIENT_EVENTS_PER_BATCH);
    }

    #[test]
    fn a_local_read_passes_a_flood_of_writes() {
        let inbox = Inbox::default();
        while inbox.offer_request(Event::Tick).is_ok() {}
        inbox.push_admitted(Event::View(Box::new(|_| panic!("the read was refused"))));
        let mut batch = Vec::new();
        inbox.take_batch(&mut batch);
        assert!(matches!(batch[0], Event::View(_)));
    }

    #[tokio::test]
    async fn other_tasks_run_though_an_event_waits() {
        let inbox = Inbox::default();
        inbox.push_news(Event::Tick);
        let link = tokio::spawn(async {});
        inbox.arrived().await;
        assert!(link.is_finished());
    }

    #[tokio::test]
    async fn closing_wakes_the_reader_and_refuses_requests() {
        let inbox = std::sync::Arc::new(Inbox::default());
        let read = std::sync::Arc::clone(&inbox);
        let reader = tokio::spawn(async move { read.arrived().await });
        tokio::task::yield_now().await;
        assert!(!reader.is_finished());
        inbox.close();
        tokio::time::timeout(std::time::Duration::from_secs(60), reader).await.unwrap().unwrap();
        assert!(!inbox.take_batch(&mut Vec::new()));
        assert!(inbox.offer_request(Event::Tick).is_err());
    }
}

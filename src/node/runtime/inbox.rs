//! The one queue between connections, disk and clients on one side and the driver on the other.
//!
//! Four lanes, so that a flood in one starves no other: what the node's own disk and clock say,
//! and that a list is over; what peers say; what clients want; and renewals, with the local
//! reads that came while the store's view was withdrawn. Each is bounded. The
//! driver takes everything that waits at once, which is what makes batches: one wake-up, one lock,
//! for as many events as gathered meanwhile.
//!
//! A full lane refuses: a peer's message is dropped (the protocol stands that), a client's request
//! is handed back to be answered `busy`. Nothing that the disk or the clock says is ever dropped,
//! and there is never more of it than the driver caused.

use crate::node::state::events::{Asked, Event, RequestError};
use crate::store::request::Request;
use crate::transport::client_threads::wake_after_turn;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// Messages of peers that may wait: a few milliseconds of the node's work.
pub const PEER_EVENTS_MAX: usize = 8192;

/// Requests of clients that may wait to be looked at. The node holds far more once it has looked.
pub const CLIENT_EVENTS_MAX: usize = 8192;

/// Requests of clients taken at once, so that peers and disk get their turn in between.
const CLIENT_EVENTS_PER_BATCH: usize = 1024;

/// The same for the compares and operations of their transactions.
const CLIENT_PARTS_PER_BATCH: u64 = 16 * 1024;

#[derive(Default)]
struct Lanes {
    own: VecDeque<Event>,
    peers: VecDeque<Event>,
    clients: VecDeque<Event>,
    urgent: VecDeque<Event>,
    /// Requests without a place in the pools, less one for each request that was taken since. So
    /// they come no faster than the driver takes requests.
    unplaced: usize,
    closed: bool,
    /// Of the driver's task, while it waits: only the first event of a batch wakes it.
    reader: Option<Waker>,
}

impl Lanes {
    fn has_news(&self) -> bool {
        self.closed
            || self.own.len() + self.peers.len() + self.clients.len() + self.urgent.len() > 0
    }
}

/// Lets the lanes go, and wakes their reader if it waits.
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
        // A thread that panicked while it held the lock had only pushed or taken whole events.
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From the node's own disk or clock, or about something that the node itself began.
    pub fn push_news(&self, event: Event) {
        let mut lanes = self.lock();
        lanes.own.push_back(event);
        wake(lanes);
    }

    /// From a peer. Answers whether there was room.
    pub(crate) fn push_message(&self, event: Event) -> bool {
        let mut lanes = self.lock();
        if lanes.peers.len() >= PEER_EVENTS_MAX {
            return false;
        }
        lanes.peers.push_back(event);
        wake(lanes);
        true
    }

    /// From a client. Hands the event back if there is no room.
    pub(crate) fn offer_request<E: Into<Event>>(&self, event: E) -> Result<(), E> {
        let mut lanes = self.lock();
        if lanes.unplaced >= CLIENT_EVENTS_MAX || lanes.closed {
            return Err(event);
        }
        lanes.unplaced += 1;
        match event.into() {
            view @ Event::View(_) => lanes.urgent.push_back(view),
            other => lanes.clients.push_back(other),
        }
        wake(lanes);
        Ok(())
    }

    /// A client's request that has a place in the node's pools, which bound their number.
    pub(crate) fn push_admitted(&self, request: Event) {
        let mut lanes = self.lock();
        if lanes.closed {
            drop(lanes);
            request.refuse(RequestError::inbox_full);
            return;
        }
        let lane = match &request {
            Event::View(_) | Event::Ask(Asked { request: Request::RenewLease(_), .. }) => {
                &mut lanes.urgent
            }
            _ => &mut lanes.clients,
        };
        lane.push_back(request);
        if !lanes.reader.as_ref().is_some_and(wake_after_turn) {
            wake(lanes);
        }
    }

    /// Takes no more requests, and ends the driver's task once it looks.
    pub fn close(&self) {
        let mut lanes = self.lock();
        lanes.closed = true;
        wake(lanes);
    }

    /// Resolves when an event waits, or the inbox is closed. For one reader. Other tasks of its
    /// thread get their turn first, however fast events come: links must send what it queued.
    pub async fn arrived(&self) {
        if self.lock().has_news() {
            return tokio::task::yield_now().await;
        }
        std::future::poll_fn(|context| {
            let mut lanes = self.lock();
            if lanes.has_news() {
                return Poll::Ready(());
            }
            lanes.reader = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Everything that waits, the node's own first. Answers false once the inbox is closed.
    pub(crate) fn take_batch(&self, batch: &mut Vec<Event>) -> bool {
        let mut lanes = self.lock();
        batch.extend(lanes.own.drain(..));
        let urgent = lanes.urgent.len().min(CLIENT_EVENTS_MAX);
        batch.extend(lanes.urgent.drain(..urgent));
        batch.extend(lanes.peers.drain(..));
        let mut parts = 0;
        let fits = |event: &&Event| {
            let before = parts;
            parts += if let Event::Ask(asked) = event { asked.request.part_count() } else { 0 };
            before < CLIENT_PARTS_PER_BATCH
        };
        let clients = lanes.clients.iter().take(CLIENT_EVENTS_PER_BATCH).take_while(fits).count();
        batch.extend(lanes.clients.drain(..clients));
        lanes.unplaced = lanes.unplaced.saturating_sub(clients + urgent);
        !lanes.closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::NodeId;

    #[test]
    fn a_flood_of_clients_keeps_nobody_else_out_and_is_bounded() {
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

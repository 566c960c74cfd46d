//! The state of call-backs. It is shared between a node's SSH server and its outgoing connections
//! (*links*).
//!
//! A *call-back* lets node A connect to a node B that cannot be dialled, for example because B is
//! behind a NAT:
//!
//! 1. B sends an *offer* on its own link to A, announcing that it can call back.
//! 2. When A needs a connection, it sends a random one-time *ticket* back over that link.
//! 3. B opens a TCP connection to A, sends the ticket, and then acts as the SSH server on that
//!    connection.
//!
//! On A, the SSH server receives the offer and the TCP connection, and this module passes both to
//! the task that is dialling B. On B, the task that maintains the link opens the TCP connection,
//! and this module passes it to the SSH server.
//!
//! Tickets do not authenticate a peer. The SSH handshake does, as on any other connection.

use crate::formats::peer::call_back::{Offer, Ticket};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::collections::{BTreeMap, HashMap};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

/// The per-peer limit on outstanding tickets, and on call-backs that are still waiting for a login.
/// A node normally needs at most five at a time: one for each of its three links to the peer, one
/// for gossip, and one for `paxos top`.
pub(super) const PER_PEER_MAX: usize = 8;

/// Sends frames back to a peer over the link that the peer dialled.
pub(super) type Replies = mpsc::Sender<Bytes>;

/// A TCP connection that this node opened as a call-back. The peer logs in over it as the SSH
/// client.
pub(super) struct OutgoingCallBack {
    pub(super) stream: tokio::net::TcpStream,
    pub(super) peer: SocketAddr,
    /// The runtime that polls `stream`. The outgoing links run on the same runtime.
    pub(super) runtime: Handle,
    /// Counts this call-back against the per-peer limit until the peer has logged in.
    pub(super) unfinished: OwnedSemaphorePermit,
}

type Tickets = HashMap<Ticket, (NodeId, oneshot::Sender<TcpStream>)>;

/// The state of the call-backs that a node requests and of those that it makes.
#[derive(Default)]
pub(super) struct CallBacks {
    /// The latest offer from each peer. An offer is removed when the link that carried it closes.
    pub(super) offers: watch::Sender<BTreeMap<NodeId, (Offer, Replies)>>,
    tickets: Mutex<Tickets>,
    /// Whether this node offers call-backs (the `dials_out` setting).
    pub(super) dials_out: watch::Sender<bool>,
    /// Passes the connections that this node opens as call-backs to its SSH server.
    pub(super) server: OnceLock<mpsc::Sender<OutgoingCallBack>>,
}

impl CallBacks {
    fn tickets(&self) -> MutexGuard<'_, Tickets> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the queue for sending tickets to `peer`, or `None` if the peer does not offer
    /// call-backs.
    pub(super) fn ticket_queue(&self, peer: NodeId) -> Option<Replies> {
        let offers = self.offers.borrow();
        offers.get(&peer).filter(|(offer, _)| offer.calls_back).map(|(_, queue)| queue.clone())
    }

    /// Creates a ticket for one dial. Returns `None` if `peer` has too many outstanding tickets.
    pub(super) fn open_ticket(&self, peer: NodeId) -> Option<OpenTicket<'_>> {
        let mut tickets = self.tickets();
        if tickets.values().filter(|(callee, _)| *callee == peer).count() >= PER_PEER_MAX {
            return None;
        }
        let ticket = Ticket(rand::random());
        let (sender, stream) = oneshot::channel();
        tickets.insert(ticket, (peer, sender));
        Some(OpenTicket { call_backs: self, ticket, stream })
    }

    /// Returns whether any dial is waiting for a call-back.
    pub(super) fn is_awaited(&self) -> bool {
        !self.tickets().is_empty()
    }

    /// Passes `stream` to the dial that created `ticket`. Returns `false` if no such dial is
    /// waiting.
    pub(super) fn redeem(&self, ticket: Ticket, stream: TcpStream) -> bool {
        let waiting = self.tickets().remove(&ticket);
        waiting.is_some_and(|(_, dial)| dial.send(stream).is_ok())
    }
}

/// An outstanding ticket. It is valid until it is redeemed or dropped.
pub(super) struct OpenTicket<'a> {
    call_backs: &'a CallBacks,
    pub(super) ticket: Ticket,
    pub(super) stream: oneshot::Receiver<TcpStream>,
}

impl Drop for OpenTicket<'_> {
    fn drop(&mut self) {
        self.call_backs.tickets().remove(&self.ticket);
    }
}

/// Records the offers that arrive on one incoming link. Dropping it removes that link's offer.
pub(super) struct OfferRecorder {
    pub(super) call_backs: Arc<CallBacks>,
    pub(super) peer: NodeId,
    pub(super) replies: Replies,
}

impl OfferRecorder {
    /// Records this link's offer again if it has been overwritten or removed. That can happen when
    /// a clone of the peer's machine connects with the same node ID. The offer has to be restored
    /// here, because the real peer resends an offer only when its contents change.
    pub(super) fn restore(&self, offer: &Offer) {
        let is_ours = |queue: Replies| queue.same_channel(&self.replies);
        if offer.calls_back && !self.call_backs.ticket_queue(self.peer).is_some_and(is_ours) {
            self.record(offer.clone());
        }
    }

    pub(super) fn record(&self, offer: Offer) {
        let entry = (offer, self.replies.clone());
        self.call_backs.offers.send_modify(|offers| _ = offers.insert(self.peer, entry));
    }
}

impl Drop for OfferRecorder {
    fn drop(&mut self) {
        // Remove the offer only if it came from this link, because the peer may already have sent
        // an offer on a newer link. For example, after a NAT drops its mapping, the old link may
        // time out long after the peer has reconnected.
        self.call_backs.offers.send_if_modified(|offers| {
            let newest = offers.get(&self.peer);
            newest.is_some_and(|(_, queue)| queue.same_channel(&self.replies))
                && offers.remove(&self.peer).is_some()
        });
    }
}

//! What a node's server and its links share so that a connection can be made from the other end.
//!
//! The server takes offers and tickets' lines, and the links wait for them. In the other direction
//! the links make a call-back, and the server serves it. Nothing here decides who a peer is: the
//! SSH connection on a call-back does, as on any other.

use crate::paxos::ballot::NodeId;
use crate::wire::peer::call_back::{Offer, Ticket};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

/// Open tickets for one peer, and unfinished call-backs to one. Each lane, gossip and `paxos top`
/// need one at a time.
pub(super) const PER_PEER_MAX: usize = 8;

/// The way back along a peer's own link.
pub(super) type Replies = mpsc::Sender<Bytes>;

/// A connection that this node made for a peer, which will log in on it.
pub(super) struct Call {
    pub(super) stream: tokio::net::TcpStream,
    pub(super) peer: SocketAddr,
    /// The runtime of the links, which polls the stream.
    pub(super) runtime: Handle,
    /// Held until the peer has logged in.
    pub(super) unfinished: OwnedSemaphorePermit,
}

type Tickets = HashMap<Ticket, (NodeId, oneshot::Sender<TcpStream>)>;

/// The call-backs of one node, in both directions.
#[derive(Default)]
pub(super) struct CallBacks {
    /// The newest offer of each peer, while its link lasts.
    pub(super) offers: watch::Sender<BTreeMap<NodeId, (Offer, Replies)>>,
    tickets: Mutex<Tickets>,
    /// Whether this node makes offers.
    pub(super) dials_out: watch::Sender<bool>,
    /// Takes the connections that this node makes.
    pub(super) server: OnceLock<mpsc::Sender<Call>>,
}

impl CallBacks {
    fn tickets(&self) -> MutexGuard<'_, Tickets> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where tickets for a peer go, if it calls back.
    pub(super) fn way_to(&self, peer: NodeId) -> Option<Replies> {
        let offers = self.offers.borrow();
        offers.get(&peer).filter(|(offer, _)| offer.calls_back).map(|(_, way)| way.clone())
    }

    /// A ticket for one dial; none if too many are open for this peer.
    pub(super) fn open_ticket(&self, peer: NodeId) -> Option<OpenTicket<'_>> {
        let mut tickets = self.tickets();
        if tickets.values().filter(|(of, _)| *of == peer).count() >= PER_PEER_MAX {
            return None;
        }
        let (ticket, (sender, stream)) = (Ticket(rand::random()), oneshot::channel());
        tickets.insert(ticket, (peer, sender));
        Some(OpenTicket { call_backs: self, ticket, stream })
    }

    /// Whether a dial waits for a call-back.
    pub(super) fn is_awaited(&self) -> bool {
        !self.tickets().is_empty()
    }

    /// Hands a connection to the dial with this ticket. False if no dial has it.
    pub(super) fn redeem(&self, ticket: Ticket, stream: TcpStream) -> bool {
        let waiting = self.tickets().remove(&ticket);
        waiting.is_some_and(|(_, dial)| dial.send(stream).is_ok())
    }
}

/// A ticket that holds until it is used or dropped.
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

/// An incoming link on which a peer may make offers. Dropping it withdraws them.
pub(super) struct OfferIntake {
    pub(super) call_backs: Arc<CallBacks>,
    pub(super) peer: NodeId,
    pub(super) replies: Replies,
}

impl OfferIntake {
    pub(super) fn take(&self, offer: Offer) {
        let entry = (offer, self.replies.clone());
        self.call_backs.offers.send_modify(|offers| _ = offers.insert(self.peer, entry));
    }
}

impl Drop for OfferIntake {
    fn drop(&mut self) {
        // A link that a NAT has forgotten ends long after the next one has begun.
        self.call_backs.offers.send_if_modified(|offers| {
            let newest = offers.get(&self.peer);
            newest.is_some_and(|(_, way)| way.same_channel(&self.replies))
                && offers.remove(&self.peer).is_some()
        });
    }
}

//! Exchanges *presence* messages on an outgoing link (a connection to a peer).
//!
//! A presence message identifies the sender's process, and states whether the sender is *fenced*
//! (barred from voting).
//!
//! If a peer's machine is cloned, the clone has the same certificate as the real peer, so this node
//! may connect to the clone by mistake. If the clone reports that it is fenced, this module
//! reconnects to the real peer as soon as the real peer is reachable.

use super::PeerAddress;
use super::call_back::DialMode;
use super::dial::{LinkContext, OpenLink};
use super::outbox::Outbox;
use crate::formats::peer::presence::{Location, Presence, encode_presence};
use crate::network::Lane;
use crate::network::processes::{PRESENCE_INTERVAL, Processes};
use paxos_ssh_core::paxos::ballot::NodeId;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

/// The presence exchange on one outgoing link.
pub(super) struct Exchange<'a> {
    processes: &'a Processes,
    peer: NodeId,
    location: Option<Location>,
    /// The timestamp in the peer's latest presence message, according to the peer's clock. This
    /// node echoes it in its own messages, which proves to the peer that this node was still alive
    /// after that time.
    peer_clock: AtomicU64,
}

impl<'a> Exchange<'a> {
    pub(super) fn new(processes: &'a Processes, peer: NodeId, address: Option<SocketAddr>) -> Self {
        let location = address.map(Location::Listening);
        Exchange { processes, peer, location, peer_clock: AtomicU64::new(0) }
    }

    pub(super) fn received(&self, presence: Presence) {
        self.peer_clock.store(presence.clock, Ordering::Relaxed);
        self.processes.record(self.peer, presence, self.location);
    }

    /// Sends this node's presence periodically, once the node knows whether it is fenced. Runs
    /// until it is cancelled.
    pub(super) async fn keep_sending(&self, outbox: &Outbox) -> String {
        let mut is_fenced = self.processes.is_fenced.subscribe();
        // The wait cannot fail, because `self.processes` owns the sender.
        let _ = is_fenced.wait_for(Option::is_some).await.is_ok();
        loop {
            let echo = self.peer_clock.load(Ordering::Relaxed);
            outbox.push(encode_presence(&self.processes.presence(self.peer, echo)));
            tokio::time::sleep(PRESENCE_INTERVAL).await;
        }
    }
}

/// Tries to replace a link that may be connected to a clone of the peer. A link is at risk if it
/// was not made to the peer's configured address, so the caller runs this function while such a
/// link is open. `current` identifies the process at the other end of the link.
///
/// `current` is suspected to be a clone if it is fenced, or if this node's consensus link to the
/// same peer leads to a different process. While that is so, this function dials the peer
/// periodically. It returns the new link as soon as a process other than `current` responds.
pub(super) async fn find_replacement(
    context: &LinkContext,
    peer: &PeerAddress,
    lane: Lane,
    current: Option<NonZeroU64>,
) -> OpenLink {
    let processes = &context.processes;
    loop {
        tokio::time::sleep(PRESENCE_INTERVAL).await;
        if !processes.is_peer_fenced(peer.id, current)
            && !processes.is_linked_to_other(peer.id, current)
        {
            continue;
        }
        // If the real node is behind a NAT, it can only be reached by asking it to open the TCP
        // connection (a call-back).
        let may_call_back =
            processes.has_unfenced(peer.id) && context.call_backs.ticket_queue(peer.id).is_some();
        for mode in [DialMode::Direct].into_iter().chain(may_call_back.then_some(DialMode::Both)) {
            let settings = context.settings.load_full();
            match Box::pin(context.open(peer, mode, lane.subsystem(), &settings)).await {
                Ok(link) if link.incarnation() != current => return link,
                Ok(same) => same.connection.cut(),
                Err(_retried_later) => {}
            }
        }
    }
}

//! The dialling side of the presence exchange, which identifies the process at each end of a link.
//! Also moves a link away from a fenced clone once the real node is reachable again.

use super::PeerAddress;
use super::call_back::Ways;
use super::dial::{LinkContext, OpenLink};
use super::outbox::Outbox;
use crate::paxos::ballot::NodeId;
use crate::transport::Lane;
use crate::transport::processes::{PRESENCE_EVERY, Processes};
use crate::wire::peer::presence::{Location, Presence, encode_presence};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

/// The presence exchange on one outgoing link.
pub(super) struct Exchange<'a> {
    processes: &'a Processes,
    peer: NodeId,
    location: Option<Location>,
    /// The peer's clock in its latest presence on this link.
    peer_clock: AtomicU64,
}

impl<'a> Exchange<'a> {
    pub(super) fn new(processes: &'a Processes, peer: NodeId, address: Option<SocketAddr>) -> Self {
        let location = address.map(Location::Listening);
        Exchange { processes, peer, location, peer_clock: AtomicU64::new(0) }
    }

    pub(super) fn received(&self, presence: Presence) {
        self.peer_clock.store(presence.clock, Ordering::Relaxed);
        self.processes.heard(self.peer, presence, self.location);
    }

    /// Sends this node's presence periodically, once the node knows whether it is fenced. Runs
    /// until it is cancelled.
    pub(super) async fn keep_sending(&self, outbox: &Outbox) -> String {
        let mut is_fenced = self.processes.is_fenced.subscribe();
        let _sender_lives = is_fenced.wait_for(Option::is_some).await.is_ok();
        loop {
            let echo = self.peer_clock.load(Ordering::Relaxed);
            outbox.push(encode_presence(&self.processes.presence(self.peer, echo)));
            tokio::time::sleep(PRESENCE_EVERY).await;
        }
    }
}

/// Watches a link that reached the process `current` somewhere other than at the peer's configured
/// address. Returns a replacement link as soon as a different process responds at that address.
///
/// The address is dialled only while `current` is fenced, or while the consensus link leads to
/// another process. Otherwise the link works, and is kept.
pub(super) async fn find_replacement(
    context: &LinkContext,
    peer: &PeerAddress,
    lane: Lane,
    current: Option<NonZeroU64>,
) -> OpenLink {
    let processes = &context.processes;
    loop {
        tokio::time::sleep(PRESENCE_EVERY).await;
        if !processes.is_peer_fenced(peer.id, current)
            && !processes.is_linked_to_other(peer.id, current)
        {
            continue;
        }
        // If the real node is behind NAT, only a call-back can reach it.
        let may_call_back =
            processes.has_unfenced(peer.id) && context.call_backs.way_to(peer.id).is_some();
        for ways in [Ways::Direct].into_iter().chain(may_call_back.then_some(Ways::Both)) {
            let settings = context.settings.load_full();
            match Box::pin(context.open(peer, ways, lane.subsystem(), &settings)).await {
                Ok(link) if link.incarnation() != current => return link,
                Ok(same) => same.connection.cut(),
                Err(_retried_later) => {}
            }
        }
    }
}

//! The listening end of a link (a connection between nodes). It checks the peer's hello frame,
//! sends its own, and passes later frames to the node.
//!
//! Invalid input closes the link and has no other effect. The sender reconnects, and the protocol
//! tolerates the lost messages.
//!
//! Two kinds of messages are handled here instead of being passed on:
//!
//! * A *presence* message identifies the sender's process. It reveals two processes that run as the
//!   same node, for example after a machine was cloned.
//! * An *offer* comes from a peer that cannot be dialled, for example because it is behind NAT. The
//!   peer offers to open a connection whenever this node requests one. Such a connection is a
//!   *call-back*.

use super::gossip::{GOSSIP_SUBSYSTEM, GossipReceiver, size_error, start_replies};
use crate::formats::peer::call_back::{Offer, decode_offer, is_offer};
use crate::formats::peer::presence::{
    Location, Presence, decode_presence, encode_presence, is_presence,
};
use crate::network::call_backs::{OfferRecorder, PER_PEER_MAX};
use crate::network::server::context::ServerContext;
use crate::network::{Lane, LocalNode};
use bytes::BytesMut;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::wire::frame::{self, FrameDecoder, FrameKind, Hello};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::net::IpAddr;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// The maximum number of characters of client-supplied text in a log message.
const LOGGED_CHARS_MAX: usize = 64;

/// The capacity of the queue for messages back to the dialling node. It fits the maximum number of
/// call-back requests, plus one presence message.
const REPLIES_MAX: usize = PER_PEER_MAX + 1;

/// Truncates and escapes client-supplied text for logging.
pub(crate) fn loggable(text: &str) -> String {
    text.chars().take(LOGGED_CHARS_MAX).flat_map(char::escape_default).collect()
}

/// An incoming link from the node `from`.
pub(crate) struct Link {
    pub(crate) from: NodeId,
    source: IpAddr,
    /// Whether the sender's messages are dropped, so that they are not mistaken for those of
    /// another process with the same node ID. This is set if both of these are true:
    ///
    /// * The sender is fenced (barred from voting).
    /// * This node's outgoing link to that node ID leads to a different process.
    is_ignored: bool,
    /// The link's traffic class, or `None` for a gossip connection.
    lane: Option<Lane>,
    decoder: FrameDecoder,
    /// Whether the peer's hello frame has been accepted.
    greeted: bool,
    /// The channel's write half, which is kept here until this node sends its hello frame.
    write: Option<ChannelWriteHalf<Msg>>,
    gossip: Option<GossipReceiver>,
    /// The recorder for the peer's call-back offers, and a guard for the task that sends replies to
    /// the peer. Dropping the guard stops the task. Set only on the link that carries consensus
    /// traffic.
    offers: Option<(OfferRecorder, DropGuard)>,
    last_offer: Option<Offer>,
}

impl Link {
    pub(crate) fn new(
        from: NodeId,
        source: IpAddr,
        lane: Option<Lane>,
        write: Option<ChannelWriteHalf<Msg>>,
    ) -> Link {
        Link {
            from,
            source,
            is_ignored: false,
            lane,
            decoder: FrameDecoder::new(),
            greeted: false,
            write,
            gossip: None,
            offers: None,
            last_offer: None,
        }
    }

    /// Returns the name of the link's SSH subsystem.
    pub(crate) fn subsystem(&self) -> &'static str {
        self.lane.map_or(GOSSIP_SUBSYSTEM, Lane::subsystem)
    }

    /// Returns how long to pause after each read, to throttle a peer that sends too much gossip.
    pub(crate) fn pause(&self) -> Duration {
        self.gossip.as_ref().map_or(Duration::ZERO, GossipReceiver::pause)
    }

    /// Processes received bytes. On an error, the link must be closed.
    pub(crate) fn receive(
        &mut self,
        mut data: &[u8],
        context: &ServerContext,
    ) -> Result<(), String> {
        context.counters.bytes_received.add(data.len() as u64);
        if self.greeted
            && let Some(lane @ (Lane::Bulk | Lane::Snapshots)) = self.lane
        {
            context.peers.bulk_arrived(self.from, lane, data.len());
        }
        while let Some(frame) = self.decoder.next(&mut data).map_err(|e| e.to_string())? {
            match frame.kind {
                FrameKind::Message if self.greeted && is_presence(&frame.body) => {
                    let presence = decode_presence(&frame.body).map_err(|e| e.to_string())?;
                    self.on_presence(presence, context);
                }
                FrameKind::Message if self.offers.is_some() && is_offer(&frame.body) => {
                    let offer = decode_offer(&frame.body).map_err(|e| e.to_string())?;
                    if let Some((offers, _)) = &self.offers {
                        offers.record(self.last_offer.insert(offer).clone());
                    }
                    // Trigger a redial: a dial that failed earlier can now succeed through a
                    // call-back.
                    context.peers.greeted(self.from, Lane::Consensus);
                }
                FrameKind::Message if self.is_ignored => {}
                FrameKind::Message if self.greeted => {
                    context.counters.frames_received.increment();
                    match (self.lane, &mut self.gossip) {
                        (Some(lane), _) => context.peers.frame(self.from, lane, frame.body),
                        (None, Some(gossip)) => gossip.receive(self.from, frame.body, context),
                        (None, None) => {}
                    }
                }
                FrameKind::Hello if !self.greeted => {
                    let theirs = frame::decode_hello(&frame.body).map_err(|e| e.to_string())?;
                    self.greet(&theirs, context)?;
                }
                kind => return Err(format!("unexpected {kind:?} frame")),
            }
        }
        // Reject an oversized gossip frame as soon as its length is known. The decoder would
        // otherwise buffer the whole frame first.
        let error = if self.lane.is_none() { size_error(&self.decoder) } else { None };
        error.map_or(Ok(()), Err)
    }

    /// Records the sender's presence, and responds with the presence of this process.
    fn on_presence(&mut self, presence: Presence, context: &ServerContext) {
        // The peer sends its presence only on the consensus link, the one link that has `offers`.
        let Some((processes, (recorder, _))) = context.processes.get().zip(self.offers.as_ref())
        else {
            return;
        };
        processes.record(self.from, presence, Some(Location::Source(self.source.to_canonical())));
        self.is_ignored =
            presence.is_fenced && processes.is_linked_to_other(self.from, presence.incarnation);
        // A clone of the peer may have overwritten this link's offer, so record it again.
        if !presence.is_fenced
            && let Some(offer) = self.last_offer.as_ref()
        {
            recorder.restore(offer);
        }
        let response = encode_presence(&processes.presence(self.from, presence.clock));
        let _ = recorder.replies.try_send(response);
    }

    fn greet(&mut self, theirs: &Hello, context: &ServerContext) -> Result<(), String> {
        let ours = our_hello(&context.local);
        check_hello(&ours, theirs, self.from)?;
        let mut out = BytesMut::new();
        frame::put_frame(&mut out, FrameKind::Hello, &frame::encode_hello(&ours));
        // Except on a gossip connection, the peer expects a presence message right after the hello.
        if self.lane.is_some() {
            let presence = context.processes.get().map(|it| it.presence(self.from, 0));
            let body = encode_presence(&presence.unwrap_or_default());
            frame::put_frame(&mut out, FrameKind::Message, &body);
        }
        let greeting = out.freeze();
        self.greeted = true;
        // Only the consensus link and gossip connections send anything after the greeting.
        match (self.lane, self.write.take()) {
            (Some(lane), write) => {
                match (write, context.call_backs.get().cloned()) {
                    (Some(write), Some(call_backs)) if lane == Lane::Consensus => {
                        let (replies, open) = start_replies(write, greeting, REPLIES_MAX);
                        let peer = self.from;
                        self.offers = Some((OfferRecorder { call_backs, peer, replies }, open));
                    }
                    (Some(write), _) => {
                        tokio::spawn(async move { write.data_bytes(greeting).await });
                    }
                    (None, _) => {}
                }
                context.peers.greeted(self.from, lane);
            }
            (None, Some(write)) => self.gossip = Some(GossipReceiver::start(write, greeting)),
            (None, None) => {}
        }
        Ok(())
    }
}

/// Returns the hello frame, which is the first frame that this node sends on a link.
pub(super) fn our_hello(local: &LocalNode) -> Hello {
    Hello {
        protocol: frame::PROTOCOL_VERSIONS,
        cluster: local.cluster_id.clone(),
        node: local.id.0,
        software: concat!("paxos ", env!("CARGO_PKG_VERSION")).to_string(),
    }
}

/// Checks the node ID, cluster ID and protocol versions in a peer's hello frame. `certified` is the
/// node ID in the peer's certificate. Returns the protocol version that the link will use.
pub(super) fn check_hello(ours: &Hello, theirs: &Hello, certified: NodeId) -> Result<u16, String> {
    if theirs.node != certified.0 {
        let claimed = NodeId(theirs.node);
        return Err(format!("it claims to be {claimed}, but its certificate is for {certified}"));
    }
    if !ours.cluster.is_empty() && !theirs.cluster.is_empty() && ours.cluster != theirs.cluster {
        let here = &ours.cluster;
        let there = loggable(&theirs.cluster);
        return Err(format!("it belongs to the cluster {there}, not to {here}"));
    }
    ours.common_protocol(theirs).ok_or_else(|| {
        let advice = if theirs.protocol.1 < ours.protocol.0 {
            "upgrade the whole cluster to release 0.7.0 first"
        } else {
            "upgrade this node"
        };
        format!(
            "it supports peer protocols {} to {}, but this node supports {} to {}; {advice}",
            theirs.protocol.0, theirs.protocol.1, ours.protocol.0, ours.protocol.1
        )
    })
}

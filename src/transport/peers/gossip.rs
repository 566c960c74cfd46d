//! Connections for gossip: opened when a node has a message for another, and closed when idle.
//!
//! The node that dials begins each exchange. The answers come back on its connection, so a node
//! that is asked by many dials none of them. Both directions carry a few small messages, which
//! always fit into the kernel's buffers.
//!
//! Nothing here waits for the node or blocks it. A message that finds its queue full is dropped,
//! and a peer that sends more than gossip needs is read more slowly from then on.

use super::PeerAddress;
use super::call_back::Ways;
use super::dial::{LinkContext, OpenLink, disowned};
use crate::paxos::ballot::NodeId;
use crate::transport::client::ChannelEvent;
use crate::transport::client::channel::RawChannel;
use crate::transport::server::context::GuestContext;
use crate::transport::settings::Settings;
use crate::wire::frame::{self, FrameDecoder, FrameKind};
use crate::wire::peer::gossip::GOSSIP_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

/// The SSH subsystem for gossip.
pub const GOSSIP_SUBSYSTEM: &str = "paxos-gossip";

/// Connections that a node dials for gossip, at most: three for its partners, as many for former
/// partners that are not closed yet, and some that do not answer.
const LINKS_MAX: usize = 8;

/// A connection without a message for this long is closed. A partner is asked every few seconds.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// How often an idle connection is probed. The next message also detects a broken one.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Messages that wait for one connection. An exchange has one under way at a time.
const QUEUE_MAX: usize = 4;

/// Messages that one peer may send in a second. An exchange has two, and begins every few seconds.
const MESSAGES_PER_SECOND_MAX: u32 = 16;

/// Time between two reads from a peer that sends more. Its messages wait in its own buffers, and
/// cost this node next to nothing.
const FLOOD_PAUSE: Duration = Duration::from_secs(1);

/// A message of gossip, and the way back to the node that sent it.
#[derive(Debug)]
pub struct GossipArrival {
    /// The node, by its certificate.
    pub from: NodeId,
    /// The message, undecoded.
    pub body: Bytes,
    /// The queue for replies. Drop a reply if it is full.
    pub replies: mpsc::Sender<Bytes>,
}

/// Counts the messages of one peer in each second.
#[derive(Debug)]
struct Pace {
    since: Instant,
    messages: u32,
}

impl Pace {
    fn new() -> Pace {
        Pace { since: Instant::now(), messages: 0 }
    }

    /// Counts a message. Returns whether it exceeds the limit.
    fn is_too_fast(&mut self) -> bool {
        if self.since.elapsed() >= Duration::from_secs(1) {
            *self = Pace::new();
        }
        self.messages = self.messages.saturating_add(1);
        self.messages > MESSAGES_PER_SECOND_MAX
    }
}

/// An error if the incomplete frame is already too long.
pub(super) fn objection(decoder: &FrameDecoder) -> Option<String> {
    let bytes = decoder.awaited();
    let text = format!("a message of gossip has {bytes} bytes; {GOSSIP_BYTES_MAX} are allowed");
    (bytes > GOSSIP_BYTES_MAX).then_some(text)
}

/// The listening end of a connection for gossip, once it is greeted.
pub(crate) struct GossipIntake {
    replies: mpsc::Sender<Bytes>,
    pace: Pace,
    is_flooded: bool,
    _open: DropGuard,
}

impl GossipIntake {
    /// Sends the greeting, and then the replies.
    pub(crate) fn start(write: ChannelWriteHalf<Msg>, greeting: Bytes) -> GossipIntake {
        let (replies, open) = start_replies(write, greeting, QUEUE_MAX);
        GossipIntake { replies, pace: Pace::new(), is_flooded: false, _open: open }
    }

    /// Forwards a message, unless the peer exceeds its rate.
    pub(crate) fn take(&mut self, from: NodeId, body: Bytes, context: &GuestContext) {
        self.is_flooded = self.pace.is_too_fast();
        if self.is_flooded {
            context.counters.gossip_refused.increment();
        } else {
            context.peers.gossip(GossipArrival { from, body, replies: self.replies.clone() });
        }
    }

    /// Time to leave this peer unread after each read.
    pub(crate) fn pause(&self) -> Duration {
        if self.is_flooded { FLOOD_PAUSE } else { Duration::ZERO }
    }
}

/// Writes to the dialler of a channel: the greeting, and then each queued body, until the guard is
/// dropped.
pub(super) fn start_replies(
    write: ChannelWriteHalf<Msg>,
    greeting: Bytes,
    queue_max: usize,
) -> (mpsc::Sender<Bytes>, DropGuard) {
    let (replies, mut queue) = mpsc::channel::<Bytes>(queue_max);
    let over = CancellationToken::new();
    let open = over.clone().drop_guard();
    let writing = async move {
        write.data_bytes(greeting).await?;
        // Ends when the channel is closed, with `over`.
        while let Some(body) = queue.recv().await {
            write.data_bytes(framed(&body)).await?;
        }
        Ok::<(), russh::Error>(())
    };
    tokio::spawn(async move {
        // A writer that waits for the window of a closed channel is not woken.
        tokio::select! {
            _ended = writing => {}
            () = over.cancelled() => {}
        }
    });
    (replies, open)
}

fn framed(body: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    frame::put_frame(&mut out, FrameKind::Message, body);
    out.freeze()
}

/// The connections that this node dials for gossip. Dropping it closes them.
pub struct GossipLinks {
    context: Arc<LinkContext>,
    runtime: Handle,
    queues: BTreeMap<NodeId, mpsc::Sender<Bytes>>,
}

impl GossipLinks {
    pub(crate) fn new(context: Arc<LinkContext>, runtime: Handle) -> GossipLinks {
        GossipLinks { context, runtime, queues: BTreeMap::new() }
    }

    /// Sends a message, over a new connection if there is none. Replies arrive like all other
    /// gossip. Never waits; a message for which there is no room is dropped.
    pub fn send(&mut self, to: PeerAddress, body: Bytes) {
        self.queues.retain(|_, queue| !queue.is_closed());
        if !self.queues.contains_key(&to.id) {
            if self.queues.len() >= LINKS_MAX {
                return;
            }
            let (queue, waiting) = mpsc::channel(QUEUE_MAX);
            let link = GossipLink {
                context: Arc::clone(&self.context),
                replies: queue.downgrade(),
                to: to.clone(),
                waiting,
            };
            self.runtime.spawn(link.run());
            self.queues.insert(to.id, queue);
        }
        if let Some(queue) = self.queues.get(&to.id) {
            let _full = queue.try_send(body);
        }
    }
}

/// One connection's task.
struct GossipLink {
    context: Arc<LinkContext>,
    to: PeerAddress,
    waiting: mpsc::Receiver<Bytes>,
    /// The sending end of `waiting`, for replies to incoming messages.
    replies: mpsc::WeakSender<Bytes>,
}

impl GossipLink {
    async fn run(mut self) {
        let context = Arc::clone(&self.context);
        let settings = context.settings.load_full();
        let settings = Settings { peer_keepalive: KEEPALIVE, ..Settings::clone(&settings) };
        let peer = self.to.name.clone();
        let opened = context.open(&self.to, Ways::Both, GOSSIP_SUBSYSTEM, &settings).await;
        let OpenLink { connection, channel, changes, .. } = match opened {
            Ok(link) => link,
            // Nothing depends on this connection; another partner is drawn.
            Err(failure) => return debug!(peer, error = failure.text, "no connection for gossip"),
        };
        let why = tokio::select! {
            why = self.exchange(&channel, settings.send_timeout) => why,
            why = disowned(&context, &connection, changes) => why,
        };
        debug!(peer, why, "connection for gossip closed");
        connection.cut();
    }

    /// Sends queued messages and forwards incoming ones until the connection ends. Returns why it
    /// ended.
    async fn exchange(&mut self, channel: &RawChannel, limit: Duration) -> String {
        let mut decoder = FrameDecoder::new();
        let mut pace = Pace::new();
        loop {
            let next = async {
                tokio::select! {
                    body = self.waiting.recv() => Ok(body),
                    event = channel.next() => Err(event),
                }
            };
            match tokio::time::timeout(IDLE_MAX, next).await {
                Err(_elapsed) => return "it is idle".to_owned(),
                Ok(Ok(None)) => return "the node stops".to_owned(),
                Ok(Ok(Some(body))) => {
                    let frame = framed(&body);
                    self.context.counters.frames_sent.increment();
                    self.context.counters.bytes_sent.add(frame.len() as u64);
                    match tokio::time::timeout(limit, channel.write.data_bytes(frame)).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => return error.to_string(),
                        Err(_elapsed) => return "the peer takes nothing".to_owned(),
                    }
                }
                Ok(Err(ChannelEvent::Closed(reason))) => return reason,
                Ok(Err(ChannelEvent::Stdout(bytes))) => {
                    if let Err(why) = self.take(&bytes, &mut decoder, &mut pace) {
                        return why;
                    }
                }
                Ok(Err(ChannelEvent::Stderr(_) | ChannelEvent::Exit(_))) => {}
            }
        }
    }

    /// Forwards a peer's answers, or returns why the connection must end.
    fn take(
        &self,
        mut bytes: &[u8],
        decoder: &mut FrameDecoder,
        pace: &mut Pace,
    ) -> Result<(), String> {
        self.context.counters.bytes_received.add(bytes.len() as u64);
        while let Some(frame) = decoder.next(&mut bytes).map_err(|error| error.to_string())? {
            if frame.kind != FrameKind::Message || pace.is_too_fast() {
                return Err("the peer sends what was not asked for".to_owned());
            }
            self.context.counters.frames_received.increment();
            if let Some(replies) = self.replies.upgrade() {
                let (from, body) = (self.to.id, frame.body);
                self.context.events.gossip(GossipArrival { from, body, replies });
            }
        }
        objection(decoder).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_a_peer_are_rate_limited() {
        let mut pace = Pace::new();
        let refused = (0..100).filter(|_| pace.is_too_fast()).count();
        assert!(refused >= 100 - 2 * MESSAGES_PER_SECOND_MAX as usize, "{refused}");
        pace.since -= Duration::from_secs(1);
        assert!(!pace.is_too_fast(), "a new second begins");
    }
}

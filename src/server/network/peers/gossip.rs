//! Gossip connections, which are opened on demand and closed when idle.
//!
//! The dialling node starts each exchange, and the responses return on the same connection. A node
//! therefore never has to dial in order to respond. Both directions carry only a few small
//! messages, which always fit into the kernel's buffers.
//!
//! This module never waits for the rest of the node and never blocks it. A message is dropped if
//! its queue is full, and reads from a peer that exceeds the rate limit are throttled.

use super::PeerAddress;
use super::call_back::DialMode;
use super::dial::{LinkContext, OpenLink, until_untrusted};
use crate::formats::peer::gossip::GOSSIP_BYTES_MAX;
use crate::network::server::context::ServerContext;
use bytes::{Bytes, BytesMut};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::client::channel::RawChannel;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::frame::{self, FrameDecoder, FrameKind};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The SSH subsystem for gossip.
pub const GOSSIP_SUBSYSTEM: &str = "paxos-gossip";

/// The limit on outgoing gossip connections. A node gossips with three peers at a time, its
/// *partners*. The limit also allows for three former partners whose connections are still open,
/// and for some attempts to connect to nodes that do not respond.
const LINKS_MAX: usize = 8;

/// The idle timeout of a connection. It only affects former gossip partners, because a current
/// partner is contacted every few seconds.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The keepalive interval. It can be long, because sending the next message also reveals a broken
/// connection.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The length of a connection's send queue. An exchange has only one message in flight at a time.
const QUEUE_MAX: usize = 4;

/// The rate limit per peer. Normally a peer sends two messages per exchange, and starts an exchange
/// every few seconds.
const MESSAGES_PER_SECOND_MAX: u32 = 16;

/// The pause between reads from a peer that exceeds the rate limit. The excess messages stay in the
/// peer's buffers, so they cost this node almost nothing.
const FLOOD_PAUSE: Duration = Duration::from_secs(1);

/// A received gossip message, with a queue for replying to its sender.
#[derive(Debug)]
pub struct GossipArrival {
    /// The sender, as identified by its certificate.
    pub from: NodeId,
    /// The message, undecoded.
    pub body: Bytes,
    /// The queue for replies. If the queue is full, the reply should be dropped.
    pub replies: mpsc::Sender<Bytes>,
}

/// Counts the messages of one peer in each second.
#[derive(Debug)]
struct GossipLimiter {
    since: Instant,
    messages: u32,
}

impl GossipLimiter {
    fn new() -> GossipLimiter {
        GossipLimiter { since: Instant::now(), messages: 0 }
    }

    /// Counts a message. Returns whether it exceeds the limit.
    fn is_too_fast(&mut self) -> bool {
        if self.since.elapsed() >= Duration::from_secs(1) {
            *self = GossipLimiter::new();
        }
        self.messages = self.messages.saturating_add(1);
        self.messages > MESSAGES_PER_SECOND_MAX
    }
}

/// Returns an error message if the partly received frame exceeds the size limit for gossip.
pub(super) fn size_error(decoder: &FrameDecoder) -> Option<String> {
    let bytes = decoder.awaited();
    let text = format!("gossip message too large: {bytes} bytes, limit is {GOSSIP_BYTES_MAX}");
    (bytes > GOSSIP_BYTES_MAX).then_some(text)
}

/// The listening end of a gossip connection, after the peer's hello frame has been accepted.
pub(crate) struct GossipReceiver {
    replies: mpsc::Sender<Bytes>,
    limiter: GossipLimiter,
    /// Whether the peer's latest message exceeded the rate limit.
    is_flooded: bool,
    _open: DropGuard,
}

impl GossipReceiver {
    /// Starts a task that sends the hello frame `greeting` and then the queued replies.
    pub(crate) fn start(write: ChannelWriteHalf<Msg>, greeting: Bytes) -> GossipReceiver {
        let (replies, open) = start_replies(write, greeting, QUEUE_MAX);
        GossipReceiver { replies, limiter: GossipLimiter::new(), is_flooded: false, _open: open }
    }

    /// Passes a message to the node, or drops it if the peer exceeds the rate limit.
    pub(crate) fn receive(&mut self, from: NodeId, body: Bytes, context: &ServerContext) {
        self.is_flooded = self.limiter.is_too_fast();
        if self.is_flooded {
            context.counters.gossip_refused.increment();
        } else {
            context.peers.gossip(GossipArrival { from, body, replies: self.replies.clone() });
        }
    }

    /// Returns how long to pause after each read from this peer.
    pub(crate) fn pause(&self) -> Duration {
        if self.is_flooded { FLOOD_PAUSE } else { Duration::ZERO }
    }
}

/// Starts a task that writes `greeting` to an incoming channel, followed by each queued message.
/// Returns the queue, and a guard that stops the task when dropped.
pub(super) fn start_replies(
    write: ChannelWriteHalf<Msg>,
    greeting: Bytes,
    queue_max: usize,
) -> (mpsc::Sender<Bytes>, DropGuard) {
    let (replies, mut queue) = mpsc::channel::<Bytes>(queue_max);
    let closed = CancellationToken::new();
    let open = closed.clone().drop_guard();
    let writing = async move {
        write.data_bytes(greeting).await?;
        // When the channel closes, `closed` cancels this loop.
        while let Some(body) = queue.recv().await {
            write.data_bytes(framed(&body)).await?;
        }
        Ok::<(), russh::Error>(())
    };
    tokio::spawn(async move {
        // A write may be waiting for space in the SSH window when the channel closes. russh never
        // wakes such a write, so the cancellation token is needed to end this task.
        tokio::select! {
            _ended = writing => {}
            () = closed.cancelled() => {}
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

    /// Queues a message without waiting, and opens a connection if necessary. The message is
    /// dropped if the queue is full or too many connections are open. Replies are delivered like
    /// any other incoming gossip.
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
            let _ = queue.try_send(body);
        }
    }
}

/// The task that runs one outgoing gossip connection.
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
        let opened = context.open(&self.to, DialMode::Both, GOSSIP_SUBSYSTEM, &settings).await;
        let OpenLink { connection, channel, changes, .. } = match opened {
            Ok(link) => link,
            // The failure is harmless, because gossip will pick another partner.
            Err(failure) => return debug!(peer, error = failure.text, "gossip connection failed"),
        };
        let why = tokio::select! {
            why = self.exchange(&channel, settings.send_timeout) => why,
            why = until_untrusted(&context, &connection, changes) => why,
        };
        debug!(peer, why, "gossip connection closed");
        connection.cut();
    }

    /// Sends queued messages and forwards incoming ones until the connection ends. Returns why it
    /// ended.
    async fn exchange(&mut self, channel: &RawChannel, limit: Duration) -> String {
        let mut decoder = FrameDecoder::new();
        let mut limiter = GossipLimiter::new();
        loop {
            // `Ok` is a message to send, and `Err` is an event from the peer.
            let next = async {
                tokio::select! {
                    body = self.waiting.recv() => Ok(body),
                    event = channel.next() => Err(event),
                }
            };
            match tokio::time::timeout(IDLE_MAX, next).await {
                Err(_elapsed) => return "it is idle".to_owned(),
                Ok(Ok(None)) => return "the node is stopping".to_owned(),
                Ok(Ok(Some(body))) => {
                    let frame = framed(&body);
                    self.context.counters.frames_sent.increment();
                    self.context.counters.bytes_sent.add(frame.len() as u64);
                    match tokio::time::timeout(limit, channel.write.data_bytes(frame)).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => return error.to_string(),
                        Err(_elapsed) => return "timed out sending to the peer".to_owned(),
                    }
                }
                Ok(Err(ChannelEvent::Closed(reason))) => return reason,
                Ok(Err(ChannelEvent::Stdout(bytes))) => {
                    if let Err(why) = self.receive(&bytes, &mut decoder, &mut limiter) {
                        return why;
                    }
                }
                Ok(Err(ChannelEvent::Stderr(_) | ChannelEvent::Exit(_))) => {}
            }
        }
    }

    /// Decodes the peer's responses and passes them to the node. On an error, the connection must
    /// be closed.
    fn receive(
        &self,
        mut bytes: &[u8],
        decoder: &mut FrameDecoder,
        limiter: &mut GossipLimiter,
    ) -> Result<(), String> {
        self.context.counters.bytes_received.add(bytes.len() as u64);
        while let Some(frame) = decoder.next(&mut bytes).map_err(|error| error.to_string())? {
            if frame.kind != FrameKind::Message || limiter.is_too_fast() {
                return Err("the peer sent an unexpected frame or too many frames".to_owned());
            }
            self.context.counters.frames_received.increment();
            if let Some(replies) = self.replies.upgrade() {
                let from = self.to.id;
                let body = frame.body;
                self.context.events.gossip(GossipArrival { from, body, replies });
            }
        }
        size_error(decoder).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_a_peer_are_rate_limited() {
        let mut limiter = GossipLimiter::new();
        let refused = (0..100).filter(|_| limiter.is_too_fast()).count();
        assert!(refused >= 100 - 2 * MESSAGES_PER_SECOND_MAX as usize, "{refused}");
        limiter.since -= Duration::from_secs(1);
        assert!(!limiter.is_too_fast(), "a new second begins");
    }
}

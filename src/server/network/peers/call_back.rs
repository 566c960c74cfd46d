//! Requests and makes *call-backs*, through which node A connects to a node B that accepts no
//! inbound connections, for example behind NAT.
//!
//! 1. B opens a link to A, and sends an *offer* to make call-backs.
//! 2. When A needs a connection to B, it sends a one-time *ticket* back over that link.
//! 3. B opens a new TCP connection to A, sends the ticket, and acts as the SSH server.
//!
//! B only calls back to the address that it dialled in step 1, so A cannot make it connect anywhere
//! else.

use super::presence::Exchange;
use crate::formats::peer::call_back::Ticket;
use crate::formats::peer::presence::{PRESENCE_BYTES_MAX, decode_presence, is_presence};
use crate::network::call_backs::{CallBacks, OutgoingCallBack, PER_PEER_MAX, Replies};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::files::descriptors::{self, Priority};
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::transport::client::channel::RawChannel;
use paxos_ssh_interface::wire::frame::{FrameDecoder, FrameKind};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// How long to wait for the preferred route (direct dial or call-back) before the other route is
/// tried in parallel.
const OTHER_ROUTE_AFTER: Duration = Duration::from_millis(250);

/// The routes that a dial may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialMode {
    /// Only dial the peer's address. This is used to test whether the address is correct.
    Direct,
    /// Dial the peer's address, and also request a call-back if the peer offers them.
    Both,
}

/// Runs `first`, and starts `second` if `first` fails or is slow. Returns the first success, or
/// both errors.
pub(super) async fn race<T, A, B>(
    first: impl Future<Output = Result<T, A>>,
    second: impl Future<Output = Result<T, B>>,
) -> Result<T, (A, B)> {
    let mut first = pin!(first);
    let mut second = pin!(second);
    let delayed = async {
        tokio::time::sleep(OTHER_ROUTE_AFTER).await;
        second.as_mut().await
    };
    tokio::select! {
        outcome = &mut first => match outcome {
            Ok(won) => Ok(won),
            Err(first_error) => second.await.map_err(|second_error| (first_error, second_error)),
        },
        outcome = delayed => match outcome {
            Ok(won) => Ok(won),
            Err(second_error) => first.await.map_err(|first_error| (first_error, second_error)),
        },
    }
}

/// Waits until `peer` offers call-backs or, if `is_offered` is false, until it stops offering them.
/// Returns at once if that is already the case.
pub(super) async fn until_offer(call_backs: &CallBacks, peer: NodeId, is_offered: bool) {
    let mut offers = call_backs.offers.subscribe();
    while call_backs.ticket_queue(peer).is_some() != is_offered && offers.changed().await.is_ok() {}
}

/// Sends a ticket to `peer` and waits for its call-back. The caller must apply a timeout.
pub(super) async fn request(call_backs: &CallBacks, peer: NodeId) -> io::Result<TcpStream> {
    until_offer(call_backs, peer, true).await;
    let open = call_backs.open_ticket(peer);
    let mut open = open.ok_or_else(|| io::Error::other("too many call-backs are pending"))?;
    let mut offers = call_backs.offers.subscribe();
    let mut used = None::<Replies>;
    loop {
        // Send the ticket again whenever the peer opens a new link. The previous link may have been
        // broken already when the ticket was sent over it.
        if let Some(queue) = call_backs.ticket_queue(peer)
            && used.as_ref().is_none_or(|used| !used.same_channel(&queue))
        {
            let _ = queue.try_send(open.ticket.line().into());
            used = Some(queue);
        }
        tokio::select! {
            stream = &mut open.stream => {
                return TcpStream::from_std(stream.map_err(io::Error::other)?);
            }
            _changed = offers.changed() => {}
        }
    }
}

/// Makes the call-backs that one peer requests. It is reused when the link to the peer reconnects.
pub(super) struct Caller {
    call_backs: Arc<CallBacks>,
    /// Limits the call-backs that have not been authenticated yet.
    unfinished: Arc<Semaphore>,
}

impl Caller {
    pub(super) fn new(call_backs: Arc<CallBacks>) -> Caller {
        Caller { call_backs, unfinished: Arc::new(Semaphore::new(PER_PEER_MAX)) }
    }

    /// Reads from an outgoing link until it closes, and returns the reason. After the initial hello
    /// frame, the peer may send only tickets and *presence* messages, which identify its process.
    /// If `peer` is set, each ticket triggers a call-back to that address, with `limit` as the
    /// connect timeout.
    pub(super) async fn listen(
        &self,
        channel: &RawChannel,
        exchange: &Exchange<'_>,
        peer: Option<SocketAddr>,
        limit: Duration,
    ) -> String {
        let mut decoder = FrameDecoder::new();
        loop {
            let bytes = match channel.next().await {
                ChannelEvent::Closed(reason) => return reason,
                ChannelEvent::Stdout(bytes) => bytes,
                ChannelEvent::Stderr(_) | ChannelEvent::Exit(_) => continue,
            };
            let Some(tickets) = read_tickets(&mut decoder, &bytes, exchange) else {
                return "the peer sent something other than a ticket".to_owned();
            };
            if let Some(peer) = peer {
                tickets.into_iter().for_each(|ticket| self.call_back(ticket, peer, limit));
            }
        }
    }

    fn call_back(&self, ticket: Ticket, peer: SocketAddr, limit: Duration) {
        let call_backs = Arc::clone(&self.call_backs);
        let permit = Arc::clone(&self.unfinished).try_acquire_owned();
        // Ignore the ticket if too many call-backs are pending, or the setting `dials_out` is off.
        let unfinished = match permit {
            Ok(permit) if *call_backs.dials_out.borrow() => permit,
            _ => return debug!(%peer, "ignoring a call-back request"),
        };
        let call = async move {
            let mut stream = tokio::time::timeout(limit, TcpStream::connect(peer)).await??;
            descriptors::check(&stream, Priority::Node)?;
            // This write needs no timeout, because the ticket fits into the empty socket buffer.
            stream.write_all(ticket.line().as_bytes()).await?;
            let call = OutgoingCallBack { stream, peer, runtime: Handle::current(), unfinished };
            let taken = call_backs.server.get().and_then(|server| server.try_send(call).ok());
            taken.ok_or_else(|| io::Error::other("the server is not accepting connections"))
        };
        tokio::spawn(async move {
            if let Err(error) = call.await {
                debug!(%peer, %error, "a call-back failed");
            }
        });
    }
}

/// Feeds `bytes` to the decoder, passes each presence message to `exchange`, and returns all
/// complete tickets. Returns `None` if the stream contains anything else.
fn read_tickets(
    decoder: &mut FrameDecoder,
    mut bytes: &[u8],
    exchange: &Exchange<'_>,
) -> Option<Vec<Ticket>> {
    let mut tickets = Vec::new();
    while let Some(frame) = decoder.next(&mut bytes).ok()? {
        match frame.kind {
            FrameKind::Message if is_presence(&frame.body) => {
                exchange.received(decode_presence(&frame.body).ok()?);
            }
            FrameKind::Message => tickets.push(Ticket::from_line(&frame.body)?),
            _ => return None,
        }
    }
    // An incomplete frame that is longer than any valid message is rejected early.
    (decoder.awaited() <= PRESENCE_BYTES_MAX).then_some(tickets)
}

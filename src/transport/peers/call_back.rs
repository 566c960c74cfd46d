//! Both ends of a call-back: the dial that asks for one, and the link that answers tickets.
//!
//! A node answers only at the address of its own link, so no peer can make it connect elsewhere.

use crate::paxos::ballot::NodeId;
use crate::transport::call_backs::{Call, CallBacks, PER_PEER_MAX, Replies};
use crate::transport::client::ChannelEvent;
use crate::transport::client::channel::RawChannel;
use crate::wire::frame::{FrameDecoder, FrameKind};
use crate::wire::peer::call_back::{LINE_BYTES, Ticket};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tracing::debug;

/// How long the first way of a dial may take before the other is tried beside it.
const OTHER_WAY_AFTER: Duration = Duration::from_millis(250);

/// How a peer may be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ways {
    /// Only at its address, to learn whether that is right.
    Direct,
    /// Also by a call-back, if it offers one.
    Both,
}

/// Begins `second` when `first` fails or is slow. Gives the first success, or both errors.
pub(super) async fn race<T, A, B>(
    first: impl Future<Output = Result<T, A>>,
    second: impl Future<Output = Result<T, B>>,
) -> Result<T, (A, B)> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let delayed = async {
        tokio::time::sleep(OTHER_WAY_AFTER).await;
        second.as_mut().await
    };
    tokio::select! {
        outcome = &mut first => match outcome {
            Ok(won) => Ok(won),
            Err(one) => second.await.map_err(|other| (one, other)),
        },
        outcome = delayed => match outcome {
            Ok(won) => Ok(won),
            Err(other) => first.await.map_err(|one| (one, other)),
        },
    }
}

/// Resolves when the peer's offer stands, or when none does.
pub(super) async fn until_offer(call_backs: &CallBacks, peer: NodeId, stands: bool) {
    let mut offers = call_backs.offers.subscribe();
    while call_backs.way_to(peer).is_some() != stands && offers.changed().await.is_ok() {}
}

/// Sends a ticket, and waits for the connection. The caller sets the time limit.
pub(super) async fn request(call_backs: &CallBacks, peer: NodeId) -> io::Result<TcpStream> {
    until_offer(call_backs, peer, true).await;
    let open = call_backs.open_ticket(peer);
    let mut open = open.ok_or_else(|| io::Error::other("too many tickets are open"))?;
    let (mut offers, mut used) = (call_backs.offers.subscribe(), None::<Replies>);
    loop {
        // The link that took the ticket may have been dead, so each new one gets it too.
        if let Some(way) = call_backs.way_to(peer)
            && used.as_ref().is_none_or(|used| !used.same_channel(&way))
        {
            let _full_or_closed = way.try_send(open.ticket.line().into());
            used = Some(way);
        }
        tokio::select! {
            stream = &mut open.stream => {
                return TcpStream::from_std(stream.map_err(io::Error::other)?);
            }
            _changed = offers.changed() => {}
        }
    }
}

/// Answers the tickets of one peer, over all links to it.
pub(super) struct Caller {
    call_backs: Arc<CallBacks>,
    unfinished: Arc<Semaphore>,
}

impl Caller {
    pub(super) fn new(call_backs: Arc<CallBacks>) -> Caller {
        Caller { call_backs, unfinished: Arc::new(Semaphore::new(PER_PEER_MAX)) }
    }

    /// Reads a link until it is over, and returns why. Only tickets follow a listener's greeting.
    /// They are answered at `peer`, if that is given, each within `limit`.
    pub(super) async fn listen(
        &self,
        channel: &RawChannel,
        peer: Option<SocketAddr>,
        limit: Duration,
    ) -> String {
        let mut decoder = FrameDecoder::new();
        loop {
            let (bytes, peer) = match (channel.next().await, peer) {
                (ChannelEvent::Closed(reason), _) => return reason,
                (ChannelEvent::Stdout(bytes), Some(peer)) => (bytes, peer),
                _ => continue,
            };
            let Some(tickets) = read_tickets(&mut decoder, &bytes) else {
                return "the peer sent something other than a ticket".to_owned();
            };
            tickets.into_iter().for_each(|ticket| self.answer(ticket, peer, limit));
        }
    }

    fn answer(&self, ticket: Ticket, peer: SocketAddr, limit: Duration) {
        let call_backs = Arc::clone(&self.call_backs);
        let permit = Arc::clone(&self.unfinished).try_acquire_owned();
        let Some(unfinished) = permit.ok().filter(|_| *call_backs.dials_out.borrow()) else {
            return debug!(%peer, "a ticket is not answered");
        };
        let call = async move {
            let mut stream = tokio::time::timeout(limit, TcpStream::connect(peer)).await??;
            // It fits into the empty buffer of the socket.
            stream.write_all(ticket.line().as_bytes()).await?;
            let call = Call { stream, peer, runtime: Handle::current(), unfinished };
            let taken = call_backs.server.get().and_then(|server| server.try_send(call).ok());
            taken.ok_or_else(|| io::Error::other("the server takes no connection"))
        };
        tokio::spawn(async move {
            if let Err(error) = call.await {
                debug!(%peer, %error, "a call-back failed");
            }
        });
    }
}

/// The tickets that these bytes complete; none if they hold anything else.
fn read_tickets(decoder: &mut FrameDecoder, mut bytes: &[u8]) -> Option<Vec<Ticket>> {
    let mut tickets = Vec::new();
    while let Some(frame) = decoder.next(&mut bytes).ok()? {
        tickets.push(Ticket::from_line(&frame.body).filter(|_| frame.kind == FrameKind::Message)?);
    }
    (decoder.awaited() <= LINE_BYTES).then_some(tickets)
}

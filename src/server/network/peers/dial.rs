//! Connects to a peer, logs in, and exchanges hello frames.
//!
//! Every connection between nodes starts in [`LinkContext::log_in`]. Normally this node dials the
//! peer directly. A peer that cannot be dialled, for example behind NAT, sends this node an *offer*
//! to connect in the opposite direction. This node can then request a *call-back*: the peer opens
//! the TCP connection, and this node logs in over it.

use super::PeerAddress;
use super::call_back::{DialMode, race, request, until_offer};
use super::inbound::{check_hello, our_hello};
use super::routes::Routes;
use crate::formats::peer::call_back::DIALLED_MAX;
use crate::formats::peer::presence::{DialFault, Presence, decode_presence};
use crate::network::call_backs::CallBacks;
use crate::network::counters::Counters;
use crate::network::processes::Processes;
use crate::network::server::PeerEvents;
use crate::network::{Lane, LocalNode};
use arc_swap::ArcSwap;
use bytes::{Buf, Bytes, BytesMut};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::transport::client::called_back::log_in_on;
use paxos_ssh_interface::transport::client::channel::RawChannel;
use paxos_ssh_interface::transport::client::{
    self, ChannelEvent, ClientIdentity, Connection, DialError, Dialler, Endpoint, HostCheck,
    Request,
};
use paxos_ssh_interface::transport::pki::identity::{self, NodeKeys};
use paxos_ssh_interface::transport::pki::live::{Changes, LiveTrust};
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::frame::{self, Frame, FrameDecoder, FrameKind};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::SystemTime;
use tokio_util::sync::CancellationToken;

/// The state shared by all outgoing links of a node.
pub(crate) struct LinkContext {
    pub(crate) local: LocalNode,
    pub(crate) settings: Arc<ArcSwap<Settings>>,
    pub(crate) trust: Arc<LiveTrust>,
    pub(crate) keys: Arc<ArcSwap<NodeKeys>>,
    pub(crate) events: Arc<dyn PeerEvents>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) routes: Routes,
    pub(super) call_backs: Arc<CallBacks>,
    pub(super) processes: Arc<Processes>,
}

/// A connection to a peer (a *link*) on which the hello frames have been exchanged.
pub(crate) struct OpenLink {
    pub(crate) connection: Connection,
    pub(crate) channel: RawChannel,
    /// Reports changes to the trusted CAs and revocations. The subscription starts before the peer
    /// is verified, so no change is missed.
    pub(crate) changes: Changes,
    /// The *presence* message, which the peer sends after its hello frame to identify its process.
    /// `None` on a gossip connection.
    pub(super) presence: Option<Presence>,
    /// This node's keys at the time of the login.
    pub(super) keys: Arc<NodeKeys>,
}

impl OpenLink {
    /// Returns the random ID that the peer's process chose at startup, if it is known.
    pub(super) fn incarnation(&self) -> Option<NonZeroU64> {
        self.presence?.incarnation
    }

    /// Returns whether the peer opened the TCP connection. Such a link does not prove that the peer
    /// is reachable at its address.
    pub(super) fn is_call_back(&self) -> bool {
        self.connection.address.is_none()
    }
}

/// Why a link could not be opened.
pub(crate) struct LinkFailure {
    /// The addresses that were tried, if all of them refused the TCP connection. Otherwise empty.
    refused_at: Vec<SocketAddr>,
    pub(super) fault: DialFault,
    pub(crate) text: String,
}

impl LinkFailure {
    pub(super) fn other(text: String) -> LinkFailure {
        LinkFailure { refused_at: Vec::new(), fault: DialFault::LoginFailed, text }
    }

    fn of_dial(error: &DialError) -> LinkFailure {
        let attempts = match error {
            DialError::Connect { attempts, .. } if error.is_refused() => &attempts[..],
            _ => &[],
        };
        let fault = match error {
            DialError::Resolve { .. }
            | DialError::Connect { .. }
            | DialError::Timeout { stage: "connecting", .. } => DialFault::Unreachable,
            _ => DialFault::LoginFailed,
        };
        LinkFailure {
            fault,
            refused_at: attempts.iter().map(|(at, _)| *at).collect(),
            text: error.to_string(),
        }
    }

    /// Returns whether this failure to reconnect shows that the peer's process has died.
    ///
    /// `of_link` is the IP address and port at which the peer was last connected. If that address
    /// refuses the connection, the process has stopped listening. A refusal at another address
    /// proves nothing, because the peer's name may now resolve to a different host.
    pub(super) fn shows_death(&self, of_link: Option<SocketAddr>) -> bool {
        of_link.is_some_and(|address| self.refused_at.contains(&address))
    }
}

impl LinkContext {
    /// Dials a peer, checks its host certificate, and logs in.
    pub(super) async fn log_in(
        &self,
        address: &PeerAddress,
        mode: DialMode,
        settings: &Settings,
    ) -> Result<(Connection, Endpoint), LinkFailure> {
        let (host, port) = client::parse_address(&address.address)
            .map_err(|e| LinkFailure::other(e.to_string()))?;
        let endpoint = Endpoint {
            host,
            port,
            host_principal: identity::host_principal(&address.name, &self.local.cluster),
            check: HostCheck::Trust(self.trust.clone()),
            by_way_of: None,
        };
        let keys = self.keys.load_full();
        // If this node's certificate has expired, log in with the plain key instead. The peer knows
        // the keys of all members, and can decide whether to accept it. The peer could not make
        // that decision for an expired certificate, because its SSH library (russh) rejects such
        // certificates automatically.
        let identity = if keys.peer_certificate_expired(SystemTime::now()) {
            ClientIdentity::Key(keys.peer_key.clone())
        } else {
            ClientIdentity::Certificate {
                key: keys.peer_key.clone(),
                certificate: Box::new(keys.peer_certificate.clone()),
            }
        };
        let connection = match mode {
            DialMode::Direct => dial(&endpoint, &identity, settings).await?,
            DialMode::Both => {
                self.by_either_route(address.id, &endpoint, &identity, settings).await?
            }
        };
        Ok((connection, endpoint))
    }

    /// Tries a direct dial and a call-back concurrently, and returns the first connection on which
    /// the login succeeds.
    ///
    /// Choosing the first TCP connection that opens would be wrong. A peer behind NAT has a private
    /// address, so the direct dial may reach an unrelated host that has the same address on this
    /// node's network.
    async fn by_either_route(
        &self,
        peer: NodeId,
        endpoint: &Endpoint,
        identity: &ClientIdentity,
        settings: &Settings,
    ) -> Result<Connection, LinkFailure> {
        let call_backs = &*self.call_backs;
        let direct_failed = CancellationToken::new();
        let direct = async {
            dial(endpoint, identity, settings).await.inspect_err(|_| direct_failed.cancel())
        };
        let login = async {
            let stream = request(call_backs, peer).await.map_err(|error| error.to_string())?;
            let login = Box::pin(log_in_on(stream, endpoint, identity, settings));
            login.await.map_err(|error| error.to_string())
        };
        // Give up on the call-back once the direct dial has failed and there is no offer from the
        // peer. While the direct dial is still running, keep waiting for an offer.
        let unoffered = async {
            direct_failed.cancelled().await;
            until_offer(call_backs, peer, false).await;
        };
        let limit = settings.dial_timeout;
        // This fails with `None` if the peer offers no call-back, and otherwise with the reason.
        let called_back = async {
            tokio::select! {
                biased;
                () = unoffered => Err(None),
                outcome = tokio::time::timeout(limit, login) => {
                    let timed_out = |_| Err(format!("timed out after {}", rounded(limit)));
                    outcome.unwrap_or_else(timed_out).map_err(Some)
                }
            }
        };

        // Start with the call-back if the peer was last reached that way and still offers it.
        let outcome =
            if self.routes.was_called_back(peer) && call_backs.ticket_queue(peer).is_some() {
                Box::pin(race(called_back, direct)).await.map_err(|(why, failure)| (failure, why))
            } else {
                Box::pin(race(direct, called_back)).await
            };
        let connection = outcome.map_err(|(failure, why)| match why {
            Some(why) => {
                let text = format!("{}; its call-back failed: {why}", failure.text);
                LinkFailure { fault: failure.fault, ..LinkFailure::other(text) }
            }
            None => failure,
        })?;
        self.routes.set_called_back(peer, connection.address.is_none());
        Ok(connection)
    }

    /// Returns the ID and address of each peer that this node has dialled directly, considering
    /// only the peers that offer call-backs.
    pub(super) fn dialled(&self) -> Vec<(NodeId, String)> {
        let offering: Vec<NodeId> = self.call_backs.offers.borrow().keys().copied().collect();
        let linked = self.routes.linked.borrow();
        let dialled = offering.into_iter().filter_map(|id| Some((id, linked.get(&id)?.clone())));
        dialled.take(DIALLED_MAX).collect()
    }

    /// Dials a peer, and opens a channel to the SSH subsystem `subsystem`.
    pub(crate) async fn open(
        &self,
        address: &PeerAddress,
        mode: DialMode,
        subsystem: &'static str,
        settings: &Settings,
    ) -> Result<OpenLink, LinkFailure> {
        let changes = self.trust.changes();
        let keys = self.keys.load_full();
        let (connection, endpoint) = self.log_in(address, mode, settings).await?;
        connection.report_to(self.counters.meter(&address.name));
        let greeting = self.greet(&connection, address.id, subsystem);
        match tokio::time::timeout(settings.dial_timeout, greeting).await {
            Ok(Ok((channel, presence))) => {
                Ok(OpenLink { connection, channel, changes, presence, keys })
            }
            Ok(Err(text)) => {
                connection.cut();
                Err(LinkFailure::other(format!("{endpoint}: {text}")))
            }
            Err(_) => {
                connection.cut();
                let text =
                    "timed out waiting for its hello after login; it is overloaded or stopped";
                Err(LinkFailure::other(format!("{endpoint}: {text}")))
            }
        }
    }

    /// Opens the subsystem and exchanges hello frames. Returns the channel and the peer's presence.
    async fn greet(
        &self,
        connection: &Connection,
        peer: NodeId,
        subsystem: &'static str,
    ) -> Result<(RawChannel, Option<Presence>), String> {
        let request = Request::Subsystem(subsystem);
        let channel = connection.open(request).await.map_err(|e| e.to_string())?;
        let ours = our_hello(&self.local);
        let mut out = BytesMut::new();
        frame::put_frame(&mut out, FrameKind::Hello, &frame::encode_hello(&ours));
        channel.write.data_bytes(out.freeze()).await.map_err(|e| e.to_string())?;
        let mut unread = Bytes::new();
        let first = read_frame(&channel, &mut unread).await?;
        if first.kind != FrameKind::Hello {
            return Err("its first frame is not a hello".to_string());
        }
        let theirs = frame::decode_hello(&first.body).map_err(|e| e.to_string())?;
        let protocol = check_hello(&ours, &theirs, peer)?;
        // Only a permanent link has a presence message, and not a short-lived gossip connection.
        if Lane::from_subsystem(subsystem).is_none() {
            return Ok((channel, None));
        }
        let second = read_frame(&channel, &mut unread).await?;
        let presence = decode_presence(&second.body).map_err(|e| e.to_string())?;
        self.events.speaks(peer, protocol);
        Ok((channel, Some(presence)))
    }
}

/// Reads one frame, starting with the bytes in `unread`, and leaves any further bytes there. The
/// caller must apply a timeout.
async fn read_frame(channel: &RawChannel, unread: &mut Bytes) -> Result<Frame, String> {
    let mut decoder = FrameDecoder::new();
    loop {
        let mut input = &unread[..];
        let frame = decoder.next(&mut input).map_err(|e| e.to_string())?;
        let consumed = unread.len() - input.len();
        unread.advance(consumed);
        if let Some(frame) = frame {
            return Ok(frame);
        }
        match channel.next().await {
            ChannelEvent::Stdout(bytes) => *unread = bytes,
            ChannelEvent::Closed(reason) => return Err(reason),
            ChannelEvent::Stderr(_) | ChannelEvent::Exit(_) => {}
        }
    }
}

async fn dial(
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, LinkFailure> {
    let dialled = Box::pin(client::dial_as(Dialler::Peer, endpoint, identity, settings));
    dialled.await.map_err(|error| LinkFailure::of_dial(&error))
}

/// Waits until this node stops trusting the peer's host certificate, and returns the reason.
pub(crate) async fn until_untrusted(
    context: &LinkContext,
    connection: &Connection,
    changes: Changes,
) -> String {
    // The host is always set, because the handshake only succeeds with a verified host key.
    let Some(host) = connection.host() else { return std::future::pending().await };
    let why = context.trust.until_untrusted(changes, host).await;
    context.counters.disowned.increment();
    format!("the peer is no longer trusted: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind::{ConnectionRefused, TimedOut};

    #[test]
    fn only_a_refusal_at_the_address_of_the_link_shows_death() {
        let of_link = "10.0.0.1:7022".parse().unwrap();
        let other = "10.0.0.2:7022".parse().unwrap();
        let shows_death = |address, kind: std::io::ErrorKind| {
            let target = String::new();
            let attempts = vec![(address, kind.into())];
            LinkFailure::of_dial(&DialError::Connect { target, attempts })
                .shows_death(Some(of_link))
        };
        assert!(shows_death(of_link, ConnectionRefused));
        assert!(!shows_death(other, ConnectionRefused) && !shows_death(of_link, TimedOut));
    }
}

//! One dial of a peer: the connection, made from either end, the login and the greeting.
//!
//! Every connection between nodes begins in [`LinkContext::log_in`].

use super::PeerAddress;
use super::call_back::{Ways, race, request, until_offer};
use super::inbound::{check_hello, our_hello};
use super::routes::Routes;
use crate::paxos::ballot::NodeId;
use crate::transport::call_backs::CallBacks;
use crate::transport::client::called_back::log_in_on;
use crate::transport::client::channel::RawChannel;
use crate::transport::client::{
    self, ChannelEvent, ClientIdentity, Connection, DialError, Dialler, Endpoint, HostCheck,
    Request,
};
use crate::transport::counters::Counters;
use crate::transport::pki::identity::{self, NodeKeys};
use crate::transport::pki::live::{Changes, LiveTrust};
use crate::transport::server::PeerEvents;
use crate::transport::settings::Settings;
use crate::transport::{Lane, LocalNode};
use crate::wire::frame::{self, CALL_BACKS_PROTOCOL, FrameDecoder, FrameKind};
use crate::wire::peer::call_back::DIALLED_MAX;
use arc_swap::ArcSwap;
use bytes::BytesMut;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;
use tokio_util::sync::CancellationToken;

/// What all links of a node share.
pub(crate) struct LinkContext {
    pub(crate) local: LocalNode,
    pub(crate) settings: Arc<ArcSwap<Settings>>,
    pub(crate) trust: Arc<LiveTrust>,
    pub(crate) keys: Arc<ArcSwap<NodeKeys>>,
    pub(crate) events: Arc<dyn PeerEvents>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) routes: Routes,
    pub(super) call_backs: Arc<CallBacks>,
}

pub(crate) struct OpenLink {
    pub(crate) connection: Connection,
    pub(crate) channel: RawChannel,
    /// Changes of the trust since before the peer was verified.
    pub(crate) changes: Changes,
    /// Whether the peer's program knows call-backs.
    pub(super) takes_offers: bool,
}

impl OpenLink {
    /// Whether the peer made the connection. It then shows nothing about the peer's address.
    pub(super) fn is_call_back(&self) -> bool {
        self.connection.address.is_none()
    }
}

/// Why there is no link.
pub(crate) struct Failure {
    /// The addresses that were tried, if all of them refused.
    refused_at: Vec<SocketAddr>,
    pub(crate) text: String,
}

impl Failure {
    pub(super) fn other(text: String) -> Failure {
        Failure { refused_at: Vec::new(), text }
    }

    fn of_dial(error: &DialError) -> Failure {
        let attempts = match error {
            DialError::Connect { attempts, .. } if error.is_refused() => &attempts[..],
            _ => &[],
        };
        Failure {
            refused_at: attempts.iter().map(|(at, _)| *at).collect(),
            text: error.to_string(),
        }
    }

    /// Whether the process at the end of a broken link is gone. Its name may by now stand for
    /// another host, whose refusal says nothing.
    pub(super) fn shows_death(&self, of_link: Option<SocketAddr>) -> bool {
        of_link.is_some_and(|address| self.refused_at.contains(&address))
    }
}

impl LinkContext {
    /// Dials a peer, checks its host certificate, and logs in.
    pub(super) async fn log_in(
        &self,
        address: &PeerAddress,
        ways: Ways,
        settings: &Settings,
    ) -> Result<(Connection, Endpoint), Failure> {
        let (host, port) =
            client::parse_address(&address.address).map_err(|e| Failure::other(e.to_string()))?;
        let endpoint = Endpoint {
            host,
            port,
            host_principal: identity::host_principal(&address.name, &self.local.cluster),
            check: HostCheck::Trust(self.trust.clone()),
            by_way_of: None,
        };
        let keys = self.keys.load_full();
        // russh rejects an expired certificate before the other node's own checks see it. That node
        // knows the bare key of a member, and decides whether to accept it.
        let identity = if keys.peer_certificate_expired(SystemTime::now()) {
            ClientIdentity::Key(keys.peer_key.clone())
        } else {
            ClientIdentity::Certificate {
                key: keys.peer_key.clone(),
                certificate: Box::new(keys.peer_certificate.clone()),
            }
        };
        let connection = match ways {
            Ways::Direct => dial(&endpoint, &identity, settings).await?,
            Ways::Both => self.by_either_way(address.id, &endpoint, &identity, settings).await?,
        };
        Ok((connection, endpoint))
    }

    /// The first completed login wins: a private address may be a stranger's at this site.
    async fn by_either_way(
        &self,
        peer: NodeId,
        endpoint: &Endpoint,
        identity: &ClientIdentity,
        settings: &Settings,
    ) -> Result<Connection, Failure> {
        let (call_backs, has_failed) = (&*self.call_backs, CancellationToken::new());
        let direct =
            async { dial(endpoint, identity, settings).await.inspect_err(|_| has_failed.cancel()) };
        let login = async {
            let stream = request(call_backs, peer).await.map_err(|error| error.to_string())?;
            let login = Box::pin(log_in_on(stream, endpoint, identity, settings));
            login.await.map_err(|error| error.to_string())
        };
        // An offer may still come while the direct dial lasts.
        let unoffered = async {
            has_failed.cancelled().await;
            until_offer(call_backs, peer, false).await;
        };
        let limit = settings.dial_timeout;
        let called_back = async {
            tokio::select! {
                biased;
                () = unoffered => Err(None),
                outcome = tokio::time::timeout(limit, login) => {
                    outcome.unwrap_or_else(|_| Err(format!("it took {limit:?}"))).map_err(Some)
                }
            }
        };
        let outcome = if self.routes.was_called_back(peer) && call_backs.way_to(peer).is_some() {
            Box::pin(race(called_back, direct)).await.map_err(|(why, failure)| (failure, why))
        } else {
            Box::pin(race(direct, called_back)).await
        };
        let connection = outcome.map_err(|(failure, why)| match why {
            Some(why) => Failure::other(format!("{}; its call-back failed: {why}", failure.text)),
            None => failure,
        })?;
        self.routes.set_called_back(peer, connection.address.is_none());
        Ok(connection)
    }

    /// The peers with an offer that this node has dialled and is linked to, with the addresses.
    pub(super) fn dialled(&self) -> Vec<(NodeId, String)> {
        let offering: Vec<NodeId> = self.call_backs.offers.borrow().keys().copied().collect();
        let linked = self.routes.linked.borrow();
        let dialled = offering.into_iter().filter_map(|id| Some((id, linked.get(&id)?.clone())));
        dialled.take(DIALLED_MAX).collect()
    }

    /// Dials a peer, and opens this subsystem.
    pub(crate) async fn open(
        &self,
        address: &PeerAddress,
        ways: Ways,
        subsystem: &'static str,
        settings: &Settings,
    ) -> Result<OpenLink, Failure> {
        let changes = self.trust.changes();
        let (connection, endpoint) = self.log_in(address, ways, settings).await?;
        connection.count(&self.counters, &address.name);
        let greeting = self.greet(&connection, address.id, subsystem);
        match tokio::time::timeout(settings.dial_timeout, greeting).await {
            Ok(Ok((channel, protocol))) => {
                let takes_offers = protocol >= Some(CALL_BACKS_PROTOCOL);
                Ok(OpenLink { connection, channel, changes, takes_offers })
            }
            Ok(Err(text)) => {
                connection.cut();
                Err(Failure::other(format!("{endpoint}: {text}")))
            }
            Err(_) => {
                connection.cut();
                let text =
                    "it let us in, but did not greet us in time; it is overloaded or stopped";
                Err(Failure::other(format!("{endpoint}: {text}")))
            }
        }
    }

    /// Opens the subsystem and exchanges the first frames. Also returns the common protocol.
    async fn greet(
        &self,
        connection: &Connection,
        peer: NodeId,
        subsystem: &'static str,
    ) -> Result<(RawChannel, Option<u16>), String> {
        let request = Request::Subsystem(subsystem);
        let channel = connection.open(request).await.map_err(|e| e.to_string())?;
        let ours = our_hello(&self.local);
        let mut out = BytesMut::new();
        frame::put_frame(&mut out, FrameKind::Hello, &frame::encode_hello(&ours));
        channel.write.data_bytes(out.freeze()).await.map_err(|e| e.to_string())?;
        let mut decoder = FrameDecoder::new();
        loop {
            match channel.next().await {
                ChannelEvent::Stdout(bytes) => {
                    let mut input = &bytes[..];
                    let Some(first) = decoder.next(&mut input).map_err(|e| e.to_string())? else {
                        continue;
                    };
                    if first.kind != FrameKind::Hello {
                        return Err("its first frame is no hello".to_string());
                    }
                    let theirs = frame::decode_hello(&first.body).map_err(|e| e.to_string())?;
                    check_hello(&ours, &theirs, peer)?;
                    // A connection for gossip is not a link: it lasts only for as long as it is
                    // used.
                    if Lane::from_subsystem(subsystem).is_some()
                        && let Some(protocol) = ours.common_protocol(&theirs)
                    {
                        self.events.speaks(peer, protocol);
                    }
                    return Ok((channel, ours.common_protocol(&theirs)));
                }
                ChannelEvent::Closed(reason) => return Err(reason),
                ChannelEvent::Stderr(_) | ChannelEvent::Exit(_) => {}
            }
        }
    }
}

async fn dial(
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, Failure> {
    let dialled = Box::pin(client::dial_as(Dialler::Peer, endpoint, identity, settings));
    dialled.await.map_err(|error| Failure::of_dial(&error))
}

/// Resolves when the peer's host certificate is not accepted any more.
pub(crate) async fn disowned(
    context: &LinkContext,
    connection: &Connection,
    changes: Changes,
) -> String {
    // A handshake without a verified host key does not succeed.
    let Some(host) = connection.host() else { return std::future::pending().await };
    let why = context.trust.until_disowned(changes, host).await;
    context.counters.disowned.increment();
    format!("the peer is no longer trusted: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind::{ConnectionRefused, TimedOut};

    #[test]
    fn only_a_refusal_at_the_address_of_the_link_shows_death() {
        let (of_link, other) = ("10.0.0.1:7022".parse().unwrap(), "10.0.0.2:7022".parse().unwrap());
        let shows_death = |address, kind: std::io::ErrorKind| {
            let (target, attempts) = (String::new(), vec![(address, kind.into())]);
            Failure::of_dial(&DialError::Connect { target, attempts }).shows_death(Some(of_link))
        };
        assert!(shows_death(of_link, ConnectionRefused));
        assert!(!shows_death(other, ConnectionRefused) && !shows_death(of_link, TimedOut));
    }
}

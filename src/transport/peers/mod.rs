//! The links to all peers, and how to send to one of them.
//!
//! Each peer has one connection per [`Lane`], dialled by us, on which frames flow from us to it;
//! its messages to us come over the connections that it dials. Sending never waits and never fails:
//! a message that cannot be sent is dropped and counted, and the protocol above repeats it.
//!
//! `link` keeps one outgoing connection up, `outbox` is its queue, `writer` empties that, and
//! `routes` and `last_addresses` have the addresses to try. `inbound` is the receiving end of a
//! link. `gossip` and `samples` have short-lived connections of their own. `dial` makes each
//! connection, with `call_back` if the peer cannot be dialled.

mod call_back;
mod dial;
pub mod gossip;
pub(crate) mod inbound;
mod last_addresses;
mod link;
mod outbox;
pub mod routes;
pub(crate) mod samples;
mod writer;

use super::counters::Counters;
use super::server::{PeerEvents, Server};
use super::settings::Settings;
use super::{Lane, LocalNode};
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::BulkLane;
use crate::telemetry::watchdog::Watchdog;
use crate::transport::pki::identity::NodeKeys;
use crate::transport::pki::live::LiveTrust;
use crate::wire::frame::BODY_BYTES_MAX;
use arc_swap::ArcSwap;
use bytes::Bytes;
use call_back::Caller;
use dial::LinkContext;
use gossip::GossipLinks;
use link::{LinkTask, watched};
use outbox::Outbox;
use routes::{ADDRESSES, Reach, Routes};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::error;

/// Where a peer is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// Its id; its certificate must say the same.
    pub id: NodeId,
    /// Its name; its host certificate must be for `NAME.CLUSTER.paxos`.
    pub name: String,
    /// `host:port`; resolved anew on each dial.
    pub address: String,
}

/// What the links need.
pub struct PeersOptions {
    /// This node's identity.
    pub local: LocalNode,
    /// Limits and timeouts.
    pub settings: Settings,
    /// The trust in force; replaced whole when it changes.
    pub trust: Arc<LiveTrust>,
    /// This node's own keys; replaced whole when they change.
    pub keys: Arc<ArcSwap<NodeKeys>>,
    /// The transport's counters.
    pub counters: Arc<Counters>,
    /// Watches the links' tasks.
    pub watchdog: Watchdog,
}

/// The links of one node. Dropping it takes them down.
pub struct Peers {
    context: Arc<LinkContext>,
    watchdog: Watchdog,
    runtime: tokio::runtime::Handle,
    /// What [`Peers::send`] reads, without a lock.
    outboxes: ArcSwap<BTreeMap<NodeId, [Arc<Outbox>; Lane::ALL.len()]>>,
    members: Mutex<BTreeMap<NodeId, Member>>,
}

struct Member {
    address: watch::Sender<PeerAddress>,
    outboxes: [Arc<Outbox>; Lane::ALL.len()],
    nudges: [Arc<Notify>; Lane::ALL.len()],
    stop: CancellationToken,
}

impl Peers {
    /// No links yet; [`set_members`](Peers::set_members) makes them. Must be called within a
    /// runtime, on which the links then live.
    pub fn start(options: PeersOptions, events: Arc<dyn PeerEvents>) -> Peers {
        let PeersOptions { local, settings, trust, keys, counters, watchdog } = options;
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let (routes, call_backs) = (Routes::default(), Arc::default());
        let context =
            LinkContext { local, settings, trust, keys, events, counters, routes, call_backs };
        Peers {
            context: Arc::new(context),
            watchdog,
            runtime: tokio::runtime::Handle::current(),
            outboxes: ArcSwap::default(),
            members: Mutex::default(),
        }
    }

    /// Queues a message's body for a peer. Never waits; drops it when the peer is unknown, its link
    /// is down or its queue is full.
    pub fn send(&self, to: NodeId, lane: Lane, body: Bytes) {
        if body.len() > BODY_BYTES_MAX {
            let bytes = body.len();
            error!(%to, bytes, "a message over the frame limit was dropped; it should be in parts");
            self.context.counters.frames_dropped_full.increment();
            return;
        }
        match self.outboxes.load().get(&to) {
            Some(outboxes) => outboxes[lane as usize].push(body),
            None => self.context.counters.frames_dropped_down.increment(),
        }
    }

    /// The peers for which earlier messages still wait to be sent, on any lane.
    pub fn backlogged(&self) -> BTreeSet<NodeId> {
        let outboxes = self.outboxes.load();
        let waits = outboxes.iter().filter(|(_, lanes)| lanes.iter().any(|lane| lane.is_busy()));
        waits.map(|(id, _)| *id).collect()
    }

    /// What the peer has confirmed of the bulk lane to it; none if it is not a member.
    pub(crate) fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        let members = self.members.lock().expect("no holder of this lock panics");
        let Member { address, outboxes, .. } = members.get(&peer)?;
        let socket_bytes = self.context.counters.labelled.received_from(&address.borrow().name);
        let breaks = outboxes.iter().map(|outbox| outbox.breaks()).max().unwrap_or(0);
        Some(BulkLane { socket_bytes, breaks, ..outboxes[Lane::Bulk as usize].receipts.lane() })
    }

    /// Whether one of this node's own certificates has expired.
    pub(crate) fn has_expired_certificate(&self) -> bool {
        self.context.keys.load().has_expired_certificate(std::time::SystemTime::now())
    }

    /// Sets the members to keep links to (this node itself is skipped). Existing links stay unless
    /// the peer's address or name changed.
    pub fn set_members(&self, peers: Vec<PeerAddress>) {
        let mut members = self.members.lock().expect("no holder of this lock panics");
        let others = peers.iter().filter(|peer| peer.id != self.context.local.id);
        self.context.counters.show_peers(others.map(|peer| peer.name.as_str()));
        members.retain(|id, member| {
            let stays = peers.iter().any(|peer| peer.id == *id);
            if !stays {
                member.stop.cancel();
                self.context.routes.forget(*id);
            }
            stays
        });
        for peer in peers {
            if peer.id == self.context.local.id {
                continue;
            }
            match members.get(&peer.id) {
                Some(member) => {
                    member.address.send_if_modified(|address| {
                        let changes = *address != peer;
                        *address = peer;
                        changes
                    });
                }
                None => {
                    members.insert(peer.id, self.add(peer));
                }
            }
        }
        let outboxes = members.iter().map(|(id, member)| (*id, member.outboxes.clone())).collect();
        self.outboxes.store(Arc::new(outboxes));
    }

    /// Sets the fallback addresses for peers that do not answer: `hints`, and the addresses in the
    /// keys directory.
    pub(crate) fn set_hints(&self, hints: Vec<PeerAddress>, keys_dir: &Path) {
        self.context.routes.set_hints(hints, keys_dir.join(ADDRESSES));
    }

    /// Keeps the addresses of peers in this data directory, and uses those that it holds.
    pub(crate) fn keep_addresses_in(&self, data_dir: &Path) {
        self.context.routes.keep_addresses_in(data_dir);
    }

    /// Keeps the addresses on which this node listens there too.
    pub(crate) fn keep_own_addresses(&self, listen: &[String]) {
        self.context.routes.set_listening(self.context.local.id, listen);
    }

    /// Enables call-backs in both directions. Must be called before the node's server runs.
    pub fn share_call_backs(&self, server: &Server) {
        server.set_call_backs(Arc::clone(&self.context.call_backs));
    }

    /// Sets whether this node offers call-backs, because some peers cannot dial it.
    pub fn set_dials_out(&self, dials_out: bool) {
        let setting = &self.context.call_backs.dials_out;
        setting.send_if_modified(|now| std::mem::replace(now, dials_out) != dials_out);
    }

    /// Whether a node, which may be this one, answers at an address. Never waits.
    pub(crate) fn reach(&self, peer: &PeerAddress) -> Reach {
        routes::reach(&self.context, &self.runtime, peer)
    }

    /// The nodes with a role that the controller last named, if this node dials out.
    pub(crate) async fn named_by_controller(&self) -> Vec<PeerAddress> {
        let dials_out = *self.context.call_backs.dials_out.borrow();
        if dials_out { self.context.routes.named().await } else { Vec::new() }
    }

    /// Reports the consensus link to a peer once more, if it is up.
    pub(crate) fn report_link(&self, peer: NodeId) {
        let outboxes = self.outboxes.load();
        if outboxes.get(&peer).is_some_and(|lanes| lanes[Lane::Consensus as usize].is_up()) {
            self.context.events.link_up(peer, Lane::Consensus);
        }
    }

    /// If a node dials out, the other such nodes that it has dialled, and where.
    pub(crate) fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        let call_backs = &self.context.call_backs;
        if node == self.context.local.id {
            let dials_out = *call_backs.dials_out.borrow();
            return dials_out.then(|| self.context.dialled());
        }
        call_backs.offers.borrow().get(&node).map(|(offer, _)| offer.dialled.clone())
    }

    /// The limits and timeouts of links that are dialled from now on. They can be replaced.
    pub fn settings(&self) -> &Arc<ArcSwap<Settings>> {
        &self.context.settings
    }

    /// Connections for gossip, with the same identity, trust and settings.
    pub fn gossip_links(&self) -> GossipLinks {
        GossipLinks::new(Arc::clone(&self.context), self.runtime.clone())
    }

    /// The same for the figures of `paxos top`.
    pub(crate) fn sample_links(&self) -> samples::SampleLinks {
        samples::SampleLinks::new(Arc::clone(&self.context), self.runtime.clone())
    }

    /// The peer's name; none if it is not a member.
    pub fn name(&self, peer: NodeId) -> Option<String> {
        let members = self.members.lock().expect("no holder of this lock panics");
        members.get(&peer).map(|member| member.address.borrow().name.clone())
    }

    /// Reports that this peer is alive, for example because it sent a message: a link that waits
    /// before its next dial dials now. Costs nothing when the links are up.
    pub fn nudge(&self, peer: NodeId) {
        let members = self.members.lock().expect("no holder of this lock panics");
        if let Some(member) = members.get(&peer) {
            for nudge in &member.nudges {
                nudge.notify_waiters();
            }
        }
    }

    /// Reports the address from which a peer has logged in. If its own address does not answer, its
    /// links try that one.
    pub(crate) fn came_from(&self, peer: NodeId, source: IpAddr) {
        if self.outboxes.load().contains_key(&peer) {
            self.context.routes.set_source(peer, source);
        }
    }

    fn add(&self, peer: PeerAddress) -> Member {
        let context = &self.context;
        let (id, name) = (peer.id, peer.name.clone());
        let (address, address_of_links) = watch::channel(peer);
        let stop = CancellationToken::new();
        let nudges = Lane::ALL.map(|_| Arc::new(Notify::new()));
        let outboxes = Lane::ALL.map(|lane| {
            let bytes_max = context.settings.load().outbox_bytes_max;
            let outbox = Arc::new(Outbox::new(bytes_max, context.counters.clone()));
            let task = LinkTask {
                peer: id,
                lane,
                address: address_of_links.clone(),
                last: None,
                outbox: outbox.clone(),
                nudge: nudges[lane as usize].clone(),
                context: context.clone(),
                stop: stop.clone(),
                beat: self.watchdog.watch(watched(&name, lane)),
                caller: Caller::new(Arc::clone(&context.call_backs)),
            };
            self.runtime.spawn(task.run());
            outbox
        });
        Member { address, outboxes, nudges, stop }
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        for member in self.members.lock().expect("no holder of this lock panics").values() {
            member.stop.cancel();
        }
    }
}

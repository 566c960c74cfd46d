//! Sends messages to peers, and manages the connections (*links*) that carry them.
//!
//! This node dials one link to each peer for each [`Lane`] (class of traffic). Links are one-way: a
//! peer sends its own messages over the links that it dials. Sending never waits and never returns
//! an error. A message that cannot be sent is dropped and counted in a metric, and the protocol
//! retransmits it.
//!
//! * `link` maintains one outgoing link. `outbox` is the link's queue, and `writer` drains the
//!   queue. `receipts` tracks what the peer has acknowledged.
//! * `routes` and `last_addresses` provide the addresses to try.
//! * `dial` opens each connection. If a peer cannot be dialled, `call_back` asks the peer to open
//!   the TCP connection instead (a *call-back*).
//! * `presence` identifies the process at the other end. A clone of the peer's machine has the same
//!   certificate, so a link may reach the clone. `presence` then redirects the link to the real
//!   peer.
//! * `inbound` is the receiving end of a link.
//! * `gossip` and `samples` use their own short-lived connections.

mod call_back;
mod dial;
pub mod gossip;
pub(crate) mod inbound;
mod last_addresses;
mod link;
mod outbox;
mod presence;
mod receipts;
pub mod routes;
pub mod samples;
mod writer;

use super::counters::Counters;
use super::processes::LinkFindings;
use super::server::{PeerEvents, Server};
use super::{Lane, LocalNode};
use crate::telemetry::watchdog::Watchdog;
use arc_swap::ArcSwap;
use bytes::Bytes;
use call_back::Caller;
use dial::LinkContext;
use gossip::GossipLinks;
use link::{LinkTask, watched};
use outbox::Outbox;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_interface::log::error;
use paxos_ssh_interface::transport::pki::identity::NodeKeys;
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::frame::BODY_BYTES_MAX;
use routes::{ADDRESSES, Reach, Routes};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// A peer's identity and network address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's ID, which must match its certificate.
    pub id: NodeId,
    /// The peer's name. Its host certificate must be for `NAME.CLUSTER.paxos`.
    pub name: String,
    /// The address as `host:port`. It is resolved again on each dial.
    pub address: String,
}

/// The options for starting the links.
pub struct PeersOptions {
    /// This node's identity.
    pub local: LocalNode,
    /// Limits and timeouts.
    pub settings: Settings,
    /// The current trusted CAs and revocations, which are replaced atomically when they change.
    pub trust: Arc<LiveTrust>,
    /// This node's own keys, which are replaced atomically when they change.
    pub keys: Arc<ArcSwap<NodeKeys>>,
    /// The transport's counters.
    pub counters: Arc<Counters>,
    /// Watches the links' tasks.
    pub watchdog: Watchdog,
}

/// The outgoing links of one node. Dropping this value closes them.
pub struct Peers {
    context: Arc<LinkContext>,
    watchdog: Watchdog,
    runtime: tokio::runtime::Handle,
    /// The send queues of each peer, which [`Peers::send`] looks up without locking `members`.
    outboxes: ArcSwap<BTreeMap<NodeId, [Arc<Outbox>; Lane::ALL.len()]>>,
    members: Mutex<BTreeMap<NodeId, Member>>,
}

struct Member {
    address: watch::Sender<PeerAddress>,
    outboxes: [Arc<Outbox>; Lane::ALL.len()],
    /// Wakes each lane's task if it is waiting to redial.
    nudges: [Arc<Notify>; Lane::ALL.len()],
    stop: CancellationToken,
}

impl Peers {
    /// Creates an instance without links. Call [`set_members`](Peers::set_members) to add them.
    /// This function must be called within the Tokio runtime that will run the links.
    pub fn start(options: PeersOptions, events: Arc<dyn PeerEvents>) -> Peers {
        let PeersOptions { local, settings, trust, keys, counters, watchdog } = options;
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let routes = Routes::default();
        let call_backs = Arc::default();
        let processes = Arc::default();
        let context = LinkContext {
            local,
            settings,
            trust,
            keys,
            events,
            counters,
            routes,
            call_backs,
            processes,
        };
        Peers {
            context: Arc::new(context),
            watchdog,
            runtime: tokio::runtime::Handle::current(),
            outboxes: ArcSwap::default(),
            members: Mutex::default(),
        }
    }

    /// Queues a message for a peer without waiting. The message is dropped if the peer is unknown,
    /// the link is down or the queue is full.
    pub fn send(&self, to: NodeId, lane: Lane, body: Bytes) {
        if body.len() > BODY_BYTES_MAX {
            let bytes = body.len();
            error!(%to, bytes, "dropped a message over the frame limit; it should have been split");
            self.context.counters.frames_dropped_full.increment();
            return;
        }
        match self.outboxes.load().get(&to) {
            Some(outboxes) => outboxes[lane as usize].push(body),
            None => self.context.counters.frames_dropped_down.increment(),
        }
    }

    /// Returns the peers that have unsent messages on any lane.
    pub fn backlogged(&self) -> BTreeSet<NodeId> {
        let outboxes = self.outboxes.load();
        let waits = outboxes.iter().filter(|(_, lanes)| lanes.iter().any(|lane| lane.is_busy()));
        waits.map(|(id, _)| *id).collect()
    }

    /// Returns the acknowledgement status of the link that carries large messages to `peer` (the
    /// bulk lane). Returns `None` if the peer is not a member.
    pub fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        let members = self.members.lock().expect("no holder of this lock panics");
        let Member { address, outboxes, .. } = members.get(&peer)?;
        let socket_bytes = self.context.counters.labelled.received_from(&address.borrow().name);
        // The largest number of recent disconnects on any lane.
        let breaks = outboxes.iter().map(|outbox| outbox.breaks()).max().unwrap_or(0);
        let [consensus, bulk] =
            [Lane::Consensus, Lane::Bulk].map(|lane| outboxes[lane as usize].receipts());
        Some(BulkLane {
            receipts: bulk.count,
            is_waiting: bulk.is_waiting(),
            consensus_receipts: consensus.count,
            is_consensus_overdue: consensus.is_overdue(tokio::time::Instant::now()),
            socket_bytes,
            breaks,
            ..BulkLane::default()
        })
    }

    /// Returns whether one of this node's own certificates has expired.
    pub fn has_expired_certificate(&self) -> bool {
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
                self.context.processes.forget(*id);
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

    /// Sets the fallback addresses for unreachable peers. They come from `hints` and from the
    /// address file in `keys_dir`.
    pub fn set_hints(&self, hints: Vec<PeerAddress>, keys_dir: &Path) {
        self.context.routes.set_hints(hints, keys_dir.join(ADDRESSES));
    }

    /// Loads the cache of resolved peer addresses from `data_dir`, and keeps it up to date from now
    /// on.
    pub fn keep_addresses_in(&self, data_dir: &Path) {
        self.context.routes.keep_addresses_in(data_dir);
    }

    /// Adds this node's listen addresses to the on-disk cache of resolved addresses.
    pub fn keep_own_addresses(&self, listen: &[String]) {
        self.context.routes.set_listening(self.context.local.id, listen);
    }

    /// Shares state with the node's SSH server, so that this node can both request and make
    /// call-backs, and can detect cloned nodes. Must be called before the server runs.
    pub fn share_call_backs(&self, server: &Server) {
        server.share(Arc::clone(&self.context.call_backs), Arc::clone(&self.context.processes));
    }

    /// Sets whether this node's acceptor is fenced (barred from voting). The links report this to
    /// the peers.
    pub fn set_fenced(&self, is_fenced: bool) {
        self.context.processes.is_fenced.send_replace(Some(is_fenced));
    }

    /// Returns the connection problems that were detected, by node. A problem is either a missing
    /// link, or two processes that run with the same node identity. The result may include this
    /// node.
    pub fn findings(&self) -> BTreeMap<NodeId, LinkFindings> {
        self.context.processes.findings(self.context.local.id)
    }

    /// Sets whether this node offers call-backs, so that peers that cannot dial it can still reach
    /// it.
    pub fn set_dials_out(&self, dials_out: bool) {
        let setting = &self.context.call_backs.dials_out;
        setting.send_if_modified(|now| std::mem::replace(now, dials_out) != dials_out);
    }

    /// Returns whether a node, possibly this node, is reachable at the given address. Never waits.
    pub fn reach(&self, peer: &PeerAddress) -> Reach {
        routes::reach(&self.context, &self.runtime, peer)
    }

    /// Returns the nodes with a Paxos role, according to the address file that `paxos-ctl` writes.
    /// Only a node that offers call-backs reads this list. On other nodes, the result is empty.
    pub async fn named_by_controller(&self) -> Vec<PeerAddress> {
        let dials_out = *self.context.call_backs.dials_out.borrow();
        if dials_out { self.context.routes.named().await } else { Vec::new() }
    }

    /// Repeats the `link_up` event for the consensus link to `peer`, if that link is up.
    pub fn report_link(&self, peer: NodeId) {
        let outboxes = self.outboxes.load();
        if outboxes.get(&peer).is_some_and(|lanes| lanes[Lane::Consensus as usize].is_up()) {
            self.context.events.link_up(peer, Lane::Consensus);
        }
    }

    /// Returns the ID and address of each peer that `node` has dialled directly, without a
    /// call-back.
    ///
    /// The list includes only peers that offer call-backs (the `dials_out` setting). Returns `None`
    /// unless `node` is known to offer call-backs too.
    pub fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        let call_backs = &self.context.call_backs;
        if node == self.context.local.id {
            let dials_out = *call_backs.dials_out.borrow();
            return dials_out.then(|| self.context.dialled());
        }
        call_backs.offers.borrow().get(&node).map(|(offer, _)| offer.dialled.clone())
    }

    /// Returns the limits and timeouts. A new value stored here applies to links that are dialled
    /// afterwards.
    pub fn settings(&self) -> &Arc<ArcSwap<Settings>> {
        &self.context.settings
    }

    /// Creates a pool of gossip connections, with the same credentials and settings as the links.
    pub fn gossip_links(&self) -> GossipLinks {
        GossipLinks::new(Arc::clone(&self.context), self.runtime.clone())
    }

    /// Creates a pool of connections that fetch statistics from peers for `paxos top`.
    pub fn sample_links(&self) -> samples::SampleLinks {
        samples::SampleLinks::new(Arc::clone(&self.context), self.runtime.clone())
    }

    /// Returns the peer's name, or `None` if it is not a member.
    pub fn name(&self, peer: NodeId) -> Option<String> {
        let members = self.members.lock().expect("no holder of this lock panics");
        members.get(&peer).map(|member| member.address.borrow().name.clone())
    }

    /// Notifies the links to `peer` that the peer is alive, for example because it sent a message.
    /// Links that are waiting to redial do so immediately. Links that are up are not affected.
    pub fn nudge(&self, peer: NodeId) {
        let members = self.members.lock().expect("no holder of this lock panics");
        if let Some(member) = members.get(&peer) {
            for nudge in &member.nudges {
                nudge.notify_waiters();
            }
        }
    }

    /// Records the IP address from which a peer has logged in. The links fall back to `source` if
    /// the peer is unreachable at its configured address.
    pub fn came_from(&self, peer: NodeId, source: IpAddr) {
        if self.outboxes.load().contains_key(&peer) {
            self.context.routes.set_source(peer, source);
        }
    }

    fn add(&self, peer: PeerAddress) -> Member {
        let context = &self.context;
        let id = peer.id;
        let name = peer.name.clone();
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
                replacement: None,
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

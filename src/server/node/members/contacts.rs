//! Decides which nodes this node stays connected to, and announces the membership to them.
//!
//! A node connects to all members of the newest configuration in its log. It also connects to the
//! members of the previous configuration, so that removed members learn of their removal. As an
//! exception, two nodes do not connect if neither has a role (proposer, acceptor or learner),
//! because there may be thousands of such nodes. They learn each other's state through
//! [gossip](crate::node::runtime::gossip).
//!
//! A node that was down during membership changes may know none of the current proposers. It can
//! receive their messages, but to respond it must open its own connections, and it lacks their
//! addresses. So on each new connection, a node *announces* its newest configuration, with the
//! addresses of the members that have a role. A peer with an older configuration connects to those
//! members too, and fetches the log entries that it is missing. Announcements never affect roles or
//! votes, which come only from the log.

use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::member_call::{KnownMembers, MemberAddress, MemberMessage};
use crate::network::peers::PeerAddress;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Member};
use paxos_ssh_core::paxos::replica::Replica;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;

/// How often a node with an outdated configuration requests the missing log entries, in addition to
/// normal catch-up. Each request goes to a different peer, because any one peer may be down or have
/// no log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a learner reports to the other members whether it has a store. Before the leader
/// removes a learner, it uses these reports to check that the data remains available on another
/// learner. A lost report can therefore delay a removal by this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes to stay connected to. Empty on a node that never joined a cluster.
#[derive(Debug, Clone, Default)]
pub struct Contacts {
    /// The addresses of the nodes.
    pub links: Vec<PeerAddress>,
    /// The id and name of every member according to the log.
    pub members: BTreeMap<NodeId, String>,
}

/// Maintains and publishes the list of nodes to stay connected to.
pub(crate) struct ContactList {
    published: watch::Sender<Contacts>,
    /// The newest configuration in the log when the list was published.
    newest: Option<ConfigurationNumber>,
    /// The newest configuration at the last tick.
    seen: Option<ConfigurationNumber>,
    /// The configuration that was in effect when this node last checked its own roles.
    governing: Option<ConfigurationNumber>,
    /// A newer configuration that a peer announced, kept until it arrives through the log.
    newer: Option<KnownMembers>,
    /// When this node last requested entries from a member of `newer`, and from which member.
    last_fetch: (Duration, Option<NodeId>),
    /// Whether this node had a store at the last tick.
    keeps_store: bool,
    /// When this node last reported whether it has a store, and its newest configuration at the
    /// time.
    reported: (Duration, Option<ConfigurationNumber>),
}

impl ContactList {
    /// Builds the list from the log at startup.
    pub(crate) fn new(node: &Node<impl World>) -> ContactList {
        let mut list = ContactList {
            published: watch::Sender::new(Contacts::default()),
            newest: None,
            seen: node.newest().map(|newest| newest.number),
            governing: None,
            newer: None,
            last_fetch: (Duration::ZERO, None),
            keeps_store: false,
            reported: (Duration::ZERO, None),
        };
        list.publish(node);
        list
    }

    /// Subscribes to the list of nodes to stay connected to.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Contacts> {
        self.published.subscribe()
    }

    /// Handles a peer's announcement of its newest configuration.
    pub(super) fn on_known(
        &mut self,
        from: NodeId,
        known: KnownMembers,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let Some(newest) = node.newest().map(|newest| newest.number) else { return };
        if let Some((replica, _)) = node.protocol() {
            replica.on_peer_progress(from, known.chosen, known.configuration);
        }
        // If the peer's configuration is older, this node will repeat its own announcement.
        network.peers.on_members_report(from, &known, newest);
        let before = self.newer.as_ref().map_or(newest, |newer| newer.configuration);
        if known.configuration > before {
            self.newer = Some(known);
            self.publish(node);
        }
    }

    /// Follows configuration changes, and sends the announcements that are due.
    pub(crate) fn tick(&mut self, node: &mut Node<impl World>, network: &mut Network<impl Peers>) {
        let newest = node.newest().map(|newest| newest.number);
        let before = std::mem::replace(&mut self.seen, newest);
        if before != newest
            && let (Some(before), Some(newest)) = (before, node.newest())
        {
            network.peers.reconfigured(before, newest);
        }
        if newest != self.newest {
            self.publish(node);
            let contacts = self.published.borrow().links.iter().map(|link| link.id).collect();
            network.peers.keep(&contacts);
        }

        let governing = node.replica().map(|replica| replica.governing().number);
        // Drop the store if this node has lost the learner role. Skip this if a newer configuration
        // is known to exist, because this node may be a learner in it.
        if governing != self.governing && !node.replica().is_some_and(Replica::is_outdated) {
            self.governing = governing;
            node.follow_roles();
        }

        let keeps_store = node.applied.store().is_some();
        if std::mem::replace(&mut self.keeps_store, keeps_store) != keeps_store {
            network.peers.announce_to_all();
        }
        self.report_store(node, network);
        let recipients = network.peers.take_unnotified();
        if !recipients.is_empty()
            && let Some(known) = known_members(node)
        {
            network.send(&recipients, PeerMessage::Members(MemberMessage::Known(known)));
        }
        self.fetch_from_next(node, network);
    }

    /// Schedules this learner's periodic report of whether it has a store. No reports are needed
    /// before the first membership change, because the cluster's original learners all start with a
    /// store. A learner that is added later must first build one. Reports are repeated because
    /// messages can be lost.
    fn report_store(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(newest) = node.newest().filter(|newest| newest.number.0 > 1) else { return };
        let (when, number) = self.reported;
        let is_due = number != Some(newest.number) || node.now() >= when + REPORT_INTERVAL;
        if is_due && newest.keeps_store(node.id()) {
            self.reported = (node.now(), Some(newest.number));
            network.peers.announce_to(newest.participants());
        }
    }

    /// Makes the replica request entries from the next connected member of the newer configuration.
    fn fetch_from_next(&mut self, node: &mut Node<impl World>, network: &Network<impl Peers>) {
        let now = node.now();
        let (when, last) = self.last_fetch;
        if now.saturating_sub(when) < POLL_INTERVAL {
            return;
        }
        let Some(newer) = &self.newer else { return };
        let has_link = |id: &NodeId| network.peers.link(*id) == Some(true);
        let linked: BTreeSet<NodeId> = newer.members.iter().map(|member| member.id).collect();
        let mut linked = linked.into_iter().filter(has_link).peekable();
        let first = linked.peek().copied();
        // Take the members in turn, in order of their ids.
        let next = linked.find(|id| Some(*id) > last).or(first);
        self.last_fetch = (now, next);
        if let (Some(next), Some((replica, _))) = (next, node.protocol()) {
            replica.on_peer_progress(next, newer.chosen, newer.configuration);
        }
    }

    /// Rebuilds the list from the log's configurations and from `newer`, and sends it to the
    /// subscribers.
    fn publish(&mut self, node: &Node<impl World>) {
        let Some(replica) = node.replica() else { return };
        let configurations = replica.configurations();
        let newest = configurations.newest().number;
        self.newest = Some(newest);
        self.newer.take_if(|newer| newer.configuration <= newest);
        let mut links: BTreeMap<NodeId, PeerAddress> = BTreeMap::new();
        let mut members = BTreeMap::new();
        let with_role = configurations.known().flat_map(Configuration::participants);
        let with_role: BTreeSet<NodeId> = with_role.collect();
        for id in configurations.members() {
            let Some(member) = configurations.member(id) else { continue };
            members.insert(id, member.name.clone());
            if !with_role.contains(&node.id()) && !with_role.contains(&id) {
                continue;
            }
            let name = member.name.clone();
            let address = member.address.clone();
            links.insert(id, PeerAddress { id, name, address });
        }
        for MemberAddress { id, name, address } in
            self.newer.iter().flat_map(|newer| &newer.members)
        {
            let id = *id;
            let name = name.clone();
            let address = address.clone();
            links.insert(id, PeerAddress { id, name, address });
        }
        self.published.send_replace(Contacts { links: links.into_values().collect(), members });
    }
}

/// Builds this node's announcement of its newest configuration.
fn known_members(node: &Node<impl World>) -> Option<KnownMembers> {
    let newest = node.newest()?;
    // Omit members without a role: they neither lead nor hold a log, and there may be many.
    let members = newest.participants().filter_map(|id| {
        let Member { name, address, .. } = newest.member(id)?.clone();
        Some(MemberAddress { id, name, address })
    });
    Some(KnownMembers {
        configuration: newest.number,
        chosen: node.replica()?.status().chosen,
        keeps_store: node.applied.store().is_some(),
        members: members.collect(),
    })
}

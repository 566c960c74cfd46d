//! Which nodes this one keeps links to, and what it tells them of the members.
//!
//! The log says who the members are, and links follow it: to all members of the newest
//! configuration, and of the one before, which learn what became of them. Two nodes without a role
//! have no link to one another: there may be thousands of them, and
//! [gossip](crate::node::runtime::gossip) tells each how the others are.
//!
//! A node that was down while the members changed may know none of those that lead now. They dial
//! it, but it could answer none of them. So a node tells each peer, once over each link, the newest
//! configuration that it knows, with the addresses of the members that have a role. One that knows
//! an older configuration links to these as well, and fetches the entries that it lacks. What a
//! peer tells decides nothing else: roles and votes come from the log alone.

use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::configuration::{Configuration, ConfigurationNumber, Member};
use crate::paxos::replica::Replica;
use crate::store::Store;
use crate::store::versions::SNAPSHOTS_VERSION;
use crate::transport::peers::PeerAddress;
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::member_call::{KnownMembers, MemberAddress, MemberMessage};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;

/// How often a node that knows an older configuration than its peers asks the next of them for
/// entries, on top of what it does to catch up: a peer may be gone, or hold no log.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// How often a learner reports its store. After a lost report, no other learner can leave for so
/// long.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// The nodes to keep links to; none on a node that was never given a genesis.
#[derive(Debug, Clone, Default)]
pub struct Contacts {
    /// Where they are.
    pub links: Vec<PeerAddress>,
    /// Those that the log names as members, by id and name.
    pub members: BTreeMap<NodeId, String>,
}

/// The nodes to keep links to.
pub(crate) struct ContactList {
    published: watch::Sender<Contacts>,
    /// The newest configuration in the log when the list was published.
    newest: Option<ConfigurationNumber>,
    /// The newest one at the last tick.
    seen: Option<ConfigurationNumber>,
    /// The configuration that governed when this node last looked at its own roles.
    governing: Option<ConfigurationNumber>,
    /// What a peer told of a newer configuration, while this node has not learned it.
    newer: Option<KnownMembers>,
    /// When a member of that one was asked last, and which.
    asked: (Duration, Option<NodeId>),
    /// Whether this node had a store when it looked last.
    keeps_store: bool,
    /// When it last reported that, and with which configuration.
    reported: (Duration, Option<ConfigurationNumber>),
    /// Whether a peer has sent something that nodes send from cluster version 3 on. Only nodes with
    /// a store know the version by themselves.
    is_told_of_version: bool,
}

impl ContactList {
    /// As the log of a node that starts says.
    pub(crate) fn new(node: &Node<impl World>) -> ContactList {
        let mut list = ContactList {
            published: watch::Sender::new(Contacts::default()),
            newest: None,
            seen: node.newest().map(|newest| newest.number),
            governing: None,
            newer: None,
            asked: (Duration::ZERO, None),
            keeps_store: false,
            reported: (Duration::ZERO, None),
            is_told_of_version: false,
        };
        list.publish(node);
        list
    }

    /// The nodes to keep links to, from now on.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Contacts> {
        self.published.subscribe()
    }

    /// Whether the cluster is at a version at which members change, as far as this node knows; none
    /// while it does not know.
    pub(super) fn may_change(&self, node: &Node<impl World>) -> Option<bool> {
        let version = node.applied.store().map(Store::cluster_version);
        let by_store = version.map(|version| version >= SNAPSHOTS_VERSION);
        if self.is_told_of_version { Some(true) } else { by_store }
    }

    /// A peer said something about the members.
    pub(crate) fn heard(&mut self) {
        self.is_told_of_version = true;
    }

    /// A peer tells what it knows.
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
        // One that knows less is told, though this node told it before.
        network.outlook.told_of_members(from, &known, newest);
        let before = self.newer.as_ref().map_or(newest, |newer| newer.configuration);
        if known.configuration > before {
            self.newer = Some(known);
            self.publish(node);
        }
    }

    /// A tick passed.
    pub(crate) fn tick(&mut self, node: &mut Node<impl World>, network: &mut Network<impl Peers>) {
        let newest = node.newest().map(|newest| newest.number);
        let before =
            std::mem::replace(&mut self.seen, newest).filter(|before| Some(*before) != newest);
        if let (Some(before), Some(newest)) = (before, node.newest()) {
            network.outlook.reconfigured(before, newest);
        }
        if newest != self.newest {
            self.publish(node);
            let contacts = self.published.borrow().links.iter().map(|link| link.id).collect();
            network.outlook.keep(&contacts);
        }
        let governing = node.replica().map(|replica| replica.governing().number);
        // A node that knows that it lacks a configuration may be a learner in that one.
        if governing != self.governing && !node.replica().is_some_and(Replica::is_outdated) {
            self.governing = governing;
            node.follow_roles();
        }
        let keeps_store = node.applied.store().is_some();
        if std::mem::replace(&mut self.keeps_store, keeps_store) != keeps_store {
            network.outlook.tell_anew();
        }
        self.report_store(node, network);
        if self.may_change(node) == Some(true) {
            let untold = network.outlook.take_untold();
            if !untold.is_empty()
                && let Some(known) = known_members(node)
            {
                network.send(&untold, PeerMessage::Members(MemberMessage::Known(known)));
            }
        }
        self.ask_the_next(node, network);
    }

    /// Once members have changed, the role of a node no longer says whether it has a store. So
    /// learners report that again and again, for a message may be lost.
    fn report_store(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(newest) = node.newest().filter(|newest| newest.number.0 > 1) else { return };
        let (when, number) = self.reported;
        let is_due = number != Some(newest.number) || node.now() >= when + REPORT_EVERY;
        if is_due && newest.keeps_store(node.id()) {
            self.reported = (node.now(), Some(newest.number));
            network.outlook.tell_again(newest.participants());
        }
    }

    /// Has the replica ask one more member of the newer configuration for entries.
    fn ask_the_next(&mut self, node: &mut Node<impl World>, network: &Network<impl Peers>) {
        let (now, (when, last)) = (node.now(), self.asked);
        let Some(newer) = self.newer.as_ref().filter(|_| now.saturating_sub(when) >= ASK_EVERY)
        else {
            return;
        };
        let has_link = |id: &NodeId| network.outlook.link(*id) == Some(true);
        let linked: BTreeSet<NodeId> = newer.members.iter().map(|member| member.id).collect();
        let mut linked = linked.into_iter().filter(has_link).peekable();
        let first = linked.peek().copied();
        let next = linked.find(|id| Some(*id) > last).or(first);
        self.asked = (now, next);
        if let (Some(next), Some((replica, _))) = (next, node.protocol()) {
            replica.on_peer_progress(next, newer.chosen, newer.configuration);
        }
    }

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
            let (name, address) = (member.name.clone(), member.address.clone());
            links.insert(id, PeerAddress { id, name, address });
        }
        for MemberAddress { id, name, address } in
            self.newer.iter().flat_map(|newer| &newer.members)
        {
            let (id, name, address) = (*id, name.clone(), address.clone());
            links.insert(id, PeerAddress { id, name, address });
        }
        self.published.send_replace(Contacts { links: links.into_values().collect(), members });
    }
}

/// What this node tells others.
fn known_members(node: &Node<impl World>) -> Option<KnownMembers> {
    let newest = node.newest()?;
    // Clients neither lead nor hold a log, and there may be many.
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

//! Peers that answer, and yet could not vote for a value now.

use super::status::{MemberStatus, PeerState};
use crate::node::state::network::{Network, SILENT_ELECTIONS};
use crate::node::state::node::Node;
use crate::node::state::world::{Peers, TICK, World};
use crate::paxos::ballot::NodeId;
use crate::paxos::message::DiskHealth;
use std::time::Duration;

/// Followers exchange no heartbeats. By default their keepalives end a link to a peer that is gone
/// after eight seconds, so a link that lasts longer carries small packets.
const KEEPALIVES_NOTICE: Duration = Duration::from_secs(10);

/// What is wrong with a peer, and what to do.
pub(super) struct PeerFault {
    pub(super) peer: NodeId,
    pub(super) why: String,
    pub(super) next: String,
}

/// The faults of the members that are up.
pub(super) fn peer_faults(
    members: &[MemberStatus],
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Vec<PeerFault> {
    let faults = |peer| [stalled_lane(peer, node, network), failing_disk(peer, node, network)];
    peers_up(members, node.id()).flat_map(faults).flatten().collect()
}

/// To how many of them large messages do not get through.
pub(crate) fn stalled_lanes(
    members: &[MemberStatus],
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> usize {
    peers_up(members, node.id()).filter_map(|peer| stalled_lane(peer, node, network)).count()
}

fn peers_up(members: &[MemberStatus], me: NodeId) -> impl Iterator<Item = &MemberStatus> {
    members.iter().filter(move |member| member.state == PeerState::Up && member.id != me)
}

/// Only the leader gets the answers to heartbeats that report a disk.
fn failing_disk(
    peer: &MemberStatus,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<PeerFault> {
    node.replica().filter(|replica| replica.is_leading())?;
    let name = &peer.name;
    let (why, next) = match network.outlook.peer(peer.id)?.disk {
        DiskHealth::Healthy => return None,
        DiskHealth::Stalled => (
            format!("the disk of {name} does not finish a write"),
            format!("check the disk of {name}"),
        ),
        DiskHealth::Full => (
            format!("the disk of {name} is full"),
            format!("free space in the data directory of {name}"),
        ),
    };
    Some(PeerFault { peer: peer.id, why, next })
}

fn stalled_lane(
    peer: &MemberStatus,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<PeerFault> {
    let stalled = TICK * node.replica()?.stalled_for(peer.id)?;
    let silence_max = network.election_timeout() * SILENT_ELECTIONS;
    let is_heard = peer.last_heard.is_some_and(|silence| silence <= silence_max);
    if !is_heard && stalled < KEEPALIVES_NOTICE {
        return None;
    }
    let (from, to, seconds) = (node.name(node.id()), &peer.name, stalled.as_secs());
    let why = format!(
        "the bulk lane from {from} to {to} has delivered nothing for {seconds} s, while small \
         messages pass: large packets are lost, or that connection is blocked"
    );
    let next = format!("check the MTU and the firewalls between {from} and {to}");
    Some(PeerFault { peer: peer.id, why, next })
}

//! Diagnoses members that respond but are unhealthy. Each fault identifies the node, the cause and
//! a remedy.
//!
//! The evidence comes from heartbeat acknowledgements, from the peers' reports about themselves,
//! and from this node's *bulk lanes*: the separate connections that carry large messages.

use super::lag::Lag;
use super::margin::disk_fault;
use super::own_condition::SYNC_REPORTED_MIN;
use super::service::Service;
use crate::formats::peer::condition::Condition;
use crate::node::observe::status::{MemberStatus, PeerState};
use crate::node::state::network::{Network, SILENT_ELECTIONS};
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::StalledLane;
use paxos_ssh_core::paxos::message::DiskHealth;
use paxos_ssh_interface::command::show::margin::MemberFault;
use std::time::Duration;

/// If large messages are stuck on a link for this long and the link is still connected, small
/// packets must be getting through. Otherwise SSH keepalives would have closed the link, by default
/// after eight seconds.
///
/// This matters for links between followers. On links to and from the leader, heartbeats show
/// sooner that small packets get through.
const DEAD_LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// A disk is slow if its sync time is at least this many times the median sync time of the other
/// acceptors. Acceptors do not report sync times below [`SYNC_REPORTED_MIN`], so a missing report
/// is counted as exactly that value.
const SLOW_DISK_FACTOR: u64 = 5;

/// A connection is reported as faulty once it has broken this many times in a row. Reconnecting
/// after a key rotation or an address change does not count.
const BREAKS_MIN: u8 = 4;

const LARGE_PACKETS_LOST: &str = "large packets are lost, or that connection is blocked";

/// What is wrong with a member, and what to do.
pub(crate) struct Fault {
    pub(crate) member: NodeId,
    /// The description of the fault.
    pub(crate) why: String,
    /// The advice for the operator.
    pub(crate) next: String,
}

/// The state from which faults are diagnosed.
pub(crate) struct Evidence<'a, W, P> {
    pub(crate) node: &'a Node<W>,
    pub(crate) network: &'a Network<P>,
    pub(crate) lag: &'a Lag,
    /// This node's report about its own faults.
    pub(crate) own: &'a Condition,
    pub(crate) service: &'a Service,
}

impl<W: World, P: Peers> Evidence<'_, W, P> {
    /// Returns the faults of the members that are running, including this node.
    pub(crate) fn faults(&self, members: &[MemberStatus]) -> Vec<Fault> {
        let up = members.iter().filter(|it| it.state == PeerState::Up);
        let mut faults = self.connection_faults(members);
        for MemberStatus { id, name, .. } in
            up.filter(|it| !it.roles.is_empty() || it.id == self.node.id())
        {
            let (id, name) = (*id, if *id == self.node.id() { "this node" } else { name });
            let mut add = |found: Option<(String, String)>| {
                faults.extend(found.map(|(why, next)| Fault { member: id, why, next }));
            };
            if id != self.node.id() {
                add(self.stalled_lane_to(id));
                add(self.breaking_lane_to(id, name));
                let stalled = self.condition(id).map_or(&[][..], |it| &it.stalled_lanes);
                add(self.stalled_lanes_from(name, stalled));
                add(self.failing_disk(id, name));
                add(self.expired_certificate(id, name));
            }
            add(self.lagging(id, name).or_else(|| self.stepped_down(id, name)));
            add(self.relayed(id, name));
            add(self.slow_disk(id, name));
            add(self.cpu_starved(id, name));
        }
        faults
    }

    pub(super) fn condition(&self, id: NodeId) -> Option<&Condition> {
        if id == self.node.id() {
            return Some(self.own);
        }
        self.network.peers.condition(id, self.node.now())
    }

    pub(super) fn leads(&self) -> bool {
        self.node.replica().is_some_and(|replica| replica.is_leading())
    }

    /// Returns the state of a peer's disk.
    ///
    /// A follower takes the state from the peer's report about itself. The leader uses the peer's
    /// heartbeat acknowledgements instead, because they arrive sooner.
    pub(super) fn disk_of(&self, id: NodeId) -> Option<DiskHealth> {
        if self.leads() {
            Some(self.network.peers.peer(id)?.disk)
        } else {
            Some(self.condition(id)?.disk)
        }
    }

    fn failing_disk(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        let fault = MemberFault::new(name, disk_fault(self.disk_of(id)?)?);
        Some((fault.to_string(), fault.remedy()))
    }

    /// Returns a member's typical sync time in milliseconds, if it is far longer than the sync
    /// times of the other acceptors. Always returns `None` if this node is neither an acceptor nor
    /// a proposer, because it then does not receive the sync times to compare.
    pub(crate) fn slow_sync(&self, id: NodeId) -> Option<u64> {
        let millis = self.condition(id)?.sync_millis?;
        let newest = self.node.newest()?;
        let roles = newest.member(self.node.id())?.roles;
        let sync = |peer| self.condition(peer).and_then(|it| it.sync_millis);
        let Evidence { node, network, .. } = self;
        let would_report = |peer: &NodeId| *peer == node.id() || network.is_linked(*peer);
        let others = newest.acceptors().filter(|peer| *peer != id).filter(would_report);
        let mut times: Vec<u64> =
            others.map(|peer| sync(peer).unwrap_or(SYNC_REPORTED_MIN.as_millis() as u64)).collect();
        times.sort_unstable();
        // The median of the other acceptors.
        let median = *times.get(times.len().saturating_sub(1) / 2)?;
        let receives_sync_times = roles.acceptor.is_some() || roles.proposer.is_some();
        (receives_sync_times && millis / SLOW_DISK_FACTOR >= median).then_some(millis)
    }

    fn slow_disk(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        let millis = self.slow_sync(id)?;
        let why =
            format!("the disk of {name} takes {millis} ms to sync, far longer than the others");
        Some((why, format!("check the disk of {name}, and what else uses it")))
    }

    fn cpu_starved(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        let percent = self.condition(id)?.cpu_wait_percent?;
        let why = format!("{name} is short of CPU time: it is stalled {percent}% of the time");
        Some((why, format!("check the load, the CPU limit and swapping on {name}")))
    }

    fn relayed(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        let Evidence { node, service, .. } = self;
        let replica = node.replica()?;
        let relay = if id == node.id() {
            replica.relay().filter(|_| service.is_served_by_relay(node.now()))
        } else {
            self.condition(id)?.relay
        };
        let relay = node.name(relay?);
        let leader = node.name(replica.status().leader.or(replica.relayed_leader())?);
        let why = format!(
            "{name} sends its requests through {relay}, because its link to the leader {leader} \
             does not work"
        );
        Some((why, format!("test the link between {name} and {leader}: `paxos-ctl check`")))
    }

    fn expired_certificate(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        self.condition(id).filter(|it| it.has_expired_certificate)?;
        let why = format!("a certificate of {name} has expired");
        Some((why, format!("renew it: `paxos-ctl keys renew {name}`")))
    }

    /// Returns whether a member's log is missing recent entries. Returns false for a member that is
    /// only slow to apply its log to its store, because such a member can still vote.
    pub(super) fn is_log_behind(&self, id: NodeId) -> bool {
        self.condition(id).is_some_and(|it| it.is_log_behind)
            || (id != self.node.id() && self.lag.of_peer(id, self.node).is_some())
    }

    fn lagging(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        let Evidence { node, lag, .. } = self;
        let reported = self.condition(id).and_then(|it| Some((it.lag_seconds?, it)));
        let seen = if id == node.id() {
            lag.of_this_node(node)
        } else {
            lag.of_peer(id, node).or(reported.map(|(seconds, _)| format!("{seconds} s")))
        };
        let cause = match reported.map(|(_, it)| (it.is_log_behind, it.receiving_rate)) {
            Some((true, Some(rate))) => format!(", and receives {} KB/s", rate / 1_000),
            Some((false, _)) => ", because its store is behind its log".to_owned(),
            Some((true, None)) | None => String::new(),
        };
        let seen = seen?;
        let next = if self.is_cut_off(id) {
            format!("{name} is not connected to the leader: see `paxos-ctl check`")
        } else {
            format!(
                "if {name} does not catch up, its disk, link or CPU is too slow for the write \
                 load: check them, or write less"
            )
        };
        Some((format!("{name} is lagging by more than {seen}{cause}"), next))
    }

    /// Reports a node that has just stepped down as leader because its links were slow or stalled.
    /// Without this report, the node would appear healthy for several seconds, because the
    /// measurements of latency and lag start over under the new leader.
    fn stepped_down(&self, id: NodeId, name: &str) -> Option<(String, String)> {
        let rate = self.condition(id).filter(|it| it.has_stepped_down)?.receiving_rate;
        let rate = rate.map(|rate| format!(", and now receives {} KB/s", rate / 1_000));
        let why = format!(
            "{name} stepped down as leader because its links were slow or stalled{}",
            rate.unwrap_or_default()
        );
        Some((why, format!("test the links of {name}: `paxos-ctl check`")))
    }

    fn stalled_lane_to(&self, peer: NodeId) -> Option<(String, String)> {
        let (lane, stalled) = stalled_for(peer, self.node, self.network)?;
        let (lane, evidence) = match lane {
            StalledLane::Bulk => ("bulk", "while small messages pass"),
            StalledLane::Consensus => ("consensus", "although it is connected"),
        };
        let seconds = stalled.as_secs();
        let from = self.node.name(self.node.id());
        let to = self.node.name(peer);
        let why = format!(
            "the {lane} lane from {from} to {to} has delivered nothing for {seconds} s, \
             {evidence}: {LARGE_PACKETS_LOST}"
        );
        Some((why, format!("check the MTU and the firewalls between {from} and {to}")))
    }

    fn breaking_lane_to(&self, peer: NodeId, to: &str) -> Option<(String, String)> {
        let breaks = Some(self.network.bulk_lane(peer)?.breaks).filter(|it| *it >= BREAKS_MIN)?;
        let from = self.node.name(self.node.id());
        let why =
            format!("a connection from {from} to {to} keeps breaking: {breaks} times in a row");
        Some((
            why,
            format!("look for \"link down\" in the log of {from}, and check proxies and firewalls"),
        ))
    }

    /// Reports the stalled connections from the peer `from` to the nodes in `stalled`.
    ///
    /// The leader reports all of these connections. Any other node reports only the connection that
    /// leads to itself. Otherwise one faulty host would fill the status of every node with stalled
    /// connections.
    fn stalled_lanes_from(&self, from: &str, stalled: &[NodeId]) -> Option<(String, String)> {
        let shown = stalled.iter().filter(|to| self.leads() || **to == self.node.id());
        let to = shown.map(|to| self.node.name(*to)).reduce(|all, to| format!("{all} and {to}"))?;
        let why =
            format!("a connection from {from} to {to} delivers nothing: {LARGE_PACKETS_LOST}");
        Some((why, format!("check the MTU and the firewalls between {from} and {to}")))
    }
}

/// Returns the peers that receive this node's small messages, but not its large messages.
pub(crate) fn stalled_peers(
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> impl Iterator<Item = NodeId> {
    let peers = node.replica().into_iter().flat_map(|it| it.configurations().participants());
    peers.copied().filter(|peer| stalled_for(*peer, node, network).is_some())
}

/// Returns which connection to the peer is stalled and for how long, if the peer seems to be up.
fn stalled_for(
    id: NodeId,
    node: &Node<impl World>,
    network: &Network<impl Peers>,
) -> Option<(StalledLane, Duration)> {
    let (lane, ticks) = node.replica()?.stall_to_report(id)?;
    let stalled = TICK * ticks;
    // Require a working outgoing link. Receiving the peer's messages does not prove that the peer
    // receives this node's small messages.
    let is_linked = !network.findings(id).is_unlinked;
    let peer = network.peers.peer(id).filter(|peer| is_linked && peer.broken.is_none())?;
    let silence_max = network.election_timeout() * SILENT_ELECTIONS;
    let is_heard = peer.last_heard.is_some_and(|heard| node.now() <= heard + silence_max);
    (is_heard || stalled >= DEAD_LINK_TIMEOUT).then_some((lane, stalled))
}

//! Explains why a member cannot be reached, and selects the advice that fits the evidence.
//!
//! A member that does not respond is not necessarily stopped. It may be connected in only one
//! direction. Or a second process with the same identity, for example on a cloned machine, may be
//! receiving its messages.

use super::faults::{Evidence, Fault};
use crate::formats::peer::presence::{DialFault, Location};
use crate::node::observe::status::{MemberStatus, PeerState};
use crate::node::state::network::Network;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// How long messages may still be in transit after the link to their sender has broken. A message
/// that arrives within this time may have been sent just before the sender died. Only a later
/// message shows that the sender is still running.
const IN_TRANSIT_MAX: Duration = Duration::from_secs(1);

/// A member is assumed to be running for this long after a message from it has arrived.
const HEARD_TTL: Duration = Duration::from_secs(5);

/// What this node knows about a member that does not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// There is no connection and no sign of life, so the member may be stopped.
    NoSignOfLife,
    /// This node has an SSH connection to the member, but receives no responses.
    Unresponsive,
    /// The member is running, but a connection is missing in at least one direction.
    Disconnected,
}

impl Absence {
    pub(crate) fn of(id: NodeId, network: &Network<impl Peers>, now: Duration) -> Absence {
        let findings = network.findings(id);
        let peer = network.peers.peer(id);
        let heard = peer.and_then(|it| it.last_heard).filter(|heard| now < *heard + HEARD_TTL);
        let broken = peer.and_then(|it| it.broken.as_ref());
        // Whether a message arrived so long after the link broke that the member must be running.
        let is_heard = broken.is_some_and(|(since, _)| heard >= Some(*since + IN_TRANSIT_MAX));
        if findings.runs_unlinked || findings.incoming.is_some() || is_heard {
            Absence::Disconnected
        } else if network.peers.link(id) == Some(true) {
            Absence::Unresponsive
        } else {
            Absence::NoSignOfLife
        }
    }

    /// Returns the advice for this kind of absence. `names` lists the affected members.
    pub(crate) fn advice(self, names: &[&str]) -> String {
        let (who, is, it) = match names {
            [one] => ((*one).to_owned(), "is", "it"),
            several => (several.join(" and "), "are", "they"),
        };
        match self {
            Absence::NoSignOfLife => format!(
                "start {who} again, or find out why {it} cannot be reached: `paxos-ctl status`, \
                 `paxos-ctl check` and `paxos-ctl logs`"
            ),
            Absence::Unresponsive => format!(
                "{who} {is} connected but not responding: see whether {it} {is} paused or \
                 overloaded with `paxos-ctl status`, and test the network with `paxos-ctl check`"
            ),
            Absence::Disconnected => {
                format!("{who} {is} running, so test the network: `paxos-ctl check`")
            }
        }
    }
}

impl<W: World, P: Peers> Evidence<'_, W, P> {
    /// Returns the advice for the members that are down or suspected to be down. Omits the members
    /// that seem down because of a one-way connection or a duplicate process, which
    /// [`Evidence::connection_faults`] reports separately.
    pub(crate) fn advice_for_missing(&self, members: &[MemberStatus]) -> String {
        let missing =
            || members.iter().filter(|it| matches!(it.state, PeerState::Down | PeerState::Suspect));
        if missing().next().is_none() {
            return "see which acceptors can vote: `paxos-ctl status`".to_owned();
        }
        let is_duplicated = self.network.findings(self.node.id()).duplicate.is_some();
        let advice = |kind: Absence| {
            let fits = |it: &&MemberStatus| {
                !self.is_one_way(it.id) && Absence::of(it.id, self.network, self.node.now()) == kind
            };
            let names: Vec<&str> = missing().filter(fits).map(|it| it.name.as_str()).collect();
            // If a clone of this node is running, peers only seem unresponsive: their responses go
            // to the clone.
            let is_explained = is_duplicated && kind == Absence::Unresponsive;
            (!names.is_empty() && !is_explained).then(|| kind.advice(&names))
        };
        let kinds = [Absence::NoSignOfLife, Absence::Unresponsive, Absence::Disconnected];
        kinds.into_iter().filter_map(advice).collect::<Vec<_>>().join("; ")
    }

    fn is_one_way(&self, peer: NodeId) -> bool {
        let findings = self.network.findings(peer);
        findings.outgoing.or(findings.incoming).is_some()
    }

    /// Returns whether the connection between a member and the leader is known to be down in either
    /// direction. The member may be this node.
    pub(super) fn is_cut_off(&self, id: NodeId) -> bool {
        let Evidence { node, network, .. } = self;
        let Some(leader) = node.replica().and_then(|it| it.status().leader) else {
            return id == node.id();
        };
        let lacks_link = |from: NodeId, to: NodeId| {
            if from == node.id() {
                return network.findings(to).is_unlinked || network.peers.link(to) == Some(false);
            }
            let reported = network.peers.condition(from, node.now());
            (to == node.id() && network.findings(from).incoming.is_some())
                || reported.is_some_and(|it| it.unreachable_peers.contains(&to))
        };
        lacks_link(id, leader) || lacks_link(leader, id)
    }

    /// Reports duplicate processes, and members that are connected in only one direction.
    pub(super) fn connection_faults(&self, members: &[MemberStatus]) -> Vec<Fault> {
        let Evidence { node, network, .. } = self;
        let Some(me) = members.iter().find(|it| it.id == node.id()) else { return Vec::new() };
        let mut faults = Vec::new();
        let mut add = |member: &MemberStatus, (why, next)| {
            faults.push(Fault { member: member.id, why, next });
        };
        let dials_out = |it: &MemberStatus| network.dialled_by(it.id).is_some();
        for member in members {
            let findings = network.findings(member.id);
            if let Some(locations) = findings.duplicate {
                add(member, duplicate(member, locations));
            }
            if let Some(fault) = findings.outgoing {
                add(member, one_way(&me.name, member, fault, dials_out(member)));
            }
        }
        for fault in [DialFault::Unreachable, DialFault::LoginFailed] {
            let unable =
                members.iter().filter(|it| network.findings(it.id).incoming == Some(fault));
            let names: Vec<&str> = unable.map(|it| it.name.as_str()).collect();
            if !names.is_empty() {
                add(me, one_way(&names.join(" and "), me, fault, dials_out(me)));
            }
        }
        faults
    }
}

fn duplicate(member: &MemberStatus, [one, other]: [Location; 2]) -> (String, String) {
    let MemberStatus { name, address, .. } = member;
    (
        format!("two processes are running as {name}: one {one}, and the other {other}"),
        format!(
            "stop the copy of {name}, for example on a cloned machine, and keep the process at \
             {address}"
        ),
    )
}

/// Returns the description and the advice for a one-way connection. The nodes named in `from`
/// cannot connect to the member `to`, although connections in the opposite direction work.
fn one_way(from: &str, to: &MemberStatus, fault: DialFault, dials_out: bool) -> (String, String) {
    let MemberStatus { name, address, .. } = to;
    let (verb, check) = match fault {
        DialFault::Unreachable => ("connect", "check its address and firewall"),
        DialFault::LoginFailed => ("log in", "find out why the login fails"),
    };
    let why = format!("{name} is connected to {from}, but {from} cannot {verb} to it at {address}");
    let setting = "set paxos_dials_out: true for it and run `paxos-ctl deploy`";
    let next = match fault {
        _ if dials_out => {
            format!("the call-backs of {name} fail too: see `paxos-ctl check` and `paxos-ctl logs`")
        }
        DialFault::Unreachable => {
            format!("if {name} is behind NAT, {setting}; otherwise {check}: `paxos-ctl check`")
        }
        DialFault::LoginFailed => format!("{check}: `paxos-ctl check`"),
    };
    (why, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_without_a_sign_of_life_is_to_be_started() {
        for kind in [Absence::NoSignOfLife, Absence::Unresponsive, Absence::Disconnected] {
            for names in [&["n1"][..], &["n1", "n2"]] {
                let advice = kind.advice(names);
                assert!(advice.contains(&names.join(" and ")), "{advice}");
                assert_eq!(advice.contains("start"), kind == Absence::NoSignOfLife, "{advice}");
            }
        }
    }
}

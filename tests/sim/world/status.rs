//! Queries about the state of the nodes: which are running, which is the leader, and what they
//! report.
//!
//! The *newest configuration* is the latest membership that is known to be chosen. It may not be in
//! effect yet.

use crate::checks::Machine;
use crate::world::World;
use crate::world::node::SimNode;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Roles;
use paxos_ssh_server::node::observe::node_status::NodeStatus;
use paxos_ssh_server::node::observe::report::Identity;
use std::time::Duration;

impl World {
    pub fn machines(&self) -> Vec<Machine> {
        self.nodes.keys().copied().collect()
    }

    pub fn peers_of(&self, machine: Machine) -> Vec<Machine> {
        self.nodes.keys().copied().filter(|peer| *peer != machine).collect()
    }

    /// Returns a random machine, which may be down.
    pub fn random_machine(&mut self) -> Machine {
        let index = self.random.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(index).expect("the index is in range")
    }

    /// Returns whether the machine's process exists. It may be paused.
    pub fn is_up(&self, machine: Machine) -> bool {
        self.nodes.get(&machine).is_some_and(|node| node.driver.is_some())
    }

    /// Returns whether the machine's process exists and is not paused.
    pub fn is_awake(&self, machine: Machine) -> bool {
        self.is_up(machine) && !self.nodes[&machine].paused
    }

    /// Returns whether this machine's node is a member in the newest configuration.
    pub fn is_member(&self, machine: Machine) -> bool {
        self.checks.members.newest().1.member(self.nodes[&machine].id).is_some()
    }

    /// Returns the roles of a machine's node in the newest configuration.
    pub fn roles(&self, machine: Machine) -> Roles {
        let newest = self.checks.members.newest().1;
        newest.member(self.nodes[&machine].id).map_or_else(Roles::default, |member| member.roles)
    }

    /// Returns whether the machine keeps a log. Nodes without a role do not.
    pub fn has_log(&self, machine: Machine) -> bool {
        !self.roles(machine).is_client()
    }

    /// Returns the last slot that a machine has applied, or `None` if it is not running.
    pub fn applied(&self, machine: Machine) -> Option<Slot> {
        let driver = self.nodes[&machine].driver.as_ref()?;
        driver.replica().map(|_| driver.applied())
    }

    /// Runs until all nodes follow one leader, and checks that they still do two seconds later.
    /// Returns the time at which they first agreed.
    pub fn run_until_stable_leader(&mut self) -> Duration {
        let until = self.now() + Duration::from_secs(60);
        let settled = self.run(until, |world| world.common_leader().is_some());
        assert!(settled, "[liveness] no leader was elected: {:?}", self.statuses());
        let agreed_at = self.now();
        let leader = self.common_leader();
        self.run_for(Duration::from_secs(2));
        assert_eq!(self.common_leader(), leader, "[liveness] the leader changed");
        agreed_at
    }

    /// Returns the leader and its ballot, if all nodes are running and agree on them.
    pub fn common_leader(&self) -> Option<(NodeId, Ballot)> {
        let mut common = None;
        for node in self.nodes.values() {
            let status = node.replica()?.status();
            let leader = (status.leader?, status.ballot);
            if common.is_some_and(|known| known != leader) {
                return None;
            }
            common = Some(leader);
        }
        let (leader, ballot) = common?;
        let status = self.nodes[&leader].replica()?.status();
        (status.leading == Some(ballot)).then_some((leader, ballot))
    }

    /// Of the nodes that consider themselves the leader, returns the one with the highest ballot.
    pub fn newest_leader(&self) -> Option<NodeId> {
        let leading = |node: &SimNode| node.replica()?.status().leading;
        let leaders = self.nodes.values().filter_map(|node| Some((leading(node)?, node.id)));
        leaders.max().map(|(_, id)| id)
    }

    /// Describes each node's Paxos state, for failure messages.
    pub fn statuses(&self) -> Vec<String> {
        let describe = |(machine, node): (&Machine, &SimNode)| {
            let status = node.replica().map(|replica| replica.status());
            format!("{machine}: {status:?}")
        };
        self.nodes.iter().map(describe).collect()
    }

    /// Returns what `paxos status` would show at a node, or `None` if the node is down.
    pub fn status_at(&self, machine: Machine) -> Option<NodeStatus> {
        let node = self.nodes.get(&machine)?;
        let (cluster, name) = ("sim".to_owned(), machine.to_string());
        let identity = Identity { cluster, cluster_id: None, node: name, id: node.id };
        Some(node.driver.as_ref()?.node_status(&identity))
    }

    /// Returns whether the node is reported as lagging, in its own status or in the leader's.
    pub fn is_reported_as_lagging(&self, machine: Machine) -> bool {
        // `why` is the part of the status that describes the problems.
        let reports = |at: Machine, text: &str| {
            self.status_at(at).is_some_and(|status| status.why.contains(text))
        };
        let about_peer = format!("node{} is lagging", machine.0);
        self.newest_leader().is_some_and(|leader| reports(leader, &about_peer))
            || reports(machine, "this node is lagging")
    }
}

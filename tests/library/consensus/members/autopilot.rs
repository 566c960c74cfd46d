//! Tests the autopilot, with which the leader replaces a dead acceptor (a voter) by promoting a
//! learner (a node that stores data but does not vote).

use super::{DriverCluster, LEARNER, add, name, other_nodes, promote};
use crate::driver_fixture::{Pending, identity};
use paxos_ssh_core::paxos::ballot::{NodeId, VoterGeneration};
use paxos_ssh_core::paxos::members::change::RoleSet;
use paxos_ssh_interface::command::show::event::What;
use paxos_ssh_server::config::autopilot::{AutopilotMode, AutopilotSettings};
use paxos_ssh_server::node::observe::recorder::Recalled;
use paxos_ssh_server::node::observe::status::AutopilotStatus;
use paxos_ssh_server::node::state::events::{Event, Recall};
use paxos_ssh_server::node::state::world::TICK;
use std::collections::BTreeMap;

/// How many ticks an acceptor may be silent before it is considered dead.
const DEAD_AFTER: usize = 100;

impl DriverCluster {
    /// Creates a cluster of three acceptors plus node 4, a learner that has caught up.
    fn with_learner() -> DriverCluster {
        let mut cluster = DriverCluster::new();
        cluster.start_new(4, Some(VoterGeneration(44)));
        cluster.change(1, add(4));
        cluster.change(1, promote(4, LEARNER));
        cluster.wait_until_caught_up(4);
        cluster.advance_ticks(50);
        cluster
    }

    /// Sets the autopilot mode on all nodes.
    fn set_autopilot(&mut self, mode: AutopilotMode) {
        let dead_after = TICK * DEAD_AFTER as u32;
        let settings = AutopilotSettings { mode, dead_after, zones: BTreeMap::new() };
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            self.handle(id, Event::Autopilot(settings.clone()));
        }
    }

    fn autopilot_status(&self, id: u64) -> Option<AutopilotStatus> {
        self.processes[&id].driver.node_status(&identity(NodeId(id))).autopilot
    }

    /// Returns the number of autopilot events in a node's event history.
    fn autopilot_events(&mut self, id: u64) -> usize {
        let (pending, reply) = Pending::<Recalled>::new();
        self.handle(id, Event::Recall(Recall { since: 0, reply }));
        let recalled = pending.take().unwrap();
        recalled.events.iter().filter(|event| event.what == What::Autopilot).count()
    }

    /// Returns the number of the newest configuration, which grows with each membership change.
    fn configuration_number(&mut self) -> u64 {
        let leader = self.leader();
        let replica = self.processes[&leader].driver.replica().unwrap();
        replica.configurations().newest().number.0
    }
}

#[test]
fn a_dead_acceptor_is_replaced_and_comes_back_as_a_learner() {
    let mut cluster = DriverCluster::with_learner();
    let leader = cluster.leader();
    let [dead, _] = other_nodes(leader);
    cluster.advance_ticks(2 * DEAD_AFTER);
    assert_eq!(cluster.autopilot_status(leader), None, "the autopilot is off by default");

    // A dry run reports the replacement, but does not make it.
    cluster.set_autopilot(AutopilotMode::DryRun);
    let before = cluster.configuration_number();
    cluster.stop(dead);
    for _ in 0..5 {
        cluster.advance_ticks(DEAD_AFTER);
        cluster.put(leader);
    }
    assert_eq!((cluster.leader(), cluster.configuration_number()), (leader, before));
    let decision = cluster.autopilot_status(leader).unwrap().decision;
    let expected = format!("n4 would replace {}", name(dead));
    assert!(decision.starts_with(&expected), "{decision}");
    assert_eq!(cluster.autopilot_events(leader), 1);

    // The real replacement takes two membership changes: a promotion and a demotion.
    cluster.set_autopilot(AutopilotMode::On);
    cluster.wait_for("the learner votes, and the dead node does not", |cluster| {
        let replica = cluster.processes[&leader].driver.replica()?;
        let newest = replica.configurations().newest();
        let acceptors: Vec<u64> = newest.acceptors().map(|id| id.0).collect();
        (acceptors.len() == 3 && acceptors.contains(&4)).then_some(())
    });
    assert_eq!(cluster.configuration_number(), before + 2);
    assert_eq!(cluster.roles(4), Some(RoleSet::ALL));
    assert_eq!(cluster.roles(dead), Some(LEARNER));
    assert_eq!(cluster.autopilot_events(leader), 2, "both changes are recorded as one event");
    cluster.put(4);

    // The node catches up after its restart, but does not become a voter again.
    cluster.start(dead);
    cluster.wait_until_caught_up(dead);
    cluster.put(dead);
    cluster.advance_ticks(2 * DEAD_AFTER);
    assert_eq!((cluster.roles(dead), cluster.configuration_number()), (Some(LEARNER), before + 2));
    let leader = cluster.leader();
    let status = cluster.autopilot_status(leader).unwrap();
    assert_eq!(status.decision, "all acceptors are responding");
}

/// A learner with a full disk could not vote either, so promoting it would cost the quorum.
#[test]
fn a_learner_with_a_full_disk_is_not_promoted() {
    let mut cluster = DriverCluster::with_learner();
    let leader = cluster.leader();
    let (dead, before) = (other_nodes(leader)[0], cluster.configuration_number());
    cluster.handle(4, Event::DiskFull(true));
    cluster.set_autopilot(AutopilotMode::On);
    cluster.stop(dead);
    cluster.advance_ticks(3 * DEAD_AFTER);
    let decision = cluster.autopilot_status(leader).unwrap().decision;
    assert!(decision.contains("delayed: the disk of n4 is full"), "{decision}");
    assert_eq!(cluster.configuration_number(), before);
    cluster.handle(4, Event::DiskFull(false));
    cluster.wait_for("the learner votes, and the dead node does not", |cluster| {
        let replica = cluster.processes[&leader].driver.replica()?;
        (replica.configurations().newest().number.0 == before + 2).then_some(())
    });
    assert_eq!((cluster.roles(4), cluster.roles(dead)), (Some(RoleSet::ALL), Some(LEARNER)));
}

/// Nodes that start one after the other, as after a power cut, are not dead.
#[test]
fn time_without_a_quorum_does_not_count_as_silence() {
    let mut cluster = DriverCluster::with_learner();
    cluster.set_autopilot(AutopilotMode::On);
    let before = cluster.configuration_number();
    cluster.stop(2);
    cluster.stop(3);
    cluster.advance_ticks(10 * DEAD_AFTER);
    cluster.start(2);
    cluster.set_autopilot(AutopilotMode::On);
    let _elected = cluster.leader();
    cluster.advance_ticks(DEAD_AFTER / 2);
    assert_eq!(cluster.configuration_number(), before);
    cluster.start(3);
    cluster.advance_ticks(2 * DEAD_AFTER);
    assert_eq!((cluster.configuration_number(), cluster.roles(3)), (before, Some(RoleSet::ALL)));
}

#[test]
fn an_acceptor_that_returns_in_time_keeps_its_vote() {
    let mut cluster = DriverCluster::with_learner();
    cluster.set_autopilot(AutopilotMode::On);
    let leader = cluster.leader();
    let (restarted, before) = (other_nodes(leader)[0], cluster.configuration_number());
    for _ in 0..3 {
        cluster.stop(restarted);
        cluster.advance_ticks(DEAD_AFTER * 3 / 4);
        cluster.start(restarted);
        cluster.advance_ticks(DEAD_AFTER / 2);
    }
    assert_eq!(cluster.configuration_number(), before);
    assert_eq!(cluster.roles(restarted), Some(RoleSet::ALL));
}

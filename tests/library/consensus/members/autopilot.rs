//! The autopilot: a learner takes the place of an acceptor that died.

use super::{Answer, Cluster, LEARNER, add, name, promote};
use paxos_ssh::config::autopilot::{AutopilotMode, AutopilotSettings};
use paxos_ssh::internal::node::{Event, Recall};
use paxos_ssh::node::observe::recorder::Recalled;
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::node::observe::status::AutopilotStatus;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::members::change::RoleSet;
use paxos_ssh::wire::show::event::What;
use std::collections::BTreeMap;
use std::time::Duration;

/// How many ticks an acceptor may be silent before it is considered dead.
const DEAD_AFTER: usize = 100;

impl Cluster {
    /// Three acceptors, and node 4, a learner that has caught up.
    fn with_learner() -> Cluster {
        let mut cluster = Cluster::new();
        cluster.join(4, Some(44));
        cluster.make(1, add(4));
        cluster.make(1, promote(4, LEARNER));
        cluster.wait_until_caught_up(4);
        cluster.pass(50);
        cluster
    }

    /// Sets the autopilot mode on all nodes.
    fn pilot(&mut self, mode: AutopilotMode) {
        let dead_after = Duration::from_millis(10 * DEAD_AFTER as u64);
        let settings = AutopilotSettings { mode, dead_after, zones: BTreeMap::new() };
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            self.event(id, Event::Autopilot(settings.clone()));
        }
    }

    fn decision(&self, id: u64) -> Option<AutopilotStatus> {
        let (cluster, node) = ("test".to_owned(), name(id));
        let identity = Identity { cluster, cluster_id: None, node, id: NodeId(id) };
        self.processes[&id].driver.node_status(&identity).autopilot
    }

    /// How many replacements a node recorded.
    fn recorded(&mut self, id: u64) -> usize {
        let answer: Answer<Recalled> = Answer::default();
        let told = std::sync::Arc::clone(&answer);
        let reply = Box::new(move |recalled| *told.lock().unwrap() = Some(recalled));
        self.event(id, Event::Recall(Recall { since: 0, reply }));
        let recalled = answer.lock().unwrap().take().unwrap().unwrap();
        recalled.events.iter().filter(|event| event.what == What::Autopilot).count()
    }

    fn configuration(&mut self) -> u64 {
        let leader = self.leader();
        let replica = self.processes[&leader].driver.replica().unwrap();
        replica.configurations().newest().number.0
    }
}

#[test]
fn a_dead_acceptor_is_replaced_and_comes_back_as_a_learner() {
    let mut cluster = Cluster::with_learner();
    let leader = cluster.leader();
    let dead = leader % 3 + 1;
    cluster.pass(2 * DEAD_AFTER);
    assert_eq!(cluster.decision(leader), None, "it is off");
    cluster.pilot(AutopilotMode::DryRun);
    let before = cluster.configuration();
    cluster.stop(dead);
    for _ in 0..5 {
        cluster.pass(DEAD_AFTER);
        cluster.put(leader);
    }
    assert_eq!((cluster.leader(), cluster.configuration()), (leader, before));
    let decision = cluster.decision(leader).unwrap().decision;
    let expected = format!("n4 would replace {}", name(dead));
    assert!(decision.starts_with(&expected), "{decision}");
    assert_eq!(cluster.recorded(leader), 1);

    cluster.pilot(AutopilotMode::On);
    cluster.wait_for("the learner votes, and the dead node does not", |cluster| {
        let replica = cluster.processes[&leader].driver.replica()?;
        let newest = replica.configurations().newest();
        let acceptors: Vec<u64> = newest.acceptors().map(|id| id.0).collect();
        (acceptors.len() == 3 && acceptors.contains(&4)).then_some(())
    });
    assert_eq!(cluster.configuration(), before + 2);
    assert_eq!(cluster.roles(4), Some(RoleSet::ALL));
    assert_eq!(cluster.roles(dead), Some(LEARNER));
    assert_eq!(cluster.recorded(leader), 2, "one more, of two changes");
    cluster.put(4);

    // The node catches up after its restart, but does not become a voter again.
    cluster.start(dead);
    cluster.wait_until_caught_up(dead);
    cluster.put(dead);
    cluster.pass(2 * DEAD_AFTER);
    assert_eq!((cluster.roles(dead), cluster.configuration()), (Some(LEARNER), before + 2));
    let leader = cluster.leader();
    let status = cluster.decision(leader).unwrap();
    assert_eq!(status.decision, "all acceptors are responding");
}

/// A learner with a full disk could not vote either, so promoting it would cost the quorum.
#[test]
fn a_learner_takes_over_only_when_its_disk_has_room() {
    let mut cluster = Cluster::with_learner();
    let leader = cluster.leader();
    let (dead, before) = (leader % 3 + 1, cluster.configuration());
    cluster.event(4, Event::DiskFull(true));
    cluster.pilot(AutopilotMode::On);
    cluster.stop(dead);
    cluster.pass(3 * DEAD_AFTER);
    let decision = cluster.decision(leader).unwrap().decision;
    assert!(decision.contains("delayed: the disk of n4 is full"), "{decision}");
    assert_eq!(cluster.configuration(), before);
    cluster.event(4, Event::DiskFull(false));
    cluster.wait_for("the learner votes, and the dead node does not", |cluster| {
        let replica = cluster.processes[&leader].driver.replica()?;
        (replica.configurations().newest().number.0 == before + 2).then_some(())
    });
    assert_eq!((cluster.roles(4), cluster.roles(dead)), (Some(RoleSet::ALL), Some(LEARNER)));
}

/// Nodes that start one after the other, as after a power cut, are not dead.
#[test]
fn time_without_a_quorum_does_not_count() {
    let mut cluster = Cluster::with_learner();
    cluster.pilot(AutopilotMode::On);
    let before = cluster.configuration();
    cluster.stop(2);
    cluster.stop(3);
    cluster.pass(10 * DEAD_AFTER);
    cluster.start(2);
    cluster.pilot(AutopilotMode::On);
    let _elected = cluster.leader();
    cluster.pass(DEAD_AFTER / 2);
    assert_eq!(cluster.configuration(), before);
    cluster.start(3);
    cluster.pass(2 * DEAD_AFTER);
    assert_eq!((cluster.configuration(), cluster.roles(3)), (before, Some(RoleSet::ALL)));
}

#[test]
fn an_acceptor_that_returns_in_time_keeps_its_vote() {
    let mut cluster = Cluster::with_learner();
    cluster.pilot(AutopilotMode::On);
    let leader = cluster.leader();
    let (away, before) = (leader % 3 + 1, cluster.configuration());
    for _ in 0..3 {
        cluster.stop(away);
        cluster.pass(DEAD_AFTER * 3 / 4);
        cluster.start(away);
        cluster.pass(DEAD_AFTER / 2);
    }
    assert_eq!(cluster.configuration(), before);
    assert_eq!(cluster.roles(away), Some(RoleSet::ALL));
}

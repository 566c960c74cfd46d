//! Tests adding, removing, promoting, demoting and replacing members.
//!
//! The cluster starts as nodes 1 to 3 with all roles, in configuration 1. An acceptor votes, and a
//! learner keeps a store (a copy of the data). `cluster.change(node, change)` submits a change
//! through that node, and returns the number of the resulting configuration. A tick is 10 ms.

use super::{
    ACCEPTOR, DriverCluster, LEARNER, NO_ROLES, WINDOW, add, demote, name, other_nodes, promote,
    remove,
};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::VoterGeneration;
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_interface::wire::error::Code::{Busy, ConditionFailed, NotFound};
use paxos_ssh_server::node::state::events::RequestError;

#[test]
fn a_new_node_replaces_the_leader_while_clients_write() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let other = if leader == 1 { 2 } else { 1 };
    // The node runs before it is a member, with only the genesis record in its log.
    cluster.start_new(4, Some(VoterGeneration(44)));
    assert_eq!(cluster.change(other, add(4)), 2);
    assert_eq!(cluster.change(other, add(4)), 2, "adding n4 again changes nothing");
    // n4 fetched the log only to learn the membership. Without a role, it now falls behind.
    (0..2 * WINDOW).for_each(|_| cluster.put(other));
    cluster.assert_refused(other, promote(4, ACCEPTOR), ConditionFailed, "promote n4 --to learner");
    let learner = cluster.try_change(other, promote(4, LEARNER)).unwrap();
    assert_eq!(learner.restart, None);
    cluster.wait_until_caught_up(4);
    cluster.advance_ticks(50);
    assert!(cluster.processes[&4].driver.store().is_some());
    assert_eq!(cluster.change(4, promote(4, RoleSet::ALL)), 4);
    assert_eq!(cluster.roles(4), Some(RoleSet::ALL));
    cluster.put(4);
    // Ask the leader to remove itself. It hands over, and its client still gets the response.
    let leader = cluster.leader();
    assert_eq!(cluster.change(leader, remove(leader)), 5);
    assert_eq!(cluster.change(4, remove(leader)), 5, "removing the node again changes nothing");
    assert_ne!(cluster.leader(), leader);
    assert_eq!(cluster.roles(leader), None);
    cluster.stop(leader);
    cluster.put(4);
}

#[test]
fn invalid_or_unsafe_changes_are_refused() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let [running, stopped] = match leader {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    };
    cluster.assert_refused(running, remove(9), NotFound, "n1, n2, n3");
    let sizes = |phase1, phase2| MemberChange::Quorums { phase1, phase2 };
    cluster.assert_refused(running, sizes(2, 1), ConditionFailed, "must be above 3");
    cluster.change(running, add(4));
    // n4 is not running.
    cluster.assert_refused(running, promote(4, ACCEPTOR), ConditionFailed, "start n4");
    cluster.stop(stopped);
    cluster.advance_ticks(100);
    cluster.assert_refused(running, demote(running, LEARNER), ConditionFailed, "no quorum");
    assert_eq!(
        cluster.change(running, demote(stopped, NO_ROLES)),
        3,
        "the stopped node can be demoted"
    );
}

#[test]
fn a_removed_node_fails_new_and_pending_writes() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let [removed, _] = other_nodes(leader);
    cluster.put(removed);
    let delete = || Operation::delete(Bytes::new(), Condition::Always);
    // This write never reaches the leader.
    let in_flight = cluster.begin_write(removed, delete());
    cluster.peers.take();
    cluster.change(leader, remove(removed));
    cluster.advance_ticks(1);
    let pending = cluster.begin_write(removed, delete());
    let refused = pending.take();
    assert!(matches!(refused, Err(RequestError::NoQuorum(why)) if why.contains("was removed")));
    let result = cluster.wait_for("the write completes", |_| in_flight.try_take());
    let mentions_removal = |why: &String| why.contains("was removed");
    assert!(
        matches!(&result, Err(RequestError::UnknownOutcome(why)) if mentions_removal(why)),
        "{result:?}"
    );
}

#[test]
fn an_alarm_is_raised_while_only_one_store_holds_the_truncated_entries() {
    let mut cluster = DriverCluster::with_snapshot_interval(4096);
    let leader = cluster.leader();
    let others = other_nodes(leader);
    // Writes enough to cause snapshots, waits, and counts the nodes that raise the alarm.
    let alarms_after_writes = |cluster: &mut DriverCluster| {
        (0..100).for_each(|_| cluster.put(leader));
        cluster.advance_ticks(1100);
        cluster
            .processes
            .values()
            .map(|node| node.metrics.snapshots.single_store.get())
            .sum::<i64>()
    };
    cluster.change(leader, demote(others[0], ACCEPTOR));
    assert_eq!(alarms_after_writes(&mut cluster), 0, "two nodes have a store");
    cluster.stop(others[1]);
    assert_eq!(alarms_after_writes(&mut cluster), 1);
    cluster.start(others[1]);
    assert_eq!(alarms_after_writes(&mut cluster), 0, "the second store is back");
}

#[test]
fn the_only_responsive_learner_cannot_be_demoted() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let [stopped, witness] = other_nodes(leader);
    cluster.change(leader, demote(witness, ACCEPTOR));
    cluster.stop(stopped);
    cluster.advance_ticks(100);
    let without_store = RoleSet { proposer: true, acceptor: true, learner: false };
    cluster.assert_refused(
        leader,
        demote(leader, without_store),
        ConditionFailed,
        "the only store",
    );
}

#[test]
fn a_change_is_refused_while_another_is_in_progress() {
    let mut cluster = DriverCluster::new();
    cluster.put(1);
    let leader = cluster.leader();
    let (first, second) =
        (cluster.begin_change(leader, add(4)), cluster.begin_change(leader, add(5)));
    cluster.advance_ticks(100);
    let outcomes = [first, second].map(|pending| pending.take().unwrap());
    assert_eq!(outcomes[0].as_ref().unwrap().configuration, ConfigurationNumber(2));
    assert_eq!(outcomes[1].as_ref().unwrap_err().code, Busy);
    assert_eq!(cluster.change(leader, add(5)), 3);
}

#[test]
fn a_node_that_lost_its_log_votes_again_as_a_new_voter() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let [lost, other] = other_nodes(leader);
    cluster.stop(lost);
    cluster.put(other);
    let replace = MemberChange::Replace { name: name(lost) };
    cluster.assert_refused(other, replace.clone(), ConditionFailed, "not responding to the leader");
    // The node first returns with a new voter generation, and then without one, in which case it
    // generates one on request.
    for (voter, number) in [(Some(VoterGeneration(77)), 2), (None, 3)] {
        cluster.start_new(lost, voter);
        cluster.advance_ticks(200);
        assert_eq!(cluster.change(other, replace.clone()), number);
        assert_eq!(cluster.change(other, replace.clone()), number, "a repeat changes nothing");
        // Stop another node, so that the quorum needs the replaced node's vote.
        let leader = cluster.leader();
        let idle = (1..=3).find(|id| ![leader, lost].contains(id)).unwrap();
        cluster.stop(idle);
        cluster.put(leader);
        cluster.start(idle);
        cluster.advance_ticks(100);
        cluster.stop(lost);
    }
}

#[test]
fn a_node_that_was_down_while_all_others_were_replaced_finds_the_new_members() {
    let mut cluster = DriverCluster::new();
    cluster.put(1);
    cluster.stop(3);
    for id in [4, 5] {
        cluster.start_new(id, Some(VoterGeneration(40 + id)));
        cluster.change(1, add(id));
        cluster.change(1, promote(id, LEARNER));
        cluster.wait_until_caught_up(id);
        cluster.advance_ticks(50);
        cluster.change(1, promote(id, RoleSet::ALL));
    }
    cluster.change(4, demote(3, LEARNER));
    cluster.change(4, remove(1));
    cluster.change(4, remove(2));
    cluster.stop(1);
    cluster.stop(2);
    cluster.put(4);
    cluster.start(3);
    cluster.wait_until_caught_up(3);
    cluster.put(3);
}

#[test]
fn a_member_moves_to_another_address() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let [moved, _] = other_nodes(leader);
    cluster.addresses.insert(moved, "elsewhere:7".to_owned());
    cluster.advance_ticks(100);
    cluster.put(leader);
    let address = MemberChange::Address { name: name(moved), address: "elsewhere:7".to_owned() };
    assert_eq!(cluster.change(leader, address), 2);
    cluster.advance_ticks(50);
    cluster.put(moved);
    cluster.wait_until_caught_up(moved);
}

#[test]
fn a_demoted_learner_drops_its_store_and_still_serves_writes() {
    let mut cluster = DriverCluster::new();
    let leader = cluster.leader();
    let [voter, _] = other_nodes(leader);
    cluster.put(voter);
    cluster.change(voter, demote(voter, ACCEPTOR));
    cluster.advance_ticks(10);
    assert!(cluster.processes[&voter].driver.store().is_none());
    cluster.put(voter);
    cluster.change(voter, promote(voter, LEARNER));
    cluster.advance_ticks(10);
    assert!(cluster.processes[&voter].driver.store().is_some());
}

/// Kills the leader at every stage: before it receives the change, while the proposal is in flight,
/// and after the change is chosen, when the new members must elect a leader.
#[test]
fn a_change_completes_even_if_the_leader_fails() {
    for steps in 0..16 {
        let mut cluster = DriverCluster::new();
        let leader = cluster.leader();
        let [other, _] = other_nodes(leader);
        let pending = cluster.begin_change(other, add(4));
        (0..steps).for_each(|_| _ = cluster.deliver_once());
        cluster.stop(leader);
        let result = cluster.wait_for("the membership change completes", |_| pending.try_take());
        let changed = result.unwrap().unwrap_or_else(|failure| panic!("{steps}: {failure:?}"));
        assert_eq!(changed.configuration, ConfigurationNumber(2), "after {steps} steps");
        cluster.put(other);
    }
}

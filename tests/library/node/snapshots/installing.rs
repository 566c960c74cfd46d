//! Tests what happens when a lagging node installs a peer's snapshot, especially to pending writes.
//!
//! The node forwards writes to the leader within a session, which the store uses to detect
//! duplicates. `cluster_log` holds the entries that the cluster has chosen, and the node sees them
//! only when the test delivers them.

use super::{AFTER_SESSION_EXPIRY, ClusterLog, ME, MINUTE, Node, SECOND, put, start_node};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::Command;
use paxos_ssh_server::disk::snapshots::Loaded;
use paxos_ssh_server::node::state::world::TICK;

#[test]
fn pending_writes_are_applied_exactly_once_across_a_snapshot() {
    let (mut node, mut cluster_log) = start_node();
    let ([a, b, c], commands) = node.begin_puts_in_session(&mut cluster_log, ["a", "b", "c"]);
    // The first and last writes are executed without the node's knowledge.
    cluster_log.append_command(&commands[0]);
    cluster_log.append_command(&commands[2]);
    cluster_log.append_puts(10);
    node.fall_behind(cluster_log.last_slot());
    node.install_snapshot(cluster_log.snapshot(cluster_log.last_slot()));
    assert_eq!(node.driver.applied(), cluster_log.last_slot());
    assert!(a.is_written() && c.is_written(), "{:?}, {:?}", a.result(), c.result());
    assert!(b.result().is_none(), "{:?}", b.result());
    // The remaining write is retried with the same sequence number, so only one copy is applied.
    node.advance(5 * SECOND);
    let retried = node.peers.take_forwarded();
    assert_eq!(retried.len(), 1, "{retried:?}");
    let identify =
        |command: &Command| (command.session, command.sequence, command.operation.clone());
    assert_eq!(identify(&retried[0]), identify(&commands[1]));
    cluster_log.append_command(&commands[1]);
    cluster_log.append_command(&retried[0]);
    node.catch_up(&cluster_log);
    assert!(b.is_written());
    let view = node.driver.store().unwrap().view();
    for key in ["a", "b", "c"] {
        assert_eq!(view.get(key.as_bytes()).unwrap().version, 1, "{key} was written twice");
    }
}

#[test]
fn only_sent_writes_get_an_unknown_outcome_if_their_session_expired_before_the_snapshot() {
    let (mut node, mut cluster_log) = start_node();
    let ([a, b], commands) = node.begin_puts_in_session(&mut cluster_log, ["a", "b"]);
    cluster_log.append_command(&commands[0]);
    // The node is cut off for longer than its session lives.
    cluster_log.time = AFTER_SESSION_EXPIRY;
    cluster_log.append_puts(10);
    node.advance(11 * MINUTE);
    node.fall_behind(cluster_log.last_slot());
    node.peers.take_forwarded();
    let late = node.begin_put("late");
    assert_eq!(node.peers.take_forwarded(), [], "the session may have expired");
    node.install_snapshot(cluster_log.snapshot(cluster_log.last_slot()));
    assert!(
        a.has_unknown_outcome() && b.has_unknown_outcome(),
        "{:?}, {:?}",
        a.result(),
        b.result()
    );
    assert!(late.result().is_none(), "the unsent write should still be pending");
    // The node opens a new session, and then forwards only the late write.
    for _ in 0..2 {
        let commands = node.peers.take_forwarded();
        assert_eq!(commands.len(), 1, "{commands:?}");
        assert!(commands[0].operation != put("a") && commands[0].operation != put("b"));
        cluster_log.append_command(&commands[0]);
        node.catch_up(&cluster_log);
    }
    assert!(late.is_written());
}

#[test]
fn a_node_finds_its_new_session_in_a_snapshot() {
    let (mut node, mut cluster_log) = start_node();
    node.advance(TICK);
    let write = node.begin_put("a");
    let open_session = node.peers.take_forwarded();
    cluster_log.append_command(&open_session[0]);
    let session = SessionId(cluster_log.last_slot().0);
    cluster_log.append_puts(3);
    node.fall_behind(cluster_log.last_slot());
    node.install_snapshot(cluster_log.snapshot(cluster_log.last_slot()));
    let commands = node.peers.take_forwarded();
    assert_eq!(commands.len(), 1, "{commands:?}");
    assert_eq!((commands[0].session, &commands[0].operation), (session, &put("a")));
    cluster_log.append_command(&commands[0]);
    node.catch_up(&cluster_log);
    assert!(write.is_written());
}

#[test]
fn a_snapshot_that_the_node_has_already_passed_is_ignored() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.append_puts(5);
    let early = cluster_log.snapshot(cluster_log.last_slot());
    cluster_log.append_puts(5);
    node.catch_up_in_batches(&cluster_log, 100);
    node.install_snapshot(early);
    assert_eq!(node.driver.applied(), cluster_log.last_slot());
    assert_eq!(node.first_log_slot(), Slot(1));
}

#[test]
fn a_learner_that_restarts_from_a_snapshot_without_data_runs_without_a_store() {
    let (mut node, mut cluster_log) = (Node::start(ME), ClusterLog::default());
    cluster_log.append_puts(10);
    node.fall_behind(cluster_log.last_slot());
    node.install_snapshot(cluster_log.snapshot(cluster_log.last_slot()));
    node.sync();
    let head = Loaded { store: None, ..cluster_log.snapshot(cluster_log.last_slot()) };
    let node = Node::restart(ME, node.disk, Some(head)).unwrap();
    assert_eq!(
        (node.driver.applied(), node.driver.store().is_some()),
        (cluster_log.last_slot(), false)
    );
    assert!(node.status_reason().contains("keeps no store yet"), "{}", node.status_reason());
}

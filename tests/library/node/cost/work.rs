//! Tests the work limit for a transaction's comparisons, and log entries that are costly to apply.
//!
//! A costly entry is applied by a background task, so that the node's event loop stays responsive.

use super::{
    Node, TXN_WIDTH, WAIT_TIMEOUT, admin, all_keys_exist, compare_and_put, nested_txn, user,
};
use bytes::Bytes;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::store::cost::{COMPARED_BYTES_MAX, COMPARED_ROWS_MAX, LARGE_WORK};
use paxos_ssh_core::store::outcome::{Budget, Refusal};
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::{Attach, Compare, Op, Target, Txn};
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::node::state::backlog::TURN_WORK_MAX;
use std::time::Duration;

const KEYS: usize = 8_192;

/// The number of range comparisons that exactly reaches `COMPARED_ROWS_MAX`.
const COMPARES: usize = COMPARED_ROWS_MAX as usize / KEYS;

/// Removes all messages that the node has sent, and returns its statements.
fn take_statements(node: &Node) -> impl Iterator<Item = Statement<Bytes>> {
    node.peers.take().into_iter().filter_map(|sent| match sent.message {
        PeerMessage::Paxos(Message::Statement(statement)) => Some(statement),
        _ => None,
    })
}

fn take_heartbeats(node: &Node) -> usize {
    take_statements(node).filter(|sent| matches!(sent, Statement::Heartbeat { .. })).count()
}

#[test]
fn comparisons_are_limited_in_rows_and_bytes_for_both_writes_and_reads() {
    let mut node = Node::start();
    node.put_many("app/", KEYS, b"v", Attach::None);
    let (app, work) = (user("app"), node.store().work());
    let (compares, too_many) =
        (vec![all_keys_exist("app/"); COMPARES + 1], Refusal::OverBudget(Budget::ComparedRows));
    assert_eq!(node.request(&app, compare_and_put(&compares, "done")), Err(too_many));
    let inner = |chunk: &[Compare]| Op::Txn(Txn { compares: chunk.to_vec(), ..Txn::default() });
    let read_only = Request::txn(nested_txn(compares.chunks(TXN_WIDTH).map(inner).collect()));
    assert_eq!(node.request(&app, read_only), Err(too_many));
    let long = vec![0; COMPARED_BYTES_MAX as usize / KEYS + 1];
    let large_compare = Compare { target: Target::Value(long.into()), ..all_keys_exist("app/") };
    let response = node.request(&app, compare_and_put(&[large_compare], "done"));
    assert_eq!(response, Err(Refusal::OverBudget(Budget::ComparedBytes)));
    assert_eq!(node.key_count(), KEYS as u64, "nothing was written");
    assert!(node.request(&app, compare_and_put(&compares[1..], "done")).is_ok());
    let work = node.store().work() - work;
    assert!(work < 2 * KEYS as u64, "{work}: all comparisons should share one scan");
}

#[test]
fn a_retry_gets_its_stored_outcome_even_if_it_would_now_exceed_the_limit() {
    let mut node = Node::start();
    let write = compare_and_put(&vec![all_keys_exist("app/"); COMPARES + 1], "done");
    let send_with_id = |id, node: &mut Node| {
        let pending = node.begin_with(&admin(), write.clone(), Some(id), WAIT_TIMEOUT);
        node.wait_for(&pending)
    };
    let first = send_with_id("once", &mut node);
    node.put_many("app/", KEYS, b"v", Attach::None);
    assert!(first.is_ok() && send_with_id("once", &mut node) == first);
    assert_eq!(send_with_id("other", &mut node), Err(Refusal::OverBudget(Budget::ComparedRows)));
}

#[test]
fn while_a_costly_entry_is_applied_heartbeats_continue_and_leases_do_not_expire() {
    // Either request deletes all keys.
    let revoke = |lease| Request::RevokeLease(lease);
    let delete = |_| Request::DeleteRange(KeyRange::prefix("app/"));
    for delete_all in [revoke as fn(LeaseId) -> Request, delete] {
        let mut node = Node::start();
        let lease = node.grant_lease(&admin(), 600);
        node.put_many("app/", KEYS, b"v", Attach::Lease(lease));
        let short_lease = node.grant_lease(&admin(), 5);
        node.runs_tasks = false;
        let pending = node.begin(&admin(), delete_all(lease));
        node.advance_until(|node| node.queued_tasks() == 1);
        let heartbeats = take_heartbeats(&node);
        let renewal = node.begin(&admin(), Request::RenewLease(short_lease));
        let other = node.begin(&admin(), Request::txn(Txn::of(vec![Op::put("other", "")])));
        node.advance(Duration::from_secs(10));
        assert!(heartbeats > 0 && take_heartbeats(&node) > 100);
        let view = node.driver.views().load_full().expect("reads should be possible");
        assert_eq!(view.count(), KEYS as u64, "readers should see no partial deletion");
        assert!(!pending.is_complete() && !renewal.is_complete() && !other.is_complete());
        node.runs_tasks = true;
        assert!(node.wait_for(&pending).is_ok() && node.wait_for(&other).is_ok());
        assert!(node.wait_for(&renewal).is_ok(), "the lease should survive the pause");
        assert_eq!(node.key_count(), 1);
        assert!(node.peak_work < TURN_WORK_MAX, "{}", node.peak_work);
    }
}

#[test]
fn a_lease_with_many_keys_expires_in_a_background_task() {
    let mut node = Node::start();
    let lease = node.grant_lease(&admin(), 3);
    node.put_many("app/", KEYS, b"v", Attach::Lease(lease));
    node.peak_work = 0;
    node.advance_until(|node| node.key_count() == 0);
    assert!(node.peak_work < LARGE_WORK, "{}", node.peak_work);
}

#[test]
fn a_cheap_write_overtakes_another_users_costly_writes() {
    let mut node = Node::start();
    node.put_many("app/", 3_000, b"v", Attach::None);
    let app = user("app");
    let costly: Vec<_> = (0..100)
        .map(|_| node.begin(&app, compare_and_put(&[all_keys_exist("app/")], "done")))
        .collect();
    let other = node.begin(&user("db"), compare_and_put(&[all_keys_exist("db/")], "db/k"));
    node.wait_for(&other).unwrap();
    let completed_earlier = costly.iter().filter(|pending| pending.is_complete()).count();
    assert!(completed_earlier < 20, "{completed_earlier}");
    assert!(costly.iter().all(|pending| node.wait_for(pending).is_ok()));
}

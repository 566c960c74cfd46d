//! Tests when large reads are cancelled, and how users share the background threads that run them.

use super::{Node, nested_txn, user};
use paxos_ssh_core::store::range::{KeyRange, RangeRead, SortBy};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::{Attach, Op, OpResult, Txn};
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

/// Builds a transaction with `times` reads of the last `limit` keys. Each read scans all keys.
fn sorted_reads(times: usize, limit: u64) -> Request {
    let mut read = RangeRead::new(KeyRange::prefix("app/"));
    (read.sort_by, read.descending, read.limit) = (SortBy::Key, true, Some(limit));
    Request::txn(nested_txn(vec![Op::Get(read); times]))
}

/// Starts a node with 5,000 keys, whose background tasks are paused.
fn node_with_keys() -> Node {
    let mut node = Node::start();
    node.put_many("app/", 5_000, b"v", Attach::None);
    node.runs_tasks = false;
    node
}

/// Builds a read that would visit 350 million keys, so the test hangs unless it is cancelled.
fn endless_read() -> Request {
    sorted_reads(70_000, 1)
}

#[test]
fn a_read_is_cancelled_when_its_deadline_passes_or_its_client_disconnects() {
    let (mut node, leaving) = (node_with_keys(), user("app"));
    let timed_out = node.begin_with(&user("app"), endless_read(), None, Duration::from_secs(1));
    let abandoned = node.begin(&leaving, endless_read());
    node.advance(Duration::from_secs(2));
    assert_eq!(node.queued_tasks(), 2);
    leaving.leave();
    node.runs_tasks = true;
    node.tick();
    assert!(
        [timed_out, abandoned].iter().all(|read| matches!(read.take(), Err(RequestError::Busy(_))))
    );
}

#[test]
fn one_user_leaves_half_of_the_threads_to_others() {
    let mut node = node_with_keys();
    let flood: Vec<_> = (0..100).map(|_| node.begin(&user("app"), sorted_reads(1, 3))).collect();
    node.tick();
    node.advance_until(|node| node.queued_tasks() > 0);
    let tasks_of_one_user = node.queued_tasks();
    let others: Vec<_> = (0..10).map(|_| node.begin(&user("db"), sorted_reads(1, 3))).collect();
    node.advance(Duration::from_millis(200));
    assert_eq!(node.queued_tasks(), 2 * tasks_of_one_user);
    node.runs_tasks = true;
    for pending in others.iter().chain(&flood) {
        let Ok(Response::Txn(result)) = node.wait_for(pending) else { panic!("the read failed") };
        let [OpResult::Get(range)] = &result.results.unwrap()[..] else {
            panic!("expected one result")
        };
        let keys: Vec<&[u8]> = range.items.iter().map(|item| &item.key[..]).collect();
        assert_eq!(keys, [b"app/004999", b"app/004998", b"app/004997"]);
        assert!(range.more && range.count == 5_000);
    }
}

#[test]
fn reading_the_first_keys_of_a_large_range_needs_no_background_task() {
    let mut node = node_with_keys();
    let mut read = RangeRead::new(KeyRange::prefix("app/"));
    read.limit = Some(10);
    assert!(node.request(&user("app"), Request::txn(Txn::of(vec![Op::Get(read)]))).is_ok());
}

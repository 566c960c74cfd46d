//! Tests when large reads are cancelled, and how users share the threads that run them.

use super::*;
use paxos_ssh::store::range::{RangeRead, SortBy};
use paxos_ssh::store::txn::OpResult;

fn sorted(times: usize, limit: u64) -> Request {
    let mut read = RangeRead::new(KeyRange::prefix("app/"));
    (read.sort_by, read.descending, read.limit) = (SortBy::Key, true, Some(limit));
    Request::txn(nested(vec![Op::Get(read); times]))
}

fn with_keys() -> Node {
    let mut node = Node::at(5);
    node.fill("app/", 5_000, b"v", Attach::None);
    node.threads_run = false;
    node
}

/// Builds a read that would visit 350 million keys, so the test hangs unless it is cancelled.
fn endless() -> Request {
    sorted(70_000, 1)
}

#[test]
fn a_read_ends_with_its_deadline_or_its_client() {
    let (mut node, leaving) = (with_keys(), user("app"));
    let late = node.hand_in(&user("app"), endless(), None, Duration::from_secs(1));
    let left = node.begin(&leaving, endless());
    node.pass(Duration::from_secs(2));
    assert_eq!(node.tasks(), 2);
    leaving.leave();
    node.threads_run = true;
    node.tick();
    assert!([late, left].iter().all(|read| matches!(read.take(), Err(RequestError::Busy(_)))));
}

#[test]
fn one_user_leaves_half_of_the_threads_to_others() {
    let mut node = with_keys();
    let flood: Vec<Pending> = (0..100).map(|_| node.begin(&user("app"), sorted(1, 3))).collect();
    node.tick();
    node.pass_until(|node| node.tasks() > 0);
    let of_one_user = node.tasks();
    let others: Vec<Pending> = (0..10).map(|_| node.begin(&user("db"), sorted(1, 3))).collect();
    node.pass(Duration::from_millis(200));
    assert_eq!(node.tasks(), 2 * of_one_user);
    node.threads_run = true;
    for pending in others.iter().chain(&flood) {
        let Ok(Response::Txn(result)) = node.wait_for(pending) else { panic!("none is refused") };
        let [OpResult::Get(found)] = &result.results.unwrap()[..] else { panic!() };
        let keys: Vec<&[u8]> = found.items.iter().map(|item| &item.key[..]).collect();
        assert_eq!(keys, [b"app/004999", b"app/004998", b"app/004997"]);
        assert!(found.more && found.count == 5_000);
    }
}

#[test]
fn the_first_keys_of_a_large_range_need_no_thread() {
    let mut node = with_keys();
    let mut read = RangeRead::new(KeyRange::prefix("app/"));
    read.limit = Some(10);
    assert!(node.ask(&user("app"), Request::txn(Txn::of(vec![Op::Get(read)]))).is_ok());
}

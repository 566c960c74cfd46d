//! Tests that small requests cannot make a store use excessive memory.
//!
//! `rewrite(key)` is such a request: it writes a key again with its current value, so the store's
//! history of changes has to keep another copy of that value.

use super::{ME, Node, WAIT_TIMEOUT, admin, nested_txn, rewrite};
use crate::driver_fixture::driver_parts;
use crate::fakes::{FakePeers, FakeWorld};
use paxos_ssh_core::store::cost::KEPT_BYTES_MAX;
use paxos_ssh_core::store::outcome::{Budget, Refusal};
use paxos_ssh_core::store::range::KeyRange;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::{Attach, Op, Txn};
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::state::events::RequestError;

/// The memory limit of the store.
const LIMIT: u64 = 32 << 20;

#[test]
fn a_burst_of_rewrites_succeeds_within_bounded_memory() {
    let mut node = Node::start();
    node.set_store_limit(LIMIT);
    node.put_many("big", 8, &[7; 1_500_000], Attach::None);
    let request =
        Request::txn(Txn::of((0..8).map(|index| rewrite(format!("big{index:06}"))).collect()));
    let requests: Vec<_> = (0..30).map(|_| node.begin(&admin(), request.clone())).collect();
    assert!(requests.iter().all(|pending| node.wait_for(pending).is_ok()));
    assert!(node.peak_memory <= LIMIT + (16 << 20), "{} MiB", node.peak_memory >> 20);
}

#[test]
fn the_history_stays_within_its_limit_when_a_node_replays_its_log() {
    let mut node = Node::start();
    node.set_store_limit(LIMIT);
    node.put_many("big", 1, &[7; 1_000_000], Attach::None);
    let request = Request::txn(Txn::of(vec![rewrite("big000000".to_owned())]));
    let requests: Vec<_> = (0..100).map(|_| node.begin(&admin(), request.clone())).collect();
    assert!(requests.iter().all(|pending| node.wait_for(pending).is_ok()));
    node.disk.sync();
    let parts = driver_parts(ME, &node.disk, &FakeWorld::holding_tasks(), &FakePeers::default());
    let restarted = Driver::new(parts).unwrap();
    let store = restarted.store().unwrap();
    assert_eq!(store.digest(), node.store().digest());
    assert!(store.history_memory() <= LIMIT / 4 + (3 << 20), "{}", store.history_memory());
}

#[test]
fn the_size_of_the_values_that_one_transaction_rewrites_is_limited() {
    let mut node = Node::start();
    node.put_many("big", 1, &[7; 1 << 20], Attach::None);
    let put = || Txn::of(vec![rewrite("big000000".to_owned())]);
    // Both branches of a transaction count towards the limit, so each level of nesting doubles
    // the cost of rewriting the 1 MiB value.
    let in_both_branches =
        |txn: Txn| Txn { otherwise: vec![Op::Txn(txn.clone())], ..Txn::of(vec![Op::Txn(txn)]) };
    let with_depth = |depth| Request::txn((0..depth).fold(put(), |txn, _| in_both_branches(txn)));
    let depth_max = (KEPT_BYTES_MAX >> 20).ilog2();
    assert!(node.request(&admin(), with_depth(depth_max)).is_ok());
    assert_eq!(
        node.request(&admin(), with_depth(depth_max + 1)),
        Err(Refusal::OverBudget(Budget::KeptBytes))
    );
}

#[test]
fn pending_writes_count_by_their_future_memory_and_not_their_request_size() {
    let mut node = Node::start();
    node.set_store_limit(1 << 20);
    let tiny_puts = |txn| {
        Request::txn(nested_txn(
            (0..1_000).map(|index| Op::put(format!("{txn}/{index}"), "")).collect(),
        ))
    };
    let requests: Vec<_> = (0..20).map(|txn| node.begin(&admin(), tiny_puts(txn))).collect();
    node.wait_for_all(&requests);
    assert!(node.key_count() > 0 && node.store().memory() <= 1 << 20, "{}", node.store().memory());
}

#[test]
fn a_full_store_refuses_to_attach_existing_keys_to_a_lease() {
    let mut node = Node::start();
    let lease = node.grant_lease(&admin(), 600);
    node.put_many("k", 100, b"v", Attach::None);
    node.set_store_limit(node.store().memory());
    let attach = |index| Op::put_with(format!("k{index:06}"), "v", Attach::Lease(lease));
    let pending = node.begin(&admin(), Request::txn(Txn::of((0..100).map(attach).collect())));
    assert!(matches!(pending.take(), Err(RequestError::NoSpace { .. })));
}

/// A client may number its writes within its own session. The store keeps the outcome of each write
/// until a later request ID acknowledges it.
#[test]
fn a_client_that_acknowledges_nothing_cannot_fill_the_store_with_outcomes() {
    let (mut node, app) = (Node::start(), admin());
    node.set_store_limit(LIMIT);
    let delete = || Request::DeleteRange(KeyRange::key("none"));
    let id = |session: u64, sequence: u64, acknowledged: u64| {
        format!("session-{session:032x}-{sequence}-{acknowledged}")
    };
    let mut refused = 0;
    for session in 0..6 {
        for first in (0..8_000).step_by(1_000) {
            let sequences = first..first + 1_000;
            let requests: Vec<_> = sequences
                .map(|index| {
                    node.begin_with(&app, delete(), Some(&id(session, index, 0)), WAIT_TIMEOUT)
                })
                .collect();
            node.wait_for_all(&requests);
            refused += requests
                .iter()
                .filter(|pending| matches!(pending.take(), Err(RequestError::Busy(_))))
                .count();
        }
    }
    assert!(refused > 0 && node.store().memory() < 8 << 20, "{refused}, {}", node.store().memory());
    // A retry is still admitted, and so is a write that acknowledges earlier outcomes.
    for (session, sequence, acknowledged) in [(0, 7_000, 0), (5, 8_000, 8_000)] {
        let pending = node.begin_with(
            &app,
            delete(),
            Some(&id(session, sequence, acknowledged)),
            WAIT_TIMEOUT,
        );
        assert!(node.wait_for(&pending).is_ok(), "the write should be admitted");
    }
}

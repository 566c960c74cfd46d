//! Tests that small requests cannot make a store use excessive memory.

use super::*;
use paxos_ssh::store::cost::KEPT_BYTES_MAX;
use paxos_ssh::store::outcome::Budget;

const LIMIT: u64 = 32 << 20;

#[test]
fn a_burst_of_kept_values_stays_within_the_bound_and_is_not_refused() {
    for (version, bound) in [(4, 2 * LIMIT + (16 << 20)), (5, LIMIT + (16 << 20))] {
        let mut node = Node::at(version);
        node.limit(LIMIT);
        node.fill("big", 8, &[7; 1_500_000], Attach::None);
        let again = Request::txn(Txn::of((0..8).map(|at| keep(format!("big{at:06}"))).collect()));
        let all: Vec<Pending> = (0..30).map(|_| node.begin(&admin(), again.clone())).collect();
        assert!(all.iter().all(|pending| node.wait_for(pending).is_ok()));
        assert!(node.memory_max <= bound, "{} MiB at version {version}", node.memory_max >> 20);
    }
}

#[test]
fn a_node_that_replays_its_log_keeps_the_limit_of_the_history() {
    let mut node = Node::at(5);
    node.limit(LIMIT);
    node.fill("big", 1, &[7; 1_000_000], Attach::None);
    let again = Request::txn(Txn::of(vec![keep("big000000".to_owned())]));
    let all: Vec<Pending> = (0..100).map(|_| node.begin(&admin(), again.clone())).collect();
    assert!(all.iter().all(|pending| node.wait_for(pending).is_ok()));
    node.disk.sync();
    let again = driver_over(&node.disk, &FakeWorld::holding_tasks(), &FakePeers::default());
    let store = again.store().unwrap();
    assert_eq!(store.digest(), node.store().digest());
    assert!(store.history_memory() <= LIMIT / 4 + (3 << 20), "{}", store.history_memory());
}

#[test]
fn the_values_that_one_transaction_keeps_have_a_budget() {
    for version in [4, 5] {
        let mut node = Node::at(version);
        node.fill("big", 1, &[7; 1 << 20], Attach::None);
        let put = || Txn::of(vec![keep("big000000".to_owned())]);
        // Both branches count, so one key is enough.
        let either =
            |txn: Txn| Txn { otherwise: vec![Op::Txn(txn.clone())], ..Txn::of(vec![Op::Txn(txn)]) };
        let doubled = |times| Request::txn((0..times).fold(put(), |txn, _| either(txn)));
        let fits = (KEPT_BYTES_MAX >> 20).ilog2();
        assert!(node.ask(&admin(), doubled(fits)).is_ok());
        assert_eq!(
            node.ask(&admin(), doubled(fits + 1)),
            Err(Refusal::OverBudget(Budget::KeptBytes))
        );
    }
}

#[test]
fn writes_under_way_count_by_the_memory_that_they_will_take() {
    let mut node = Node::at(5);
    node.limit(1 << 20);
    let tiny = |txn| {
        Request::txn(nested((0..1_000).map(|at| Op::put(format!("{txn}/{at}"), "")).collect()))
    };
    let all: Vec<Pending> = (0..20).map(|txn| node.begin(&admin(), tiny(txn))).collect();
    node.pass_until(|_| all.iter().all(Pending::is_answered));
    assert!(node.keys() > 0 && node.store().memory() <= 1 << 20, "{}", node.store().memory());
}

#[test]
fn a_full_store_takes_no_more_keys_into_a_lease() {
    let mut node = Node::at(5);
    let lease = node.grant(&admin(), 600);
    node.fill("k", 100, b"v", Attach::None);
    node.limit(node.store().memory());
    let attach = |at| Op::put_with(format!("k{at:06}"), "v", Attach::Lease(lease));
    let pending = node.begin(&admin(), Request::txn(Txn::of((0..100).map(attach).collect())));
    assert!(matches!(pending.take(), Err(RequestError::NoSpace { .. })));
}

#[test]
fn a_client_that_acknowledges_nothing_cannot_fill_the_store_with_outcomes() {
    let (mut node, app) = (Node::at(5), admin());
    node.limit(LIMIT);
    let delete = || Request::DeleteRange(KeyRange::key("none"));
    let id = |session: u64, sequence: u64, acknowledged: u64| {
        format!("session-{session:032x}-{sequence}-{acknowledged}")
    };
    let mut refused = 0;
    for session in 0..6 {
        for first in (0..8_000).step_by(1_000) {
            let sequences = first..first + 1_000;
            let all: Vec<_> = sequences
                .map(|at| node.hand_in(&app, delete(), Some(&id(session, at, 0)), WAIT_TIMEOUT))
                .collect();
            node.pass_until(|_| all.iter().all(Pending::is_answered));
            refused +=
                all.iter().filter(|it| matches!(it.take(), Err(RequestError::Busy(_)))).count();
        }
    }
    assert!(refused > 0 && node.store().memory() < 8 << 20, "{refused}, {}", node.store().memory());
    for (session, sequence, acknowledged) in [(0, 7_000, 0), (5, 8_000, 8_000)] {
        let pending =
            node.hand_in(&app, delete(), Some(&id(session, sequence, acknowledged)), WAIT_TIMEOUT);
        assert!(node.wait_for(&pending).is_ok(), "a repetition, or a write that acknowledges");
    }
}

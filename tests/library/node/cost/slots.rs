//! Tests the work limit for a transaction's comparisons, and log entries that are costly to apply.

use super::*;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::state::backlog::TURN_WORK_MAX;
use paxos_ssh::paxos::message::{Message, Payload, Statement};
use paxos_ssh::store::cost::{COMPARED_BYTES_MAX, COMPARED_ROWS_MAX, LARGE_WORK};
use paxos_ssh::store::outcome::Budget;
use paxos_ssh::wire::log::marks::split_mark;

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
    take_statements(node).filter(|it| matches!(it, Statement::Heartbeat { .. })).count()
}

fn take_commands(node: &Node) -> Vec<Bytes> {
    let entries = take_statements(node).flat_map(|statement| match statement {
        Statement::Accept { entries, .. } => entries,
        _ => Vec::new(),
    });
    let commands = entries.filter_map(|entry| match &entry.payload {
        Payload::Command(command) => Some(command.clone()),
        _ => None,
    });
    commands.collect()
}

#[test]
fn compares_have_a_budget_at_both_cluster_versions_and_in_reads() {
    for version in [4, 5] {
        let mut node = Node::at(version);
        node.fill("app/", KEYS, b"v", Attach::None);
        let (app, work) = (user("app"), node.store().work());
        let (all, too_many) =
            (vec![all_exist("app/"); COMPARES + 1], Refusal::OverBudget(Budget::ComparedRows));
        assert_eq!(node.ask(&app, comparing(&all, "done")), Err(too_many));
        let inner = |some: &[Compare]| Op::Txn(Txn { compares: some.to_vec(), ..Txn::default() });
        let reading = Request::txn(nested(all.chunks(42).map(inner).collect()));
        assert_eq!(node.ask(&app, reading), Err(too_many));
        let long = vec![0; COMPARED_BYTES_MAX as usize / KEYS + 1];
        let of_values = Compare { target: Target::Value(long.into()), ..all_exist("app/") };
        let answer = node.ask(&app, comparing(&[of_values], "done"));
        assert_eq!(answer, Err(Refusal::OverBudget(Budget::ComparedBytes)));
        assert_eq!(node.keys(), KEYS as u64, "nothing was written");
        assert!(node.ask(&app, comparing(&all[1..], "done")).is_ok());
        let work = node.store().work() - work;
        assert!(work < 2 * KEYS as u64, "{work}: the keys are visited once for all compares");
    }
}

#[test]
fn a_repetition_is_not_refused_for_what_it_would_cost_now() {
    for version in [4, 5] {
        let mut node = Node::at(version);
        let write = comparing(&vec![all_exist("app/"); COMPARES + 1], "done");
        let under = |id, node: &mut Node| {
            let pending = node.hand_in(&admin(), write.clone(), Some(id), WAIT_TIMEOUT);
            node.wait_for(&pending)
        };
        let first = under("once", &mut node);
        node.fill("app/", KEYS, b"v", Attach::None);
        assert!(first.is_ok() && under("once", &mut node) == first);
        assert_eq!(under("other", &mut node), Err(Refusal::OverBudget(Budget::ComparedRows)));
    }
}

#[test]
fn a_large_slot_is_applied_beside_the_node_which_leads_on_and_spares_leases() {
    let revoke = |lease| Request::RevokeLease(lease);
    let delete = |_| Request::DeleteRange(KeyRange::prefix("app/"));
    for (version, large) in [(4, revoke as fn(LeaseId) -> Request), (5, delete)] {
        let mut node = Node::at(version);
        let lease = node.grant(&admin(), 600);
        node.fill("app/", KEYS, b"v", Attach::Lease(lease));
        let short = node.grant(&admin(), 5);
        node.threads_run = false;
        let pending = node.begin(&admin(), large(lease));
        node.pass_until(|node| node.tasks() == 1);
        let heartbeats = take_heartbeats(&node);
        let renewal = node.begin(&admin(), Request::RenewLease(short));
        let other = node.begin(&admin(), Request::txn(Txn::of(vec![Op::put("other", "")])));
        node.pass(Duration::from_secs(10));
        assert!(heartbeats > 0 && take_heartbeats(&node) > 100);
        let view = node.driver.views().load_full().expect("readers have a view");
        assert_eq!(view.count(), KEYS as u64, "readers see no part of the slot");
        assert!(!pending.is_answered() && !renewal.is_answered() && !other.is_answered());
        node.threads_run = true;
        assert!(node.wait_for(&pending).is_ok() && node.wait_for(&other).is_ok());
        assert!(node.wait_for(&renewal).is_ok(), "the pause counts as an outage");
        assert_eq!(node.keys(), 1);
        assert!(node.turn_work_max < TURN_WORK_MAX, "{}", node.turn_work_max);
    }
}

#[test]
fn a_lease_with_many_keys_runs_out_beside_the_node() {
    let mut node = Node::at(5);
    let lease = node.grant(&admin(), 3);
    node.fill("app/", KEYS, b"v", Attach::Lease(lease));
    node.turn_work_max = 0;
    node.pass_until(|node| node.keys() == 0);
    assert!(node.turn_work_max < LARGE_WORK, "{}", node.turn_work_max);
}

#[test]
fn a_write_of_another_user_passes_a_queue_of_costly_ones() {
    let mut node = Node::at(5);
    node.fill("app/", 3_000, b"v", Attach::None);
    let app = user("app");
    let costly: Vec<Pending> =
        (0..100).map(|_| node.begin(&app, comparing(&[all_exist("app/")], "done"))).collect();
    let other = node.begin(&user("db"), comparing(&[all_exist("db/")], "db/k"));
    node.wait_for(&other).unwrap();
    let before_it = costly.iter().filter(|pending| pending.is_answered()).count();
    assert!(before_it < 20, "{before_it}");
    assert!(costly.iter().all(|pending| node.wait_for(pending).is_ok()));
}

/// A node of an older version would skip such an entry, and its store would diverge.
#[test]
fn no_entry_of_cluster_version_5_is_proposed_below_it() {
    let is_new = |command: &Bytes| {
        matches!(split_mark(command).1, [1, 10..=255, ..] | [2, 8..=255, ..] | [2, 2, 5..=255])
    };
    let mut node = Node::at(4);
    let new_entries_of_some_requests = |node: &mut Node| {
        let app = user("app");
        node.limit(64 << 20);
        let lease = node.grant(&app, 60);
        node.put(&app, "app/a", Attach::Lease(lease)).unwrap();
        node.put(&app, "app/b", Attach::Ttl(60)).unwrap();
        node.ask(&app, Request::RenewLease(lease)).unwrap();
        node.ask(&app, Request::RevokeLease(lease)).unwrap();
        take_commands(node).iter().filter(|it| is_new(it)).count()
    };
    assert_eq!(new_entries_of_some_requests(&mut node), 0);
    node.raise(5);
    // The six entries are the version change, the history limit and the four writes.
    assert_eq!(new_entries_of_some_requests(&mut node), 6);
}

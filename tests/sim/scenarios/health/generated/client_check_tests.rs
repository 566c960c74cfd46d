//! Tests `client_checks` with synthetic histories of three nodes and one client. Times are in
//! milliseconds.
//!
//! The checks decide whether a client's failure is excused by the state of the nodes. That depends
//! on its `Route`: `FirstNode` uses only node 1, `AnyNode` and `Sidecar` can fail over, and `Relay`
//! makes one attempt at a node that reports a quorum.

use super::checker::{Checker, Violation};
use super::checker_tests::{healthy_history, set_outcomes};
use super::history::{ClientHistory, History, Operation, Outcome, Request, Route};
use super::plan::{CLIENT_HOST, Direction, Fault, Kind, Plan, Target};
use super::plan_tests::{FAULT_BEGINS, N1, N2, fixed_plan};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;

/// Returns a history in which the nodes serve at once, and one client sees each write at once.
fn with_client(route: Route) -> History {
    let mut history = healthy_history();
    let writes =
        history.requests.iter_mut().filter(|request| request.operation == Operation::Write);
    let mut events = Vec::new();
    for (revision, write) in (1..).zip(writes) {
        write.revision = Some(revision);
        events.push((write.ended, revision));
    }
    let name = "client".to_owned();
    let (requests, warnings, lost_lock) = Default::default();
    history.clients.push(ClientHistory { name, route, requests, events, warnings, lost_lock });
    history
}

fn violations(plan: &Plan, history: &History) -> Vec<Violation> {
    let findings = Checker { plan, history }.check_clients();
    findings.into_iter().filter_map(|(kind, finding)| finding.map(|_| kind)).collect()
}

/// Makes the requests at the local sockets of `nodes` fail during the fault.
fn fail_at(history: &mut History, nodes: &[NodeId]) {
    set_outcomes(history, &Outcome::Failed(String::new()), |request| nodes.contains(&request.node));
}

/// Returns the history of `with_client`, in which one write of the client also times out.
fn with_failed_write(route: Route) -> History {
    let (mut history, outcome) = (with_client(route), Outcome::Failed(String::new()));
    let (node, operation) = (CLIENT_HOST, Operation::Write);
    let write = Request { node, operation, sent: 20_000, ended: 25_000, outcome, revision: None };
    history.clients[0].requests.push(write);
    history
}

pub fn a_client_must_succeed_if_a_failover_is_enough() {
    // `is_violation` is whether the client should have succeeded despite the failing nodes.
    for (route, failing_nodes, is_violation) in [
        (Route::AnyNode, &[][..], true),
        (Route::AnyNode, &[N1], true),
        (Route::Sidecar, &[N1], true),
        (Route::AnyNode, &[N1, N2], false),
        (Route::Relay, &[], true),
        (Route::Relay, &[N1], false),
        (Route::FirstNode, &[N1], false),
        (Route::FirstNode, &[N2], true),
    ] {
        let mut history = with_failed_write(route);
        fail_at(&mut history, failing_nodes);
        let expected = Vec::from_iter(is_violation.then_some(Violation::ClientRequest));
        assert_eq!(
            violations(&fixed_plan(3, &[]), &history),
            expected,
            "{route:?}, {failing_nodes:?}"
        );
    }
    // The relay must avoid a failing node that reports that it has no quorum.
    let mut without_quorum = with_failed_write(Route::Relay);
    fail_at(&mut without_quorum, &[N1]);
    let reports = without_quorum.samples.iter_mut().flat_map(|sample| &mut sample.reports[0]);
    reports.for_each(|report| report.health = Health::NoQuorum);
    assert_eq!(violations(&fixed_plan(3, &[]), &without_quorum), [Violation::ClientRequest]);
}

/// A client must succeed if the nodes respond in 2.4 s, but may time out if they take 4.5 s.
pub fn a_client_must_wait_for_a_slow_response() {
    for (millis, expected) in [(2_400, &[Violation::ClientRequest][..]), (4_500, &[])] {
        let mut history = with_failed_write(Route::Sidecar);
        history.requests.iter_mut().for_each(|request| request.ended += millis);
        assert_eq!(violations(&fixed_plan(3, &[]), &history), expected);
    }
}

pub fn a_cut_excuses_a_lost_lock_and_a_restart_only_a_request() {
    let mut history = with_failed_write(Route::Sidecar);
    history.clients[0].lost_lock = Some((25_000, String::new()));
    let mut plan = fixed_plan(3, &[]);
    assert_eq!(violations(&plan, &history), [Violation::ClientRequest, Violation::ClientLock]);
    plan.clients.sidecar_restart = Some(18_000);
    assert_eq!(violations(&plan, &history), [Violation::ClientLock]);
    let (kind, target, direction) = (Kind::Cut, Target::Node(CLIENT_HOST), Direction::Both);
    plan.clients.fault =
        Some(Fault { kind, target, direction, begins: FAULT_BEGINS, phases: None });
    assert_eq!(violations(&plan, &history), []);
}

pub fn a_stale_stream_must_move_or_report_it() {
    // Node 1 fails, and the watch delivers nothing until the time `until`.
    let stalled = |route, until: u64| {
        let mut history = with_client(route);
        fail_at(&mut history, &[N1]);
        for (at, _) in history.clients[0].events.iter_mut().filter(|(at, _)| *at > FAULT_BEGINS) {
            *at = until.max(*at);
        }
        history
    };
    let plan = fixed_plan(3, &[]);
    assert_eq!(violations(&plan, &stalled(Route::AnyNode, FAULT_BEGINS + 15_000)), []);
    for route in [Route::AnyNode, Route::FirstNode] {
        let mut history = stalled(route, 30_000);
        assert_eq!(violations(&plan, &history), [Violation::ClientStream]);
        history.clients[0].warnings.push((15_000, String::new()));
        assert_eq!(violations(&plan, &history), []);
    }
    // A node without a leader cannot know that it is behind.
    let mut without_leader = stalled(Route::FirstNode, 30_000);
    without_leader.samples[200].reports[0].as_mut().unwrap().has_leader = false;
    assert_eq!(violations(&plan, &without_leader), []);
}

pub fn a_stream_must_deliver_each_event_once() {
    // A skipped event, a repeated event, and an idle watch that never responds.
    let corruptions: [fn(&mut History); 3] = [
        |history| _ = history.clients[0].events.remove(9),
        |history| history.clients[0].events.insert(9, (3_000, 9)),
        |history| history.silent_watches = 1,
    ];
    assert_eq!(violations(&fixed_plan(3, &[]), &with_client(Route::AnyNode)), []);
    for corrupt in corruptions {
        let mut history = with_client(Route::AnyNode);
        corrupt(&mut history);
        assert_eq!(violations(&fixed_plan(3, &[]), &history), [Violation::ClientStream]);
    }
}

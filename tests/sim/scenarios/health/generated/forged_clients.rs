//! Tests the checks of real clients with forged histories. The tests are registered in
//! `catalog.rs`.

use super::checker::{Checker, Failure};
use super::forged::{calm, end_with};
use super::history::{ClientHistory, History, Operation, Outcome, Request, Route};
use super::plan::{CLIENT_HOST, Direction, Fault, Kind, Plan, Target};
use super::tests::{BEGINS, N1, N2, plan};
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;

/// Returns a history in which the nodes serve at once, and one client sees each write at once.
fn with_client(route: Route) -> History {
    let mut history = calm();
    let writes = history.requests.iter_mut().filter(|it| it.operation == Operation::Write);
    let mut events = Vec::new();
    for (revision, write) in (1..).zip(writes) {
        write.revision = Some(revision);
        events.push((write.ended, revision));
    }
    let (name, events) = ("client".to_owned(), Some(events));
    let (requests, warnings, lost_lock) = Default::default();
    history.clients.push(ClientHistory { name, route, requests, events, warnings, lost_lock });
    history
}

fn failures(plan: &Plan, history: &History) -> Vec<Failure> {
    let findings = Checker { plan, history }.client_failures();
    findings.into_iter().filter_map(|(failure, finding)| finding.map(|_| failure)).collect()
}

fn fail_at(history: &mut History, nodes: &[NodeId]) {
    end_with(history, &Outcome::Failed(String::new()), |it| nodes.contains(&it.node));
}

fn with_failed_write(route: Route) -> History {
    let (mut history, outcome) = (with_client(route), Outcome::Failed(String::new()));
    let (node, operation) = (CLIENT_HOST, Operation::Write);
    let write = Request { node, operation, sent: 20_000, ended: 25_000, outcome, revision: None };
    history.clients[0].requests.push(write);
    history
}

pub fn a_client_must_succeed_if_a_failover_is_enough() {
    for (route, failing, is_wrong) in [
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
        fail_at(&mut history, failing);
        let expected = Vec::from_iter(is_wrong.then_some(Failure::ClientRequest));
        assert_eq!(failures(&plan(3, &[]), &history), expected, "{route:?}, {failing:?}");
    }
    let mut skipped = with_failed_write(Route::Relay);
    fail_at(&mut skipped, &[N1]);
    let reports = skipped.samples.iter_mut().flat_map(|sample| &mut sample.reports[0]);
    reports.for_each(|report| report.health = Health::NoQuorum);
    assert_eq!(failures(&plan(3, &[]), &skipped), [Failure::ClientRequest]);
}

pub fn a_client_must_wait_for_a_slow_response() {
    for (millis, expected) in [(2_400, &[Failure::ClientRequest][..]), (4_500, &[])] {
        let mut history = with_failed_write(Route::Sidecar);
        history.requests.iter_mut().for_each(|it| it.ended += millis);
        assert_eq!(failures(&plan(3, &[]), &history), expected);
    }
}

pub fn a_cut_excuses_a_lost_lock_and_a_restart_only_a_request() {
    let mut history = with_failed_write(Route::Sidecar);
    history.clients[0].lost_lock = Some((25_000, String::new()));
    let mut plan = plan(3, &[]);
    assert_eq!(failures(&plan, &history), [Failure::ClientRequest, Failure::ClientLock]);
    plan.clients.sidecar_restart = Some(18_000);
    assert_eq!(failures(&plan, &history), [Failure::ClientLock]);
    let (kind, target, direction) = (Kind::Cut, Target::Node(CLIENT_HOST), Direction::Both);
    plan.clients.fault = Some(Fault { kind, target, direction, begins: BEGINS, phases: None });
    assert_eq!(failures(&plan, &history), []);
}

pub fn a_stale_stream_must_move_or_report_it() {
    let stalled = |route, until: u64| {
        let mut history = with_client(route);
        fail_at(&mut history, &[N1]);
        for (at, _) in history.clients[0].events.iter_mut().flatten().filter(|it| it.0 > BEGINS) {
            *at = until.max(*at);
        }
        history
    };
    let plan = plan(3, &[]);
    assert_eq!(failures(&plan, &stalled(Route::AnyNode, BEGINS + 15_000)), []);
    for route in [Route::AnyNode, Route::FirstNode] {
        let mut history = stalled(route, 30_000);
        assert_eq!(failures(&plan, &history), [Failure::ClientStream]);
        history.clients[0].warnings.push((15_000, String::new()));
        assert_eq!(failures(&plan, &history), []);
    }
    let mut without_leader = stalled(Route::FirstNode, 30_000);
    without_leader.samples[200].reports[0].as_mut().unwrap().has_leader = false;
    assert_eq!(failures(&plan, &without_leader), []);
}

pub fn a_stream_must_deliver_each_event_once() {
    let damages: [fn(&mut History); 3] = [
        |it| _ = it.clients[0].events.as_mut().unwrap().remove(9),
        |it| it.clients[0].events.as_mut().unwrap().insert(9, (3_000, 9)),
        |it| it.silent_watches = 1,
    ];
    assert_eq!(failures(&plan(3, &[]), &with_client(Route::AnyNode)), []);
    for damage in damages {
        let mut history = with_client(Route::AnyNode);
        damage(&mut history);
        assert_eq!(failures(&plan(3, &[]), &history), [Failure::ClientStream]);
    }
}

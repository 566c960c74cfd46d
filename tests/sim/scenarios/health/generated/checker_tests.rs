//! Tests the checker with synthetic histories whose violations are known. A *history* records the
//! requests of a run and the nodes' status reports, and the checker finds where they contradict
//! each other or the planned faults. Times are in milliseconds, and `samples[n]` is the sample at
//! `n * STEP`.

use super::checker::{HEALTHY_WITHIN, Violation, check};
use super::history::{Claim, History, Operation, Outcome, Report, Request, Sample, Source};
use super::oracle::resumes_within;
use super::plan::{END, Kind, STEP, Target};
use super::plan_tests::{FAULT_BEGINS, N1, N2, N3, THROTTLED, fixed_plan};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;

const READY: bool = true;
const UNREADY: bool = false;
const SERVING: bool = true;
const NOT_SERVING: bool = false;

/// Builds a history of three nodes. From `FAULT_BEGINS` to `END`, all nodes report `health` and
/// `is_ready`, and requests take `latency`, or fail if it is `None`. At other times all is well.
pub fn build_history(health: Health, is_ready: bool, latency: Option<u64>) -> History {
    let mut history = History::default();
    for at in (0..=END + HEALTHY_WITHIN).step_by(STEP as usize) {
        let (health, is_ready, latency) = if at > FAULT_BEGINS && at < END {
            (health, is_ready, latency)
        } else {
            (Health::Healthy, true, Some(0))
        };
        let report = Report {
            health,
            why: String::new(),
            is_ready,
            has_leader: true,
            chosen: 0,
            has_lost_lock: false,
        };
        let reports = vec![Some(report); 3];
        history.samples.push(Sample {
            at,
            leader: Some(N1),
            ballot: 1,
            is_replicating: Some(false),
            reports,
        });
        for operation in
            Operation::SMALL.into_iter().filter(|operation| at % operation.interval() == 0)
        {
            history.requests.extend([N1, N2, N3].map(|node| {
                let outcome =
                    latency.map_or(Outcome::Failed(String::new()), |_| Outcome::Succeeded);
                Request {
                    node,
                    operation,
                    sent: at - latency.unwrap_or(0),
                    ended: at,
                    outcome,
                    revision: None,
                }
            }));
        }
    }
    history
}

/// Returns the kinds of violation that the checker finds in `history`, for a plan with `faults`.
pub fn violations(faults: &[(Kind, Target)], history: &History) -> Vec<Violation> {
    check(&fixed_plan(3, faults), history).violations.into_iter().map(|(kind, _)| kind).collect()
}

pub fn each_kind_of_violation_is_detected() {
    use Health::{Degraded, Healthy};
    let (all_throttled, leader_throttled) =
        ((THROTTLED, Target::All), (THROTTLED, Target::Node(N1)));
    let slow_disks = (Kind::SlowSyncs { millis: 1_700 }, Target::All);
    let healthy = healthy_history();
    let (mut leader_changed, mut lock_lost, mut unready) =
        (healthy.clone(), healthy.clone(), healthy.clone());
    leader_changed.samples[200].leader = Some(N2);
    lock_lost.samples[200].reports[1].as_mut().unwrap().has_lost_lock = true;
    unready.samples.last_mut().unwrap().reports[1].as_mut().unwrap().is_ready = false;
    // The cases, in order: healthy although requests fail or are slow (three cases), ready although
    // reads fail, healthy although a log is lost, degraded without a fault, a leader change without
    // a fault, unready long after the fault, no failover, and a lock lost without a fault.
    for (fault, history, expected) in [
        (Some(all_throttled), build_history(Healthy, UNREADY, None), Violation::Status),
        (Some(all_throttled), build_history(Healthy, READY, Some(3_000)), Violation::Status),
        (Some(slow_disks), build_history(Healthy, READY, Some(1_800)), Violation::Status),
        (Some(all_throttled), build_history(Degraded, READY, None), Violation::Readiness),
        (Some((Kind::DeletedLog, Target::Node(N2))), healthy, Violation::Margin),
        (None, build_history(Degraded, READY, Some(0)), Violation::FalseAlarm),
        (None, leader_changed, Violation::FalseAlarm),
        (Some(all_throttled), unready, Violation::FalseAlarm),
        (Some(leader_throttled), build_history(Degraded, UNREADY, None), Violation::NoResumption),
        (None, lock_lost, Violation::NoResumption),
    ] {
        assert_eq!(violations(fault.as_slice(), &history), [expected], "{fault:?}");
    }
}

pub fn truthful_reports_and_excused_alarms_pass() {
    assert_eq!(violations(&[], &build_history(Health::Healthy, READY, Some(0))), []);
    assert_eq!(violations(&[], &build_history(Health::Degraded, READY, Some(3_000))), []);
    let cut = check(
        &fixed_plan(3, &[(Kind::Cut, Target::All)]),
        &build_history(Health::NoQuorum, UNREADY, None),
    );
    assert_eq!((cut.violations, cut.report_delays), (vec![], vec![Some(STEP); 3]));
    // Nodes may stay ready while their reads wait for slow replication, unless a different leader
    // could serve them.
    let mut loaded = build_history(Health::Degraded, READY, None);
    for sample in &mut loaded.samples {
        sample.is_replicating = Some(true);
    }
    assert_eq!(violations(&[(THROTTLED, Target::All)], &loaded), []);
    let with_better_leader = violations(&[(THROTTLED, Target::Node(N1))], &loaded);
    assert_eq!(with_better_leader, [Violation::Readiness, Violation::NoResumption]);
}

/// A leader with bad links may stay while it serves a quorum, although it does not serve a third
/// node. Replacing it is then no violation either, but the new leader must serve that node in time.
pub fn an_excused_outage_may_end_with_a_failover() {
    let faults = [(THROTTLED, Target::Node(N1))];
    let allowed = resumes_within(&fixed_plan(3, &faults));
    let is_late = |failover: u64, resumes: u64| {
        let mut history = healthy_history();
        history.requests.retain(|request| {
            request.node != N3 || !(FAULT_BEGINS..resumes).contains(&request.sent)
        });
        for sample in history.samples.iter_mut().filter(|sample| sample.at >= failover) {
            sample.leader = Some(N2);
            sample.ballot = 2;
        }
        violations(&faults, &history).contains(&Violation::NoResumption)
    };
    for failover in (FAULT_BEGINS + allowed..END - 2 * allowed).step_by(2_000) {
        assert!(!is_late(failover, failover + 2_000), "failover at {failover} ms");
        assert!(is_late(failover, failover + allowed), "failover at {failover} ms");
    }
}

/// Histories of real processes lack `is_replicating`, so the checker must infer it from the plan.
pub fn the_plan_stands_in_for_a_missing_observation_of_batches() {
    let mut ready = build_history(Health::Degraded, READY, None);
    for sample in &mut ready.samples {
        sample.is_replicating = None;
    }
    assert_eq!(violations(&[(THROTTLED, Target::All)], &ready), []);
    let slow_disks = (Kind::SlowSyncs { millis: 5_000 }, Target::All);
    assert_eq!(violations(&[slow_disks], &ready), [Violation::Readiness]);
}

pub fn an_incomplete_history_is_refused() {
    let (plan, whole) = (fixed_plan(3, &[]), build_history(Health::Healthy, READY, Some(0)));
    assert_eq!(whole.validate(&plan), Ok(()));
    let corruptions: [fn(&mut History); 4] = [
        |history| history.samples.truncate(100),
        |history| drop(history.samples.remove(100)),
        |history| history.samples[100].reports.truncate(2),
        |history| history.requests.retain(|request| request.node != N2),
    ];
    for corrupt in corruptions {
        let mut history = whole.clone();
        corrupt(&mut history);
        assert!(history.validate(&plan).is_err());
    }
}

pub fn healthy_history() -> History {
    build_history(Health::Healthy, READY, Some(0))
}

/// Changes the reports of some nodes from `FAULT_BEGINS` to `END`.
pub fn change_reports(history: &mut History, nodes: &[NodeId], change: fn(&mut Option<Report>)) {
    for sample in
        history.samples.iter_mut().filter(|sample| (FAULT_BEGINS..END).contains(&sample.at))
    {
        nodes.iter().for_each(|node| change(&mut sample.reports[node.0 as usize - 1]));
    }
}

/// Gives this outcome to the selected requests from `FAULT_BEGINS` to `END`.
pub fn set_outcomes(history: &mut History, outcome: &Outcome, selects: impl Fn(&Request) -> bool) {
    let requests =
        history.requests.iter_mut().filter(|request| (FAULT_BEGINS..END).contains(&request.sent));
    requests
        .filter(|request| selects(request))
        .for_each(|request| request.outcome = outcome.clone());
}

fn make_unready(report: &mut Option<Report>) {
    report.as_mut().unwrap().is_ready = false;
}

pub fn requests_must_not_fail_without_a_fault() {
    let mut failing = healthy_history();
    // A request succeeds every 6 s, so there is no outage, but most requests fail.
    set_outcomes(&mut failing, &Outcome::Failed(String::new()), |request| {
        request.sent % 6_000 != 0
    });
    assert_eq!(violations(&[], &failing), [Violation::FailedRequests]);

    // Refused writes of the load count as failures too.
    let mut refusing = healthy_history();
    let writes = refusing.requests.iter().filter(|request| request.operation == Operation::Write);
    let load = Vec::from_iter(
        writes.map(|request| Request { operation: Operation::Load, ..request.clone() }),
    );
    refusing.requests.extend(load.into_iter().filter(|request| request.sent < END));
    refusing.requests.sort_by_key(|request| request.ended);
    assert_eq!(violations(&[], &refusing), []);
    set_outcomes(&mut refusing, &Outcome::Refused(String::new()), |request| {
        request.operation == Operation::Load
    });
    assert_eq!(violations(&[], &refusing), [Violation::FailedRequests]);
}

pub fn a_node_that_serves_reads_must_be_ready() {
    // Slow writes excuse the status `degraded`, but not an unready node.
    let mut without_fault = healthy_history();
    for request in
        without_fault.requests.iter_mut().filter(|request| request.operation == Operation::Write)
    {
        request.sent = request.ended.saturating_sub(1_200);
    }
    change_reports(&mut without_fault, &[N1, N2, N3], make_unready);
    assert_eq!(violations(&[], &without_fault), [Violation::FalseAlarm]);

    // A paused node does not excuse the other nodes for being unready.
    let (pause, mut paused) = ([(Kind::Pause, Target::Node(N3))], healthy_history());
    set_outcomes(&mut paused, &Outcome::Failed(String::new()), |request| request.node == N3);
    change_reports(&mut paused, &[N3], |report| *report = None);
    change_reports(&mut paused, &[N1, N2], |report| {
        report.as_mut().unwrap().health = Health::Degraded
    });
    assert_eq!(violations(&pause, &paused), []);
    change_reports(&mut paused, &[N1, N2], make_unready);
    assert_eq!(violations(&pause, &paused), [Violation::FalseAlarm]);
}

pub fn a_node_must_not_lag_for_ever_without_a_fault() {
    // Node 2 learns slots at half the rate of the other nodes, and reports that it is degraded.
    let mut lagging = healthy_history();
    for sample in &mut lagging.samples {
        for report in sample.reports.iter_mut().flatten() {
            report.chosen = sample.at;
        }
        let report = sample.reports[1].as_mut().unwrap();
        report.chosen = sample.at / 2;
        if sample.at >= 2 * FAULT_BEGINS {
            report.health = Health::Degraded;
        }
    }
    assert_eq!(violations(&[], &lagging), [Violation::FalseAlarm]);
}

pub fn a_harmless_fault_must_not_cause_a_storm_of_elections() {
    let (harmless, mut storm) =
        ([(Kind::Delay { millis: 20 }, Target::Node(N2))], healthy_history());
    assert_eq!(violations(&harmless, &storm), []);
    for sample in storm.samples.iter_mut().filter(|sample| sample.at > FAULT_BEGINS) {
        // A new ballot every 500 ms.
        sample.ballot = sample.at.min(END) / 500;
    }
    assert_eq!(violations(&harmless, &storm), [Violation::FalseAlarm]);
}

pub fn a_node_whose_writes_all_fail_at_once_must_not_be_healthy() {
    for outcome in [Outcome::Failed(String::new()), Outcome::Refused(String::new())] {
        let mut failing = healthy_history();
        set_outcomes(&mut failing, &outcome, |request| request.operation == Operation::Write);
        assert_eq!(violations(&[(THROTTLED, Target::All)], &failing), [Violation::Status]);
    }
}

/// Builds a *claim*: a statement by an exit code, endpoint or metric on whether requests succeed.
pub fn claim(source: Source, began: u64, serves: bool) -> Claim {
    let name = "an interface".to_owned();
    Claim { name, source, began, ended: began + STEP, serves, is_healthy: false }
}

pub fn no_interface_may_claim_service_while_no_request_succeeds() {
    let hanging = [(Kind::HangingSyncs, Target::Pair(N2, N3))];
    for source in [Source::Node(N1), Source::Controller, Source::Sidecar] {
        let mut outage = build_history(Health::Degraded, UNREADY, None);
        // Early in an outage, an interface may still claim service.
        outage.claims =
            vec![claim(source, FAULT_BEGINS + 5_000, SERVING), claim(source, 25_000, NOT_SERVING)];
        assert_eq!(violations(&hanging, &outage), [], "{source:?}");
        outage.claims.push(claim(source, 26_000, SERVING));
        assert_eq!(violations(&hanging, &outage), [Violation::Claim], "{source:?}");

        let mut served = healthy_history();
        served.claims = vec![claim(source, 25_000, NOT_SERVING)];
        assert_eq!(violations(&[], &served), [Violation::Claim], "{source:?}");
    }
}

pub fn the_controller_must_agree_with_the_nodes() {
    let controller =
        |is_healthy| Claim { is_healthy, ..claim(Source::Controller, 20_000, SERVING) };
    for (health, is_healthy) in [(Health::Healthy, true), (Health::Degraded, false)] {
        let mut history = build_history(health, READY, Some(0));
        history.claims = vec![controller(is_healthy)];
        assert_eq!(violations(&[(THROTTLED, Target::All)], &history), []);
        history.claims = vec![controller(!is_healthy)];
        assert_eq!(violations(&[(THROTTLED, Target::All)], &history), [Violation::Claim]);
    }
}

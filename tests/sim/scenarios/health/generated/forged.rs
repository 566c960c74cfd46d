//! Tests the checker with forged histories. The tests are registered in `catalog.rs`.

use super::checker::{Failure, HEALTHY_WITHIN, check};
use super::history::{Claim, History, Operation, Outcome, Report, Request, Sample, Source};
use super::plan::{END, Kind, STEP, Target};
use super::tests::{BEGINS, N1, N2, N3, THROTTLED, plan};
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;

/// Builds a history of three nodes. From `BEGINS` to `END`, all nodes report `health` and
/// `is_ready`, and requests take `latency`, or fail if it is `None`.
pub fn history(health: Health, is_ready: bool, latency: Option<u64>) -> History {
    let mut history = History::default();
    for at in (0..=END + HEALTHY_WITHIN).step_by(STEP as usize) {
        let (health, is_ready, latency) = if at > BEGINS && at < END {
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
        for operation in Operation::SMALL.into_iter().filter(|it| at % it.interval() == 0) {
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

pub fn failures(faults: &[(Kind, Target)], history: &History) -> Vec<Failure> {
    check(&plan(3, faults), history).violations.into_iter().map(|it| it.0).collect()
}

pub fn each_kind_of_violation_is_detected() {
    use Health::{Degraded, Healthy};
    let (all, leader) = ((THROTTLED, Target::All), (THROTTLED, Target::Node(N1)));
    let disks = (Kind::SlowSyncs { millis: 1_700 }, Target::All);
    let calm = history(Healthy, true, Some(0));
    let (mut elected, mut unlocked, mut unready) = (calm.clone(), calm.clone(), calm.clone());
    elected.samples[200].leader = Some(N2);
    unlocked.samples[200].reports[1].as_mut().unwrap().has_lost_lock = true;
    unready.samples.last_mut().unwrap().reports[1].as_mut().unwrap().is_ready = false;
    for (fault, history, expected) in [
        (Some(all), history(Healthy, false, None), Failure::Status),
        (Some(all), history(Healthy, true, Some(3_000)), Failure::Status),
        (Some(disks), history(Healthy, true, Some(1_800)), Failure::Status),
        (Some(all), history(Degraded, true, None), Failure::Readiness),
        (Some((Kind::DeletedLog, Target::Node(N2))), calm, Failure::Margin),
        (None, history(Degraded, true, Some(0)), Failure::FalseAlarm),
        (None, elected, Failure::FalseAlarm),
        (Some(all), unready, Failure::FalseAlarm),
        (Some(leader), history(Degraded, false, None), Failure::NoResumption),
        (None, unlocked, Failure::NoResumption),
    ] {
        assert_eq!(failures(fault.as_slice(), &history), [expected], "{fault:?}");
    }
}

pub fn truthful_reports_and_excused_alarms_pass() {
    assert_eq!(failures(&[], &history(Health::Healthy, true, Some(0))), []);
    assert_eq!(failures(&[], &history(Health::Degraded, true, Some(3_000))), []);
    let cut = check(&plan(3, &[(Kind::Cut, Target::All)]), &history(Health::NoQuorum, false, None));
    assert_eq!((cut.violations, cut.report_delays), (vec![], vec![Some(STEP); 3]));
    let mut loaded = history(Health::Degraded, true, None);
    for sample in &mut loaded.samples {
        sample.is_replicating = Some(true);
    }
    assert_eq!(failures(&[(THROTTLED, Target::All)], &loaded), []);
    let with_better_leader = failures(&[(THROTTLED, Target::Node(N1))], &loaded);
    assert_eq!(with_better_leader, [Failure::Readiness, Failure::NoResumption]);
}

pub fn without_an_observation_the_plan_shows_whether_batches_may_be_moving() {
    let mut ready = history(Health::Degraded, true, None);
    for sample in &mut ready.samples {
        sample.is_replicating = None;
    }
    assert_eq!(failures(&[(THROTTLED, Target::All)], &ready), []);
    let slow_disks = (Kind::SlowSyncs { millis: 5_000 }, Target::All);
    assert_eq!(failures(&[slow_disks], &ready), [Failure::Readiness]);
}

pub fn an_incomplete_history_is_refused() {
    let (plan, whole) = (plan(3, &[]), history(Health::Healthy, true, Some(0)));
    assert_eq!(whole.validate(&plan), Ok(()));
    let damages: [fn(&mut History); 4] = [
        |it| it.samples.truncate(100),
        |it| drop(it.samples.remove(100)),
        |it| it.samples[100].reports.truncate(2),
        |it| it.requests.retain(|request| request.node != N2),
    ];
    for damage in damages {
        let mut history = whole.clone();
        damage(&mut history);
        assert!(history.validate(&plan).is_err());
    }
}

pub fn calm() -> History {
    history(Health::Healthy, true, Some(0))
}

/// Changes the reports of some nodes from `BEGINS` to `END`.
pub fn change_reports(history: &mut History, nodes: &[NodeId], change: fn(&mut Option<Report>)) {
    for sample in history.samples.iter_mut().filter(|it| (BEGINS..END).contains(&it.at)) {
        nodes.iter().for_each(|node| change(&mut sample.reports[node.0 as usize - 1]));
    }
}

/// Gives this outcome to the selected requests from `BEGINS` to `END`.
pub fn end_with(history: &mut History, outcome: &Outcome, selects: impl Fn(&Request) -> bool) {
    let requests = history.requests.iter_mut().filter(|it| (BEGINS..END).contains(&it.sent));
    requests.filter(|it| selects(it)).for_each(|it| it.outcome = outcome.clone());
}

fn unready(report: &mut Option<Report>) {
    report.as_mut().unwrap().is_ready = false;
}

pub fn requests_must_not_fail_without_a_fault() {
    let mut failing = calm();
    end_with(&mut failing, &Outcome::Failed(String::new()), |it| it.sent % 6_000 != 0);
    assert_eq!(failures(&[], &failing), [Failure::FailedRequests]);

    let mut refusing = calm();
    let writes = refusing.requests.iter().filter(|it| it.operation == Operation::Write);
    let load =
        Vec::from_iter(writes.map(|it| Request { operation: Operation::Load, ..it.clone() }));
    refusing.requests.extend(load.into_iter().filter(|it| it.sent < END));
    refusing.requests.sort_by_key(|it| it.ended);
    assert_eq!(failures(&[], &refusing), []);
    end_with(&mut refusing, &Outcome::Refused(String::new()), |it| it.operation == Operation::Load);
    assert_eq!(failures(&[], &refusing), [Failure::FailedRequests]);
}

pub fn a_node_that_serves_reads_must_be_ready() {
    // Slow writes excuse the status `degraded`, but not an unready node.
    let mut without_fault = calm();
    for request in without_fault.requests.iter_mut().filter(|it| it.operation == Operation::Write) {
        request.sent = request.ended.saturating_sub(1_200);
    }
    change_reports(&mut without_fault, &[N1, N2, N3], unready);
    assert_eq!(failures(&[], &without_fault), [Failure::FalseAlarm]);

    let (pause, mut paused) = ([(Kind::Pause, Target::Node(N3))], calm());
    end_with(&mut paused, &Outcome::Failed(String::new()), |it| it.node == N3);
    change_reports(&mut paused, &[N3], |report| *report = None);
    change_reports(&mut paused, &[N1, N2], |it| it.as_mut().unwrap().health = Health::Degraded);
    assert_eq!(failures(&pause, &paused), []);
    change_reports(&mut paused, &[N1, N2], unready);
    assert_eq!(failures(&pause, &paused), [Failure::FalseAlarm]);
}

pub fn a_node_must_not_lag_for_ever_without_a_fault() {
    let mut lagging = calm();
    for sample in &mut lagging.samples {
        for report in sample.reports.iter_mut().flatten() {
            report.chosen = sample.at;
        }
        let report = sample.reports[1].as_mut().unwrap();
        report.chosen = sample.at / 2;
        if sample.at >= 2 * BEGINS {
            report.health = Health::Degraded;
        }
    }
    assert_eq!(failures(&[], &lagging), [Failure::FalseAlarm]);
}

pub fn a_harmless_fault_must_not_cause_a_storm_of_elections() {
    let (harmless, mut storm) = ([(Kind::Delay { millis: 20 }, Target::Node(N2))], calm());
    assert_eq!(failures(&harmless, &storm), []);
    for sample in storm.samples.iter_mut().filter(|it| it.at > BEGINS) {
        sample.ballot = sample.at.min(END) / 500;
    }
    assert_eq!(failures(&harmless, &storm), [Failure::FalseAlarm]);
}

pub fn a_node_whose_writes_all_fail_at_once_must_not_be_healthy() {
    for outcome in [Outcome::Failed(String::new()), Outcome::Refused(String::new())] {
        let mut failing = calm();
        end_with(&mut failing, &outcome, |it| it.operation == Operation::Write);
        assert_eq!(failures(&[(THROTTLED, Target::All)], &failing), [Failure::Status]);
    }
}

pub fn claim(source: Source, began: u64, serves: bool) -> Claim {
    let name = "an interface".to_owned();
    Claim { name, source, began, ended: began + STEP, serves, is_healthy: false }
}

pub fn no_interface_may_claim_service_while_no_request_succeeds() {
    let hanging = [(Kind::HangingSyncs, Target::Pair(N2, N3))];
    for source in [Source::Node(N1), Source::Controller, Source::Sidecar] {
        let mut outage = history(Health::Degraded, false, None);
        outage.claims = vec![claim(source, BEGINS + 5_000, true), claim(source, 25_000, false)];
        assert_eq!(failures(&hanging, &outage), [], "{source:?}");
        outage.claims.push(claim(source, 26_000, true));
        assert_eq!(failures(&hanging, &outage), [Failure::Verdict], "{source:?}");

        let mut served = calm();
        served.claims = vec![claim(source, 25_000, false)];
        assert_eq!(failures(&[], &served), [Failure::Verdict], "{source:?}");
    }
}

pub fn the_controller_must_agree_with_the_nodes() {
    let controller = |is_healthy| Claim { is_healthy, ..claim(Source::Controller, 20_000, true) };
    for (health, is_healthy) in [(Health::Healthy, true), (Health::Degraded, false)] {
        let mut history = history(health, true, Some(0));
        history.claims = vec![controller(is_healthy)];
        assert_eq!(failures(&[(THROTTLED, Target::All)], &history), []);
        history.claims = vec![controller(!is_healthy)];
        assert_eq!(failures(&[(THROTTLED, Target::All)], &history), [Failure::Verdict]);
    }
}

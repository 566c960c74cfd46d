//! Compares what the clients experienced with what the nodes reported, and with what the oracle
//! knows. `docs/internals/testing.md` lists the rules. All times are in milliseconds.
//!
//! This file checks the nodes. `verdicts` checks the interfaces that repeat what the nodes report,
//! and `client_checks` the service that real clients get.

use super::history::{History, Operation, Outcome, Request, SLOW, Sample};
use super::oracle::{Oracle, Service, resumes_within};
use super::plan::{END, Fault, Plan, STEP, seconds};
use crate::scenarios::health::clients::TTL;
use paxos_ssh::paxos::ballot::NodeId;
use std::ops::Range;

pub const OUTAGE: u64 = 10_000;
pub const REPORTED_WITHIN: u64 = 15_000;
pub const HEALTHY_WITHIN: u64 = 30_000;

/// A probe starts within two seconds and fails readiness after five. One second is added as slack.
pub const UNREADY_WITHIN: u64 = 8_000;

/// A node's probes may notice a recovery this much earlier than its clients do.
pub const RECOVERY_LEAD: u64 = 2_500;

/// A probe takes about as long as a small request. It is assumed to be slow if requests take longer
/// than `CLEARLY_SLOW`, and fast if they finish within `CLEARLY_FAST`.
const CLEARLY_SLOW: u64 = 2_000;
pub const CLEARLY_FAST: u64 = 1_000;

/// The time that a new or resumed leader gets to collect the reports of its peers.
const INFORMED_WITHIN: u64 = 5_000;

/// A node lags if it lacks a slot that another node had this long ago.
const LAG: u64 = 4_000;

/// Locks must survive a fault if the service must resume within this time.
const LOCKS_SURVIVE: u64 = 6_500;

/// A harmless fault may cause this many elections, for example while timeouts adapt to a delay.
const HARMLESS_ELECTIONS_MAX: usize = 2;

/// Where service is required without interruption, at most one request in this many may fail.
const FAILING_ONE_IN: usize = 10;

/// In a cluster of this age, the leader may move to a better site.
const PLACEMENT_AFTER: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    Status,
    Readiness,
    Margin,
    FalseAlarm,
    NoResumption,
    FailedRequests,
    Verdict,
    ClientRequest,
    ClientStream,
    ClientLock,
    /// An assertion of the product or one of the simulator's general checks failed.
    Panic,
}

impl Failure {
    pub const ALL: [Failure; 11] = [
        Failure::Status,
        Failure::Readiness,
        Failure::Margin,
        Failure::FalseAlarm,
        Failure::NoResumption,
        Failure::FailedRequests,
        Failure::Verdict,
        Failure::ClientRequest,
        Failure::ClientStream,
        Failure::ClientLock,
        Failure::Panic,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Failure::Status => "untruthful status",
            Failure::Readiness => "untruthful /readyz",
            Failure::Margin => "margin",
            Failure::FalseAlarm => "false alarm or leader change",
            Failure::NoResumption => "no resumption",
            Failure::FailedRequests => "failed requests",
            Failure::Verdict => "untruthful verdict",
            Failure::ClientRequest => "failed request of a client",
            Failure::ClientStream => "silent or incomplete stream",
            Failure::ClientLock => "lost lock of a client",
            Failure::Panic => "panic",
        }
    }
}

/// The time and the description of a violation.
pub type Finding = (u64, String);

#[derive(Debug, Default)]
pub struct Findings {
    /// The first violation of each kind.
    pub violations: Vec<(Failure, Finding)>,
    /// For each outage, the time until the node's status reported it, or `None` if it never did.
    pub report_delays: Vec<Option<u64>>,
}

pub fn check(plan: &Plan, history: &History) -> Findings {
    let checker = Checker { plan, history };
    let mut found = vec![
        (Failure::Margin, checker.hidden_margin()),
        (Failure::FalseAlarm, checker.needless_election()),
        (Failure::FalseAlarm, checker.election_storm()),
        (Failure::Verdict, checker.false_verdict()),
    ];
    found.extend(checker.client_failures());
    let mut report_delays = Vec::new();
    for node in plan.cluster.nodes() {
        for operation in Operation::SMALL {
            found.push((Failure::Status, checker.hidden_outage(node, operation)));
            found.push((Failure::Status, checker.hidden_slowness(node, operation)));
            found.push((Failure::NoResumption, checker.interruption(node, operation)));
        }
        found.push((Failure::Readiness, checker.false_readiness(node)));
        found.push((Failure::FalseAlarm, checker.false_alarm(node)));
        found.push((Failure::FalseAlarm, checker.false_unreadiness(node)));
        found.push((Failure::FailedRequests, checker.needless_failures(node)));
        found.push((Failure::NoResumption, checker.lost_lock(node)));
        report_delays.extend(checker.report_delays(node));
    }
    let mut violations: Vec<_> = found.into_iter().filter_map(|it| Some((it.0, it.1?))).collect();
    violations.sort();
    violations.dedup_by_key(|(failure, _)| *failure);
    Findings { violations, report_delays }
}

pub struct Checker<'a> {
    pub plan: &'a Plan,
    pub history: &'a History,
}

impl Checker<'_> {
    pub fn oracle(&self, now: u64) -> Oracle<'_> {
        Oracle { plan: self.plan, now }
    }

    /// Returns the periods in which no request of this kind succeeded at a node.
    pub fn gaps(&self, node: NodeId, operation: Operation) -> Vec<(u64, u64)> {
        self.history.gaps(node, |it| it.operation == operation && it.outcome == Outcome::Succeeded)
    }

    /// Finds the first sample that `is_wrong` selects, at which a node should know of a gap because
    /// it has been running for `length` of it. Returns the sample's time and the gap's age.
    fn find_in(
        &self,
        gaps: &[(u64, u64)],
        (node, length): (NodeId, u64),
        is_wrong: impl Fn(&Sample) -> bool,
    ) -> Option<(u64, String)> {
        gaps.iter().find_map(|(began, ended)| {
            let samples = self.history.between(began + STEP, ended.saturating_sub(RECOVERY_LEAD));
            let running = samples.iter().filter(|sample| sample.report(node).is_some());
            let wrong = running.skip((length / STEP) as usize - 1).find(|it| is_wrong(it))?;
            Some((wrong.at, seconds(wrong.at - began)))
        })
    }

    /// Failing writes may be reported later, because a node probes writes only after one was slow.
    fn hidden_outage(&self, node: NodeId, operation: Operation) -> Option<Finding> {
        let length = if operation == Operation::Read { OUTAGE } else { REPORTED_WITHIN };
        let gaps = self.gaps(node, operation);
        let (at, age) = self.find_in(&gaps, (node, length), |it| it.is_healthy(node))?;
        Some((at, format!("{node} is healthy, but has served no {} for {age}", operation.name())))
    }

    /// Probes bypass the queues in which writes may wait. Slow writes therefore count only if the
    /// oracle knows that every write is slow. A node forgets its probes when it loses its leader.
    fn hidden_slowness(&self, node: NodeId, operation: Operation) -> Option<Finding> {
        let is_read = operation == Operation::Read;
        let limit = if is_read { CLEARLY_SLOW } else { SLOW };
        let is_fast = |it: &Request| it.operation == operation && it.succeeded_within(limit);
        let is_wrong = |sample: &Sample| {
            let Some(leader) = sample.leader.filter(|_| sample.is_healthy(node)) else {
                return false;
            };
            self.history.window(sample.at, REPORTED_WITHIN).iter().all(|it| {
                it.leader == Some(leader)
                    && it.report(node).is_none_or(|report| report.has_leader)
                    && (is_read || self.oracle(it.at).fastest_write(leader) > SLOW + STEP)
            })
        };
        let gaps = self.history.gaps(node, is_fast);
        let (at, age) = self.find_in(&gaps, (node, REPORTED_WITHIN), is_wrong)?;
        Some((at, format!("{node} is healthy, but every {} was slow for {age}", operation.name())))
    }

    /// Returns whether reads may be waiting for batches that are still moving to a quorum.
    pub fn is_replicating(&self, sample: &Sample) -> bool {
        let may_be = |leader| self.oracle(sample.at).may_replicate_slowly(leader);
        sample.is_replicating.unwrap_or_else(|| sample.leader.is_some_and(may_be))
    }

    /// A probe that completes after the clients' timeout makes a node ready for a while. So only a
    /// node that stays ready for `UNREADY_WITHIN` is wrong.
    fn false_readiness(&self, node: NodeId) -> Option<Finding> {
        let is_wrong = |sample: &Sample| {
            let window = self.history.window(sample.at, UNREADY_WITHIN);
            let has_better_leader = |it: &Sample| {
                self.oracle(it.at).service(node, it.leader) == Service::RequiredAfterFailover
            };
            // Only in the last part of the window is the probe certainly overdue.
            let overdue = self.history.window(sample.at, UNREADY_WITHIN - 5_000);
            window.iter().all(|it| it.is_ready(node))
                && (!overdue.iter().any(|it| self.is_replicating(it))
                    || window.iter().all(has_better_leader))
        };
        let (at, age) =
            self.find_in(&self.gaps(node, Operation::Read), (node, OUTAGE), is_wrong)?;
        Some((at, format!("{node} is ready, but has served no read for {age}")))
    }

    fn hidden_margin(&self) -> Option<Finding> {
        let has_fallen = |at: &u64| self.oracle(*at).has_margin_fallen();
        let fell = self.plan.faults.iter().map(|fault| fault.begins).filter(has_fallen).min()?;
        self.history.between(fell + REPORTED_WITHIN, END - STEP).iter().find_map(|sample| {
            let leader = sample.leader.filter(|leader| sample.is_healthy(*leader))?;
            let leads = |it: &Sample| it.leader == Some(leader) && it.report(leader).is_some();
            self.history.window(sample.at, INFORMED_WITHIN).iter().all(leads).then(|| {
                let age = seconds(sample.at - fell);
                (sample.at, format!("the leader {leader} is healthy {age} after the margin fell"))
            })
        })
    }

    fn before_faults(&self) -> &[Sample] {
        let first = self.plan.faults.iter().map(|fault| fault.begins).min();
        self.history.between(0, first.unwrap_or(u64::MAX).saturating_sub(1))
    }

    fn needless_election(&self) -> Option<Finding> {
        let leader = self.history.samples.first()?.leader?;
        let changed = self.before_faults().iter().find(|it| it.leader != Some(leader))?;
        let has_sites = self.plan.cluster.sites.iter().any(|(site, _)| *site > 0);
        let may_move = has_sites && self.history.started + changed.at >= PLACEMENT_AFTER;
        (!may_move).then(|| (changed.at, format!("{leader} stops leading without a fault")))
    }

    fn election_storm(&self) -> Option<Finding> {
        let is_harmless = self.oracle(END - STEP).is_undisturbed();
        let mut led = Vec::from_iter(self.history.samples.iter().filter(|it| it.leader.is_some()));
        led.dedup_by_key(|sample| sample.ballot);
        let at = led.get(1 + HARMLESS_ELECTIONS_MAX).filter(|_| is_harmless)?.at;
        Some((at, format!("{} elections are held without a harmful fault", led.len() - 1)))
    }

    /// A node whose disk or process has a fault may be unready, because it may be unable to vote.
    fn false_unreadiness(&self, node: NodeId) -> Option<Finding> {
        let is_wrong = |sample: &&Sample| {
            let window = self.history.window(sample.at, UNREADY_WITHIN);
            let period = sample.at - UNREADY_WITHIN..=sample.at;
            window.iter().all(|it| it.report(node).is_some_and(|report| !report.is_ready))
                && self.history.all_succeed(node, Operation::Read, period, CLEARLY_FAST)
                && self.oracle(sample.at).works(node)
        };
        let at = self.history.between(UNREADY_WITHIN, u64::MAX).iter().find(is_wrong)?.at;
        let length = seconds(UNREADY_WITHIN);
        Some((at, format!("{node} has been unready for {length}, but all its reads were fast")))
    }

    /// Returns the periods in which a node has had to serve under one leader for long enough to
    /// recover from any earlier interruption.
    fn steady_periods(&self, node: NodeId) -> Vec<Range<u64>> {
        let is_same = |one: &Sample, other: &Sample| {
            let has_begun = |fault: &Fault| (one.at..other.at).contains(&(fault.begins - STEP));
            one.ballot == other.ballot && !self.plan.faults.iter().any(has_begun)
        };
        let steady = |samples: &[Sample]| {
            let (first, last) = (&samples[0], &samples[samples.len() - 1]);
            let recovery = if first.at == 0 { 0 } else { resumes_within(self.plan) };
            let service = self.oracle(first.at).service(node, first.leader);
            (service == Service::Required).then_some(first.at + recovery..last.at)
        };
        self.history.between(0, END - STEP).chunk_by(is_same).filter_map(steady).collect()
    }

    fn needless_failures(&self, node: NodeId) -> Option<Finding> {
        let periods = self.steady_periods(node);
        let is_due = |it: &Request| {
            periods.iter().any(|period| period.contains(&it.sent) && period.contains(&it.ended))
        };
        [Operation::Read, Operation::Write, Operation::Load].into_iter().find_map(|operation| {
            let due = || self.history.requests_at(node, operation).filter(|it| is_due(it));
            let failed = Vec::from_iter(due().filter(|it| it.outcome != Outcome::Succeeded));
            let (count, name) = (due().count(), operation.name());
            let Request { ended, outcome, .. } = failed.get(count.div_ceil(FAILING_ONE_IN))?;
            Some((
                *ended,
                format!("{} of {count} {name}s fail at {node}: {outcome:?}", failed.len()),
            ))
        })
    }

    /// Returns whether some node lags, but is making progress.
    fn is_catching_up(&self, sample: &Sample) -> bool {
        let earlier = &self.history.window(sample.at, LAG)[0];
        let newest = earlier.reports.iter().flatten().map(|it| it.chosen).max();
        self.plan.cluster.nodes().any(|node| {
            let [then, now] = [earlier, sample].map(|it| it.report(node).map(|it| it.chosen));
            then < now && now < newest
        })
    }

    fn false_alarm(&self, node: NodeId) -> Option<Finding> {
        let is_intact = !self.plan.cluster.nodes().any(|node| self.plan.deletes_log_of(node));
        let recovered = self.history.between(END + HEALTHY_WITHIN, u64::MAX);
        let mut samples = self.before_faults().iter().chain(recovered.iter().filter(|_| is_intact));
        let is_excused = |at: u64| {
            let is_recent = |it: &&Request| it.sent <= at + SLOW && at <= it.ended + OUTAGE;
            let mut recent = self.history.requests.iter().filter(is_recent);
            let may_lag = || !self.plan.faults.is_empty() || !self.oracle(at).is_undisturbed();
            recent.any(|it| !it.succeeded_within(CLEARLY_FAST))
                || (self.history.window(at, LAG).iter().any(|it| self.is_catching_up(it))
                    && may_lag())
        };
        let lacks_cpu = |it: &Sample| {
            self.history.is_machine_busy && it.report(node).is_some_and(|it| it.why.contains("CPU"))
        };
        let is_fine = |it: &Sample| (it.is_healthy(node) || lacks_cpu(it)) && it.is_ready(node);
        let alarm = samples.find(|it| !is_fine(it) && !is_excused(it.at))?;
        let why = alarm.report(node).map_or("no response", |report| &report.why);
        Some((alarm.at, format!("{node} is unhealthy or unready without a fault: {why}")))
    }

    /// Returns whether one leader served itself and a phase-2 quorum mostly quickly in a window.
    fn serves_quorum(&self, window: &[Sample]) -> bool {
        let (first, last) = (&window[0], &window[window.len() - 1]);
        let is_fast = |node: &NodeId| {
            Operation::SMALL.into_iter().all(|operation| {
                let fast = self.history.requests.iter().filter(|it| {
                    (it.node, it.operation) == (*node, operation)
                        && (first.at..last.at).contains(&it.sent)
                        && it.succeeded_within(SLOW)
                });
                2 * fast.count() as u64 >= (last.at - first.at) / operation.interval()
            })
        };
        let cluster = &self.plan.cluster;
        first.leader == last.leader
            && first.leader.as_ref().is_some_and(is_fast)
            && cluster.voters().filter(is_fast).count() as u64 >= cluster.phase2
    }

    /// Returns whether a node had to serve requests throughout a window.
    fn must_serve(&self, node: NodeId, window: &[Sample]) -> bool {
        let mut weakest = Service::Required;
        for sample in window.iter().rev() {
            weakest = weakest.min(self.oracle(sample.at).service(node, sample.leader));
            if weakest == Service::NotRequired || (sample.at > END && self.is_catching_up(sample)) {
                return false;
            }
        }
        weakest == Service::Required || !self.serves_quorum(window)
    }

    /// The allowed time starts again when another fault begins.
    fn interruption(&self, node: NodeId, operation: Operation) -> Option<Finding> {
        let allowed = resumes_within(self.plan) + operation.interval();
        let is_late = |sample: &&Sample| {
            let period = sample.at - allowed..sample.at;
            !self.plan.faults.iter().any(|fault| period.contains(&fault.begins))
                && self.must_serve(node, self.history.window(sample.at, allowed))
        };
        self.gaps(node, operation).into_iter().find_map(|(began, ended)| {
            let overdue = self.history.between(began + allowed, ended.saturating_sub(STEP));
            let at = overdue.iter().find(is_late)?.at;
            let (name, length, allowed) =
                (operation.name(), seconds(ended - began), seconds(allowed));
            Some((at, format!("{node} serves no {name} for {length} (allowed: {allowed})")))
        })
    }

    /// A lock must survive one interruption, but need not survive several in a row.
    fn lost_lock(&self, node: NodeId) -> Option<Finding> {
        let is_lost = |it: &&Sample| it.report(node).is_some_and(|report| report.has_lost_lock);
        let at = self.history.samples.iter().find(is_lost)?.at;
        let must_survive = self.plan.faults.len() <= 1
            && self.plan.faults.iter().all(|fault| fault.phases.is_none())
            && resumes_within(self.plan) <= LOCKS_SURVIVE
            && self.must_serve(node, self.history.window(at, TTL.as_millis() as u64));
        must_survive.then(|| (at, format!("the client of {node} loses its lock")))
    }

    /// Measures from the last small request that succeeded. Outages during which the process was
    /// paused are left out, because a status request that gets no response shows them at once.
    fn report_delays(&self, node: NodeId) -> Vec<Option<u64>> {
        let is_served =
            |it: &Request| it.operation != Operation::Load && it.outcome == Outcome::Succeeded;
        let mut delays = Vec::new();
        for (began, ended) in self.history.gaps(node, is_served) {
            let samples = self.history.between(began, ended);
            let first = samples.iter().find(|sample| !sample.is_healthy(node));
            if ended - began >= OUTAGE && samples.iter().all(|it| it.report(node).is_some()) {
                delays.push(first.map(|sample| sample.at - began));
            }
        }
        delays
    }
}

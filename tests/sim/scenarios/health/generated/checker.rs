//! Checks the `History` of one run against its `Plan`, which describes the cluster and the faults.
//! It compares what the clients experienced with what the nodes reported, and with the *oracle*,
//! which computes from the plan which quorums work.
//!
//! This file checks the nodes, with one `check_` method per rule that returns the first violation.
//! `claim_checks` checks exit codes, readiness endpoints and metrics, and `client_checks` checks
//! the service that real clients get.
//!
//! All times are in milliseconds. A *sample* is the status of all nodes, and is taken every `STEP`.
//! The faults stop at `END`. A node is *ready* if its `/readyz` endpoint succeeds.

use super::history::{History, Operation, Outcome, Request, SLOW, Sample};
use super::oracle::{Oracle, Service, resumes_within};
use super::plan::{END, Fault, Plan, STEP, seconds};
use crate::scenarios::health::clients::TTL;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::ops::Range;

/// A node that serves no read for this long has an outage, and must report it.
pub const OUTAGE: u64 = 10_000;
/// The time within which failing writes, slow requests and a lower margin must be reported.
pub const REPORTED_WITHIN: u64 = 15_000;
/// The time within which the nodes must be healthy after the faults end.
pub const HEALTHY_WITHIN: u64 = 30_000;

/// A node's *probe*, or test request, starts within two seconds, and makes the node unready if it
/// takes five. One second is added as slack.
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

/// Locks must survive a fault if the longest allowed interruption of service is at most this long.
const LOCKS_SURVIVE: u64 = 6_500;

/// A harmless fault may cause this many elections, for example while timeouts adapt to a delay.
const HARMLESS_ELECTIONS_MAX: usize = 2;

/// Where service is required without interruption, at most one request in this many may fail.
const FAILING_ONE_IN: usize = 10;

/// In a cluster of this age, the leader may move to a better site.
const PLACEMENT_AFTER: u64 = 60_000;

/// The kinds of rule that a run can violate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    Status,
    Readiness,
    Margin,
    FalseAlarm,
    NoResumption,
    FailedRequests,
    Claim,
    ClientRequest,
    ClientStream,
    ClientLock,
    /// An assertion of the product or one of the simulator's general checks failed.
    Panic,
}

impl Violation {
    pub const ALL: [Violation; 11] = [
        Violation::Status,
        Violation::Readiness,
        Violation::Margin,
        Violation::FalseAlarm,
        Violation::NoResumption,
        Violation::FailedRequests,
        Violation::Claim,
        Violation::ClientRequest,
        Violation::ClientStream,
        Violation::ClientLock,
        Violation::Panic,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Violation::Status => "untruthful status",
            Violation::Readiness => "untruthful /readyz",
            Violation::Margin => "margin",
            Violation::FalseAlarm => "false alarm or leader change",
            Violation::NoResumption => "no resumption",
            Violation::FailedRequests => "failed requests",
            Violation::Claim => "untruthful verdict",
            Violation::ClientRequest => "failed request of a client",
            Violation::ClientStream => "silent or incomplete stream",
            Violation::ClientLock => "lost lock of a client",
            Violation::Panic => "panic",
        }
    }
}

/// The time and the description of a violation.
pub type Finding = (u64, String);

#[derive(Debug, Default)]
pub struct Findings {
    /// The first violation of each kind.
    pub violations: Vec<(Violation, Finding)>,
    /// For each outage, the time until the node's status reported it, or `None` if it never did.
    pub report_delays: Vec<Option<u64>>,
}

pub fn check(plan: &Plan, history: &History) -> Findings {
    let checker = Checker { plan, history };
    let mut results = vec![
        (Violation::Margin, checker.check_margin_reported()),
        (Violation::FalseAlarm, checker.check_leader_stays()),
        (Violation::FalseAlarm, checker.check_election_count()),
        (Violation::Claim, checker.check_claims()),
    ];
    results.extend(checker.check_clients());
    let mut report_delays = Vec::new();
    for node in plan.cluster.nodes() {
        for operation in Operation::SMALL {
            results.push((Violation::Status, checker.check_outage_reported(node, operation)));
            results.push((Violation::Status, checker.check_slowness_reported(node, operation)));
            results.push((Violation::NoResumption, checker.check_service_resumes(node, operation)));
        }
        results.push((Violation::Readiness, checker.check_unready_in_outage(node)));
        results.push((Violation::FalseAlarm, checker.check_healthy_without_fault(node)));
        results.push((Violation::FalseAlarm, checker.check_ready_while_serving(node)));
        results.push((Violation::FailedRequests, checker.check_failure_rate(node)));
        results.push((Violation::NoResumption, checker.check_lock_survives(node)));
        report_delays.extend(checker.report_delays(node));
    }
    let mut violations: Vec<_> =
        results.into_iter().filter_map(|(kind, finding)| Some((kind, finding?))).collect();
    violations.sort();
    violations.dedup_by_key(|(kind, _)| *kind);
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
        self.history.gaps(node, |request| {
            request.operation == operation && request.outcome == Outcome::Succeeded
        })
    }

    /// Searches `gaps` for a sample that `is_violation` selects. Skips the first `length` of the
    /// node's running time in each gap, which the node needs to notice the gap. Returns the time of
    /// the sample, and the age of the gap as text.
    fn find_in_gaps(
        &self,
        gaps: &[(u64, u64)],
        node: NodeId,
        length: u64,
        is_violation: impl Fn(&Sample) -> bool,
    ) -> Option<(u64, String)> {
        gaps.iter().find_map(|(began, ended)| {
            let samples = self.history.between(began + STEP, ended.saturating_sub(RECOVERY_LEAD));
            let running = samples.iter().filter(|sample| sample.report(node).is_some());
            let wrong =
                running.skip((length / STEP) as usize - 1).find(|sample| is_violation(sample))?;
            Some((wrong.at, seconds(wrong.at - began)))
        })
    }

    /// A node that serves no requests must not report that it is healthy. Failing writes may be
    /// reported later than failing reads, because a node probes writes only after one was slow.
    fn check_outage_reported(&self, node: NodeId, operation: Operation) -> Option<Finding> {
        let length = if operation == Operation::Read { OUTAGE } else { REPORTED_WITHIN };
        let gaps = self.gaps(node, operation);
        let (at, age) = self.find_in_gaps(&gaps, node, length, |sample| sample.is_healthy(node))?;
        Some((at, format!("{node} is healthy, but has served no {} for {age}", operation.name())))
    }

    /// A node whose requests are all slow must not report that it is healthy. Probes bypass the
    /// queues in which writes may wait, so slow writes count only if the oracle knows that every
    /// write is slow. A node that loses its leader is excused, because it then discards its probes.
    fn check_slowness_reported(&self, node: NodeId, operation: Operation) -> Option<Finding> {
        let is_read = operation == Operation::Read;
        let limit = if is_read { CLEARLY_SLOW } else { SLOW };
        let is_fast =
            |request: &Request| request.operation == operation && request.succeeded_within(limit);
        let is_violation = |sample: &Sample| {
            let Some(leader) = sample.leader.filter(|_| sample.is_healthy(node)) else {
                return false;
            };
            self.history.window(sample.at, REPORTED_WITHIN).iter().all(|earlier| {
                earlier.leader == Some(leader)
                    && earlier.report(node).is_none_or(|report| report.has_leader)
                    && (is_read || self.oracle(earlier.at).fastest_write(leader) > SLOW + STEP)
            })
        };
        let gaps = self.history.gaps(node, is_fast);
        let (at, age) = self.find_in_gaps(&gaps, node, REPORTED_WITHIN, is_violation)?;
        Some((at, format!("{node} is healthy, but every {} was slow for {age}", operation.name())))
    }

    /// Returns whether reads may be waiting for batches that are still moving to a quorum.
    pub fn is_replicating(&self, sample: &Sample) -> bool {
        let may_be = |leader| self.oracle(sample.at).may_replicate_slowly(leader);
        sample.is_replicating.unwrap_or_else(|| sample.leader.is_some_and(may_be))
    }

    /// A node that serves no reads must become unready, unless the reads only wait for slow
    /// replication that no other leader could avoid. A probe that completes after the clients'
    /// timeout makes a node ready for a while, so only staying ready for `UNREADY_WITHIN` is a
    /// violation.
    fn check_unready_in_outage(&self, node: NodeId) -> Option<Finding> {
        let is_violation = |sample: &Sample| {
            let window = self.history.window(sample.at, UNREADY_WITHIN);
            let has_better_leader = |sample: &Sample| {
                self.oracle(sample.at).service(node, sample.leader)
                    == Service::RequiredAfterFailover
            };
            // Only in the last part of the window is the probe certainly overdue.
            let overdue = self.history.window(sample.at, UNREADY_WITHIN - 5_000);
            window.iter().all(|sample| sample.is_ready(node))
                && (!overdue.iter().any(|sample| self.is_replicating(sample))
                    || window.iter().all(has_better_leader))
        };
        let (at, age) =
            self.find_in_gaps(&self.gaps(node, Operation::Read), node, OUTAGE, is_violation)?;
        Some((at, format!("{node} is ready, but has served no read for {age}")))
    }

    /// The leader must not report that it is healthy after the *margin*, the number of further node
    /// failures that the cluster tolerates, has fallen.
    fn check_margin_reported(&self) -> Option<Finding> {
        let has_fallen = |at: &u64| self.oracle(*at).has_margin_fallen();
        let fell = self.plan.faults.iter().map(|fault| fault.begins).filter(has_fallen).min()?;
        self.history.between(fell + REPORTED_WITHIN, END - STEP).iter().find_map(|sample| {
            let leader = sample.leader.filter(|leader| sample.is_healthy(*leader))?;
            let leads =
                |sample: &Sample| sample.leader == Some(leader) && sample.report(leader).is_some();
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

    /// Before the first fault, the leader may change only to move to a better site.
    fn check_leader_stays(&self) -> Option<Finding> {
        let leader = self.history.samples.first()?.leader?;
        let changed = self.before_faults().iter().find(|sample| sample.leader != Some(leader))?;
        let has_sites = self.plan.cluster.sites.iter().any(|site| site.id > 0);
        let may_move = has_sites && self.history.started + changed.at >= PLACEMENT_AFTER;
        (!may_move).then(|| (changed.at, format!("{leader} stops leading without a fault")))
    }

    /// Harmless faults must not cause more than `HARMLESS_ELECTIONS_MAX` elections.
    fn check_election_count(&self) -> Option<Finding> {
        let is_harmless = self.oracle(END - STEP).is_undisturbed();
        let mut terms =
            Vec::from_iter(self.history.samples.iter().filter(|sample| sample.leader.is_some()));
        terms.dedup_by_key(|sample| sample.ballot);
        // The first term is that of the initial leader, and each further term is an election.
        let at = terms.get(1 + HARMLESS_ELECTIONS_MAX).filter(|_| is_harmless)?.at;
        Some((at, format!("{} elections are held without a harmful fault", terms.len() - 1)))
    }

    /// A node that serves all reads quickly must be ready. A node whose disk or process has a fault
    /// is excused, because it may be unable to vote.
    fn check_ready_while_serving(&self, node: NodeId) -> Option<Finding> {
        let is_violation = |sample: &&Sample| {
            let window = self.history.window(sample.at, UNREADY_WITHIN);
            let period = sample.at - UNREADY_WITHIN..=sample.at;
            window.iter().all(|sample| sample.report(node).is_some_and(|report| !report.is_ready))
                && self.history.all_succeed(node, Operation::Read, period, CLEARLY_FAST)
                && self.oracle(sample.at).works(node)
        };
        let at = self.history.between(UNREADY_WITHIN, u64::MAX).iter().find(is_violation)?.at;
        let length = seconds(UNREADY_WITHIN);
        Some((at, format!("{node} has been unready for {length}, but all its reads were fast")))
    }

    /// Returns the periods in which a node has had to serve under one leader for long enough to
    /// recover from any earlier interruption.
    fn steady_periods(&self, node: NodeId) -> Vec<Range<u64>> {
        let is_same = |one: &Sample, other: &Sample| {
            // A period also ends with the last sample before a fault begins.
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

    /// In steady periods, at most one request in `FAILING_ONE_IN` may fail.
    fn check_failure_rate(&self, node: NodeId) -> Option<Finding> {
        let periods = self.steady_periods(node);
        let must_succeed = |request: &Request| {
            periods
                .iter()
                .any(|period| period.contains(&request.sent) && period.contains(&request.ended))
        };
        [Operation::Read, Operation::Write, Operation::Load].into_iter().find_map(|operation| {
            let required = || {
                self.history.requests_at(node, operation).filter(|request| must_succeed(request))
            };
            let failed =
                Vec::from_iter(required().filter(|request| request.outcome != Outcome::Succeeded));
            let (count, name) = (required().count(), operation.name());
            // Find the first failure beyond the allowed number, if there is one.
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
        let newest = earlier.reports.iter().flatten().map(|report| report.chosen).max();
        self.plan.cluster.nodes().any(|node| {
            let [then, now] =
                [earlier, sample].map(|sample| sample.report(node).map(|report| report.chosen));
            then < now && now < newest
        })
    }

    /// Before the faults and after the recovery, a node must be healthy and ready. It is excused if
    /// recent requests were slow, if a node has a reason to lag, or if the test machine lacks CPU.
    fn check_healthy_without_fault(&self, node: NodeId) -> Option<Finding> {
        let is_intact = !self.plan.cluster.nodes().any(|node| self.plan.deletes_log_of(node));
        let recovered = self.history.between(END + HEALTHY_WITHIN, u64::MAX);
        let mut samples = self.before_faults().iter().chain(recovered.iter().filter(|_| is_intact));
        let is_excused = |at: u64| {
            let is_recent =
                |request: &&Request| request.sent <= at + SLOW && at <= request.ended + OUTAGE;
            let mut recent = self.history.requests.iter().filter(is_recent);
            let may_lag = || !self.plan.faults.is_empty() || !self.oracle(at).is_undisturbed();
            recent.any(|request| !request.succeeded_within(CLEARLY_FAST))
                || (self.history.window(at, LAG).iter().any(|sample| self.is_catching_up(sample))
                    && may_lag())
        };
        let lacks_cpu = |sample: &Sample| {
            self.history.is_machine_busy
                && sample.report(node).is_some_and(|report| report.why.contains("CPU"))
        };
        let is_fine = |sample: &Sample| {
            (sample.is_healthy(node) || lacks_cpu(sample)) && sample.is_ready(node)
        };
        let alarm = samples.find(|sample| !is_fine(sample) && !is_excused(sample.at))?;
        let why = alarm.report(node).map_or("no response", |report| &report.why);
        Some((alarm.at, format!("{node} is unhealthy or unready without a fault: {why}")))
    }

    /// Returns whether the window begins and ends with the same leader, and both that leader and a
    /// phase-2 quorum served at least half of their requests quickly.
    fn serves_quorum(&self, window: &[Sample]) -> bool {
        let (first, last) = (&window[0], &window[window.len() - 1]);
        let is_fast = |node: &NodeId| {
            Operation::SMALL.into_iter().all(|operation| {
                let fast = self.history.requests.iter().filter(|request| {
                    (request.node, request.operation) == (*node, operation)
                        && (first.at..last.at).contains(&request.sent)
                        && request.succeeded_within(SLOW)
                });
                2 * fast.count() as u64 >= (last.at - first.at) / operation.interval()
            })
        };
        let cluster = &self.plan.cluster;
        first.leader == last.leader
            && first.leader.as_ref().is_some_and(is_fast)
            && cluster.voters().filter(is_fast).count() as u64 >= cluster.phase2
    }

    /// Returns whether a node had to serve requests throughout a window. A node that only another
    /// leader could serve need not do so if `is_excused` accepts the window.
    fn must_serve(
        &self,
        node: NodeId,
        window: &[Sample],
        is_excused: fn(&Self, &[Sample]) -> bool,
    ) -> bool {
        let mut weakest = Service::Required;
        for sample in window.iter().rev() {
            weakest = weakest.min(self.oracle(sample.at).service(node, sample.leader));
            if weakest == Service::NotRequired || (sample.at > END && self.is_catching_up(sample)) {
                return false;
            }
        }
        weakest == Service::Required || !is_excused(self, window)
    }

    /// Like `serves_quorum`, but the first half of the window suffices, because a failover may end
    /// such a period. Otherwise that failover would count as a violation, although keeping the
    /// leader would not.
    fn serves_quorum_until_failover(&self, window: &[Sample]) -> bool {
        let first_half = &window[..window.len().div_ceil(2)];
        self.serves_quorum(window) || self.serves_quorum(first_half)
    }

    /// A node that must serve has to resume within `resumes_within`. The allowed time starts again
    /// when another fault begins.
    fn check_service_resumes(&self, node: NodeId, operation: Operation) -> Option<Finding> {
        let allowed = resumes_within(self.plan) + operation.interval();
        let is_late = |sample: &&Sample| {
            let period = sample.at - allowed..sample.at;
            let window = self.history.window(sample.at, allowed);
            !self.plan.faults.iter().any(|fault| period.contains(&fault.begins))
                && self.must_serve(node, window, Self::serves_quorum_until_failover)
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
    fn check_lock_survives(&self, node: NodeId) -> Option<Finding> {
        let is_lost =
            |sample: &&Sample| sample.report(node).is_some_and(|report| report.has_lost_lock);
        let at = self.history.samples.iter().find(is_lost)?.at;
        let window = self.history.window(at, TTL.as_millis() as u64);
        let must_survive = self.plan.faults.len() <= 1
            && self.plan.faults.iter().all(|fault| fault.phases.is_none())
            && resumes_within(self.plan) <= LOCKS_SURVIVE
            && self.must_serve(node, window, Self::serves_quorum);
        must_survive.then(|| (at, format!("the client of {node} loses its lock")))
    }

    /// Returns, for each outage of a node, the time from the last successful small request until
    /// the status reported the outage. Skips outages during which the process was paused, because
    /// an unanswered status request reveals those at once.
    fn report_delays(&self, node: NodeId) -> Vec<Option<u64>> {
        let is_served = |request: &Request| {
            request.operation != Operation::Load && request.outcome == Outcome::Succeeded
        };
        let mut delays = Vec::new();
        for (began, ended) in self.history.gaps(node, is_served) {
            let samples = self.history.between(began, ended);
            let first = samples.iter().find(|sample| !sample.is_healthy(node));
            if ended - began >= OUTAGE && samples.iter().all(|sample| sample.report(node).is_some())
            {
                delays.push(first.map(|sample| sample.at - began));
            }
        }
        delays
    }
}

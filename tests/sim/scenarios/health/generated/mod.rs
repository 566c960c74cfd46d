//! Tests health reporting and recovery under generated faults.
//!
//! `generator` turns a seed into a `plan`: a cluster, faults and a load. `conditions` derives the
//! effects of the faults. `run` executes the plan over simulated TCP connections, and records a
//! `history`. `checker` validates that history, with the help of an `oracle` that knows which
//! quorums work. `regressions` keeps the plans that have revealed a defect, each as a
//! `written_plan`.
//!
//! `scripts/nemesis --generated` uses the same plans and the same checker on real processes,
//! through `nemesis`. That script also runs the real clients, among them `rust_client`.

mod checker;
pub mod checker_tests;
mod claim_checks;
pub mod client_check_tests;
mod client_checks;
mod conditions;
mod generator;
mod history;
pub mod nemesis;
mod oracle;
mod plan;
pub mod plan_tests;
pub mod regressions;
mod run;
pub mod rust_client;
mod written_plan;

use crate::runner::{FailedSeeds, Runner, in_parallel, panic_text};
use checker::{Findings, Violation, check};
use history::History;
use plan::{Plan, seconds};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

const SEEDS: u64 = 100;

/// Runs all seeds, even if some fail, and prints one line for each failing seed. A run of a single
/// seed also prints its timeline.
pub fn generated_faults(runner: &Runner) {
    let seeds = runner.seeds(SEEDS);
    let is_replay = seeds.end - seeds.start == 1;
    let runs = in_parallel(runner.threads, seeds, |seed| Some((seed, run_seed(seed, is_replay))));
    print_totals(&runs);
    if let Some(&(seed, _)) = runs.iter().find(|(_, findings)| !findings.violations.is_empty()) {
        resume_unwind(Box::new(FailedSeeds { replay: seed..seed + 1 }));
    }
}

/// Runs and checks a plan. A panic counts as a violation.
fn run_plan(seed: u64, plan: &mut Plan) -> (History, Findings) {
    match catch_unwind(AssertUnwindSafe(|| run::run(seed, plan))) {
        Ok(history) => {
            let findings = check(plan, &history);
            (history, findings)
        }
        Err(panic) => {
            let text = panic_text(&*panic).lines().next().unwrap_or_default().to_owned();
            // A violation has a time and a message. The time of a panic is unknown, so use 0.
            let violations = vec![(Violation::Panic, (0, text))];
            (History::default(), Findings { violations, ..Findings::default() })
        }
    }
}

/// Runs and checks the plan of one seed, and prints any violations. A replay also prints its
/// timeline.
fn run_seed(seed: u64, is_replay: bool) -> Findings {
    let mut plan = Plan::draw(seed);
    let (history, findings) = run_plan(seed, &mut plan);
    if is_replay {
        print_timeline(&plan, &history, &findings);
    }
    if !findings.violations.is_empty() {
        let leader = history.samples.first().and_then(|sample| sample.leader);
        println!(
            "seed {seed}: {} | {plan}; first leader {} | scripts/sim --scenario generated_faults \
             --seeds {seed}..{}",
            describe(&findings),
            leader.map_or("unknown".to_owned(), |leader| leader.to_string()),
            seed + 1
        );
    }
    findings
}

fn describe(findings: &Findings) -> String {
    let describe = |(kind, (at, message)): &(Violation, (u64, String))| {
        format!("[{}] at {} {message}", kind.name(), seconds(*at))
    };
    Vec::from_iter(findings.violations.iter().map(describe)).join("; ")
}

fn print_timeline(plan: &Plan, history: &History, findings: &Findings) {
    if !history.clients.is_empty() {
        println!("{}", plan.clients);
    }
    println!("{plan}\ntime 0 is {} after the nodes started", seconds(history.started));
    let mut lines = history.timeline(plan);
    for (kind, (at, message)) in &findings.violations {
        lines.push((*at, format!("VIOLATION [{}] {message}", kind.name())));
    }
    lines.sort_by_key(|(at, _)| *at);
    for (at, line) in lines {
        println!("{:>7}  {line}", seconds(at));
    }
}

/// Prints how many seeds passed, which faults led to each kind of violation, and how quickly
/// outages were reported.
fn print_totals(runs: &[(u64, Findings)]) {
    let passed = runs.iter().filter(|(_, findings)| findings.violations.is_empty()).count();
    println!("{passed} of {} seeds passed", runs.len());
    let plans = runs.iter().map(|(seed, _)| Plan::draw(*seed));
    let with_faults = Vec::from_iter(plans.filter(|plan| !plan.faults.is_empty()));
    let required = with_faults.iter().filter(|plan| oracle::requires_service(plan)).count();
    println!("service was required in {required} of {} plans with a fault", with_faults.len());
    for kind in Violation::ALL {
        let has_kind =
            |findings: &Findings| findings.violations.iter().any(|(other, _)| *other == kind);
        let mut by_faults: BTreeMap<String, usize> = BTreeMap::new();
        for (seed, _) in runs.iter().filter(|(_, findings)| has_kind(findings)) {
            let mut names: Vec<_> =
                Plan::draw(*seed).faults.iter().map(|fault| fault.kind.name()).collect();
            names.sort_unstable();
            names.dedup();
            let name = if names.is_empty() { "no fault".to_owned() } else { names.join(" and ") };
            *by_faults.entry(name).or_default() += 1;
        }
        println!("{}: {}", kind.name(), by_faults.values().sum::<usize>());
        for (faults, count) in by_faults {
            println!("{count:>6}  {faults}");
        }
    }
    // For each outage: the time until it was reported and the seed, or `None` if it never was.
    let outages = runs.iter().flat_map(|(seed, findings)| {
        findings.report_delays.iter().map(move |delay| delay.map(|delay| (delay, *seed)))
    });
    let mut delays: Vec<(u64, u64)> = outages.clone().flatten().collect();
    delays.sort_unstable();
    println!("status reported {} of {} outages", delays.len(), outages.count());
    if let Some(&(longest, seed)) = delays.last() {
        let (median, longest) = (seconds(delays[delays.len() / 2].0), seconds(longest));
        println!("time until the report: median {median}, longest {longest} (seed {seed})");
    }
}

//! Tests health reporting and recovery under generated faults.
//!
//! `generator` turns a seed into a `plan`: a cluster, faults and a load. `conditions` derives the
//! effects of the faults. `run` executes the plan over simulated TCP connections, and records a
//! `history`. `checker` validates that history, with the help of an `oracle` that knows which
//! quorums work.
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
mod run;
pub mod rust_client;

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

/// Replays plans in which an outage is hard for the nodes to detect. A node judges its health
/// mainly by *probes*, its own test reads and writes, and in these plans the probes can suggest
/// that it serves while its clients' requests fail. In each, the node must still report the outage.
pub fn borderline_outages_are_reported() {
    // Each seed is listed with what makes its outage hard to detect. Three need some background.
    // - 30_302: large values are still crossing slow links when a probe finally completes. That
    //   probe must not count as a recovery.
    // - 30_515: write probes are no-op writes, which old cluster versions lack. A node must then
    //   remember the timeouts of its clients' writes, even across leader changes.
    // - 50_510: a node may stay ready if the leader reports that load explains a delay. If that
    //   report arrives late, it must not make an unready node ready again.
    let plans = [
        (30_195, "the clients' reads take just over the timeout"),
        (30_302, "a probe completes late, while values are still moving"),
        (30_515, "each leader fails at once, at a cluster version without no-ops"),
        (50_237, "a write times out soon after it was sent, which must not count as a success"),
        (50_510, "the leader's confirmation and its reports of load arrive many seconds late"),
        (50_844, "the leader loses a third of its packets, and its replication barely moves"),
        (60_999, "large packets are lost between distant sites, where timeouts are long"),
    ];
    for (seed, why) in plans {
        assert!(run_seed(seed, false).violations.is_empty(), "{why}");
    }
}

/// Replays plans in which a node misses a log entry just before it begins to reach the leader
/// through another node (a relay). The node must fetch that entry.
pub fn a_relayed_node_fetches_what_it_missed() {
    for seed in [30_810, 30_881] {
        assert!(run_seed(seed, false).violations.is_empty());
    }
}

/// Replays plans in which the leader's disk hangs, and it cannot get enough other votes. In the
/// first, its link to one of two followers is cut. In the second, it can send to the other
/// proposers, but receives nothing from them.
pub fn a_leader_without_a_disk_and_a_link_steps_down() {
    for seed in [31_281, 97_804_262_000_365] {
        assert!(run_seed(seed, false).violations.is_empty());
    }
}

/// Replays plans in which large packets to the leader are lost. A write blocks the lane from the
/// only other proposer, so the leader never learns that this proposer has better links.
pub fn a_leader_that_hears_no_successor_steps_down() {
    for seed in [4_707, 12_408, 13_110, 38_982, 267_935_906_000_022] {
        assert!(run_seed(seed, false).violations.is_empty());
    }
}

/// Replays a plan in which large packets to and from the leader are lost. Only that leader knows
/// that its last slot is chosen, so its successor must recover the slot from the other acceptors.
pub fn a_candidate_does_not_wait_for_slots_that_it_cannot_fetch() {
    assert!(run_seed(133_326_252_000_206, false).violations.is_empty());
}

/// Replays plans in which the leader's links are so slow that it loses its quorum.
pub fn a_congested_leader_is_not_elected_again() {
    for seed in [19, 97_804_262_000_119] {
        assert!(run_seed(seed, false).violations.is_empty());
    }
}

/// Replays a plan in which a follower loses 40 % of its packets. Its fetch is slow, and the
/// response is lost when the connection breaks.
pub fn a_follower_catches_up_soon_after_packet_loss_ends() {
    assert!(run_seed(97_804_262_000_369, false).violations.is_empty());
}

/// Replays plans in which the disk of a node hangs although that node casts no votes.
pub fn a_hung_disk_is_reported_without_a_vote() {
    for seed in [820_177, 820_308, 97_804_262_000_019] {
        assert!(run_seed(seed, false).violations.is_empty());
    }
}

/// Runs and checks the plan of one seed, and prints any violations. A replay also prints its
/// timeline.
fn run_seed(seed: u64, is_replay: bool) -> Findings {
    let mut plan = Plan::draw(seed);
    let (history, findings) = match catch_unwind(AssertUnwindSafe(|| run::run(seed, &mut plan))) {
        Ok(history) => {
            let findings = check(&plan, &history);
            (history, findings)
        }
        Err(panic) => {
            let text = panic_text(&*panic).lines().next().unwrap_or_default().to_owned();
            // A violation has a time and a message. The time of a panic is unknown, so use 0.
            let violations = vec![(Violation::Panic, (0, text))];
            (History::default(), Findings { violations, ..Findings::default() })
        }
    };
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

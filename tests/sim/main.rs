//! `paxos-sim` simulates a whole cluster in one thread. It runs the production driver, Paxos core,
//! store and codecs with a faulty network, faulty disks and drifting clocks. The same seed always
//! produces the same execution, which is called a *history*.
//!
//! `world` is the simulated cluster, `checks` has one file for each property that must hold, and
//! `scenarios` contains the test cases. `scripts/sim` builds and runs the simulator.
//!
//! The simulator is a Cargo test target with its own `main`. As a result, `cargo install` skips it,
//! and one build serves both the command line and `cargo test` (see `harness`).

mod catalog;
mod checks;
mod command_line;
mod harness;
mod passed_seeds;
#[cfg(feature = "planted")]
mod planted;
mod runner;
mod scenarios;
#[cfg(feature = "planted")]
mod schedules;
mod stats;
mod trace;
mod world;

use clap::Parser as _;
use command_line::Options;
use passed_seeds::PassedSeeds;
use runner::{FailedSeeds, Runner};
use scenarios::health::generated;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

/// Replaces the C library's allocator, which would take an eighth of the simulation time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit status for invalid arguments.
const EXIT_USAGE: u8 = 64;

fn main() -> ExitCode {
    if !command_line::is_command_line_run() {
        return harness::run();
    }
    let options = match Options::try_parse() {
        Ok(options) => options,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_USAGE } else { 0 });
        }
    };
    match run(&options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("paxos-sim: {message}");
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Returns whether the run passed, or why it could not start.
fn run(options: &Options) -> Result<bool, String> {
    trace::PRINTS_NOTES.store(options.notes, Ordering::Relaxed);
    let (seeds, threads) = (options.seeds()?, options.threads());
    if options.list {
        for scenario in catalog::SCENARIOS {
            println!("{}", scenario.name);
        }
        for bug in planted::names() {
            println!("bug {bug}");
        }
        return Ok(true);
    }
    if options.plans {
        generated::nemesis::print_plans(seeds.unwrap_or_default());
        return Ok(true);
    }
    if !options.check.is_empty() {
        return generated::nemesis::check_files(&options.check, options.timeline);
    }
    if let Some(ssh_config) = &options.rust_client {
        return generated::rust_client::serve(ssh_config).map(|()| true);
    }
    if !options.hunt.is_empty() {
        return planted::hunt_named(options, seeds);
    }
    if let Some(bug) = &options.plant {
        planted::plant_named(bug)?;
    }
    // Record passing seeds for `--resume`, except for a single seed or with a deliberate bug.
    let passed = match &seeds {
        Some(seeds) if seeds.end - seeds.start > 1 && options.plant.is_none() => {
            Some(PassedSeeds::open_next_to_executable(options.scenario().name, options.resume)?)
        }
        _ => None,
    };
    let (is_slice, keep_going) = (options.slice, options.keep_going);
    let runner = Runner { seeds, is_slice, threads, keep_going, passed, seeds_per_replay: 1 };
    Ok(run_scenario(options, &runner))
}

/// Runs the chosen scenario, unless `--resume` shows that it has already run. Returns whether it
/// passed.
fn run_scenario(options: &Options, runner: &Runner) -> bool {
    let scenario = options.scenario();
    let record = runner.passed.as_ref().zip(runner.seeds.as_ref());
    if let Some((passed, seeds)) = record {
        if passed.has_passed_with_totals(seeds) {
            println!("seeds {seeds:?} all passed before in this build; nothing was run");
            return true;
        }
        if passed.has_each_passed(seeds) {
            eprintln!(
                "each of these seeds was clean before, but the checks of their totals failed or \
                 were made for another range; run it without --resume"
            );
            return false;
        }
    }
    let result = std::thread::scope(|scope| runner::spawn(scope, || (scenario.run)(runner)).join());
    match result {
        Ok(()) => {
            if let Some((passed, seeds)) = record {
                passed.record_passed_with_totals(seeds);
            }
            true
        }
        Err(panic) => {
            // A failing seed panics with `FailedSeeds`. Any other panic comes from a check on the
            // statistics of all seeds (the totals), so all seeds must be replayed.
            let failed = panic.downcast_ref::<FailedSeeds>().map(|failed| &failed.replay);
            print_replay(options, failed.or(runner.seeds.as_ref()));
            false
        }
    }
}

/// Prints the commands that reproduce a failure.
fn print_replay(options: &Options, seeds: Option<&Range<u64>>) {
    let seeds = seeds.map(|seeds| format!(" --seeds {seeds:?}")).unwrap_or_default();
    let bug = options.plant.as_ref().map(|bug| format!(" --plant {bug}")).unwrap_or_default();
    let flags = format!("--scenario {}{seeds}{bug}", options.scenario().name);
    eprintln!("replay it with\n  scripts/sim {flags}");
    if let Ok(program) = std::env::current_exe() {
        let program = program.to_string_lossy();
        eprintln!("or, without building,\n  {} {flags}", shell_words::quote(&program));
    }
}

/// A stub for `planted.rs` in builds without the deliberate bugs of the `planted` feature.
#[cfg(not(feature = "planted"))]
mod planted {
    use crate::command_line::Options;
    use std::ops::Range;

    const MISSING: &str = "this build has no planted bugs; give the same flags to scripts/sim, \
                           which builds with the feature `planted`";

    pub fn names() -> Vec<&'static str> {
        Vec::new()
    }

    pub fn plant_named(_: &str) -> Result<(), String> {
        Err(MISSING.to_owned())
    }

    pub fn hunt_named(_: &Options, _: Option<Range<u64>>) -> Result<bool, String> {
        Err(MISSING.to_owned())
    }
}

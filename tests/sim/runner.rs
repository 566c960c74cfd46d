//! Runs a scenario's seeds in parallel, one simulation per thread, and reports the seeds that fail.

use crate::passed_seeds::PassedSeeds;
use crate::stats::Stats;
use crate::trace::Trace;
use std::any::Any;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Scope, ScopedJoinHandle};

/// Progress is recorded for `--resume` in batches of this many seeds.
const BATCH_SEEDS: u64 = 500;

/// `--slice` divides a scenario's number of seeds by this value, and runs at most
/// `SLICE_SEEDS_MAX`.
const SLICE_DIVISOR: u64 = 10;
const SLICE_SEEDS_MAX: u64 = 50;

/// The stack size of a thread. The linearizability search recurses once per operation.
const STACK_BYTES: usize = 64 << 20;

/// How a scenario is to be run.
#[derive(Clone)]
pub struct Runner {
    /// The seeds to run, or `None` for the scenario's default seeds.
    pub seeds: Option<Range<u64>>,
    /// Whether to run only the first few of the default seeds.
    pub is_slice: bool,
    pub threads: u64,
    /// Whether the remaining seeds still run after one has failed.
    pub keep_going: bool,
    /// The file that records passing seeds for `--resume`, if this run uses it.
    pub passed: Option<PassedSeeds>,
    /// How many consecutive seeds, starting with the failing seed, are needed to replay a failure.
    pub seeds_per_replay: u64,
}

/// The panic payload of a scenario whose failing seeds have already been reported.
pub struct FailedSeeds {
    pub replay: Range<u64>,
}

/// A seed and the message of its panic.
type Failure = (u64, String);

impl Runner {
    /// Returns the requested seeds, or else `0..default_count`, shortened if `is_slice` is set.
    pub fn seeds(&self, default_count: u64) -> Range<u64> {
        let slice = default_count.div_ceil(SLICE_DIVISOR).min(SLICE_SEEDS_MAX);
        self.seeds.clone().unwrap_or(0..if self.is_slice { slice } else { default_count })
    }

    /// Runs `run_seed` for every seed and returns the results in order. If a seed panics, this
    /// reports it and ends the scenario.
    pub fn for_each_seed<T: Send>(
        &self,
        default_count: u64,
        run_seed: impl Fn(u64, &Trace) -> T + Sync,
    ) -> Vec<T> {
        let (results, failures) = self.try_seeds(self.seeds(default_count), &run_seed);
        self.report_failures(&failures, &|seed, trace| drop(run_seed(seed, trace)));
        results
    }

    /// Like [`Runner::for_each_seed`], but adds up the statistics, and can be resumed.
    pub fn sum_stats(
        &self,
        default_count: u64,
        run_seed: impl Fn(u64, &Trace) -> Stats + Sync,
    ) -> Stats {
        let seeds = self.seeds(default_count);
        let (mut total, mut failures) = (Stats::default(), Vec::new());
        for first in seeds.clone().step_by(BATCH_SEEDS as usize) {
            let batch = first..seeds.end.min(first + BATCH_SEEDS);
            if self.passed.as_ref().is_some_and(|passed| passed.has_each_passed(&batch)) {
                println!("seeds {batch:?} were clean before");
                continue;
            }
            let (results, failed) = self.try_seeds(batch.clone(), &run_seed);
            for stats in &results {
                total.add(stats);
            }
            if let Some(passed) = self.passed.as_ref().filter(|_| failed.is_empty()) {
                passed.record_each_passed(&batch);
            }
            for (seed, _) in failed.iter().filter(|_| self.keep_going) {
                eprintln!("seed {seed} failed; continuing");
            }
            failures.extend(failed);
            if !failures.is_empty() && !self.keep_going {
                break;
            }
        }
        self.report_failures(&failures, &|seed, trace| drop(run_seed(seed, trace)));
        total
    }

    /// Returns the results of the seeds that passed, and the failures. Unless `keep_going` is set,
    /// no further seed starts after a failure.
    fn try_seeds<T: Send>(
        &self,
        seeds: Range<u64>,
        run_seed: &(dyn Fn(u64, &Trace) -> T + Sync),
    ) -> (Vec<T>, Vec<Failure>) {
        let failures = Mutex::new(Vec::new());
        let results = in_parallel(self.threads, seeds, |seed| {
            match catch_unwind(AssertUnwindSafe(|| run_seed(seed, &Trace::off()))) {
                // The outer `Option` tells `in_parallel` whether to continue.
                Ok(result) => Some(Some(result)),
                Err(panic) => {
                    failures.lock().unwrap().push((seed, panic_text(&*panic)));
                    self.keep_going.then_some(None)
                }
            }
        });
        let mut failures = failures.into_inner().unwrap();
        failures.sort();
        (results.into_iter().flatten().collect(), failures)
    }

    /// If any seed failed, reruns the first such seed to print its last events, lists all failures,
    /// and panics.
    fn report_failures(&self, failures: &[Failure], run_seed: &dyn Fn(u64, &Trace)) {
        let Some(&(first, ref message)) = failures.first() else { return };
        let trace = Trace::recent_events();
        let rerun = catch_unwind(AssertUnwindSafe(|| run_seed(first, &trace)));
        eprintln!("\nthe last events of seed {first}:\n{}", trace.text());
        if rerun.is_ok() {
            eprintln!("the seed did not fail a second time: the simulation is not deterministic");
        }
        eprintln!("seed {first} failed: {message}");
        for (seed, message) in &failures[1..] {
            eprintln!("seed {seed} failed: {}", message.lines().next().unwrap_or_default());
        }
        resume_unwind(Box::new(FailedSeeds { replay: first..first + self.seeds_per_replay }));
    }
}

/// Calls `task` for every number and returns the results in order. Once a call returns `None`, no
/// further call begins.
pub fn in_parallel<T: Send>(
    threads: u64,
    numbers: Range<u64>,
    task: impl Fn(u64) -> Option<T> + Sync,
) -> Vec<T> {
    let (next, stop) = (AtomicU64::new(numbers.start), AtomicBool::new(false));
    let results = Mutex::new(Vec::new());
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= numbers.end {
                return;
            }
            match task(number) {
                Some(result) => results.lock().unwrap().push((number, result)),
                None => stop.store(true, Ordering::Relaxed),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            spawn(scope, work);
        }
    });
    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Starts a thread whose stack is large enough for a simulation.
pub fn spawn<'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() + Send + 'scope,
) -> ScopedJoinHandle<'scope, ()> {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    thread.spawn_scoped(scope, work).expect("a thread can be started")
}

/// Returns the message of a caught panic.
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without a message").to_owned()
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;

    pub fn keep_going_reports_every_failing_seed() {
        let failing = |keep_going| {
            let runner = Runner {
                seeds: None,
                is_slice: false,
                threads: 1,
                keep_going,
                passed: None,
                seeds_per_replay: 1,
            };
            let run_seed = |seed, _: &Trace| match seed {
                // Unlike `panic!`, this prints nothing.
                2 | 5 => resume_unwind(Box::new("on purpose")),
                _ => seed,
            };
            let (results, failures) = runner.try_seeds(0..7, &run_seed);
            (results, failures.into_iter().map(|(seed, _)| seed).collect::<Vec<u64>>())
        };
        assert_eq!(failing(false), (vec![0, 1], vec![2]));
        assert_eq!(failing(true), (vec![0, 1, 3, 4, 6], vec![2, 5]));
    }
}

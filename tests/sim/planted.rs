//! Checks that the simulator finds every planted bug, that is, every deliberate bug in
//! `src/core/planted`.
//!
//! A *hunt* enables one bug and runs simulations until one fails. It starts with any *schedule*
//! (scripted scenario) that targets the bug. It continues with a few random simulations, five-node
//! elections, partitions, restores of old logs, and more random simulations. With `--ordinary`, it
//! runs only the random simulations. Each bug is hunted from several starting seeds, and its score
//! is the median number of seeds needed.
//!
//! A failure counts only if the same seed passes without the bug. These control runs come after all
//! hunts for the bug, because enabling a bug affects the whole process.

use crate::command_line::Options;
use crate::runner::{in_parallel, panic_text};
use crate::scenarios::elections::connectivity;
use crate::scenarios::histories::{check_elections, ordinary};
use crate::scenarios::members::amnesia;
use crate::schedules;
use crate::stats::percentile;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::planted::{Bug, plant};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};

/// The bugs that the simulator is known to miss, with the reason. The test fails if a listed bug is
/// found or an unlisted bug is missed.
const EXPECTED_MISSED: &[(Bug, &str)] = &[];

/// The default limit on random simulations per hunt. Some bugs need a rare coincidence.
const HISTORIES_MAX: u64 = 10_000;

/// The distance between the starting seeds of two hunts.
const HUNT_SEED_OFFSET: u64 = 1_000_000;

/// The number of elections whose ballot counts are checked together.
const ELECTIONS: u64 = 60;

/// The number of seeds for each kind of partition.
const PARTITION_SEEDS: u64 = 6;

/// The number of seeds that restore an old backup of a data directory.
const OLD_LOG_SEEDS: u64 = 6;

/// The number of seeds for each schedule.
const SCHEDULE_SEEDS: u64 = 4;

/// The number of random simulations that run before the specialized tests. They find most bugs.
const FIRST_HISTORIES: u64 = 50;

thread_local! {
    /// The source file of this thread's last panic.
    static PANICKED_IN: RefCell<String> = const { RefCell::new(String::new()) };
}

/// One test case of a hunt, with its seed.
#[derive(Debug, Clone, Copy)]
enum Case {
    /// A random simulation of the default scenario.
    History(u64),
    /// The first election among five nodes.
    Election(u64),
    /// Checks the ballot counts of `ELECTIONS` elections, starting at this seed.
    ElectionTotals(u64),
    /// The recovery from each kind of partial connectivity.
    Partitions(u64),
    /// Restores an old backup of a node's data directory.
    OldLog(u64),
    /// An index into `schedules::ALL`, and a seed.
    Schedule(usize, u64),
}

impl Case {
    /// Returns the test cases of a hunt that starts at seed `first`, in order.
    fn all(bug: Bug, first: u64, histories: u64) -> impl Iterator<Item = Case> {
        let elections = (first..first + ELECTIONS).map(Case::Election);
        let partitions = (first..first + PARTITION_SEEDS).map(Case::Partitions);
        let old_logs = (first..first + OLD_LOG_SEEDS).map(Case::OldLog);
        let scheduled = (first..first + SCHEDULE_SEEDS).flat_map(move |seed| {
            let targeted = (0..schedules::ALL.len())
                .filter(move |index| schedules::ALL[*index].1.contains(&bug));
            targeted.map(move |index| Case::Schedule(index, seed))
        });
        let remaining_start = first + FIRST_HISTORIES.min(histories);
        scheduled
            .chain((first..remaining_start).map(Case::History))
            .chain(elections)
            .chain([Case::ElectionTotals(first)])
            .chain(partitions)
            .chain(old_logs)
            .chain((remaining_start..first + histories).map(Case::History))
    }

    fn seed(self) -> u64 {
        match self {
            Case::History(seed)
            | Case::Election(seed)
            | Case::ElectionTotals(seed)
            | Case::Partitions(seed)
            | Case::OldLog(seed)
            | Case::Schedule(_, seed) => seed,
        }
    }

    /// Runs the test case, and panics if it fails.
    fn run(self) {
        match self {
            Case::History(seed) => drop(ordinary(seed, &Trace::off())),
            Case::Election(seed) => drop(count_election_ballots(seed)),
            Case::ElectionTotals(first) => {
                let ballots: Vec<u64> =
                    (first..first + ELECTIONS).map(count_election_ballots).collect();
                check_elections(&ballots);
            }
            Case::Partitions(seed) => connectivity::recover_all(seed, &Trace::off()),
            Case::OldLog(seed) => drop(amnesia::restore_and_fence(seed, 5, &Trace::off())),
            Case::Schedule(index, seed) => schedules::ALL[index].0(seed, &Trace::off()),
        }
    }

    /// Runs the test case, and returns its failure if there is one.
    fn failure(self) -> Option<Failure> {
        let panic = catch_unwind(AssertUnwindSafe(|| self.run())).err()?;
        Some(Failure::new(&panic_text(&*panic), &PANICKED_IN.take()))
    }
}

/// Returns how many ballots five nodes need to elect a leader.
fn count_election_ballots(seed: u64) -> u64 {
    let mut world = World::new(seed, Params::fault_free(5), &Trace::off());
    world.run_until_stable_leader();
    world.checks.elections.campaigns()
}

/// A failure: the name of the check, and its message.
struct Failure {
    check: String,
    message: String,
}

impl Failure {
    /// Parses a panic message. Messages from checks start with the check's name in brackets. Any
    /// other message comes from an assertion, most likely in production code.
    fn new(text: &str, file: &str) -> Failure {
        let named = text.strip_prefix('[').and_then(|text| text.split_once("] "));
        let (check, message) = match named {
            Some((check, message)) => (check.to_owned(), message),
            None => (format!("assertion in {file}"), text),
        };
        let message = message.lines().next().unwrap_or_default().chars().take(80).collect();
        Failure { check, message }
    }
}

/// The result of a successful hunt.
struct Detection {
    /// The number of seeds tried, including the seed that failed.
    seeds: u64,
    case: Case,
    failure: Failure,
}

/// Runs test cases from the seed `first` until one fails. `histories` limits the number of random
/// simulations, and `is_ordinary` skips all other cases.
fn hunt(bug: Bug, first: u64, histories: u64, is_ordinary: bool) -> Option<Detection> {
    Case::all(bug, first, histories)
        .filter(|case| !is_ordinary || matches!(case, Case::History(_)))
        .zip(1..)
        .find_map(|(case, seeds)| Some(Detection { seeds, case, failure: case.failure()? }))
}

/// The results of all hunts for one bug.
struct BugResults {
    bug: Bug,
    hunts: u64,
    detections: Vec<Detection>,
    /// The failures that do not count, because they also occur without the bug.
    unrelated_failures: Vec<String>,
}

impl BugResults {
    /// Hunts the bug, and then reruns each failing case without the bug.
    fn of(bug: Bug, seeds: &Range<u64>, options: &Options) -> BugResults {
        let (hunts, threads, histories) =
            (options.hunts, options.threads(), seeds.end - seeds.start);
        plant(Some(bug));
        let run_hunt =
            |nth: u64| hunt(bug, seeds.start + nth * HUNT_SEED_OFFSET, histories, options.ordinary);
        let detections = in_parallel(threads, 0..hunts, |nth| Some(run_hunt(nth)));
        plant(None);
        let detections: Vec<Detection> = detections.into_iter().flatten().collect();
        let control = |index: u64| Some(detections[index as usize].case.failure());
        let controls = in_parallel(threads, 0..detections.len() as u64, control);
        let mut results =
            BugResults { bug, hunts, detections: Vec::new(), unrelated_failures: Vec::new() };
        for (detection, control) in detections.into_iter().zip(controls) {
            let Some(Failure { check, message }) = control else {
                results.detections.push(detection);
                continue;
            };
            let seed = detection.case.seed();
            let message = format!(
                "the program itself fails at seed {seed} ({:?}), without {}: [{check}] {message}",
                detection.case,
                bug.name()
            );
            results.unrelated_failures.push(message);
        }
        results
    }

    /// Returns whether every hunt found the bug.
    fn is_found(&self) -> bool {
        self.detections.len() as u64 == self.hunts
    }

    /// Returns how often each check caught the bug.
    fn checks(&self) -> BTreeMap<&str, u64> {
        let mut checks = BTreeMap::new();
        for detection in &self.detections {
            *checks.entry(detection.failure.check.as_str()).or_default() += 1;
        }
        checks
    }

    /// Returns the median number of seeds that a hunt needed.
    fn median(&self) -> u64 {
        let seeds: Vec<u64> = self.detections.iter().map(|detection| detection.seeds).collect();
        percentile(&seeds, 500)
    }

    /// Formats the result. `scripts/evidence.d/parts.py` parses this line.
    fn summary_line(&self) -> String {
        let name = self.bug.name();
        let outcome = match self.is_found() {
            true => format!("{:>6} seeds", self.median()),
            false => {
                let missed = self.hunts - self.detections.len() as u64;
                format!("MISSED by {missed} of {} hunts", self.hunts)
            }
        };
        let checks = self.checks();
        let checks: Vec<String> =
            checks.iter().map(|(name, count)| format!("{count} × {name}")).collect();
        let first = self.detections.first().map(|detection| detection.failure.message.as_str());
        let detected_by =
            first.map_or(String::new(), |first| format!("  by {}: {first}", checks.join(", ")));
        format!("{name:<26} {outcome}{detected_by}")
    }

    /// Returns a message for each unexpected result.
    fn unexpected_results(&self) -> Vec<String> {
        let name = self.bug.name();
        let expected = EXPECTED_MISSED.iter().find(|(bug, _)| *bug == self.bug);
        match (self.is_found(), expected) {
            _ if !self.unrelated_failures.is_empty() => self.unrelated_failures.clone(),
            (true, None) | (false, Some(_)) => Vec::new(),
            (false, None) => vec![format!("{name} is not found")],
            (true, Some((_, why))) => {
                vec![format!("{name} is found, though it was expected not to be: {why}")]
            }
        }
    }
}

/// Prints how many bugs each check caught. A bug counts for every check that caught it in some
/// hunt.
fn print_table(all_results: &[BugResults]) {
    let mut detections: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for results in all_results {
        for check in results.checks().into_keys() {
            detections.entry(check).or_default().insert(results.bug.name());
        }
    }
    println!("\n{:<40} bugs it caught", "check");
    for (check, bugs) in &detections {
        println!("{check:<40} {:>4}", bugs.len());
    }
}

/// A panic hook that records the source file and prints nothing. Panics are expected during a hunt,
/// and each is summarized in one line later.
fn record_panic_file(panic: &PanicHookInfo<'_>) {
    let file = panic.location().map_or("an unknown file", |location| location.file());
    PANICKED_IN.set(file.to_owned());
}

/// The names of all bugs.
pub fn names() -> Vec<&'static str> {
    Bug::ALL.iter().map(|bug| bug.name()).collect()
}

fn bug_named(name: &str) -> Result<Bug, String> {
    let found = Bug::ALL.iter().copied().find(|bug| bug.name() == name);
    found.ok_or_else(|| format!("no bug is named {name}; there are: {}", names().join(", ")))
}

/// Enables the bug with this name.
pub fn plant_named(name: &str) -> Result<(), String> {
    bug_named(name).map(|bug| plant(Some(bug)))
}

/// Hunts the bugs, prints the score, and returns whether all were found. Fails on a wrong name.
pub fn hunt_named(options: &Options, seeds: Option<Range<u64>>) -> Result<bool, String> {
    let (names, hunts) = (&options.hunt[..], options.hunts);
    let bugs: Vec<Bug> = match names {
        [only] if only == "all" => Bug::ALL.to_vec(),
        _ => names.iter().map(|name| bug_named(name)).collect::<Result<_, _>>()?,
    };
    let seeds = seeds.unwrap_or(0..HISTORIES_MAX);
    std::panic::set_hook(Box::new(record_panic_file));
    let mut all_results = Vec::new();
    for bug in bugs {
        let results = BugResults::of(bug, &seeds, options);
        println!("{}", results.summary_line());
        results.unrelated_failures.iter().for_each(|message| println!("  {message}"));
        all_results.push(results);
    }
    drop(std::panic::take_hook());
    print_table(&all_results);
    let found = all_results.iter().filter(|results| results.is_found()).count();
    println!(
        "\n{found} of {} planted bugs are found, by {hunts} of {hunts} hunts each; {} are expected \
         to be missed",
        all_results.len(),
        EXPECTED_MISSED.len()
    );
    let unexpected_results: Vec<String> =
        all_results.iter().flat_map(BugResults::unexpected_results).collect();
    for message in &unexpected_results {
        eprintln!("{message}");
    }
    Ok(unexpected_results.is_empty())
}

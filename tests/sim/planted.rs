//! Checks that the simulator finds every planted bug, that is, every deliberate bug in
//! `src/protocol/planted`.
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
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::Shape;
use paxos_ssh::planted::{Bug, plant};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};

/// The bugs that the simulator is known to miss, with the reason. The test fails if a listed bug is
/// found or an unlisted bug is missed.
const EXPECTED_MISSED: &[(Bug, &str)] = &[];

/// The default limit on random simulations per hunt. Some bugs need a rare coincidence.
const HISTORIES: u64 = 10_000;

/// The distance between the starting seeds of two hunts.
const APART: u64 = 1_000_000;

/// The number of elections whose ballot counts are checked together.
const ELECTIONS: u64 = 60;

/// The number of seeds for each kind of partition.
const PARTITIONS: u64 = 6;

/// The number of seeds that restore an old backup of a data directory.
const OLD_LOGS: u64 = 6;

/// The number of seeds for each schedule.
const SCHEDULED: u64 = 4;

/// The number of random simulations that run before the specialized tests. They find most bugs.
const FIRST_HISTORIES: u64 = 50;

thread_local! {
    /// The source file of this thread's last panic.
    static PANICKED_IN: RefCell<String> = const { RefCell::new(String::new()) };
}

/// One test case of a hunt, with its seed.
#[derive(Debug, Clone, Copy)]
enum Place {
    History(u64),
    Election(u64),
    /// Checks the ballot counts of `ELECTIONS` elections, starting at this seed.
    Elections(u64),
    Partitions(u64),
    /// Restores an old backup of a node's data directory.
    Amnesia(u64),
    /// An index into `schedules::ALL`, and a seed.
    Schedule(usize, u64),
}

impl Place {
    /// Returns the test cases of a hunt that starts at seed `first`, in order.
    fn all(bug: Bug, first: u64, histories: u64) -> impl Iterator<Item = Place> {
        let elections = (first..first + ELECTIONS).map(Place::Election);
        let partitions = (first..first + PARTITIONS).map(Place::Partitions);
        let old_logs = (first..first + OLD_LOGS).map(Place::Amnesia);
        let scheduled = (first..first + SCHEDULED).flat_map(move |seed| {
            let own =
                (0..schedules::ALL.len()).filter(move |at| schedules::ALL[*at].1.contains(&bug));
            own.map(move |which| Place::Schedule(which, seed))
        });
        let later = first + FIRST_HISTORIES.min(histories);
        scheduled
            .chain((first..later).map(Place::History))
            .chain(elections)
            .chain([Place::Elections(first)])
            .chain(partitions)
            .chain(old_logs)
            .chain((later..first + histories).map(Place::History))
    }

    fn seed(self) -> u64 {
        match self {
            Place::History(seed)
            | Place::Election(seed)
            | Place::Elections(seed)
            | Place::Partitions(seed)
            | Place::Amnesia(seed)
            | Place::Schedule(_, seed) => seed,
        }
    }

    /// Runs the test case, and panics if it fails.
    fn visit(self) {
        match self {
            Place::History(seed) => drop(ordinary(seed, &Tape::off())),
            Place::Election(seed) => drop(elect(seed)),
            Place::Elections(first) => {
                let ballots: Vec<u64> = (first..first + ELECTIONS).map(elect).collect();
                check_elections(&ballots);
            }
            Place::Partitions(seed) => connectivity::recover_all(seed, &Tape::off()),
            Place::Amnesia(seed) => drop(amnesia::forget(seed, 5, &Tape::off())),
            Place::Schedule(which, seed) => schedules::ALL[which].0(seed, &Tape::off()),
        }
    }

    /// Runs the test case, and returns its failure if there is one.
    fn finding(self) -> Option<Finding> {
        let panic = catch_unwind(AssertUnwindSafe(|| self.visit())).err()?;
        Some(Finding::new(&panic_text(&*panic), &PANICKED_IN.take()))
    }
}

/// Returns how many ballots five nodes need to elect a leader.
fn elect(seed: u64) -> u64 {
    let mut world = World::new(seed, Shape::calm(5), &Tape::off());
    world.run_until_stable_leader();
    world.checks.elections.campaigns()
}

/// A failure: the name of the check, and its message.
struct Finding {
    check: String,
    what: String,
}

impl Finding {
    /// Parses a panic message. Messages from checks start with the check's name in brackets. Any
    /// other message comes from an assertion, most likely in production code.
    fn new(text: &str, file: &str) -> Finding {
        let named = text.strip_prefix('[').and_then(|text| text.split_once("] "));
        let (check, what) = match named {
            Some((check, what)) => (check.to_owned(), what),
            None => (format!("assertion in {file}"), text),
        };
        let what = what.lines().next().unwrap_or_default().chars().take(80).collect();
        Finding { check, what }
    }
}

/// The result of a successful hunt.
struct Catch {
    /// The number of seeds tried, including the seed that failed.
    seeds: u64,
    place: Place,
    finding: Finding,
}

fn hunt(bug: Bug, first: u64, histories: u64, is_ordinary: bool) -> Option<Catch> {
    Place::all(bug, first, histories)
        .filter(|place| !is_ordinary || matches!(place, Place::History(_)))
        .zip(1..)
        .find_map(|(place, seeds)| Some(Catch { seeds, place, finding: place.finding()? }))
}

/// The results of all hunts for one bug.
struct Score {
    bug: Bug,
    hunts: u64,
    caught: Vec<Catch>,
    /// The failures that do not count, because they also occur without the bug.
    unsound: Vec<String>,
}

impl Score {
    fn of(bug: Bug, seeds: &Range<u64>, options: &Options) -> Score {
        let (hunts, threads, histories) =
            (options.hunts, options.threads(), seeds.end - seeds.start);
        plant(Some(bug));
        let one = |nth: u64| hunt(bug, seeds.start + nth * APART, histories, options.ordinary);
        let caught = in_parallel(threads, 0..hunts, |nth| Some(one(nth)));
        plant(None);
        let caught: Vec<Catch> = caught.into_iter().flatten().collect();
        let control = |at: u64| Some(caught[at as usize].place.finding());
        let controls = in_parallel(threads, 0..caught.len() as u64, control);
        let mut score = Score { bug, hunts, caught: Vec::new(), unsound: Vec::new() };
        for (catch, control) in caught.into_iter().zip(controls) {
            let Some(Finding { check, what }) = control else {
                score.caught.push(catch);
                continue;
            };
            let seed = catch.place.seed();
            let what = format!(
                "the program itself fails at seed {seed} ({:?}), without {}: [{check}] {what}",
                catch.place,
                bug.name()
            );
            score.unsound.push(what);
        }
        score
    }

    fn is_found(&self) -> bool {
        self.caught.len() as u64 == self.hunts
    }

    /// Returns how often each check caught the bug.
    fn checks(&self) -> BTreeMap<&str, u64> {
        let mut checks = BTreeMap::new();
        for catch in &self.caught {
            *checks.entry(catch.finding.check.as_str()).or_default() += 1;
        }
        checks
    }

    /// Returns the median number of seeds that a hunt needed.
    fn median(&self) -> u64 {
        let seeds: Vec<u64> = self.caught.iter().map(|catch| catch.seeds).collect();
        percentile(&seeds, 500)
    }

    fn line(&self) -> String {
        let name = self.bug.name();
        let took = match self.is_found() {
            true => format!("{:>6} seeds", self.median()),
            false => {
                let missed = self.hunts - self.caught.len() as u64;
                format!("MISSED by {missed} of {} hunts", self.hunts)
            }
        };
        let checks = self.checks();
        let checks: Vec<String> = checks.iter().map(|(name, n)| format!("{n} × {name}")).collect();
        let first = self.caught.first().map(|catch| catch.finding.what.as_str());
        let by =
            first.map_or(String::new(), |first| format!("  by {}: {first}", checks.join(", ")));
        format!("{name:<26} {took}{by}")
    }

    /// Returns a message for each unexpected result.
    fn complaints(&self) -> Vec<String> {
        let name = self.bug.name();
        let expected = EXPECTED_MISSED.iter().find(|(bug, _)| *bug == self.bug);
        match (self.is_found(), expected) {
            _ if !self.unsound.is_empty() => self.unsound.clone(),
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
fn print_table(scores: &[Score]) {
    let mut caught: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for score in scores {
        for check in score.checks().into_keys() {
            caught.entry(check).or_default().insert(score.bug.name());
        }
    }
    println!("\n{:<40} bugs it caught", "check");
    for (check, bugs) in &caught {
        println!("{check:<40} {:>4}", bugs.len());
    }
}

/// A panic hook that records the source file and prints nothing. Panics are expected during a hunt,
/// and each is summarized in one line later.
fn keep_place(panic: &PanicHookInfo<'_>) {
    let file = panic.location().map_or("an unknown file", |location| location.file());
    PANICKED_IN.set(file.to_owned());
}

/// The names of all bugs.
pub fn names() -> Vec<&'static str> {
    Bug::ALL.iter().map(|bug| bug.name()).collect()
}

fn named(name: &str) -> Result<Bug, String> {
    let found = Bug::ALL.iter().copied().find(|bug| bug.name() == name);
    found.ok_or_else(|| format!("no bug is named {name}; there are: {}", names().join(", ")))
}

/// Enables the bug with this name.
pub fn plant_named(name: &str) -> Result<(), String> {
    named(name).map(|bug| plant(Some(bug)))
}

/// Hunts the bugs, prints the score, and returns whether all were found. Fails on a wrong name.
pub fn hunt_named(options: &Options, seeds: Option<Range<u64>>) -> Result<bool, String> {
    let (names, hunts) = (&options.hunt[..], options.hunts);
    let bugs: Vec<Bug> = match names {
        [only] if only == "all" => Bug::ALL.to_vec(),
        _ => names.iter().map(|name| named(name)).collect::<Result<_, _>>()?,
    };
    let seeds = seeds.unwrap_or(0..HISTORIES);
    std::panic::set_hook(Box::new(keep_place));
    let mut scores = Vec::new();
    for bug in bugs {
        let score = Score::of(bug, &seeds, options);
        println!("{}", score.line());
        score.unsound.iter().for_each(|what| println!("  {what}"));
        scores.push(score);
    }
    drop(std::panic::take_hook());
    print_table(&scores);
    let found = scores.iter().filter(|score| score.is_found()).count();
    println!(
        "\n{found} of {} planted bugs are found, by {hunts} of {hunts} hunts each; {} are expected \
         to be missed",
        scores.len(),
        EXPECTED_MISSED.len()
    );
    let complaints: Vec<String> = scores.iter().flat_map(Score::complaints).collect();
    for complaint in &complaints {
        eprintln!("{complaint}");
    }
    Ok(complaints.is_empty())
}

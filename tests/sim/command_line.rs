//! The flags of `paxos-sim`.

use crate::catalog::{self, Scenario};
use clap::{CommandFactory as _, Parser, value_parser};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The upper limit for seeds. It prevents overflow when `--hunt` adds offsets to a seed.
const SEED_MAX: u64 = u64::MAX / 2;

const EXAMPLES: &str = "\
Examples:
  paxos-sim --seeds 0..100000 --keep-going
  paxos-sim --seeds 17..18 --scenario learners_come_and_go --notes
  paxos-sim --seeds 100 --plant sync-skipped
  paxos-sim --hunt all

Exit status: 0 if all seeds are clean or all hunted bugs are found, 1 if not, 64 for wrong input.";

/// Simulates Paxos clusters under faults. A seed gives the same history every time.
#[derive(Parser)]
#[command(name = "paxos-sim", arg_required_else_help = true, after_help = EXAMPLES)]
pub struct Options {
    /// The seeds from A up to but excluding B, or N seeds [default: the scenario's own]
    #[arg(long, value_name = "A..B|N", value_parser = parse_seeds)]
    seeds: Option<Seeds>,
    /// The first seed of `--seeds N` [default: 0]
    #[arg(long, value_name = "A", requires = "seeds")]
    start: Option<u64>,
    /// Only a tenth of the scenario's own seeds, as in `cargo test`
    #[arg(long, conflicts_with = "seeds")]
    pub slice: bool,
    /// A name from --list, or a part that only one name has [default: safe_under_faults]
    #[arg(long, alias = "test", value_name = "NAME", value_parser = catalog::scenario)]
    scenario: Option<&'static Scenario>,
    /// Print the names of the scenarios, and of the planted bugs if this build has them
    #[arg(long, exclusive = true)]
    pub list: bool,
    /// Run this many seeds at a time [default: one for each core]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=1_024))]
    threads: Option<u64>,
    /// Report all failing seeds instead of stopping at the first
    #[arg(long)]
    pub keep_going: bool,
    /// Skip seeds that passed in an earlier run of this build. They are recorded in the
    /// file `finished` next to the program
    #[arg(long, requires = "seeds", conflicts_with = "plant")]
    pub resume: bool,
    /// Print each fault and operator action to standard error as it happens
    #[arg(long)]
    pub notes: bool,
    /// Run the scenario with this planted bug enabled, to see how it fails
    #[arg(long, value_name = "BUG")]
    pub plant: Option<String>,
    /// Search for these planted bugs, or for `all`, and print how many seeds each took. Gives up
    /// after --seeds [default: 10000]
    #[arg(long, alias = "planted", value_name = "BUG,...", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["scenario", "plant", "resume", "keep_going"])]
    pub hunt: Vec<String>,
    /// Hunt each bug this many times, from different seeds
    #[arg(long, value_name = "N", default_value_t = 3, requires = "hunt")]
    #[arg(value_parser = value_parser!(u64).range(1..=1_000))]
    pub hunts: u64,
    /// Hunt only in the histories of the default scenario, without special schedules
    #[arg(long, requires = "hunt")]
    pub ordinary: bool,
    /// Print the plans of the scenario generated_faults as JSON, for scripts/nemesis
    #[arg(long, requires = "seeds")]
    pub plans: bool,
    /// Check these histories, which `scripts/nemesis --generated` has recorded
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with = "seeds")]
    pub check: Vec<PathBuf>,
    /// With --check: also print the timeline of each history
    #[arg(long, requires = "check")]
    pub timeline: bool,
    /// Send the requests of scripts/nemesis to a real cluster, through the Rust client
    #[arg(long, value_name = "SSH_CONFIG", exclusive = true)]
    pub rust_client: Option<PathBuf>,
}

#[derive(Clone)]
enum Seeds {
    Range(Range<u64>),
    Count(u64),
}

fn parse_seeds(text: &str) -> Result<Seeds, &'static str> {
    let number = |text: &str| text.parse().or(Err("give a range like 5..100, or a count"));
    Ok(match text.split_once("..") {
        Some((first, end)) => Seeds::Range(number(first)?..number(end)?),
        None => Seeds::Count(number(text)?),
    })
}

impl Options {
    /// Returns the seeds given on the command line, or `None` if there are none.
    pub fn seeds(&self) -> Result<Option<Range<u64>>, String> {
        let first = self.start.unwrap_or(0);
        let seeds = match &self.seeds {
            None => return Ok(None),
            Some(Seeds::Count(count)) => first..first.saturating_add(*count),
            Some(Seeds::Range(range)) if self.start.is_none() => range.clone(),
            Some(Seeds::Range(_)) => {
                return Err("a range has a start of its own; leave out --start".to_owned());
            }
        };
        if seeds.end > SEED_MAX {
            return Err(format!("seeds must be below {SEED_MAX}"));
        }
        if seeds.is_empty() {
            return Err(format!("{seeds:?} holds no seed; A..B leaves out B, so 7..8 is seed 7"));
        }
        Ok(Some(seeds))
    }

    pub fn scenario(&self) -> &'static Scenario {
        self.scenario.unwrap_or(&catalog::SCENARIOS[0])
    }

    pub fn threads(&self) -> u64 {
        let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        self.threads.unwrap_or_else(cores)
    }
}

/// Returns whether to run as `paxos-sim` instead of as a test harness. That is the case if the
/// executable is called `paxos-sim`, or if it got a flag that only `paxos-sim` has.
pub fn is_command_line_run() -> bool {
    let mut args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let command = Options::command();
    let is_named_paxos_sim =
        args.next().is_some_and(|path| Path::new(&path).ends_with(command.get_name()));
    let flags = command.get_arguments().filter_map(clap::Arg::get_long);
    // The test harness has a `--list` too.
    let flags: Vec<String> =
        flags.filter(|flag| *flag != "list").map(|flag| format!("--{flag}")).collect();
    is_named_paxos_sim
        || args.any(|arg| flags.iter().any(|flag| arg.split('=').next() == Some(flag)))
}

/// Tests that are registered in `catalog.rs`, because this binary has its own test harness.
pub mod tests {
    use super::*;

    /// Parses a command line, and returns its seeds.
    fn seeds(line: &str) -> Result<Option<Range<u64>>, String> {
        let args = std::iter::once("paxos-sim").chain(line.split(' '));
        Options::try_parse_from(args).map_err(|error| error.to_string())?.seeds()
    }

    pub fn seeds_are_a_range_or_a_count() {
        assert_eq!(seeds("--seeds 5..9"), Ok(Some(5..9)));
        assert_eq!(seeds("--seeds 9"), Ok(Some(0..9)));
        assert_eq!(seeds("--seeds 4 --start 5 --test safe_under_faults"), Ok(Some(5..9)));
        assert_eq!(seeds("--planted all"), Ok(None));
    }

    pub fn wrong_input_is_refused() {
        for (line, expected) in [
            ("--seeds 0", "holds no seed"),
            ("--seeds 9..5", "holds no seed"),
            ("--seeds 5..", "give a range"),
            ("--seeds 1..5 --start 2", "leave out --start"),
            ("--seeds 2 --start 18446744073709551615", "must be below"),
            ("--scenario nonesuch", "no scenario"),
            ("--scenario amnesia", "several scenarios"),
            ("--threads 0", "not in 1..=1024"),
            ("--resume", "--seeds"),
            ("--ordinary", "--hunt"),
            ("--hunt all --plant no-jitter", "cannot be used with"),
        ] {
            let error = seeds(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}

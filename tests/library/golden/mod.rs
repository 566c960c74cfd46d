//! Golden tests of the protocol, which trace what each node sends, logs, counts and decides.
//!
//! A scenario is a text file in the `scenarios` folder. Lines that begin with `> ` are commands
//! (see `script`), lines that begin with `#` are comments, and all others are expected output. A
//! change in the output fails the test and prints the difference. If the new output is correct,
//! `UPDATE_GOLDEN=1 cargo test --test library golden` saves it for review.
//!
//! Only the consensus core runs, without a driver, disk, network or clock, so the commands
//! determine everything that happens.

mod cluster;
mod script;
mod words;

use std::fs;
use std::path::{Path, PathBuf};

/// The expected scenarios, listed so that a missing or unused file is noticed.
const SCENARIOS: [&str; 18] = [
    "chained_election",
    "constrained_election",
    "duelling_proposers",
    "first_election",
    "gap_filling",
    "half_accepted_value",
    "lagging_candidate",
    "lagging_candidate_asks_again",
    "members_change",
    "members_change_unheard",
    "no_successor_possible",
    "promise_after_truncation",
    "promise_to_a_dead_candidate",
    "quorum_loss",
    "slow_disk",
    "step_down",
    "tie_of_proposer_ids",
    "vote_after_a_wipe",
];

fn scenarios() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/scenarios");
    let entries = fs::read_dir(&directory).expect("the scenarios");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    let named = SCENARIOS.map(|name| directory.join(name).with_extension("txt"));
    assert_eq!(paths, named, "what is in the folder, and what is named in {}", file!());
    paths
}

/// The first line that differs, with a few around it.
fn difference(wanted: &str, found: &str) -> String {
    const AROUND: usize = 4;
    let (wanted, found): (Vec<&str>, Vec<&str>) =
        (wanted.lines().collect(), found.lines().collect());
    let at = wanted.iter().zip(&found).take_while(|(a, b)| a == b).count();
    let part = |lines: &[&str], mark: char| {
        let lines = lines.iter().skip(at).take(AROUND);
        lines.map(|line| format!("  {mark} {line}\n")).collect::<String>()
    };
    let before: String =
        wanted[at.saturating_sub(AROUND)..at].iter().map(|line| format!("    {line}\n")).collect();
    format!("line {}\n{before}{}{}", at + 1, part(&wanted, '-'), part(&found, '+'))
}

#[test]
fn traces_match_the_golden_files() {
    let update = std::env::var_os("UPDATE_GOLDEN").is_some_and(|value| value == "1");
    let mut differ = Vec::new();
    for path in scenarios() {
        let wanted = fs::read_to_string(&path).expect("a scenario can be read");
        let found = script::play(&wanted);
        if found == wanted {
            continue;
        }
        if update {
            fs::write(&path, found).expect("a scenario can be written");
        } else {
            let name = path.file_name().expect("a file").to_string_lossy().into_owned();
            differ.push(format!("{name}, {}", difference(&wanted, &found)));
        }
    }
    assert!(differ.is_empty(), "the core answers otherwise now:\n{}", differ.join("\n"));
}

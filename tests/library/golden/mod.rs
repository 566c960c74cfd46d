//! Golden tests of the protocol, which trace what each node sends, logs, counts and decides.
//!
//! A scenario is a text file in `tests/golden/scenarios`. Lines that begin with `> ` are commands
//! (see `script`), lines that begin with `#` are comments, and all others are expected output. A
//! change in the output fails the test and prints the difference. If the new output is correct,
//! `UPDATE_GOLDEN=1 cargo test --test library golden` saves it for review.
//!
//! Only the consensus core runs, without a driver, disk, network or clock, so the commands
//! determine everything that happens.

mod format;
mod replicas;
mod script;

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
    let entries = fs::read_dir(&directory).expect("the scenario folder should exist");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let listed = SCENARIOS.map(|name| directory.join(name).with_extension("txt"));
    assert_eq!(paths, listed, "the folder should match SCENARIOS in {}", file!());
    paths
}

/// Formats the first difference between two texts, with a few lines of context.
fn difference(expected: &str, actual: &str) -> String {
    const CONTEXT_LINES: usize = 4;
    let (expected, actual): (Vec<&str>, Vec<&str>) =
        (expected.lines().collect(), actual.lines().collect());
    let first_difference = expected.iter().zip(&actual).take_while(|(a, b)| a == b).count();
    let marked_lines = |lines: &[&str], mark: char| {
        let lines = lines.iter().skip(first_difference).take(CONTEXT_LINES);
        lines.map(|line| format!("  {mark} {line}\n")).collect::<String>()
    };
    let before: String = expected[first_difference.saturating_sub(CONTEXT_LINES)..first_difference]
        .iter()
        .map(|line| format!("    {line}\n"))
        .collect();
    format!(
        "line {}\n{before}{}{}",
        first_difference + 1,
        marked_lines(&expected, '-'),
        marked_lines(&actual, '+')
    )
}

#[test]
fn traces_match_the_golden_files() {
    let update = std::env::var_os("UPDATE_GOLDEN").is_some_and(|value| value == "1");
    let mut differences = Vec::new();
    for path in scenarios() {
        let expected = fs::read_to_string(&path).expect("the scenario should be readable");
        let actual = script::run(&expected);
        if actual == expected {
            continue;
        }
        if update {
            fs::write(&path, actual).expect("the scenario should be writable");
        } else {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            differences.push(format!("{name}, {}", difference(&expected, &actual)));
        }
    }
    assert!(differences.is_empty(), "these traces have changed:\n{}", differences.join("\n"));
}

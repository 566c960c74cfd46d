//! Checks that the model checker finds the planted bugs: deliberate bugs in the Paxos core
//! (`src/core/planted`).
//!
//! `FOUND` lists the bugs that the small runs find. `MISSED` lists those that they cannot find,
//! with the reason, to document the model's limits. The test fails if a bug is in the wrong list.
//! As a control, the same runs must first pass with no bug enabled.
//!
//! The control and each missed bug cost one pass over all small runs. To test only some bugs, set
//! `MODEL_PLANTED` to a comma-separated list of names.

use super::{
    CRASH_RUNS, FLEXIBLE_QUORUM_RUNS, HIGH_LATENCY_RUNS, MAJORITY_RUNS, MEMBERSHIP_RUNS,
    RESTORE_RUNS, RunResult, explore,
};
use paxos_ssh_core::planted::{Bug, plant};

/// Limits each run, because a buggy core may have infinitely many states. The largest small run of
/// the correct core has 1.3 million transitions.
const TRANSITIONS_MAX: usize = 2_000_000;

/// The bugs that the model checker finds.
const FOUND: &[Bug] = &[
    Bug::PromiseNotLogged,
    Bug::PromiseLowered,
    Bug::AcceptsBelowPromise,
    Bug::VotesNotReported,
    Bug::VotesForgottenEarly,
    Bug::FirstUnchosenTooHigh,
    Bug::OwnVoteBeforeDurable,
    Bug::SaidBeforeDurable,
    Bug::Phase1OffByOne,
    Bug::Phase2OffByOne,
    Bug::LowestVoteWins,
    Bug::FoundIgnored,
    Bug::NoopOverVote,
    Bug::FirstUnchosenIgnored,
    Bug::IncarnationReused,
    Bug::AcceptedIsChosen,
    Bug::ChosenUnderAnyBallot,
    Bug::PhaseOneOnce,
    Bug::AnyVoteCounts,
    Bug::OldQuorumAfterChange,
    Bug::FollowerVoteBeforeDurable,
    Bug::VotesOfAllBallots,
    Bug::DirectReadAtLearnedEnd,
    Bug::CopyVotesAtOnce,
    Bug::CopyNotSealed,
];

/// The bugs that the model can express but does not find within its bounds. The simulator finds all
/// of them.
const MISSED: &[(Bug, &str)] = &[
    (Bug::ReportedVotesNotAdopted, "it needs more moves than the partial search reaches"),
    (Bug::GapsClosed, "slots are filled together, so the log never has a gap"),
    (Bug::LearnedNotLogged, "without a fetch, a node learns only values that it voted for"),
];

/// Performs the runs until one fails, and returns a one-line description of that failure.
fn first_failure() -> Option<String> {
    let runs =
        HIGH_LATENCY_RUNS.iter().chain(MEMBERSHIP_RUNS).chain(MAJORITY_RUNS).chain(CRASH_RUNS);
    let found = runs.chain(FLEXIBLE_QUORUM_RUNS).chain(RESTORE_RUNS).find_map(|(name, bounds)| {
        let RunResult { failure, .. } = explore(name, *bounds, Some(TRANSITIONS_MAX));
        let failure = failure?;
        let first_line = failure.lines().next().unwrap_or_default();
        let panic = failure.find("Panicked(").map_or("", |at| &failure[at..]);
        let panic: String = panic.chars().take(80).take_while(|c| *c != '\n').collect();
        Some(format!("{first_line} ({name}) {panic}").trim_end().to_owned())
    });
    found.or_else(|| {
        crate::reads::can_be_stale_with_high_latency().then(|| "a read is stale".to_owned())
    })
}

#[test]
fn planted_bugs_of_the_core_are_found() {
    // Silence panic output. Assertions in the core are expected to fail here, and each failure is
    // reported below in one line.
    std::panic::set_hook(Box::new(|_| {}));
    plant(None);
    let control = first_failure();
    let mut misclassified = Vec::new();
    let (mut found_count, mut tested_count) = (0, 0);
    let selected = std::env::var("MODEL_PLANTED").ok();
    let is_selected = |(bug, _): &(Bug, Option<&str>)| {
        selected.as_ref().is_none_or(|names| names.split(',').any(|name| name == bug.name()))
    };
    let missed = MISSED.iter().map(|(bug, reason_missed)| (*bug, Some(*reason_missed)));
    let bugs = FOUND.iter().map(|bug| (*bug, None)).chain(missed);
    for (bug, reason_missed) in bugs.filter(is_selected) {
        tested_count += 1;
        plant(Some(bug));
        let found = first_failure();
        plant(None);
        found_count += usize::from(found.is_some());
        let result = found.as_deref().unwrap_or("not found");
        println!("{:<26} {result}", bug.name());
        if found.is_some() == reason_missed.is_some() {
            misclassified.push(format!(
                "{}: {result}; expected: {}",
                bug.name(),
                reason_missed.unwrap_or("found")
            ));
        }
    }
    drop(std::panic::take_hook());
    println!("{found_count} of {tested_count} planted bugs of the core are found");
    assert!(tested_count > 0, "no bug has the name in MODEL_PLANTED");
    assert!(control.is_none(), "the core fails without any bug: {}", control.unwrap_or_default());
    assert!(
        misclassified.is_empty(),
        "these bugs are in the wrong list:\n{}",
        misclassified.join("\n")
    );
}

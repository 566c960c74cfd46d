//! Checks that the model checker finds the planted bugs: deliberate bugs in the Paxos core
//! (`src/protocol/planted`).
//!
//! `FOUND` lists the bugs that the small runs find. `MISSED` lists those that they cannot find,
//! with the reason, to document the model's limits. The test fails if a bug is in the wrong list.
//! As a control, the same runs must first pass with no bug enabled.
//!
//! The control and each missed bug cost one pass over all small runs. To test only some bugs, set
//! `MODEL_PLANTED` to a comma-separated list of names.

use super::{CHANGES, CRASHES, Explored, FLEXIBLE, LONG_LINES, MAJORITIES, explore};
use paxos_ssh::planted::{Bug, plant};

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
];

/// The bugs that the model can express but does not find within its bounds. The simulator finds all
/// of them.
const MISSED: &[(Bug, &str)] = &[
    (Bug::GapsClosed, "slots are filled together, so none stays empty below another"),
    (Bug::LearnedNotLogged, "whoever learns a value has voted for it; only a fetch is otherwise"),
];

/// Performs the runs until one fails, and returns a description of that failure.
fn finding() -> Option<String> {
    let runs = LONG_LINES.iter().chain(CHANGES).chain(MAJORITIES).chain(CRASHES);
    let found = runs.chain(FLEXIBLE).find_map(|(name, bounds)| {
        let Explored { finding, .. } = explore(name, *bounds, Some(TRANSITIONS_MAX));
        let finding = finding?;
        let first = finding.lines().next().unwrap_or_default();
        let told = finding.find("Panicked(").map_or("", |at| &finding[at..]);
        let told: String = told.chars().take(80).take_while(|c| *c != '\n').collect();
        Some(format!("{first} ({name}) {told}").trim_end().to_owned())
    });
    found.or_else(|| crate::reads::is_stale_on_long_lines().then(|| "a read is stale".to_owned()))
}

#[test]
fn planted_bugs_of_the_core_are_found() {
    // Silence panic output. Assertions in the core are expected to fail here, and each failure is
    // reported below in one line.
    std::panic::set_hook(Box::new(|_| {}));
    plant(None);
    let sound = finding();
    let mut changed = Vec::new();
    let (mut count, mut hunted) = (0, 0);
    let wanted = std::env::var("MODEL_PLANTED").ok();
    let is_wanted = |(bug, _): &(Bug, Option<&str>)| {
        wanted.as_ref().is_none_or(|names| names.split(',').any(|name| name == bug.name()))
    };
    let missed = MISSED.iter().map(|(bug, why)| (*bug, Some(*why)));
    let bugs = FOUND.iter().map(|bug| (*bug, None)).chain(missed);
    for (bug, why) in bugs.filter(is_wanted) {
        hunted += 1;
        plant(Some(bug));
        let found = finding();
        plant(None);
        count += usize::from(found.is_some());
        let told = found.as_deref().unwrap_or("not found");
        println!("{:<26} {told}", bug.name());
        if found.is_some() == why.is_some() {
            changed.push(format!("{}: {told}, against {}", bug.name(), why.unwrap_or("FOUND")));
        }
    }
    drop(std::panic::take_hook());
    println!("{count} of {hunted} planted bugs of the core are found");
    assert!(hunted > 0, "no bug has the name in MODEL_PLANTED");
    assert!(sound.is_none(), "the sound core fails: {}", sound.unwrap_or_default());
    assert!(changed.is_empty(), "not as the lists say:\n{}", changed.join("\n"));
}

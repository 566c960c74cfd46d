//! Model checking: runs the production Paxos core through every order of events within given
//! bounds.
//!
//! The model has three acceptors, two proposers with one value each, and a network that may lose,
//! duplicate and reorder any message. Some runs also change the membership. Each run visits every
//! state within its [`Bounds`], unless it has a transition limit, and prints the number of states.
//! The ignored test `deep` takes minutes and needs gigabytes of memory.
//!
//! The `planted` feature compiles deliberate bugs into the core. With that feature, only the test
//! in the `planted` module runs.

#![cfg_attr(
    feature = "planted",
    allow(dead_code, reason = "what only the tests of the sound core use")
)]

mod atlas;
mod laws;
mod node;
#[cfg(feature = "planted")]
mod planted;
mod reads;
mod roles;
mod turn;
mod votes;
mod world;

use roles::{Change, Layout};
use stateright::{Checker, HasDiscoveries, Model};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;
use world::{Bounds, Cluster};

/// The number of cores of the smallest machine that runs these tests.
const THREADS: usize = 2;

/// Serializes the runs, because each run uses all cores and prints its duration.
static ALONE: Mutex<()> = Mutex::new(());

/// The base case: the proposers are also acceptors and learners, each campaigns once, and quorums
/// are majorities.
const TOGETHER: Bounds = Bounds {
    layout: Layout::Together,
    quorums: (2, 2),
    campaigns: [1, 1],
    counter: 0,
    crashes: (0, 0),
    slots: 2,
    late: false,
    learning: true,
    refusals: false,
    change: None,
    long_lines: false,
};

/// Acceptors and proposers are separate nodes, and no node learns the chosen values.
const APART: Bounds = Bounds { layout: Layout::Apart, learning: false, refusals: true, ..TOGETHER };

/// Like `TOGETHER`, but either proposer may preempt the other, and no node learns the chosen
/// values.
const DEAF: Bounds = Bounds { counter: 1, learning: false, ..TOGETHER };

/// A proposer without durable state crashes, and campaigns again after its restart.
const FORGETFUL: Bounds = Bounds { campaigns: [2, 1], crashes: (0, 1), refusals: false, ..APART };

/// The membership changes while a second proposer campaigns. If the change is chosen in slot 2, the
/// new members decide slot 3.
const CHANGING: Bounds = Bounds {
    layout: Layout::Spare,
    counter: 1,
    slots: 3,
    change: Some(Change::Acceptor),
    ..TOGETHER
};

/// The result of one run.
struct Explored {
    /// A human-readable summary.
    line: String,
    /// The violated invariant with a counterexample, or the expected event that never occurred.
    finding: Option<String>,
}

/// Explores all states within `bounds`, stopping after `most` transitions if a limit is given.
fn explore(name: &str, bounds: Bounds, most: Option<usize>) -> Explored {
    let started = Instant::now();
    let mut checker = Cluster::new(bounds).checker().threads(THREADS);
    if let Some(most) = most {
        checker = checker.target_state_count(most);
    }
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let [nodes, messages] = checker.model().atlas().sizes();
    let line = format!(
        "{name}: {} states, {} transitions, {} moves deep, of {nodes} states of nodes and \
         {messages} messages, in {:.1} s\n  {bounds:?}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth() - 1,
        started.elapsed().as_secs_f64(),
    );
    let properties = checker.model().properties();
    // Report a violation first. It stops the search early, so expected events may be missing too.
    let broken = properties.iter().find_map(|property| {
        let path = checker.discovery(property.name)?;
        property.expectation.discovery_is_failure().then_some((property.name, path))
    });
    if let Some((law, path)) = broken {
        let steps = path.into_vec();
        let mut finding = format!("broken after {} moves: {law}", steps.len() - 1);
        for (world, action) in &steps {
            match action {
                Some(action) => finding.push_str(&format!("\n  {}", checker.model().tell(action))),
                None => finding.push_str(&format!("\n  {world:?}")),
            }
        }
        return Explored { line, finding: Some(finding) };
    }
    // A truncated search may miss expected events, which is not a failure. The exception is
    // `FOLLOWER_FIRST`, because reaching that event is the purpose of the runs that expect it.
    let complete = most.is_none_or(|most| checker.state_count() < most);
    let unseen = properties.iter().filter(|it| complete || it.name == laws::FOLLOWER_FIRST).find(
        |property| {
            !property.expectation.discovery_is_failure()
                && checker.discovery(property.name).is_none()
        },
    );
    let finding = unseen.map(|property| format!("never seen: {}", property.name));
    Explored { line, finding }
}

/// Performs each run, with an optional limit on transitions, and panics if a run fails.
fn check(runs: &[(&str, Bounds)], most: Option<usize>) {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    for (name, bounds) in runs {
        let Explored { line, finding } = explore(name, *bounds, most);
        println!("{line}");
        assert!(finding.is_none(), "{name}: {}", finding.unwrap_or_default());
    }
}

/// Runs without crashes, with majorities.
const MAJORITIES: &[(&str, Bounds)] = &[
    ("learning", TOGETHER),
    ("roles apart", APART),
    ("refusals", Bounds { counter: 1, learning: false, refusals: true, ..TOGETHER }),
    ("one tries twice", Bounds { campaigns: [2, 1], ..DEAF }),
];

/// Runs with a crash, with majorities.
const CRASHES: &[(&str, Bounds)] = &[
    ("a crash", Bounds { crashes: (1, 0), ..DEAF }),
    // This needs two slots, because the first slot holds the leader's no-op.
    ("learning, one proposer, a crash", Bounds { crashes: (1, 0), campaigns: [1, 0], ..TOGETHER }),
    ("roles apart, a crash", Bounds { crashes: (1, 0), refusals: false, ..APART }),
    ("roles apart, the only proposer starts over", Bounds { campaigns: [2, 0], ..FORGETFUL }),
];

/// Runs with quorums other than majorities.
const FLEXIBLE: &[(&str, Bounds)] = &[
    ("quorums of 3 and 1, a crash", Bounds { quorums: (3, 1), crashes: (1, 0), ..TOGETHER }),
    (
        "quorums of 1 and 3, a crash",
        Bounds { quorums: (1, 3), crashes: (1, 0), counter: 0, ..DEAF },
    ),
];

/// Runs with a membership change. The search is partial and tries the shortest executions first.
const CHANGES: &[(&str, Bounds)] = &[
    ("an acceptor is replaced", CHANGING),
    ("quorum sizes change", Bounds { change: Some(Change::Quorums), ..CHANGING }),
];

/// The mode for high-latency links: a follower learns a value by counting the leader's vote and its
/// own.
const FAR: Bounds = Bounds { long_lines: true, ..TOGETHER };
const FAR_CHANGING: Bounds = Bounds { long_lines: true, ..CHANGING };

/// Runs in which a follower may learn a slot before the leader does. The search is partial and
/// tries the shortest executions first.
const LONG_LINES: &[(&str, Bounds)] = &[
    ("long lines, the leader changes", FAR),
    ("long lines, a crash", Bounds { crashes: (1, 0), campaigns: [1, 0], ..FAR }),
    ("long lines, an acceptor is replaced", FAR_CHANGING),
    ("long lines, quorums grow", Bounds { change: Some(Change::Quorums), ..FAR_CHANGING }),
    (
        "long lines, the leader's generation changes",
        Bounds { change: Some(Change::Generation(1)), ..FAR_CHANGING },
    ),
    (
        "long lines, a follower's generation changes",
        Bounds { change: Some(Change::Generation(2)), ..FAR_CHANGING },
    ),
];

/// The transition limit of a partial search, which takes a few seconds. `deep` has a higher limit.
const TRANSITIONS_MAX: usize = 1_000_000;

/// Runs that take minutes.
const DEEP: &[(&str, Bounds)] = &[
    ("learning, a crash", Bounds { crashes: (1, 0), ..TOGETHER }),
    ("two crashes", Bounds { crashes: (2, 0), ..DEAF }),
    ("learning and refusals", Bounds { refusals: true, ..TOGETHER }),
    ("slot by slot", Bounds { late: true, learning: false, refusals: true, ..TOGETHER }),
    ("roles apart, a proposer starts over", FORGETFUL),
    ("roles apart, higher ballots", Bounds { counter: 1, ..APART }),
];

/// Larger runs with a membership change. The search is partial and tries the shortest executions
/// first.
const DEEP_CHANGES: &[(&str, Bounds)] = &[
    ("an acceptor is replaced, four slots", Bounds { slots: 4, ..CHANGING }),
    ("an acceptor is replaced, refusals", Bounds { refusals: true, ..CHANGING }),
];

/// The transition limit of each partial search in `deep`. Such a search takes minutes.
const DEEP_TRANSITIONS_MAX: usize = 20_000_000;

#[cfg_attr(not(feature = "planted"), test)]
fn majorities() {
    check(MAJORITIES, None);
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs without crashes, and the simulator"]
fn crashes() {
    check(CRASHES, None);
}

#[cfg_attr(not(feature = "planted"), test)]
fn flexible_quorums() {
    check(FLEXIBLE, None);
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs with majorities, and the simulator"]
fn changing_members() {
    check(CHANGES, Some(TRANSITIONS_MAX));
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs with majorities, and the simulator"]
fn followers_that_learn_first() {
    check(LONG_LINES, Some(TRANSITIONS_MAX));
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "not in CI: it takes minutes, and gigabytes of memory; scripts/evidence runs it"]
fn deep() {
    check(DEEP, None);
    check(LONG_LINES, Some(DEEP_TRANSITIONS_MAX));
    check(CHANGES, Some(DEEP_TRANSITIONS_MAX));
    check(DEEP_CHANGES, Some(DEEP_TRANSITIONS_MAX));
}

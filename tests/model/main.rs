//! Model checking: runs the production Paxos core through every order of events within given
//! bounds.
//!
//! The model has three acceptors, two proposers with one value each, and a network that may lose,
//! duplicate and reorder any message. Some runs also change the membership. Each run visits every
//! state within its [`Bounds`], unless it has a transition limit, and prints the number of states.
//! The module `properties` lists what is checked. The ignored test `deep` takes minutes and needs
//! gigabytes of memory.
//!
//! The `planted` feature compiles deliberate bugs into the core. With that feature, only the test
//! in the `planted` module runs.

#![cfg_attr(
    feature = "planted",
    allow(dead_code, reason = "some items are used only by the other tests")
)]

mod cluster_model;
mod moves;
mod node;
#[cfg(feature = "planted")]
mod planted;
mod properties;
mod reads;
mod roles;
mod tables;
mod votes;

use cluster_model::{Bounds, ClusterModel};
use paxos_ssh_core::paxos::ballot::NodeId;
use roles::{Change, Layout};
use stateright::{Checker, HasDiscoveries, Model};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The number of cores of the smallest machine that runs these tests.
const THREADS: usize = 2;

/// Serializes the runs, because each run uses all cores and prints its duration.
static ONE_RUN_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The base case: the proposers are also acceptors and learners, each campaigns once, and quorums
/// are majorities.
const BASE: Bounds = Bounds {
    layout: Layout::Combined,
    quorums: (2, 2),
    campaigns: [1, 1],
    counter_max: 0,
    acceptor_crashes: 0,
    proposer_crashes: 0,
    restored: None,
    slots: 2,
    proposes_later: false,
    learning: true,
    refusals: false,
    change: None,
    high_latency: false,
};

/// Acceptors and proposers are separate nodes, and no node learns the chosen values.
const SEPARATE_ROLES: Bounds =
    Bounds { layout: Layout::Separate, learning: false, refusals: true, ..BASE };

/// Like `BASE`, but either proposer may preempt the other, and no node learns the chosen
/// values.
const NO_LEARNING: Bounds = Bounds { counter_max: 1, learning: false, ..BASE };

/// A proposer without durable state crashes, and campaigns again after its restart.
const PROPOSER_RESTART: Bounds =
    Bounds { campaigns: [2, 1], proposer_crashes: 1, refusals: false, ..SEPARATE_ROLES };

/// The membership changes while a second proposer campaigns. If the change is chosen in slot 2, the
/// new members decide slot 3.
const MEMBERSHIP_CHANGE: Bounds = Bounds {
    layout: Layout::WithSpare,
    counter_max: 1,
    slots: 3,
    change: Some(Change::Acceptor),
    ..BASE
};

/// The result of one run.
struct RunResult {
    /// A human-readable summary.
    summary: String,
    /// The violated invariant with a counterexample, or the expected event that never occurred.
    failure: Option<String>,
}

/// Explores all states within `bounds`, stopping after `limit` transitions if a limit is given.
fn explore(name: &str, bounds: Bounds, limit: Option<usize>) -> RunResult {
    let started = Instant::now();
    let mut checker = ClusterModel::new(bounds).checker().threads(THREADS);
    if let Some(limit) = limit {
        checker = checker.target_state_count(limit);
    }
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let [nodes, messages] = checker.model().tables().sizes();
    let summary = format!(
        "{name}: {} states, {} transitions, {} moves deep, of {nodes} states of nodes and \
         {messages} messages, in {:.1} s\n  {bounds:?}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth() - 1,
        started.elapsed().as_secs_f64(),
    );
    let properties = checker.model().properties();
    // Report a violation first. It stops the search early, so expected events may be missing too.
    let violated = properties.iter().find_map(|property| {
        let path = checker.discovery(property.name)?;
        property.expectation.discovery_is_failure().then_some((property.name, path))
    });
    if let Some((invariant, path)) = violated {
        let steps = path.into_vec();
        let mut failure = format!("violated after {} moves: {invariant}", steps.len() - 1);
        for (state, action) in &steps {
            match action {
                Some(action) => {
                    failure.push_str(&format!("\n  {}", checker.model().describe(action)))
                }
                None => failure.push_str(&format!("\n  {state:?}")),
            }
        }
        return RunResult { summary, failure: Some(failure) };
    }
    // A truncated search may miss expected events, which is not a failure. The exception is
    // `FOLLOWER_FIRST`, because reaching that event is the purpose of the runs that expect it.
    let complete = limit.is_none_or(|limit| checker.state_count() < limit);
    let unreached = properties.iter().find(|property| {
        (complete || property.name == properties::FOLLOWER_FIRST)
            && !property.expectation.discovery_is_failure()
            && checker.discovery(property.name).is_none()
    });
    let failure = unreached.map(|property| format!("never reached: {}", property.name));
    RunResult { summary, failure }
}

/// Performs each run, with an optional limit on transitions, and panics if a run fails.
fn check(runs: &[(&str, Bounds)], limit: Option<usize>) {
    let _guard = ONE_RUN_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for (name, bounds) in runs {
        let RunResult { summary, failure } = explore(name, *bounds, limit);
        println!("{summary}");
        assert!(failure.is_none(), "{name}: {}", failure.unwrap_or_default());
    }
}

/// Runs without crashes, with majorities.
const MAJORITY_RUNS: &[(&str, Bounds)] = &[
    ("learning", BASE),
    ("separate roles", SEPARATE_ROLES),
    ("refusals", Bounds { counter_max: 1, learning: false, refusals: true, ..BASE }),
    ("one proposer campaigns twice", Bounds { campaigns: [2, 1], ..NO_LEARNING }),
];

/// Runs with a crash, with majorities.
const CRASH_RUNS: &[(&str, Bounds)] = &[
    ("a crash", Bounds { acceptor_crashes: 1, ..NO_LEARNING }),
    // This needs two slots, because the first slot holds the leader's no-op.
    ("learning, one proposer, a crash", Bounds { acceptor_crashes: 1, campaigns: [1, 0], ..BASE }),
    ("separate roles, a crash", Bounds { acceptor_crashes: 1, refusals: false, ..SEPARATE_ROLES }),
    (
        "separate roles, the only proposer restarts",
        Bounds { campaigns: [2, 0], ..PROPOSER_RESTART },
    ),
];

/// Runs with quorums other than majorities.
const FLEXIBLE_QUORUM_RUNS: &[(&str, Bounds)] = &[
    ("quorums of 3 and 1, a crash", Bounds { quorums: (3, 1), acceptor_crashes: 1, ..BASE }),
    (
        "quorums of 1 and 3, a crash",
        Bounds { quorums: (1, 3), acceptor_crashes: 1, counter_max: 0, ..NO_LEARNING },
    ),
];

/// Runs in which an acceptor is restored from an old copy of its log. The search is partial and
/// tries the shortest executions first.
const RESTORE_RUNS: &[(&str, Bounds)] = &[
    (
        "separate roles, an acceptor is restored",
        Bounds { restored: Some(NodeId(1)), refusals: false, ..SEPARATE_ROLES },
    ),
    ("a proposer is restored", Bounds { restored: Some(NodeId(1)), ..NO_LEARNING }),
];

/// Runs with a membership change. The search is partial and tries the shortest executions first.
const MEMBERSHIP_RUNS: &[(&str, Bounds)] = &[
    ("an acceptor is replaced", MEMBERSHIP_CHANGE),
    ("quorum sizes change", Bounds { change: Some(Change::Quorums), ..MEMBERSHIP_CHANGE }),
];

/// The mode for high-latency links: a follower learns a value by counting the leader's vote and its
/// own.
const HIGH_LATENCY: Bounds = Bounds { high_latency: true, ..BASE };
const HIGH_LATENCY_CHANGE: Bounds = Bounds { high_latency: true, ..MEMBERSHIP_CHANGE };

/// Runs in which a follower may learn a slot before the leader does. The search is partial and
/// tries the shortest executions first.
const HIGH_LATENCY_RUNS: &[(&str, Bounds)] = &[
    ("high latency, the leader changes", HIGH_LATENCY),
    ("high latency, a crash", Bounds { acceptor_crashes: 1, campaigns: [1, 0], ..HIGH_LATENCY }),
    ("high latency, an acceptor is replaced", HIGH_LATENCY_CHANGE),
    ("high latency, quorums grow", Bounds { change: Some(Change::Quorums), ..HIGH_LATENCY_CHANGE }),
    (
        "high latency, the leader's generation changes",
        Bounds { change: Some(Change::Generation(1)), ..HIGH_LATENCY_CHANGE },
    ),
    (
        "high latency, a follower's generation changes",
        Bounds { change: Some(Change::Generation(2)), ..HIGH_LATENCY_CHANGE },
    ),
];

/// The transition limit of a partial search, which takes a few seconds. `deep` has a higher limit.
const TRANSITIONS_MAX: usize = 1_000_000;

/// Runs that take minutes.
const DEEP_RUNS: &[(&str, Bounds)] = &[
    ("learning, a crash", Bounds { acceptor_crashes: 1, ..BASE }),
    ("two crashes", Bounds { acceptor_crashes: 2, ..NO_LEARNING }),
    ("learning and refusals", Bounds { refusals: true, ..BASE }),
    ("slot by slot", Bounds { proposes_later: true, learning: false, refusals: true, ..BASE }),
    ("separate roles, a proposer restarts", PROPOSER_RESTART),
    ("separate roles, higher ballots", Bounds { counter_max: 1, ..SEPARATE_ROLES }),
];

/// Larger runs with a membership change. The search is partial and tries the shortest executions
/// first.
const DEEP_MEMBERSHIP_RUNS: &[(&str, Bounds)] = &[
    ("an acceptor is replaced, four slots", Bounds { slots: 4, ..MEMBERSHIP_CHANGE }),
    ("an acceptor is replaced, refusals", Bounds { refusals: true, ..MEMBERSHIP_CHANGE }),
];

/// The transition limit of each partial search in `deep`. Such a search takes minutes.
const DEEP_TRANSITIONS_MAX: usize = 20_000_000;

#[cfg_attr(not(feature = "planted"), test)]
fn majority_quorums_are_safe() {
    check(MAJORITY_RUNS, None);
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs without crashes, and the simulator"]
fn crashes_are_safe() {
    check(CRASH_RUNS, None);
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs without crashes, and the simulator"]
fn restored_copies_are_safe() {
    check(RESTORE_RUNS, Some(TRANSITIONS_MAX));
}

#[cfg_attr(not(feature = "planted"), test)]
fn flexible_quorums_are_safe() {
    check(FLEXIBLE_QUORUM_RUNS, None);
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs with majorities, and the simulator"]
fn membership_changes_are_safe() {
    check(MEMBERSHIP_RUNS, Some(TRANSITIONS_MAX));
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "slow, so .ci/run runs it; see the runs with majorities, and the simulator"]
fn learning_before_the_leader_is_safe() {
    check(HIGH_LATENCY_RUNS, Some(TRANSITIONS_MAX));
}

#[cfg_attr(not(feature = "planted"), test)]
#[ignore = "not in CI: it takes minutes, and gigabytes of memory; scripts/evidence runs it"]
fn deep() {
    check(DEEP_RUNS, None);
    check(HIGH_LATENCY_RUNS, Some(DEEP_TRANSITIONS_MAX));
    check(MEMBERSHIP_RUNS, Some(DEEP_TRANSITIONS_MAX));
    check(RESTORE_RUNS, Some(DEEP_TRANSITIONS_MAX));
    check(DEEP_MEMBERSHIP_RUNS, Some(DEEP_TRANSITIONS_MAX));
}

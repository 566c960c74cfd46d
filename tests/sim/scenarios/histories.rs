//! Randomized simulations, which are called *histories*. Each seed generates a cluster and a
//! sequence of faults. All faults are then healed, and the cluster must serve requests again within
//! a deadline. `Params` describes what a seed generates, and `Stats` counts what happened.

use crate::runner::Runner;
use crate::scenarios::health::partial_failures;
use crate::stats::{Stats, distribution, percentile};
use crate::trace::Trace;
use crate::world::World;
use crate::world::faults::long_delays::LONG_DELAY;
use crate::world::faults::raise::CRASH_DURING_RAISE;
use crate::world::node::SimNode;
use crate::world::node::snapshots::SET_ASIDE;
use crate::world::old_members::OLD_MEMBERS;
use crate::world::params::{NEWEST_VERSION, Params};
use std::time::Instant;
use support::random::Random;

/// The number of seeds that `.ci/run` uses.
const SEEDS: u64 = 1_000;

/// The number of seeds for the smaller scenarios.
const FEWER_SEEDS: u64 = 200;

/// Of the acceptors that silently lose data, at least one in this many must be fenced (barred from
/// voting). The loss goes undetected if no peer saw the lost promise or vote, or if that peer is
/// unreachable.
const FENCED_ONE_IN: u64 = 4;

/// The share of histories that have one long partial failure instead of many short faults.
const PARTIAL_FAILURE_PER_MILLE: u64 = 40;

/// Runs one history: injects faults, heals them, and runs the final checks.
pub fn history(seed: u64, params: Params, trace: &Trace) -> Stats {
    let is_cloned = params.cloned_node.is_some();
    let mut world = World::new(seed, params, trace);
    world.run_faults();
    world.heal_and_check();
    world.run_final_tests();
    let stores = world.nodes.values().filter_map(SimNode::store);
    let version = stores.map(|store| store.cluster_version()).max();
    let checks = &world.checks;
    let coordination = checks.coordination.borrow().counts.clone();
    Stats {
        coordination,
        seeds: 1,
        acknowledged: checks.acknowledged.count(),
        reads: checks.acknowledged.reads(),
        repeated: checks.sessions.repeated,
        confirmed: checks.sessions.confirmed,
        operations: checks.registers.operations,
        unknown: checks.registers.unknown,
        given_up: checks.registers.given_up,
        simulated: world.now(),
        delivered: world.network.delivered,
        lost: world.network.lost,
        duplicated: world.network.duplicated,
        clashes: if is_cloned { world.clashes } else { 0 },
        false_clashes: if is_cloned { 0 } else { world.clashes },
        clones: u64::from(is_cloned),
        at_newest_version: u64::from(version == Some(NEWEST_VERSION)),
        void: checks.time.void,
        joined: world.joined_voters(),
        deepest: checks.queues.deepest(),
        ..world.stats
    }
}

/// Runs one seed of the default scenario. `--hunt` also uses this to search for deliberate bugs.
pub fn ordinary(seed: u64, trace: &Trace) -> Stats {
    // Invert the seed, so that this draw is independent of those that generate the parameters.
    if Random::new(!seed).per_mille(PARTIAL_FAILURE_PER_MILLE) {
        return partial_failures::history(seed, trace);
    }
    history(seed, Params::for_default_scenario(seed), trace)
}

/// The default scenario. Each history checks safety and liveness itself. The assertions here check
/// that the histories together cover enough situations, and that elections are quick.
pub fn safe_under_faults_and_live_after_healing(runner: &Runner) {
    let began = Instant::now();
    let total = runner.sum_stats(SEEDS, ordinary);
    total.print(began.elapsed());
    // Skip the next check for a single seed. It may be a long partial failure, which counts no
    // acknowledged writes.
    let is_replay = total.seeds == 1;
    assert!(is_replay || total.acknowledged >= total.seeds, "too few writes were acknowledged");
    assert!(
        total.given_up * 1_000 <= total.seeds,
        "too many linearizability searches were abandoned"
    );
    let silent_losses = total.silent_losses;
    println!("{silent_losses} acceptors lost memory unnoticed, and {} were fenced", total.fenced);
    let Stats { at_newest_version, void, joined, left_lagging, .. } = total;
    println!(
        "{at_newest_version} histories reached the newest version; {void} entries were void, \
         {joined} new nodes vote, {left_lagging} nodes lagged until the load ended"
    );
    // Statistical checks are meaningful only with enough seeds.
    if total.seeds >= SEEDS {
        let median = percentile(&total.campaigns_after_healing, 500);
        let p99 = percentile(&total.campaigns_after_healing, 990);
        // If candidates have no jitter or never back off, the 99th percentile is 8.
        assert!(median <= 1, "[elections] {median} ballots after healing, in the median");
        assert!(p99 <= 5, "[elections] {p99} ballots after healing, in one of a hundred seeds");
        // In a false clash, a restarted node mistakes one of its own earlier ballots for that of a
        // second process with the same id.
        let are_few = total.false_clashes * 100 <= total.seeds;
        assert!(are_few, "[ballots] {} proposers reported a false clash", total.false_clashes);
        let is_noticed = total.fenced * FENCED_ONE_IN >= silent_losses;
        assert!(is_noticed, "[fence] of {silent_losses} acceptors {} were fenced", total.fenced);
        assert!(
            total.at_newest_version * 2 > total.seeds,
            "few histories reach the newest version"
        );
        assert!(total.faults.contains_key(CRASH_DURING_RAISE), "no crash hit the raise");
        assert!(total.joined > 0, "no node joined");
        assert!(total.coordination.contains_key("large leases"), "no lease grew large");
        assert!(total.faults.contains_key("damage at rest"), "no log was damaged at rest");
        assert!(total.faults.contains_key(LONG_DELAY), "no delayed write has outlasted its id");
        assert!(total.faults.contains_key(OLD_MEMBERS), "no copy had the old members");
        assert!(total.faults.contains_key(SET_ASIDE), "every node could be compared");
        assert!(total.confirmed >= total.seeds, "too few completed requests were retried");
    }
}

/// The simulator is deterministic: two runs of a seed have the same trace.
pub fn one_seed_is_one_history(runner: &Runner) {
    let trace_of = |seed| {
        let trace = Trace::full();
        history(seed, Params::for_default_scenario(seed), &trace);
        trace.text()
    };
    runner.for_each_seed(10, |seed, _| {
        let (first, second) = (trace_of(seed), trace_of(seed));
        let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert!(first == second, "seed {seed} differed between two runs: {differs:?}");
    });
    assert_ne!(trace_of(1), trace_of(2), "different seeds have the same trace");
}

/// Event recording must not affect the simulation, because a failing seed is rerun with recording
/// enabled.
pub fn recording_events_does_not_change_a_history(runner: &Runner) {
    runner.for_each_seed(5, |seed, _| {
        let trace = Trace::recent_events();
        let with = history(seed, Params::for_default_scenario(seed), &trace);
        let without = history(seed, Params::for_default_scenario(seed), &Trace::off());
        assert_eq!((with.events, with.acknowledged), (without.events, without.acknowledged));
        let text = trace.text();
        assert!(text.contains("Accept") && text.lines().count() > 100, "{text}");
    });
}

/// Damages more disks than the quorums can tolerate. No node may open a corrupted log, and the
/// remaining nodes must stay correct.
pub fn damage_to_every_copy_is_noticed(runner: &Runner) {
    let began = Instant::now();
    let total = runner.sum_stats(FEWER_SEEDS, |seed, trace| {
        history(seed, Params::with_excess_damage(&mut Random::new(seed)), trace)
    });
    total.print(began.elapsed());
    let has_enough_damage = total.lost_machines > total.seeds;
    assert!(total.seeds < 100 || has_enough_damage, "hardly anything was damaged");
}

/// Runs a proposer on two machines from a copied data directory. The two instances must issue
/// different ballots, which keeps the cluster safe, and one of them should detect the clash. See
/// "The genesis, and lost or copied logs" in `docs/internals/protocol.md`. There is no such
/// guarantee for a copied *acceptor*.
pub fn a_proposer_that_runs_twice_is_safe_and_noticed(runner: &Runner) {
    let began = Instant::now();
    let total = runner.sum_stats(FEWER_SEEDS, |seed, trace| {
        let params = Params::with_cloned_proposer(&mut Random::new(seed));
        let mut stats = history(seed, params, trace);
        // Count each seed at most once.
        stats.clashes = stats.clashes.min(1);
        stats
    });
    total.print(began.elapsed());
    println!("{} of {} seeds noticed the clash", total.clashes, total.seeds);
    // Often only one instance ever campaigns, so there is no clash to detect.
    let is_noticed = total.clashes * 5 > total.seeds;
    assert!(total.seeds < 100 || is_noticed, "a clash of proposers is hardly ever noticed");
}

/// No write may be executed twice when a node gains or loses the learner role while serving
/// clients.
pub fn learners_come_and_go(runner: &Runner) {
    let began = Instant::now();
    let total = runner.sum_stats(FEWER_SEEDS / 2, |seed, trace| {
        history(seed, Params::with_changing_learners(&mut Random::new(seed)), trace)
    });
    total.print(began.elapsed());
    assert!(total.seeds < 100 || total.changes > total.seeds, "the learners hardly changed");
}

/// A node that discards its large store to load a peer's snapshot must end up with a store, despite
/// any faults in between.
pub fn large_stores_make_room(runner: &Runner) {
    let began = Instant::now();
    let total = runner.sum_stats(FEWER_SEEDS / 4, |seed, trace| {
        history(seed, Params::with_large_stores(&mut Random::new(seed)), trace)
    });
    total.print(began.elapsed());
    assert!(total.seeds < 50 || total.installed * 10 > total.seeds, "hardly any transfers");
}

/// Starts five proposers at the same time, the case in which candidates could preempt each other
/// forever.
pub fn an_election_among_five_settles_quickly(runner: &Runner) {
    let results = runner.for_each_seed(SEEDS, |seed, trace| {
        let mut world = World::new(seed, Params::fault_free(5), trace);
        let wait = world.run_until_stable_leader();
        (world.checks.elections.campaigns(), wait.as_millis() as u64)
    });
    let (ballots, waits): (Vec<u64>, Vec<u64>) = results.into_iter().unzip();
    println!("{} elections among five", ballots.len());
    println!("ballots until a stable leader: {}", distribution(&ballots));
    println!("milliseconds until a stable leader: {}", distribution(&waits));
    check_elections(&ballots);
}

/// Checks the median and the maximum of `ballots`, which holds the number of ballots that each
/// election needed.
pub fn check_elections(ballots: &[u64]) {
    let (median, max) = (percentile(ballots, 500), percentile(ballots, 1_000));
    assert!(median <= 2, "[elections] a storm of elections: {median} ballots in the median");
    assert!(max <= 5, "[elections] a storm of elections: {max} ballots at worst");
}

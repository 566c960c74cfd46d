//! Whole histories under random faults. Each seed draws a cluster and its faults; then everything
//! is repaired, and the cluster must serve again within a bound.

use crate::random::Random;
use crate::runner::Runner;
use crate::scenarios::health::judge;
use crate::stats::{Stats, distribution, percentile};
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::Shape;
use std::time::Instant;

/// Seeds that every run of `.ci/run` covers.
const SEEDS: u64 = 1_000;

/// Of the smaller tests.
const FEWER_SEEDS: u64 = 200;

/// One in so many acceptors that forgot is fenced: not those of which nobody saw what they forgot,
/// and not those of nodes whose links or peers were gone.
const FENCED_OF: u64 = 4;

/// So many histories have one long fault that leaves a node half alive, and not many short ones.
const HALF_DEAD_PER_MILLE: u64 = 40;

/// One history: faults, healing, and everything that can be said of it.
pub fn history(seed: u64, shape: Shape, tape: &Tape) -> Stats {
    let is_cloned = shape.cloned.is_some();
    let mut world = World::new(seed, shape, tape);
    world.run_faults();
    world.heal_and_check();
    world.run_aftermath();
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
        doubled: world.network.doubled,
        clashes: if is_cloned { world.clashes } else { 0 },
        false_clashes: if is_cloned { 0 } else { world.clashes },
        clones: u64::from(is_cloned),
        at_newest_version: u64::from(checks.time.has_marks()),
        void: checks.time.void,
        joined: world.joined(),
        deepest: checks.queues.deepest(),
        ..world.stats
    }
}

/// The history of a seed in the default scenario, and in hunts.
pub fn ordinary(seed: u64, tape: &Tape) -> Stats {
    if Random::new(!seed).per_mille(HALF_DEAD_PER_MILLE) {
        return judge::history(seed, tape);
    }
    history(seed, Shape::ordinary(seed), tape)
}

pub fn safe_under_faults_and_live_after_healing(runner: &Runner) {
    let began = Instant::now();
    let total = runner.add_up(SEEDS, ordinary);
    total.print(began.elapsed());
    assert!(total.acknowledged >= total.seeds, "the clients hardly got anything done");
    assert!(total.given_up * 1_000 <= total.seeds, "the search of histories gives up too often");
    let forgot = total.voters_forgot;
    println!("{forgot} acceptors lost memory unnoticed, and {} were fenced", total.fenced);
    let Stats { at_newest_version, void, joined, left_lagging, .. } = total;
    println!(
        "{at_newest_version} histories reached the newest version; {void} entries were void, \
         {joined} new nodes vote, {left_lagging} nodes lagged until the load ended"
    );
    // A few histories say little of one in a hundred.
    if total.seeds >= SEEDS {
        let median = percentile(&total.campaigns_after_healing, 500);
        let p99 = percentile(&total.campaigns_after_healing, 990);
        // Rivals that do not draw their waits at random, or never give way, make 8 of the latter.
        assert!(median <= 1, "[elections] {median} ballots after healing, in the median");
        assert!(p99 <= 5, "[elections] {p99} ballots after healing, in one of a hundred seeds");
        // No node runs twice there; a restarted node met a ballot of its previous run.
        let are_few = total.false_clashes * 100 <= total.seeds;
        assert!(are_few, "[ballots] {} proposers clashed with nobody", total.false_clashes);
        let is_noticed = total.fenced * FENCED_OF >= forgot;
        assert!(is_noticed, "[fence] of {forgot} acceptors {} were fenced", total.fenced);
        assert!(
            total.at_newest_version * 2 > total.seeds,
            "few histories reach the newest version"
        );
        assert!(total.joined > 0, "no node joined");
        assert!(total.coordination.contains_key("large leases"), "no lease grew large");
        assert!(total.faults.contains_key("damage at rest"), "no log was damaged at rest");
        assert!(total.confirmed >= total.seeds, "hardly anybody repeats what was answered");
    }
}

pub fn one_seed_is_one_history(runner: &Runner) {
    let tell = |seed| {
        let tape = Tape::raw();
        history(seed, Shape::ordinary(seed), &tape);
        tape.text()
    };
    runner.for_each_seed(10, |seed, _| {
        let (first, second) = (tell(seed), tell(seed));
        let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert!(first == second, "seed {seed} differed between two runs: {differs:?}");
    });
    assert_ne!(tell(1), tell(2), "the tape says nothing");
}

/// What a person reads of a failure is written while the history is the same.
pub fn recording_events_does_not_change_a_history(runner: &Runner) {
    runner.for_each_seed(5, |seed, _| {
        let told = Tape::told();
        let with = history(seed, Shape::ordinary(seed), &told);
        let without = history(seed, Shape::ordinary(seed), &Tape::off());
        assert_eq!((with.events, with.acknowledged), (without.events, without.acknowledged));
        let text = told.text();
        assert!(text.contains("Accept") && text.lines().count() > 100, "{text}");
    });
}

/// Damage that nothing keeps within what the quorums bear: no log that is not as it was written is
/// ever opened, and whoever still runs says nothing wrong.
pub fn damage_to_every_copy_is_noticed(runner: &Runner) {
    let began = Instant::now();
    let total = runner.add_up(FEWER_SEEDS, |seed, tape| {
        history(seed, Shape::damaged(&mut Random::new(seed)), tape)
    });
    total.print(began.elapsed());
    let is_hard = total.lost_machines > total.seeds;
    assert!(total.seeds < 100 || is_hard, "hardly anything was damaged");
}

/// A directory that was copied and runs twice. What is promised of it is in
/// `docs/internals/protocol.md`, "Genesis and lives": proposers with one id issue different
/// ballots, so nothing goes wrong, and one of them notices. (Of a copied *acceptor* nothing can be
/// promised.)
pub fn a_proposer_that_runs_twice_is_safe_and_noticed(runner: &Runner) {
    let began = Instant::now();
    let total = runner.add_up(FEWER_SEEDS, |seed, tape| {
        let shape = Shape::cloned_proposer(&mut Random::new(seed));
        let mut stats = history(seed, shape, tape);
        stats.clashes = stats.clashes.min(1);
        stats
    });
    total.print(began.elapsed());
    println!("{} of {} seeds noticed the clash", total.clashes, total.seeds);
    // Often only one of the two ever tries to lead, and nothing clashes.
    let is_noticed = total.clashes * 5 > total.seeds;
    assert!(total.seeds < 100 || is_noticed, "a clash of proposers is hardly ever noticed");
}

/// A node that builds or drops its store while it serves clients executes no write twice.
pub fn learners_come_and_go(runner: &Runner) {
    let began = Instant::now();
    let total = runner.add_up(FEWER_SEEDS / 2, |seed, tape| {
        history(seed, Shape::changing_learners(&mut Random::new(seed)), tape)
    });
    total.print(began.elapsed());
    assert!(total.seeds < 100 || total.changes > total.seeds, "the learners hardly changed");
}

/// A node that drops its store for that of a peer comes to one again, whatever happens meanwhile.
pub fn large_stores_make_room(runner: &Runner) {
    let began = Instant::now();
    let total = runner.add_up(FEWER_SEEDS / 4, |seed, tape| {
        history(seed, Shape::with_large_stores(&mut Random::new(seed)), tape)
    });
    total.print(began.elapsed());
    assert!(total.seeds < 50 || total.installed * 10 > total.seeds, "hardly any transfers");
}

/// Five proposers whose clocks start together: the case in which rivals could duel for ever.
pub fn an_election_among_five_settles_soon(runner: &Runner) {
    let results = runner.for_each_seed(SEEDS, |seed, tape| {
        let mut world = World::new(seed, Shape::calm(5), tape);
        let wait = world.run_until_stable_leader();
        (world.checks.elections.campaigns(), wait.as_millis() as u64)
    });
    let (ballots, waits): (Vec<u64>, Vec<u64>) = results.into_iter().unzip();
    println!("{} elections among five", ballots.len());
    println!("ballots until a stable leader: {}", distribution(&ballots));
    println!("milliseconds until a stable leader: {}", distribution(&waits));
    check_elections(&ballots);
}

/// Elections are few, if this is how many ballots each of many needed.
pub fn check_elections(ballots: &[u64]) {
    let (median, most) = (percentile(ballots, 500), percentile(ballots, 1_000));
    assert!(median <= 2, "[elections] a storm of elections: {median} ballots in the median");
    assert!(most <= 5, "[elections] a storm of elections: {most} ballots at worst");
}

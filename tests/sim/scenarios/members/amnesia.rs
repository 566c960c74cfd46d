//! Restores an old backup of an acceptor's data directory, so that the acceptor forgets promises
//! and votes that its peers have seen.
//!
//! These clusters cannot tolerate such a loss: if the acceptor kept voting, two values could be
//! chosen for one slot. It must therefore be *fenced* (barred from voting) before it sends any
//! promise or vote. On a lossless network this always works, because a peer that saw the forgotten
//! votes reports them before it requests new ones. The acceptor must stay fenced across restarts,
//! and must not count towards a quorum.
//!
//! If that peer is partitioned away, the acceptor may vote for other nodes first. It must still be
//! fenced once the peer is reachable again.

use crate::runner::Runner;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::params::Params;
use crate::world::{Action, World};
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// The number of seeds for each cluster size.
const SEEDS: u64 = 50;

/// How long the node keeps running after the backup is taken.
const FORGOTTEN: Duration = Duration::from_millis(300);

/// Replaces `FORGOTTEN` for the leader, which reports its own votes only once a second.
const FORGOTTEN_BY_LEADER: Duration = Duration::from_millis(1200);

/// Enough time for the messages in flight to be delivered or lost after a process is killed.
const ON_ITS_WAY: Duration = Duration::from_millis(50);

/// The deadline for fencing. Nodes reconnect well within this time, and the first message reveals
/// the loss.
const NOTICED_MAX: Duration = Duration::from_secs(1);

/// How long the leader is partitioned away: enough to elect a new leader.
const CUT_OFF: Duration = Duration::from_secs(2);

/// How long the test checks that no write succeeds without a quorum of unfenced voters.
const SILENCE: Duration = Duration::from_secs(5);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// A cluster, its leader, and the machine whose data directory is restored.
struct Old {
    world: World,
    leader: NodeId,
    machine: NodeId,
}

impl Old {
    /// Stops a follower, and restores a backup that was taken 300 ms earlier.
    fn put_back(seed: u64, count: u64, trace: &Trace) -> Old {
        Old::put_back_at(seed, count, trace, false)
    }

    /// Like `put_back`, but restores the leader if `at_leader` is set. The leader's backup is older
    /// than the interval at which it reports its own votes.
    fn put_back_at(seed: u64, count: u64, trace: &Trace, at_leader: bool) -> Old {
        let mut world = World::new(seed, Params::fault_free(count), trace);
        world.clients.have_light_load = true;
        world.run_until_stable_leader();
        let (leader, _) = world.common_leader().expect("it is stable");
        for id in 1..=count {
            world.add_client_at(id, NodeId(id));
        }
        let machine = (1..=count).map(NodeId).find(|id| (*id == leader) == at_leader);
        let machine = machine.expect("there is a leader, and there are others");
        let mut old = Old { world, leader, machine };
        old.run(FORGOTTEN);
        let copy = old.world.nodes[&machine].disk.backup();
        old.run(if at_leader { FORGOTTEN_BY_LEADER } else { FORGOTTEN });
        old.world.trace(&format!("{machine} is given an old copy of its directory"));
        assert!(old.world.kill(machine), "it ran");
        old.run(ON_ITS_WAY);
        old.world.damage.force_silent_loss(machine);
        old.world.nodes[&machine].disk.swap(&copy);
        old
    }

    fn run(&mut self, time: Duration) {
        let until = self.world.now() + time;
        self.world.run(until, |_| false);
    }

    fn start(&mut self) {
        assert!(self.world.start(self.machine), "an old log is a good log");
        assert!(!self.is_fenced(), "nobody told it yet");
    }

    fn is_fenced(&self) -> bool {
        is_fenced(&self.world, self.machine)
    }

    fn has_pledged(&self) -> bool {
        self.world.checks.promises.has_pledged(self.machine)
    }

    /// Runs until the acceptor is fenced, and returns the elapsed microseconds.
    fn run_until_fenced(&mut self) -> u64 {
        let (at, bound, machine) =
            (self.world.now_micros(), self.world.now() + NOTICED_MAX, self.machine);
        let noticed = self.world.run(bound, |world| is_fenced(world, machine));
        assert!(noticed, "[fence] {machine} votes from an old log: {:?}", self.world.statuses());
        self.world.now_micros() - at
    }
}

fn is_fenced(world: &World, machine: NodeId) -> bool {
    let driver = world.nodes[&machine].driver.as_ref().expect("it runs");
    driver.replica().is_some_and(|replica| replica.status().fenced)
}

/// Runs the scenario, and returns the microseconds from the restored node's start until it is
/// fenced.
pub fn forget(seed: u64, count: u64, trace: &Trace) -> u64 {
    let mut old = Old::put_back(seed, count, trace);
    old.start();
    let took = old.run_until_fenced();
    assert!(!old.has_pledged(), "[fence] {} pledged before it was fenced", old.machine);

    // Give the node time to make its fenced state durable.
    old.run(FORGOTTEN);
    let Old { world, leader, machine } = &mut old;
    world.kill(*machine);
    world.nodes[machine].disk.cut_power();
    assert!(world.start(*machine), "a fenced log is a good log");
    assert!(is_fenced(world, *machine), "[fence] {machine} forgot that it is fenced");

    world.crash_for(*leader, FOREVER_MICROS);
    old.run(ON_ITS_WAY);
    assert!(!old.has_pledged(), "[fence] {} pledged though it is fenced", old.machine);
    let world = &mut old.world;
    let before = world.checks.acknowledged.count();
    let bound = world.now() + SILENCE;
    let is_served = world.run(bound, |world| world.checks.acknowledged.count() > before);
    let voters = count - 2;
    assert_eq!(is_served, voters > count / 2, "[fence] {voters} of {count} acceptors can vote");
    took
}

/// Partitions away the only node that saw the forgotten votes. The other nodes, which hold all
/// chosen entries, elect a new leader with the restored acceptor's help. Then the partition ends,
/// and the acceptor must be fenced.
fn forget_and_vote(seed: u64, trace: &Trace) {
    let mut old = Old::put_back(seed, 5, trace);
    let witness = old.leader;
    old.world.isolate(witness, CUT_OFF.as_micros() as u64);
    old.start();
    old.run(CUT_OFF - ON_ITS_WAY);
    assert!(old.has_pledged(), "[liveness] nobody asked the old log for anything");
    assert!(!old.is_fenced(), "nobody knows better");
    old.run(2 * ON_ITS_WAY);
    let link = (witness, old.machine);
    old.world.schedule(0, Action::LinkUp(link));
    old.run_until_fenced();
}

pub fn an_old_log_is_fenced(runner: &Runner) {
    for count in [3, 5] {
        let took = runner.for_each_seed(SEEDS, |seed, trace| forget(seed, count, trace));
        println!("{count} nodes, micros until an old log is fenced: {}", distribution(&took));
    }
}

pub fn an_old_log_of_the_leader_is_fenced(runner: &Runner) {
    runner.for_each_seed(SEEDS / 5, |seed, trace| {
        let mut old = Old::put_back_at(seed, 3, trace, true);
        old.start();
        old.run_until_fenced();
    });
}

pub fn an_old_log_that_voted_meanwhile_is_fenced(runner: &Runner) {
    runner.for_each_seed(SEEDS, forget_and_vote);
}

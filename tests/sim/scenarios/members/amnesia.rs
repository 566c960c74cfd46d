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
use crate::scenarios::FOREVER_MICROS;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::params::{FEW_CHECKSUMS, Params};
use crate::world::requests::put;
use crate::world::{Action, World};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_server::formats::peer::history::{ComparedSlots, HistoryMessage};
use paxos_ssh_server::node::state::events::Event;
use std::time::Duration;

/// The number of seeds for each cluster size.
const SEEDS: u64 = 50;

/// How long the node keeps running after the backup is taken.
const BACKUP_AGE: Duration = Duration::from_millis(300);

/// Replaces `BACKUP_AGE` for the leader. Its peers learn of its own votes only once a second, so
/// they could not detect the loss of more recent votes.
const LEADER_BACKUP_AGE: Duration = Duration::from_millis(1200);

/// Enough time for the messages in flight to be delivered or lost after a process is killed.
const DRAIN_TIME: Duration = Duration::from_millis(50);

/// The deadline for fencing. Nodes reconnect well within this time, and the first message reveals
/// the loss.
const FENCED_WITHIN: Duration = Duration::from_secs(1);

/// How long the leader is partitioned away: enough to elect a new leader.
const PARTITION_DURATION: Duration = Duration::from_secs(2);

/// How long the test checks that no write succeeds without a quorum of unfenced voters.
const OBSERVATION: Duration = Duration::from_secs(5);

/// A cluster, its leader, and the machine whose data directory is restored.
struct RestoreFixture {
    world: World,
    leader: NodeId,
    machine: NodeId,
}

impl RestoreFixture {
    /// Stops a follower, and restores a backup that was taken 300 ms earlier.
    fn restore_follower(seed: u64, count: u64, trace: &Trace) -> RestoreFixture {
        RestoreFixture::restore(seed, Params::fault_free(count), trace, false)
    }

    /// Like `restore_follower`, but restores the leader if `at_leader` is set. The leader's backup
    /// is older than the interval at which it reports its own votes.
    fn restore(seed: u64, params: Params, trace: &Trace, at_leader: bool) -> RestoreFixture {
        let count = params.roles.len() as u64;
        let mut world = World::new(seed, params, trace);
        world.clients.have_light_load = true;
        world.run_until_stable_leader();
        let (leader, _) = world.common_leader().expect("the leader is stable");
        for id in 1..=count {
            world.add_client_at(id, NodeId(id));
        }
        let machine = (1..=count).map(NodeId).find(|id| (*id == leader) == at_leader);
        let machine = machine.expect("there is a leader, and there are others");
        let mut fixture = RestoreFixture { world, leader, machine };
        fixture.world.run_for(BACKUP_AGE);
        let backup = fixture.world.nodes[&machine].disk.backup();
        fixture.world.run_for(if at_leader { LEADER_BACKUP_AGE } else { BACKUP_AGE });
        fixture.world.trace(&format!("{machine} is given an old copy of its directory"));
        assert!(fixture.world.kill(machine), "the node was running");
        fixture.world.run_for(DRAIN_TIME);
        fixture.world.damage.force_silent_loss(machine);
        fixture.world.nodes[&machine].disk.swap(&backup);
        fixture
    }

    /// Starts the restored node.
    fn start(&mut self) {
        assert!(self.world.start(self.machine), "the node starts from the backup");
        assert!(!self.is_fenced(), "the node is fenced before any peer has contacted it");
    }

    fn is_fenced(&self) -> bool {
        is_fenced(&self.world, self.machine)
    }

    /// Returns whether the restored node has sent a *pledge*, which is a promise or a vote.
    fn has_pledged(&self) -> bool {
        self.world.checks.promises.has_pledged(self.machine)
    }

    /// Runs until the acceptor is fenced, and returns the elapsed microseconds.
    fn run_until_fenced(&mut self) -> u64 {
        let (started_at, deadline, machine) =
            (self.world.now_micros(), self.world.now() + FENCED_WITHIN, self.machine);
        let was_fenced = self.world.run(deadline, |world| is_fenced(world, machine));
        assert!(was_fenced, "[fence] {machine} is not fenced: {:?}", self.world.statuses());
        self.world.now_micros() - started_at
    }
}

fn is_fenced(world: &World, machine: NodeId) -> bool {
    let driver = world.nodes[&machine].driver.as_ref().expect("the node is running");
    driver.replica().is_some_and(|replica| replica.status().fenced)
}

/// Runs the scenario, and returns the microseconds from the restored node's start until it is
/// fenced.
pub fn restore_and_fence(seed: u64, count: u64, trace: &Trace) -> u64 {
    let mut fixture = RestoreFixture::restore_follower(seed, count, trace);
    fixture.start();
    let took = fixture.run_until_fenced();
    assert!(!fixture.has_pledged(), "[fence] {} pledged before it was fenced", fixture.machine);

    // Give the node time to make its fenced state durable.
    fixture.world.run_for(BACKUP_AGE);
    let RestoreFixture { world, leader, machine } = &mut fixture;
    world.kill(*machine);
    world.nodes[machine].disk.cut_power();
    assert!(world.start(*machine), "the fenced node restarts");
    assert!(is_fenced(world, *machine), "[fence] {machine} forgot that it is fenced");

    // Without the leader and the fenced node, five nodes still have a quorum, but three do not.
    world.crash_for(*leader, FOREVER_MICROS);
    fixture.world.run_for(DRAIN_TIME);
    assert!(!fixture.has_pledged(), "[fence] {} pledged though it is fenced", fixture.machine);
    let world = &mut fixture.world;
    let before = world.checks.acknowledged.count();
    let deadline = world.now() + OBSERVATION;
    let is_served = world.run(deadline, |world| world.checks.acknowledged.count() > before);
    let voters = count - 2;
    assert_eq!(is_served, voters > count / 2, "[fence] {voters} of {count} acceptors can vote");
    took
}

/// Partitions away the only node that saw the forgotten votes. The other nodes, which hold all
/// chosen entries, elect a new leader with the restored acceptor's help. Then the partition ends,
/// and the acceptor must be fenced.
fn restore_and_vote(seed: u64, trace: &Trace) {
    let mut fixture = RestoreFixture::restore_follower(seed, 5, trace);
    let old_leader = fixture.leader;
    fixture.world.isolate(old_leader, PARTITION_DURATION.as_micros() as u64);
    fixture.start();
    fixture.world.run_for(PARTITION_DURATION - DRAIN_TIME);
    assert!(fixture.has_pledged(), "[liveness] the restored node took no part in the election");
    assert!(!fixture.is_fenced(), "the node is fenced although no reachable peer saw its votes");
    fixture.world.run_for(2 * DRAIN_TIME);
    let link = (old_leader, fixture.machine);
    // The old leader reconnects, and reports the votes that it has seen.
    fixture.world.schedule(0, Action::LinkUp(link));
    fixture.run_until_fenced();
}

/// A restored follower must be fenced before it promises or votes, and must stay fenced.
pub fn an_old_log_is_fenced(runner: &Runner) {
    for count in [3, 5] {
        let took = runner.for_each_seed(SEEDS, |seed, trace| restore_and_fence(seed, count, trace));
        println!("{count} nodes, micros until an old log is fenced: {}", distribution(&took));
    }
}

/// The leader must also be fenced if it restarts from an old backup.
pub fn an_old_log_of_the_leader_is_fenced(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let mut fixture = RestoreFixture::restore(seed, Params::fault_free(3), trace, true);
        fixture.start();
        fixture.run_until_fenced();
    });
}

/// A restored follower votes while the only peer that could detect the loss is unreachable. It must
/// be fenced when that peer returns.
pub fn an_old_log_that_voted_meanwhile_is_fenced(runner: &Runner) {
    runner.for_each_seed(SEEDS, restore_and_vote);
}

/// The restored node stays away until its peers are too far ahead to compare histories with it. It
/// then ignores their entries for a while, but must not ignore their reports of its lost votes.
pub fn an_acceptor_that_is_far_behind_is_fenced_too(runner: &Runner) {
    runner.for_each_seed(SEEDS / 5, |seed, trace| {
        let params = Params {
            snapshot_after: 4 << 10,
            checksums_kept: FEW_CHECKSUMS,
            ..Params::fault_free(3)
        };
        let mut fixture = RestoreFixture::restore(seed, params, trace, false);
        for _ in 0..200 {
            let written = fixture.world.write_at(fixture.leader, put("later", ""));
            written.expect("two of three nodes are a quorum");
        }
        fixture.start();
        // The peers' requests for a comparison arrive before their reports, and reveal the gap.
        let driver = fixture.world.nodes[&fixture.leader].driver.as_ref();
        let last = driver.and_then(|driver| driver.replica()).unwrap().status().chosen;
        let slots = ComparedSlots { first: Slot(last.0 - FEW_CHECKSUMS), last, is_search: false };
        for peer in (1..=3).map(NodeId).filter(|peer| *peer != fixture.machine) {
            let request = Event::History(peer, HistoryMessage::Request(slots));
            fixture.world.deliver_event(fixture.machine, request);
        }
        fixture.run_until_fenced();
        assert!(!fixture.has_pledged(), "[fence] {} pledged before it was fenced", fixture.machine);
    });
}

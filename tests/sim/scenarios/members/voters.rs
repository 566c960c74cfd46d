//! Which votes count while voters come and go, and what a new voter must not forget.
//!
//! One disk is slow in most of these clusters: votes that do not count would be quicker than those
//! that do, and a slot would be taken for chosen before it is.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::node::LOG;
use crate::world::shape::{Mix, Shape};
use paxos_ssh::internal::node::Event;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::wire::peer::member_call::MemberMessage;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What the slow disk takes for a sync.
const SLOW_SYNC_MICROS: u64 = 20_000;

/// A disk that hangs does so for longer than a change of the members takes.
const HANGS: Duration = Duration::from_secs(1);

/// How long clients write.
const WORK: Duration = Duration::from_secs(1);

/// A node that lost its disk catches up well within this.
const LEVEL_WITHIN: Duration = Duration::from_secs(20);

/// Slots between a change of the members and its effect.
const WINDOW: u32 = 64;

/// No snapshot is taken where none is needed.
const SELDOM: u64 = 1 << 30;

/// Small, so that segments of the log are soon full and deleted.
const SNAPSHOT_AFTER: u64 = 2 * 1024;
const SEGMENT_BYTES: u64 = 8 * 1024;

/// A process may end before it has deleted all that it could, and its next life deletes the rest.
const LIVES_MAX: usize = 10;

/// How long a node is down.
const DOWN_MICROS: u64 = 100_000;

const NONE: RoleSet = RoleSet { proposer: false, acceptor: false, learner: false };
const ACCEPTOR: RoleSet = RoleSet { acceptor: true, ..NONE };

pub fn shape(others: &[Mix]) -> Shape {
    let mut shape = Shape::calm(3);
    shape.roles.extend(others);
    (shape.window, shape.snapshot_after) = (WINDOW, SELDOM);
    shape
}

pub fn name(id: NodeId) -> String {
    format!("node{}", id.0)
}

fn work(world: &mut World, time: Duration) {
    let until = world.now() + time;
    world.run(until, |_| false);
}

/// Three nodes with all roles: the leader, one with a slow disk, and the third.
fn with_slow_disk(seed: u64, tape: &Tape) -> (World, [NodeId; 3]) {
    let mut world = World::new(seed, shape(&[]), tape);
    let leader = world.run_until_raised();
    let mut others = (1..=3).map(NodeId).filter(|id| *id != leader);
    let [slow, third] = [others.next(), others.next()].map(|id| id.expect("there are three"));
    world.shape.slow_disks.insert(slow.0, SLOW_SYNC_MICROS);
    (world, [leader, slow, third])
}

/// An acceptor becomes a mere learner. It still receives proposals, and its log could vote.
fn a_former_acceptor_has_no_vote(seed: u64, tape: &Tape) {
    let (mut world, [leader, _, third]) = with_slow_disk(seed, tape);
    let to = RoleSet { acceptor: false, ..RoleSet::ALL };
    world.change_and_wait(leader, MemberChange::Demote { name: name(third), to });
    world.add_client_of(1, leader);
    work(&mut world, WORK);
    assert!(world.clients.done(1) > 0, "[liveness] nothing is chosen: {:?}", world.statuses());
}

/// From the slot on from which the next configuration governs, each write takes all three votes.
fn larger_quorums_count_at_once(seed: u64, tape: &Tape) {
    let (mut world, [leader, ..]) = with_slow_disk(seed, tape);
    world.add_client_of(1, leader);
    world.change_and_wait(leader, MemberChange::Quorums { phase1: 1, phase2: 3 });
    work(&mut world, WORK);
    assert!(world.clients.done(1) > 0, "[liveness] nothing is chosen: {:?}", world.statuses());
}

/// An acceptor loses its disk, and comes back as another voter. Its votes count from the slot on
/// from which the configuration governs that names this voter.
fn a_new_life_votes_from_its_own_configuration_on(seed: u64, tape: &Tape) {
    let (mut world, [leader, _, lost]) = with_slow_disk(seed, tape);
    world.wipe(lost, DOWN_MICROS, true);
    world.add_client_of(1, leader);
    work(&mut world, WORK);
    let bound = world.now() + LEVEL_WITHIN;
    let is_level = world.run(bound, |world| {
        let [ahead, behind] = [leader, lost].map(|id| world.applied(id));
        ahead.zip(behind).is_some_and(|(ahead, behind)| behind.0 + u64::from(WINDOW) / 2 > ahead.0)
    });
    assert!(is_level, "[liveness] {lost} does not catch up: {:?}", world.statuses());
    // The leader hears of it.
    work(&mut world, WORK);
    world.change_and_wait(leader, MemberChange::Replace { name: name(lost) });
    work(&mut world, WORK);
    assert!(world.clients.done(1) > 0, "[liveness] nothing is chosen: {:?}", world.statuses());
}

/// No configuration may name a voter that a power cut could still take.
fn a_new_voter_is_named_once_it_is_durable(seed: u64, tape: &Tape) {
    let mut world = World::new(seed, shape(&[Mix::LEARNER]), tape);
    let leader = world.run_until_raised();
    let learner = NodeId(4);
    let hangs_until = world.now() + HANGS;
    world.stalls.insert(learner, hangs_until.as_micros() as u64);
    world.change_and_wait(leader, MemberChange::Promote { name: name(learner), to: ACCEPTOR });
    assert!(world.now() >= hangs_until, "[members] {learner} is a voter, and not durably");
}

/// A node that is to become a voter promises to accept nothing below the ballots that it knows. Its
/// operator then gives up. The node goes on learning, votes for nothing, and deletes the part of
/// its log that holds the promise.
fn a_promise_outlives_its_segment(seed: u64, tape: &Tape) {
    let mut shape = shape(&[Mix { proposes: true, accepts: false, learns: true }]);
    (shape.snapshot_after, shape.segment_bytes) = (SNAPSHOT_AFTER, SEGMENT_BYTES);
    let mut world = World::new(seed, shape, tape);
    let leader = world.run_until_raised();
    let (voter, member) = (NodeId(4), NodeId(1));
    world.event(voter, Event::Members(member, MemberMessage::BecomeVoter));
    world.add_client_of(1, leader);
    // The promise is in one of the segments that are there now, or in the next.
    work(&mut world, WORK);
    let segments = |world: &World| -> Vec<PathBuf> {
        let files = world.nodes[&voter].disk.durable_files(Path::new(LOG)).into_iter();
        files.filter(|file| file.extension().is_some_and(|extension| extension == "log")).collect()
    };
    let last = segments(&world).into_iter().max().expect("the log has a segment");
    let is_gone = (0..LIVES_MAX).any(|_| {
        work(&mut world, WORK);
        let is_gone = segments(&world).iter().all(|segment| *segment > last);
        // At the next start, what the log says is compared with all that was ever written to it.
        assert!(world.crash_for(voter, DOWN_MICROS), "it ran");
        work(&mut world, WORK);
        is_gone
    });
    assert!(is_gone, "[liveness] {} is not deleted", last.display());
}

/// One history of each kind; panics if something is wrong in one.
pub fn schedule(seed: u64, tape: &Tape) {
    a_former_acceptor_has_no_vote(seed, tape);
    larger_quorums_count_at_once(seed, tape);
    a_new_life_votes_from_its_own_configuration_on(seed, tape);
    a_new_voter_is_named_once_it_is_durable(seed, tape);
    a_promise_outlives_its_segment(seed, tape);
}

pub fn votes_count_while_voters_come_and_go(runner: &Runner) {
    const SEEDS: u64 = 5;
    runner.for_each_seed(SEEDS, schedule);
}

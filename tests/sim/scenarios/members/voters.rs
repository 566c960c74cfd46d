//! Tests which votes count while voters are added and removed, and what a new voter must keep
//! durable.
//!
//! Most of these clusters have one slow disk, so that an invalid vote arrives before the valid
//! vote. A node that counted the invalid vote would then treat a slot as chosen too early.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::node::LOG_DIRECTORY;
use crate::world::params::{NodeRoles, Params};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_server::formats::peer::member_call::MemberMessage;
use paxos_ssh_server::node::state::events::Event;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The sync time of the slow disk.
const SLOW_SYNC_MICROS: u64 = 20_000;

/// How long a disk hangs. This is longer than a membership change takes.
const HANG_DURATION: Duration = Duration::from_secs(1);

/// How long clients write.
const LOAD_DURATION: Duration = Duration::from_secs(1);

/// The deadline for a node to catch up after losing its disk.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(20);

/// The number of slots until a chosen membership change takes effect.
const WINDOW: u32 = 64;

/// A snapshot threshold that is never reached, for cases that need no snapshots.
const NO_SNAPSHOTS: u64 = 1 << 30;

/// Small sizes, so that log segments fill up and are deleted quickly.
const SNAPSHOT_AFTER: u64 = 2 * 1024;
const SEGMENT_BYTES: u64 = 8 * 1024;

/// The maximum number of restarts. A process may crash before it has deleted all old segments, and
/// then deletes the rest after its restart.
const RESTARTS_MAX: usize = 10;

/// How long a node is down.
const DOWN_MICROS: u64 = 100_000;

const NONE: RoleSet = RoleSet { proposer: false, acceptor: false, learner: false };
const ACCEPTOR: RoleSet = RoleSet { acceptor: true, ..NONE };

/// Returns parameters for three nodes with all roles, plus one node for each element of `others`.
pub fn membership_params(others: &[NodeRoles]) -> Params {
    let mut params = Params::fault_free(3);
    params.roles.extend(others);
    (params.window, params.snapshot_after) = (WINDOW, NO_SNAPSHOTS);
    params
}

pub fn node_name(id: NodeId) -> String {
    format!("node{}", id.0)
}

fn assert_some_write_succeeded(world: &World) {
    let writes = world.clients.completed_writes(1);
    assert!(writes > 0, "[liveness] no write succeeded: {:?}", world.statuses());
}

/// Starts three nodes with all roles. Returns the leader, a follower with a slow disk, and the
/// other follower.
fn with_slow_disk(seed: u64, trace: &Trace) -> (World, [NodeId; 3]) {
    let mut world = World::new(seed, membership_params(&[]), trace);
    let leader = world.run_until_version_raised();
    let mut others = (1..=3).map(NodeId).filter(|id| *id != leader);
    let [slow, third] = [others.next(), others.next()].map(|id| id.expect("there are three nodes"));
    world.params.slow_disks.insert(slow.0, SLOW_SYNC_MICROS);
    (world, [leader, slow, third])
}

/// A node loses its acceptor role. It still receives proposals and has a voter's log, but its votes
/// must not count.
fn a_former_acceptor_has_no_vote(seed: u64, trace: &Trace) {
    let (mut world, [leader, _, third]) = with_slow_disk(seed, trace);
    let to = RoleSet { acceptor: false, ..RoleSet::ALL };
    world.change_and_wait(leader, MemberChange::Demote { name: node_name(third), to });
    world.add_client_at(1, leader);
    world.run_for(LOAD_DURATION);
    assert_some_write_succeeded(&world);
}

/// After a change of quorum sizes, each write must need all three votes from the first slot of the
/// new configuration onwards.
fn larger_quorums_count_at_once(seed: u64, trace: &Trace) {
    let (mut world, [leader, ..]) = with_slow_disk(seed, trace);
    world.add_client_at(1, leader);
    world.change_and_wait(leader, MemberChange::Quorums { phase1: 1, phase2: 3 });
    world.run_for(LOAD_DURATION);
    assert_some_write_succeeded(&world);
}

/// An acceptor loses its disk and returns with a new voter identity. Its votes must count only once
/// the configuration with that identity takes effect.
fn a_new_identity_votes_only_once_configured(seed: u64, trace: &Trace) {
    let (mut world, [leader, _, wiped]) = with_slow_disk(seed, trace);
    // `true` gives the node its new voter identity.
    world.wipe(wiped, DOWN_MICROS, true);
    world.add_client_at(1, leader);
    world.run_for(LOAD_DURATION);
    let deadline = world.now() + CAUGHT_UP_WITHIN;
    let has_caught_up = world.run(deadline, |world| {
        let [ahead, behind] = [leader, wiped].map(|id| world.applied(id));
        ahead.zip(behind).is_some_and(|(ahead, behind)| behind.0 + u64::from(WINDOW) / 2 > ahead.0)
    });
    assert!(has_caught_up, "[liveness] {wiped} does not catch up: {:?}", world.statuses());
    // Give the leader time to learn that the node has caught up.
    world.run_for(LOAD_DURATION);
    world.change_and_wait(leader, MemberChange::Replace { name: node_name(wiped) });
    world.run_for(LOAD_DURATION);
    assert_some_write_succeeded(&world);
}

/// A configuration must not list a new voter until the voter's identity is durable.
fn a_new_voter_is_listed_only_once_durable(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, membership_params(&[NodeRoles::LEARNER]), trace);
    let leader = world.run_until_version_raised();
    let learner = NodeId(4);
    let hangs_until = world.now() + HANG_DURATION;
    world.disk_hangs_until.insert(learner, hangs_until.as_micros() as u64);
    world.change_and_wait(leader, MemberChange::Promote { name: node_name(learner), to: ACCEPTOR });
    assert!(world.now() >= hangs_until, "[members] {learner} became a voter too early");
}

/// A promise must survive the deletion of its log segment. A node that is being promoted to voter
/// promises to accept nothing below the ballots that it knows, but the promotion is then abandoned.
/// The node keeps learning without voting, and eventually deletes the segment with the promise.
fn a_promise_outlives_its_segment(seed: u64, trace: &Trace) {
    let mut params =
        membership_params(&[NodeRoles { proposes: true, accepts: false, learns: true }]);
    (params.snapshot_after, params.segment_bytes) = (SNAPSHOT_AFTER, SEGMENT_BYTES);
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    let (voter, member) = (NodeId(4), NodeId(1));
    // This is the first message of a promotion. The rest is never sent.
    world.deliver_event(voter, Event::Members(member, MemberMessage::BecomeVoter));
    world.add_client_at(1, leader);
    // The promise is in an existing segment or in the next segment.
    world.run_for(LOAD_DURATION);
    let segments = |world: &World| -> Vec<PathBuf> {
        let files = world.nodes[&voter].disk.durable_files(Path::new(LOG_DIRECTORY)).into_iter();
        files.filter(|file| file.extension().is_some_and(|extension| extension == "log")).collect()
    };
    let last = segments(&world).into_iter().max().expect("the log has a segment");
    let is_deleted = (0..RESTARTS_MAX).any(|_| {
        world.run_for(LOAD_DURATION);
        let is_deleted = segments(&world).iter().all(|segment| *segment > last);
        // The restart triggers the durability check, which compares the recovered state with all
        // records ever written.
        assert!(world.crash_for(voter, DOWN_MICROS), "the node was running");
        world.run_for(LOAD_DURATION);
        is_deleted
    });
    assert!(is_deleted, "[liveness] {} is not deleted", last.display());
}

/// Runs every case for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    a_former_acceptor_has_no_vote(seed, trace);
    larger_quorums_count_at_once(seed, trace);
    a_new_identity_votes_only_once_configured(seed, trace);
    a_new_voter_is_listed_only_once_durable(seed, trace);
    a_promise_outlives_its_segment(seed, trace);
}

/// Only the votes of the configuration in effect may count, and a new voter's state must be
/// durable. The simulator's checks detect a slot that is chosen without a valid quorum.
pub fn votes_count_while_voters_come_and_go(runner: &Runner) {
    const SEEDS: u64 = 5;
    runner.for_each_seed(SEEDS, schedule);
}

//! A leader whose disk hangs while a peer that lags asks it for old entries.
//!
//! They are no longer in its memory, so somebody has to wait for the disk. If that were the node's
//! own thread, the leader could neither answer anybody nor hand over.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::Shape;
use paxos_ssh::internal::node::{Event, Recall};
use paxos_ssh::paxos::ballot::NodeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SEEDS: u64 = 20;

/// How long clients write while one node is down.
const MISSED: Duration = Duration::from_millis(300);

/// How long two nodes may take to agree on a leader after both were started.
const LED_WITHIN: Duration = Duration::from_secs(10);

/// How long the disk hangs.
const HANG: Duration = Duration::from_secs(5);

/// How long the lagging node hears only the leader: until it has asked for what it missed.
const ALONE_MICROS: u64 = 200_000;

/// Within this time the leader has noticed that its disk hangs, and somebody else leads. It is half
/// of the time that the disk hangs.
const HANDED_OVER_WITHIN: Duration = Duration::from_millis(2_500);

/// How often the leader is asked something that it has in memory.
const ASK_EVERY: Duration = Duration::from_millis(50);

fn rest(world: &mut World, length: Duration) {
    let end = world.now() + length;
    world.run(end, |_| false);
}

/// Whether a node answers at once what needs no disk.
fn answers(world: &mut World, machine: NodeId) -> bool {
    let answered = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&answered);
    let reply = Box::new(move |_| told.store(true, Ordering::Relaxed));
    world.event(machine, Event::Recall(Recall { since: u64::MAX, reply }));
    answered.load(Ordering::Relaxed)
}

/// Two nodes that were just started, one of which leads, and a third one that is down and misses
/// much. Answers the leader, the other one and the one that is down.
fn lag(world: &mut World) -> [NodeId; 3] {
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let mut others = (1..=3).map(NodeId).filter(|id| *id != leader);
    let (other, laggard) = (others.next().unwrap(), others.next().unwrap());
    world.crash(laggard);
    world.add_client_of(leader.0, leader);
    rest(world, MISSED);
    world.clients.leave();
    rest(world, MISSED);
    // A restarted node has none of the old entries in memory.
    for machine in [leader, other] {
        world.crash(machine);
        assert!(world.start(machine), "its disk is sound");
    }
    let bound = world.now() + LED_WITHIN;
    let led = world.run(bound, |world| world.newest_leader().is_some());
    assert!(led, "[liveness] nobody leads: {:?}", world.statuses());
    rest(world, MISSED);
    let now = world.newest_leader().expect("it had no reason to go");
    [now, if now == leader { other } else { leader }, laggard]
}

/// One history of this kind; panics if something is wrong in it.
pub fn schedule(seed: u64, tape: &Tape) {
    let mut world = World::new(seed, Shape::calm(3), tape);
    let [leader, other, laggard] = lag(&mut world);
    world.add_client_of(other.0, other);
    world.note(&format!("the disk of {leader}, which leads, hangs"));
    let until = world.now() + HANG;
    world.stalls.insert(leader, until.as_micros() as u64);
    world.cut_for((laggard, other), ALONE_MICROS);
    world.cut_for((other, laggard), ALONE_MICROS);
    assert!(world.start(laggard), "its disk is sound");
    let deadline = world.now() + HANDED_OVER_WITHIN;
    while world.now() < deadline {
        rest(&mut world, ASK_EVERY);
        let answers = answers(&mut world, leader);
        assert!(answers, "[liveness] {leader} stands still because its disk hangs");
    }
    let replica = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.replica());
    let leads_now = replica.expect("it runs").status().leader;
    let moved = leads_now.is_some_and(|now| now != leader);
    assert!(moved, "[liveness] {leader} did not hand over: {:?}", world.statuses());
    let before = world.clients.done(other.0);
    rest(&mut world, HANDED_OVER_WITHIN / 5);
    assert!(world.clients.done(other.0) > before, "[liveness] nothing is written");
    world.heal_and_check();
}

pub fn a_leader_whose_disk_hangs_goes_on_ticking(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}

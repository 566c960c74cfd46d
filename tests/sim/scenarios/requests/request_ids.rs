//! Checks that a retry is deduplicated even after many other request ids have been used.
//!
//! A node crashes after its client's write has been applied elsewhere, but before it responds.
//! Within seconds, other clients then use more than `REQUEST_IDS_MAX` ids. When the first client
//! retries, it must get the original outcome, and the write must not be executed again.
//!
//! With odd seeds, the cluster version is raised only after the first write, so that its id is
//! stored under the rules of version 1.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use bytes::Bytes;
use paxos_ssh::internal::node::{Event, RequestError, Write, caller};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::store::KeyValue;
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::store::sessions::{REQUEST_ID_PROPOSED_MAX, REQUEST_IDS_MAX, TIMED_IDS_VERSION};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of seeds is small, because each makes more than 65,536 writes.
const SEEDS: u64 = 4;

/// The number of writes sent at once. A node queues at most 4,096.
const BURST: u64 = 4_000;

/// A timeout far longer than a healthy cluster needs for one burst.
const PATIENCE: Duration = Duration::from_secs(5);

/// The downtime of the node that received the first write.
const DOWN_MICROS: u64 = 500_000;

const KEY: &[u8] = b"once";

/// A node's response, once it is available.
type Answer = Arc<Mutex<Option<Result<Outcome, RequestError>>>>;

fn put(key: &'static [u8]) -> Operation {
    let (key, value) = (Bytes::from_static(key), Bytes::from_static(b"v"));
    Operation::put(key, value, Condition::Always)
}

/// Sends a write to a node.
fn send(world: &mut World, to: Machine, id: Option<String>, operation: Operation) -> Answer {
    world.checks.validity.asked(&operation);
    let answer = Answer::default();
    let told = Arc::clone(&answer);
    let driver = world.nodes[&to].driver.as_ref().expect("the node runs");
    let write = Write {
        caller: caller("client"),
        operation,
        request_id: id,
        deadline: driver.now() + PATIENCE,
        reply: Box::new(move |outcome| *told.lock().unwrap() = Some(outcome)),
    };
    world.deliver_event(to, Event::Write(write));
    answer
}

/// Runs until all these writes have completed, and returns their outcomes.
fn outcomes(world: &mut World, answers: &[Answer]) -> Vec<Outcome> {
    let until = world.now() + PATIENCE;
    // Check in reverse order, because the last write usually completes last.
    let is_done = |_: &mut World| answers.iter().rev().all(|told| told.lock().unwrap().is_some());
    assert!(world.run(until, is_done), "[liveness] writes wait: {:?}", world.statuses());
    let outcome = |answer: &Answer| match answer.lock().unwrap().take() {
        Some(Ok(outcome)) => outcome,
        other => panic!("[liveness] a calm cluster answers a write with {other:?}"),
    };
    answers.iter().map(outcome).collect()
}

fn raise_version(world: &mut World, leader: Machine) {
    let answer = send(world, leader, None, Operation::RaiseVersion { to: TIMED_IDS_VERSION });
    assert_eq!(outcomes(world, &[answer]), [Outcome::ClusterVersion(TIMED_IDS_VERSION)]);
}

/// Reads `KEY` from a node's store.
fn found(world: &World, at: Machine) -> Option<KeyValue> {
    world.nodes[&at].driver.as_ref()?.store()?.view().get(KEY)
}

/// Runs the scenario, and returns the simulated time between the write and its retry.
fn repeat_late(seed: u64, trace: &Trace) -> Duration {
    let mut world = World::new(seed, Params { version: 1, ..Params::fault_free(3) }, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let mut followers = world.nodes.keys().copied().filter(|id| *id != leader);
    let (dies, stays) = (followers.next().expect("three nodes"), followers.next());
    drop(followers);
    let is_old_id = seed % 2 == 1;
    if !is_old_id {
        raise_version(&mut world, leader);
    }
    let id = Some("deploy-7".to_owned());
    let lost = send(&mut world, dies, id.clone(), put(KEY));
    let (sent, until) = (world.now(), world.now() + PATIENCE);
    world.run(until, |world| found(world, leader).is_some());
    let first = found(&world, leader).expect("a calm cluster applies a write");
    assert!(lost.lock().unwrap().is_none(), "the leader applies it first, and nobody was told");
    world.crash_for(dies, DOWN_MICROS);
    if is_old_id {
        raise_version(&mut world, leader);
    }

    let others = REQUEST_IDS_MAX + 1 + world.random.below(BURST);
    for from in (0..others).step_by(BURST as usize) {
        let burst = from..others.min(from + BURST);
        let other =
            |number| send(&mut world, leader, Some(format!("other-{number}")), put(b"other"));
        let answers: Vec<Answer> = burst.map(other).collect();
        outcomes(&mut world, &answers);
    }
    let late = world.now() - sent;
    assert!(late < Duration::from_nanos(REQUEST_ID_PROPOSED_MAX), "the retry is in time: {late:?}");

    let again = send(&mut world, stays.expect("three nodes"), id, put(KEY));
    let again = outcomes(&mut world, &[again]).remove(0);
    let known = Outcome::Written { revision: first.mod_revision };
    world.checks.sessions.told(&Bytes::from_static(KEY), &known, &again);
    if found(&world, leader) != Some(first) {
        violated("sessions", "a write was executed again under its request id");
    }
    late
}

/// Runs the scenario for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    repeat_late(seed, trace);
}

pub fn a_retry_after_many_other_ids_is_not_executed_again(runner: &Runner) {
    let late = runner.for_each_seed(SEEDS, repeat_late);
    let late: Vec<u64> = late.iter().map(|late| late.as_millis() as u64).collect();
    println!("simulated milliseconds until the retry: {}", distribution(&late));
}

//! Checks that a retry is deduplicated even after many other request ids have been used.
//!
//! A node crashes after its client's write has been applied elsewhere, but before it responds.
//! Within seconds, other clients then use more than `REQUEST_IDS_MAX` ids. When the first client
//! retries, it must get the original outcome, and the write must not be executed again.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use bytes::Bytes;
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::{REQUEST_ID_PROPOSED_MAX, REQUEST_IDS_MAX};
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::state::events::{Event, RequestError, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of seeds is small, because each makes more than 65,536 writes.
const SEEDS: u64 = 4;

/// The number of writes sent at once. A node queues at most 4,096.
const BURST: u64 = 4_000;

/// A timeout far longer than a healthy cluster needs for one burst.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The downtime of the node that received the first write.
const DOWN_MICROS: u64 = 500_000;

const KEY: &[u8] = b"once";

/// A node's response, once it is available.
type ResponseSlot = Arc<Mutex<Option<Result<Outcome, RequestError>>>>;

fn put(key: &'static [u8]) -> Operation {
    let (key, value) = (Bytes::from_static(key), Bytes::from_static(b"v"));
    Operation::put(key, value, Condition::Always)
}

/// Sends a write to a node.
fn send(world: &mut World, to: Machine, id: Option<String>, operation: Operation) -> ResponseSlot {
    world.checks.validity.record_operation(&operation);
    let response = ResponseSlot::default();
    let slot = Arc::clone(&response);
    let driver = world.nodes[&to].driver.as_ref().expect("the node is running");
    let write = Write {
        caller: caller("client"),
        operation,
        request_id: id,
        sent_after: None,
        deadline: driver.now() + WRITE_TIMEOUT,
        reply: Box::new(move |outcome| *slot.lock().unwrap() = Some(outcome)),
    };
    world.deliver_event(to, Event::Write(write));
    response
}

/// Runs until all these writes have completed, and returns their outcomes.
fn wait_for_outcomes(world: &mut World, responses: &[ResponseSlot]) -> Vec<Outcome> {
    let until = world.now() + WRITE_TIMEOUT;
    // Check in reverse order, because the last write usually completes last.
    let is_done = |_: &mut World| responses.iter().rev().all(|slot| slot.lock().unwrap().is_some());
    assert!(
        world.run(until, is_done),
        "[liveness] writes did not complete: {:?}",
        world.statuses()
    );
    let outcome = |response: &ResponseSlot| match response.lock().unwrap().take() {
        Some(Ok(outcome)) => outcome,
        other => panic!("[liveness] a write in a healthy cluster returned {other:?}"),
    };
    responses.iter().map(outcome).collect()
}

/// Reads `KEY` from a node's store.
fn stored_value(world: &World, at: Machine) -> Option<KeyValue> {
    world.nodes[&at].driver.as_ref()?.store()?.view().get(KEY)
}

/// Runs the scenario, and returns the simulated time between the write and its retry.
fn retry_after_many_ids(seed: u64, trace: &Trace) -> Duration {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    let leader = world.run_until_version_raised();
    let mut followers = world.nodes.keys().copied().filter(|id| *id != leader);
    let (crashing, surviving) =
        (followers.next().expect("there are three nodes"), followers.next());
    drop(followers);
    let id = Some("deploy-7".to_owned());
    let unacknowledged = send(&mut world, crashing, id.clone(), put(KEY));
    let (sent, until) = (world.now(), world.now() + WRITE_TIMEOUT);
    world.run(until, |world| stored_value(world, leader).is_some());
    let first = stored_value(&world, leader).expect("the leader applies the write");
    assert!(
        unacknowledged.lock().unwrap().is_none(),
        "the client got its response before the crash"
    );
    world.crash_for(crashing, DOWN_MICROS);

    let other_ids = REQUEST_IDS_MAX + 1 + world.random.below(BURST);
    for from in (0..other_ids).step_by(BURST as usize) {
        let burst = from..other_ids.min(from + BURST);
        let other =
            |number| send(&mut world, leader, Some(format!("other-{number}")), put(b"other"));
        let responses: Vec<ResponseSlot> = burst.map(other).collect();
        wait_for_outcomes(&mut world, &responses);
    }
    let delay = world.now() - sent;
    assert!(
        delay < Duration::from_nanos(REQUEST_ID_PROPOSED_MAX),
        "the retry is too late: {delay:?}"
    );

    let retry = send(&mut world, surviving.expect("there are three nodes"), id, put(KEY));
    let retry = wait_for_outcomes(&mut world, &[retry]).remove(0);
    let original = Outcome::Written { revision: first.mod_revision };
    world.checks.sessions.check_repeated_response(&Bytes::from_static(KEY), &original, &retry);
    if stored_value(&world, leader) != Some(first) {
        violated("sessions", "a write was executed again under its request id");
    }
    delay
}

/// Runs the scenario for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    retry_after_many_ids(seed, trace);
}

/// A retry must return the original outcome, even after more than `REQUEST_IDS_MAX` other ids.
pub fn a_retry_after_many_other_ids_is_not_executed_again(runner: &Runner) {
    let delay = runner.for_each_seed(SEEDS, retry_after_many_ids);
    let delay: Vec<u64> = delay.iter().map(|delay| delay.as_millis() as u64).collect();
    println!("simulated milliseconds until the retry: {}", distribution(&delay));
}

//! Tests requests that are waiting when the leader is lost.
//!
//! A read must not wait forever for a slot that will never be proposed. The leader proposes a few
//! writes that reach no other node, returns the last of those slots as a read index, and crashes.
//! The new leader starts at a lower slot, so without further writes the log never reaches that read
//! index.
//!
//! Waiting writes are forwarded once a leader is reachable again. A write with a request id must
//! not be proposed too late, because the store deduplicates ids only for a limited time.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use bytes::Bytes;
use paxos_ssh::internal::node::{Event, Lookup, Read, RequestError, Write, caller};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::wire::peer::store_call::Query;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SEEDS: u64 = 30;

/// The number of lost writes. They must occupy more slots than the new leader fills on its own.
const LOST: u64 = 4;

/// Long enough for a round trip, but too short for the leader to retransmit.
pub const MOMENT: Duration = Duration::from_millis(15);

/// The deadline for a read after the leader fails. It covers an election and the usual retry delay.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

pub const FOREVER_MICROS: u64 = 3_600_000_000;

/// The kind of read to test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    /// A read at a node that has its own store.
    Own,
    /// A `get` at a node without a store, which forwards the read to a learner.
    Get,
    /// A `list` at a node without a store.
    List,
}

/// The result of a read, once it is available.
type Answer = Arc<Mutex<Option<Result<(), RequestError>>>>;

pub fn rest(world: &mut World, length: Duration) {
    let end = world.now() + length;
    world.run(end, |_| false);
}

pub fn write(world: &mut World, at: NodeId, number: u64) {
    let key = Bytes::from(format!("lost{number}"));
    let value = Bytes::from_static(b"value");
    let operation = Operation::put(key, value, Condition::Always);
    world.checks.validity.asked(&operation);
    let deadline = world.default_deadline(at);
    let (caller, reply) = (caller("client"), Box::new(|_| ()));
    let write = Write { caller, operation, request_id: None, deadline, reply };
    world.deliver_event(at, Event::Write(write));
}

pub fn read(world: &mut World, at: NodeId, reader: Reader) -> Answer {
    let answer = Answer::default();
    let slot = Arc::clone(&answer);
    let deadline = world.default_deadline(at) + ANSWERED_WITHIN;
    let query = match reader {
        Reader::Own => {
            let reply = Box::new(move |told| *slot.lock().unwrap() = Some(told));
            world.deliver_event(at, Event::Read(Read { deadline, reply }));
            return answer;
        }
        Reader::Get => Query::Get { key: Bytes::from_static(b"lost1") },
        Reader::List => {
            let prefix = Bytes::from_static(b"lost");
            Query::List { prefix, after: None, keys_only: false, limit: 9 }
        }
    };
    let reply = Box::new(move |told: Result<_, _>| {
        *slot.lock().unwrap() = Some(told.map(|_found| ()));
    });
    let (token, page, linearizable) = (1, 0, true);
    world.deliver_event(
        at,
        Event::Lookup(Lookup { token, page, linearizable, query, deadline, reply }),
    );
    answer
}

fn lose(seed: u64, reader: Reader, trace: &Trace) {
    let mut params = Params::fault_free(3);
    params.roles.push(NodeRoles::CLIENT);
    let mut world = World::new(seed, params, trace);
    let client = NodeId(4);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    // Run some writes, so that sessions are open and the node without a store has chosen a learner
    // to query.
    for machine in [leader, client] {
        world.add_client_at(machine.0, machine);
    }
    rest(&mut world, Duration::from_millis(300));
    world.clients.stop_all();
    rest(&mut world, Duration::from_millis(300));
    let others = || (1..=4).map(NodeId).filter(move |id| *id != leader);
    others().for_each(|other| world.network.cut((leader, other)));
    (1..=LOST).for_each(|number| write(&mut world, leader, number));
    rest(&mut world, MOMENT);
    others().for_each(|other| world.network.restore((leader, other)));
    let at = match reader {
        Reader::Own => others().next().expect("there are three"),
        Reader::Get | Reader::List => client,
    };
    let answer = read(&mut world, at, reader);
    rest(&mut world, MOMENT);
    world.crash_for(leader, FOREVER_MICROS);
    let bound = world.now() + ANSWERED_WITHIN;
    world.run(bound, |_| answer.lock().unwrap().is_some());
    let told = answer.lock().unwrap().take();
    assert_eq!(told, Some(Ok(())), "[liveness] {reader:?}: {:?}", world.statuses());
}

/// Runs the read scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    for reader in [Reader::Own, Reader::Get, Reader::List] {
        lose(seed, reader, trace);
    }
}

pub fn a_read_does_not_wait_for_a_slot_that_was_lost(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}

/// The timeout of the waiting writes.
const PATIENCE: Duration = Duration::from_secs(150);

/// After this time, a write with a request id must no longer be proposed.
const TOO_OLD: Duration = Duration::from_secs(61);

/// The result of a write, once it is available.
type Written = Arc<Mutex<Option<Result<Outcome, RequestError>>>>;

/// Blocks a follower's outgoing messages for longer than `TOO_OLD`, and its incoming messages too
/// unless `hears` is set. In the meantime, the follower gets one write with a request id and one
/// without.
fn wait_too_long(seed: u64, hears: bool, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let alone = (1..=3).map(NodeId).find(|id| *id != leader).expect("there are three");
    // Run some writes, so that the follower opens its session.
    world.add_client_at(alone.0, alone);
    rest(&mut world, Duration::from_millis(300));
    world.clients.stop_all();
    let others = || (1..=3).map(NodeId).filter(move |id| *id != alone);
    others().for_each(|other| world.network.cut((alone, other)));
    if !hears {
        others().for_each(|other| world.network.cut((other, alone)));
    }
    rest(&mut world, Duration::from_secs(2));
    let write = |world: &mut World, name: &str, request_id: Option<String>| {
        let answer = Written::default();
        let slot = Arc::clone(&answer);
        let (key, value) = (Bytes::from(name.to_owned()), Bytes::from_static(b"value"));
        let operation = Operation::put(key, value, Condition::Always);
        world.checks.validity.asked(&operation);
        let deadline = world.nodes[&alone].driver.as_ref().expect("it runs").now() + PATIENCE;
        let reply = Box::new(move |told| *slot.lock().unwrap() = Some(told));
        let caller = caller("client");
        let write = Write { caller, operation, request_id, deadline, reply };
        world.deliver_event(alone, Event::Write(write));
        answer
    };
    let named = write(&mut world, "named", Some("id".to_owned()));
    let plain = write(&mut world, "plain", None);
    rest(&mut world, TOO_OLD);
    let early = named.lock().unwrap().take();
    if hears {
        assert_eq!(early, None, "it was on its way, and may have been applied");
    } else {
        assert!(matches!(early, Some(Err(RequestError::NoQuorum(_)))), "{early:?}");
    }
    world.network.heal();
    // Wait for several retry intervals.
    rest(&mut world, Duration::from_secs(6));
    assert!(matches!(plain.lock().unwrap().take(), Some(Ok(_))), "[liveness] it waits still");
    rest(&mut world, PATIENCE);
    let late = named.lock().unwrap().take();
    if hears {
        assert!(matches!(late, Some(Err(RequestError::UnknownOutcome(_)))), "{late:?}");
    }
    let view = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.views().load_full());
    assert!(view.expect("it is a learner").get(b"named").is_none(), "[sessions] it came too late");
}

pub fn a_write_with_a_request_id_is_not_proposed_late(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        wait_too_long(seed, true, trace);
        wait_too_long(seed, false, trace);
    });
}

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
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::{Pending, put};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::formats::peer::store_call::Query;
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::state::events::{Event, Lookup, Read, RequestError, Write};
use std::time::Duration;

const SEEDS: u64 = 30;

/// The number of lost writes. They must occupy more slots than the new leader fills on its own.
const LOST_WRITES: u64 = 4;

/// Long enough for a round trip, but too short for the leader to retransmit.
pub const MOMENT: Duration = Duration::from_millis(15);

/// The deadline for a read after the leader fails. It covers an election and the usual retry delay.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

/// The kind of read to test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadKind {
    /// A read at a node that has its own store.
    Local,
    /// A `get` at a node without a store, which forwards the read to a learner.
    Get,
    /// A `list` at a node without a store.
    List,
}

/// Sends a write of the key `lost<number>` to a node, and ignores the response.
pub fn start_write(world: &mut World, at: NodeId, number: u64) {
    let key = Bytes::from(format!("lost{number}"));
    let value = Bytes::from_static(b"value");
    let operation = Operation::put(key, value, Condition::Always);
    world.checks.validity.record_operation(&operation);
    let deadline = world.default_deadline(at);
    let (caller, reply) = (caller("client"), Box::new(|_| ()));
    let write = Write { caller, operation, request_id: None, sent_after: None, deadline, reply };
    world.deliver_event(at, Event::Write(write));
}

/// Sends a linearizable read to a node.
pub fn start_read(world: &mut World, at: NodeId, kind: ReadKind) -> Pending<()> {
    let (pending, reply) = Pending::new();
    let deadline = world.default_deadline(at) + RESPONSE_WITHIN;
    let query = match kind {
        ReadKind::Local => {
            world.deliver_event(at, Event::Read(Read { deadline, reply }));
            return pending;
        }
        ReadKind::Get => Query::Get { key: Bytes::from_static(b"lost1") },
        ReadKind::List => {
            let prefix = Bytes::from_static(b"lost");
            Query::List { prefix, after: None, keys_only: false, limit: 9 }
        }
    };
    let reply = Box::new(move |response: Result<_, _>| reply(response.map(|_data| ())));
    let (token, page, linearizable) = (1, 0, true);
    world.deliver_event(
        at,
        Event::Lookup(Lookup { token, page, linearizable, query, deadline, reply }),
    );
    pending
}

/// Makes the leader propose writes that are lost, starts a read, and crashes the leader. The read
/// must succeed.
fn read_while_leader_fails(seed: u64, kind: ReadKind, trace: &Trace) {
    let mut params = Params::fault_free(3);
    params.roles.push(NodeRoles::CLIENT);
    let mut world = World::new(seed, params, trace);
    let client = NodeId(4);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    // Run some writes, so that sessions are open and the node without a store has chosen a learner
    // to query.
    for machine in [leader, client] {
        world.add_client_at(machine.0, machine);
    }
    world.run_for(Duration::from_millis(300));
    world.clients.stop_all();
    world.run_for(Duration::from_millis(300));
    // The leader's proposals are lost, because its outgoing links are briefly cut.
    let others = || (1..=4).map(NodeId).filter(move |id| *id != leader);
    others().for_each(|other| world.network.cut((leader, other)));
    (1..=LOST_WRITES).for_each(|number| start_write(&mut world, leader, number));
    world.run_for(MOMENT);
    others().for_each(|other| world.network.restore((leader, other)));
    let at = match kind {
        ReadKind::Local => others().next().expect("there are three nodes"),
        ReadKind::Get | ReadKind::List => client,
    };
    let pending = start_read(&mut world, at, kind);
    world.run_for(MOMENT);
    world.crash_for(leader, FOREVER_MICROS);
    let response = pending.wait_at_most(&mut world, RESPONSE_WITHIN);
    assert_eq!(response, Some(Ok(())), "[liveness] {kind:?}: {:?}", world.statuses());
}

/// Runs the read scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    for kind in [ReadKind::Local, ReadKind::Get, ReadKind::List] {
        read_while_leader_fails(seed, kind, trace);
    }
}

/// Every kind of read must succeed after a failover, even if its read index was never chosen.
pub fn a_read_does_not_wait_for_a_slot_that_was_lost(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}

/// The timeout of the waiting writes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(150);

/// After this time, a write with a request id must no longer be proposed.
const TOO_OLD: Duration = Duration::from_secs(61);

/// Blocks a follower's outgoing messages for longer than `TOO_OLD`, and its incoming messages too
/// unless `can_receive` is set. In the meantime, the follower gets one write with a request id and
/// one without.
fn write_during_long_partition(seed: u64, can_receive: bool, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let follower = (1..=3).map(NodeId).find(|id| *id != leader).expect("there are three nodes");
    // Run some writes, so that the follower opens its session.
    world.add_client_at(follower.0, follower);
    world.run_for(Duration::from_millis(300));
    world.clients.stop_all();
    let others = || (1..=3).map(NodeId).filter(move |id| *id != follower);
    others().for_each(|other| world.network.cut((follower, other)));
    if !can_receive {
        others().for_each(|other| world.network.cut((other, follower)));
    }
    world.run_for(Duration::from_secs(2));
    let write = |world: &mut World, name: &str, request_id: Option<String>| {
        world.send_write(follower, put(name.to_owned(), "value"), request_id, WRITE_TIMEOUT)
    };
    let with_id = write(&mut world, "named", Some("id".to_owned()));
    let without_id = write(&mut world, "plain", None);
    world.run_for(TOO_OLD);
    let early = with_id.take();
    // A follower that still hears the leader has forwarded the write, so it cannot know whether the
    // write was applied. An isolated follower never sent it, and can reject it.
    if can_receive {
        assert_eq!(early, None, "the write failed, although it may have been applied");
    } else {
        assert!(matches!(early, Some(Err(RequestError::NoQuorum(_)))), "{early:?}");
    }
    world.network.heal();
    // Wait for several retry intervals.
    world.run_for(Duration::from_secs(6));
    assert!(matches!(without_id.take(), Some(Ok(_))), "[liveness] the write did not succeed");
    world.run_for(WRITE_TIMEOUT);
    let late = with_id.take();
    if can_receive {
        assert!(matches!(late, Some(Err(RequestError::UnknownOutcome(_)))), "{late:?}");
    }
    let view = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.views().load_full());
    assert!(
        view.expect("the node has a store").get(b"named").is_none(),
        "[sessions] the write was applied late"
    );
}

/// After a long partition, a waiting write without a request id must succeed, and a waiting write
/// with a request id must never be applied.
pub fn a_write_with_a_request_id_is_not_proposed_late(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        write_during_long_partition(seed, true, trace);
        write_during_long_partition(seed, false, trace);
    });
}

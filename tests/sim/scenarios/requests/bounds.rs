//! Tests the limits of queues that the randomized simulations never fill.

use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh::internal::node::{Event, RequestError, Transfer};
use paxos_ssh::paxos::ballot::NodeId;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// More leadership transfer requests than a node's queue can hold.
const WISHES: usize = 100;

pub fn leadership_transfer_requests_do_not_pile_up() {
    let mut world = World::new(1, Params::fault_free(3), &Trace::off());
    let node = NodeId(1);
    // Isolate the node. It then has no leader, so every request has to wait.
    for peer in [NodeId(2), NodeId(3)] {
        world.network.cut((peer, node));
    }
    world.run(Duration::from_secs(1), |_| false);
    let told: Arc<Mutex<Vec<Result<NodeId, RequestError>>>> = Arc::default();
    for _ in 0..WISHES {
        let slot = Arc::clone(&told);
        let reply = Box::new(move |told| slot.lock().unwrap().push(told));
        let deadline = world.default_deadline(node);
        world.deliver_event(node, Event::Transfer(Transfer { to: None, deadline, reply }));
    }
    let busy = told.lock().unwrap().len();
    assert!((1..WISHES).contains(&busy), "{busy} of {WISHES} were turned away");
    assert!(told.lock().unwrap().iter().all(|told| matches!(told, Err(RequestError::Busy(_)))));
    let later = world.now() + Duration::from_secs(5);
    world.run(later, |_| false);
    assert_eq!(told.lock().unwrap().len(), WISHES, "a wish was never answered");
}

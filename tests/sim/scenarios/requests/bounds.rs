//! Tests the limits of queues that the randomized simulations never fill.

use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::state::events::{Event, RequestError, Transfer};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// More leadership transfer requests than a node's queue can hold.
const REQUESTS: usize = 100;

/// A node without a leader must queue only some transfer requests, and reject the rest as busy.
/// Every request must get a response in the end.
pub fn leadership_transfer_requests_do_not_pile_up() {
    let mut world = World::new(1, Params::fault_free(3), &Trace::off());
    let node = NodeId(1);
    // Isolate the node. It then has no leader, so every request has to wait.
    for peer in [NodeId(2), NodeId(3)] {
        world.network.cut((peer, node));
    }
    world.run(Duration::from_secs(1), |_| false);
    let responses: Arc<Mutex<Vec<Result<NodeId, RequestError>>>> = Arc::default();
    for _ in 0..REQUESTS {
        let destination = Arc::clone(&responses);
        let reply = Box::new(move |response| destination.lock().unwrap().push(response));
        let deadline = world.default_deadline(node);
        world.deliver_event(node, Event::Transfer(Transfer { to: None, deadline, reply }));
    }
    let busy = responses.lock().unwrap().len();
    assert!((1..REQUESTS).contains(&busy), "{busy} of {REQUESTS} were rejected");
    assert!(
        responses.lock().unwrap().iter().all(|result| matches!(result, Err(RequestError::Busy(_))))
    );
    world.run_for(Duration::from_secs(5));
    assert_eq!(responses.lock().unwrap().len(), REQUESTS, "a request got no response");
}

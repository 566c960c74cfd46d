//! Tests leadership transfers whose messages are lost, as can happen just after a node restarts.

use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use crate::world::requests::Pending;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::state::events::{Event, Transfer};
use std::time::Duration;

/// A link that the transfer needs is down for the first 50 ms. The transfer must still succeed.
pub fn a_transfer_succeeds_when_a_link_comes_up_after_the_request() {
    // Leadership is to move from `leader` to `next`.
    let [leader, next, other] = [1, 2, 3].map(NodeId);
    // Each case is the node that receives the request, and the link that is cut (from, to).
    let cases = [(other, (other, leader)), (other, (leader, next)), (leader, (next, leader))];
    for (node, link) in cases {
        let mut world = World::new(1, Params::fault_free(3), &Trace::off());
        world.make_leader(leader);
        world.network.cut(link);
        if link == (next, leader) {
            // Wait until the leader no longer counts `next` as a follower.
            world.run_for(Duration::from_secs(2));
        }
        let (pending, reply) = Pending::new();
        let deadline = world.deadline_in(node, Duration::from_secs(5));
        world.deliver_event(node, Event::Transfer(Transfer { to: Some(next), deadline, reply }));
        world.run_for(Duration::from_millis(50));
        world.network.restore(link);
        assert_eq!(pending.wait(&mut world).ok(), Some(next), "sent to {node}, cut {link:?}");
    }
}

/// A transfer to an isolated node is still pending when leadership moves to another node. The new
/// leader must stay after the isolated node reconnects.
pub fn an_old_request_does_not_undo_a_newer_transfer() {
    let [leader, isolated, next] = [1, 2, 3].map(NodeId);
    let mut world = World::new(1, Params::fault_free(3), &Trace::off());
    world.make_leader(leader);
    let links = [(leader, isolated), (next, isolated), (isolated, leader), (isolated, next)];
    links.into_iter().for_each(|link| world.network.cut(link));
    world.run_for(Duration::from_secs(2));
    let deadline = world.deadline_in(leader, Duration::from_secs(60));
    let old_request = Transfer { to: Some(isolated), deadline, reply: Box::new(|_| ()) };
    world.deliver_event(leader, Event::Transfer(old_request));
    world.make_leader(next);
    links.into_iter().for_each(|link| world.network.restore(link));
    world.run_for(Duration::from_secs(30));
    assert_eq!(world.newest_leader(), Some(next));
}

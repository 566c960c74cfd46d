//! Tests hedged requests: if a node is slow to respond, the Rust client also sends the request to
//! the next node, and keeps waiting for the first.
//!
//! A `FakeNode` blocks each write to the key `held` until its `gate` gets a permit.

use super::{StoppableNode, put};
use paxos_ssh_client::cluster::Cluster;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::error::Code;
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};

const TIMEOUT: Duration = Duration::from_secs(6);

/// Returns a client of two nodes, and the nodes. The first node is slow only because it blocks the
/// write to `held`. The second node also has the given behaviour.
fn slow_node_and(behaviour: Behaviour) -> (Cluster<StoppableNode>, [FakeNode; 2]) {
    let (slow, other) = (FakeNode::new(), FakeNode::new());
    other.set_behaviour(behaviour);
    (
        Cluster::new(vec![StoppableNode::new("slow", &slow), StoppableNode::new("other", &other)]),
        [slow, other],
    )
}

async fn sleep_until_first_write(fake: &FakeNode) {
    while fake.proposed() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_late_response_is_used_whatever_the_other_node_does() {
    let run = async |behaviour| {
        let (cluster, [slow, other]) = slow_node_and(behaviour);
        let release = async {
            sleep_until_first_write(&other).await;
            slow.gate.add_permits(1);
        };
        let (result, ()) =
            tokio::join!(cluster.submit(put("held", "v", Some("id")), TIMEOUT), release);
        assert_eq!(result, Ok(Response::Written { revision: 1 }), "{behaviour:?}");
    };
    let behaviours = [
        Behaviour::Healthy,
        Behaviour::NoQuorum,
        Behaviour::Unknown,
        Behaviour::Busy,
        Behaviour::Silent,
    ];
    futures::future::join_all(behaviours.map(run)).await;
}

#[tokio::test]
async fn the_outcome_is_unknown_if_one_node_rejects_a_write_that_another_may_apply() {
    let run = async |behaviour| {
        let (cluster, _fakes) = slow_node_and(behaviour);
        let result = cluster.submit(put("held", "v", Some("id")), TIMEOUT / 3).await;
        assert_eq!(result.unwrap_err().code, Code::UnknownOutcome, "{behaviour:?}");
    };
    futures::future::join_all([Behaviour::NoQuorum, Behaviour::Busy].map(run)).await;
}

#[tokio::test]
async fn a_write_without_a_request_id_is_never_hedged() {
    let (cluster, [slow, other]) = slow_node_and(Behaviour::Healthy);
    let result = cluster.submit(put("held", "v", None), TIMEOUT / 3).await;
    assert_eq!(result.unwrap_err().code, Code::UnknownOutcome);
    assert_eq!((slow.proposed(), other.proposed()), (1, 0));
}

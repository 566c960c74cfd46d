//! Tests that the Rust client sends a late request to the next node without abandoning it.

use crate::client::{Node, put};
use paxos_ssh::client::cluster::Cluster;
use paxos_ssh::internal::client::Submit;
use paxos_ssh::store::request::Response;
use paxos_ssh::wire::error::Code;
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};

const TIMEOUT: Duration = Duration::from_secs(6);

/// Returns a client of two nodes. The first holds the write, and the second is in the given mood.
fn slow_and(mood: Behaviour) -> (Cluster<Node>, [FakeNode; 2]) {
    let (slow, other) = (FakeNode::new(), FakeNode::new());
    other.set_behaviour(mood);
    (Cluster::new(vec![Node::new("slow", &slow), Node::new("other", &other)]), [slow, other])
}

async fn until_proposed(fake: &FakeNode) {
    while fake.proposed() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_late_response_counts_whatever_the_next_node_does() {
    let run = async |mood| {
        let (cluster, [slow, other]) = slow_and(mood);
        let release = async {
            until_proposed(&other).await;
            slow.gate.add_permits(1);
        };
        let (result, ()) =
            tokio::join!(cluster.submit(put("held", "v", Some("id")), TIMEOUT), release);
        assert_eq!(result, Ok(Response::Written { revision: 1 }), "{mood:?}");
    };
    let moods = [
        Behaviour::Healthy,
        Behaviour::NoQuorum,
        Behaviour::Unknown,
        Behaviour::Busy,
        Behaviour::Silent,
    ];
    futures::future::join_all(moods.map(run)).await;
}

#[tokio::test]
async fn a_refusal_is_not_definite_while_another_attempt_may_be_applied() {
    let run = async |mood| {
        let (cluster, _fakes) = slow_and(mood);
        let result = cluster.submit(put("held", "v", Some("id")), TIMEOUT / 3).await;
        assert_eq!(result.unwrap_err().code, Code::UnknownOutcome, "{mood:?}");
    };
    futures::future::join_all([Behaviour::NoQuorum, Behaviour::Busy].map(run)).await;
}

#[tokio::test]
async fn a_write_without_a_request_id_is_never_hedged() {
    let (cluster, [slow, other]) = slow_and(Behaviour::Healthy);
    let result = cluster.submit(put("held", "v", None), TIMEOUT / 3).await;
    assert_eq!(result.unwrap_err().code, Code::UnknownOutcome);
    assert_eq!((slow.proposed(), other.proposed()), (1, 0));
}

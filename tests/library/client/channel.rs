//! Tests `RpcClient`, which multiplexes concurrent calls over one channel to one node.
//!
//! A `FakeNode` blocks each write to the key `held` until its `gate` gets a permit.

use super::{TIMEOUT, connect, get, put, wait_for_first_write};
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc_error::RpcError;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::error::Code;
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn many_calls_share_a_channel() {
    let fake = FakeNode::new();
    let client = connect(&fake, CancellationToken::new());
    let calls = (0..3000).map(|n| {
        let client = client.clone();
        tokio::spawn(async move { client.submit(put(&format!("k{n}"), "v", None), TIMEOUT).await })
    });
    let calls: Vec<_> = calls.collect();
    for call in calls {
        assert!(matches!(call.await.unwrap(), Ok(Response::Written { .. })));
    }
    assert_eq!(fake.proposed(), 3000);
    let missing = client.submit(get("missing"), TIMEOUT).await;
    assert!(matches!(missing, Err(RpcError::Failed(failure)) if failure.code == Code::NotFound));
}

#[tokio::test]
async fn a_broken_channel_fails_pending_calls_and_rejects_new_calls() {
    let fake = FakeNode::new();
    let disconnect = CancellationToken::new();
    let client = connect(&fake, disconnect.clone());
    let pending_write = {
        let client = client.clone();
        tokio::spawn(async move { client.submit(put("held", "v", None), TIMEOUT).await })
    };
    wait_for_first_write(&fake).await;
    disconnect.cancel();
    assert!(matches!(pending_write.await.unwrap(), Err(RpcError::Lost(_))));
    assert!(!client.is_open());
    assert!(matches!(client.submit(get("k"), TIMEOUT).await, Err(RpcError::NotSent(_))));
}

#[tokio::test]
async fn a_call_to_an_unresponsive_node_times_out() {
    let fake = FakeNode::new();
    fake.set_behaviour(Behaviour::Silent);
    let client = connect(&fake, CancellationToken::new());
    let call = client.submit(put("k", "v", None), Duration::from_millis(1)).await;
    assert!(matches!(call, Err(RpcError::Lost(_))), "{call:?}");
}

/// Starts more than twice as many calls as the channel's queue holds.
#[tokio::test]
async fn calls_that_are_not_polled_while_they_queue_do_not_block_other_calls() {
    let client = connect(&FakeNode::new(), CancellationToken::new());
    let mut unpolled: Vec<_> =
        (0..3000).map(|_| Box::pin(client.submit(get("key"), TIMEOUT))).collect();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(unpolled.iter_mut().all(|call| call.as_mut().poll(&mut context).is_pending()));
    client.submit(put("other", "value", None), TIMEOUT).await.unwrap();
}

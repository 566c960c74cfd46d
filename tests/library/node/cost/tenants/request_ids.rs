//! Tests that one tenant cannot use up the store's capacity for deduplicating retries: the request
//! IDs, client sessions and write outcomes that the store remembers.
//!
//! A tenant is a client certificate, or one user of a sidecar. `put_with_ids` returns how many of
//! its writes succeeded.

use super::{certificate_tenants, sidecar_tenants, tenant_pairs};
use crate::node::cost::Node;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_server::node::state::caller::Caller;

/// Returns the request ID of a write in a client's own session, acknowledging no earlier outcomes.
fn session_request_id(nonce: usize, sequence: usize) -> String {
    format!("session-{nonce:032x}-{sequence}-0")
}

#[test]
fn the_tenant_with_the_most_request_ids_is_refused_first_but_can_still_release_locks() {
    for [noisy, quiet] in tenant_pairs() {
        let mut node = Node::with_store_limit(4 << 20);
        let lease = node.lock(&noisy).unwrap();
        assert!(node.put_with_ids(&noisy, 9_000, |index| format!("n{index}")) < 9_000);
        assert_eq!(node.put_with_ids(&quiet, 200, |index| format!("q{index}")), 200);
        assert_eq!(node.put_with_ids(&noisy, 1, |_| "new".to_owned()), 0);
        assert_eq!(node.put_with_ids(&noisy, 1, |_| "n0".to_owned()), 1, "a retry needs no new ID");
        node.fill_store(&noisy);
        node.try_request(&noisy, Request::RevokeLease(lease), Some("release")).unwrap().unwrap();
        let newcomer = Caller::claiming("sidecar", "third");
        assert_eq!(node.put_with_ids(&newcomer, 3, |index| format!("t{index}")), 3);
    }
}

#[test]
fn one_certificate_cannot_use_up_all_sessions() {
    let (mut node, [noisy, quiet]) = (Node::with_store_limit(64 << 20), certificate_tenants());
    // A session's first write succeeds even if the tenant may open no more sessions. The last
    // session was not opened, so its second write fails.
    assert_eq!(node.put_with_ids(&noisy, 3_100, |index| session_request_id(index, 0)), 3_100);
    assert_eq!(node.put_with_ids(&noisy, 1, |_| session_request_id(3_099, 1)), 0);
    assert_eq!(node.put_with_ids(&quiet, 2, |index| session_request_id(9_999, index)), 2);
}

#[test]
fn a_tenant_with_too_many_unacknowledged_outcomes_does_not_block_another() {
    let (mut node, [noisy, quiet]) = (Node::with_store_limit(64 << 20), sidecar_tenants());
    let in_six_sessions = |index| session_request_id(index / 8_000, index % 8_000);
    assert!(node.put_with_ids(&noisy, 48_000, in_six_sessions) < 48_000);
    assert_eq!(node.put_with_ids(&quiet, 256, |index| session_request_id(99, index)), 256);
}

//! Tests the rate limits on a tenant's writes. A tenant is a client certificate, or one user of a
//! sidecar. A write above the limit waits in a queue, and is refused if it waits too long.

use super::{SECOND, certificate_tenants, delete, put, sidecar_tenants, tenant_pairs};
use crate::node::cost::{Node, all_keys_exist, compare_and_put};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::Attach;
use paxos_ssh_server::node::state::events::RequestError;

#[test]
fn a_rate_limit_delays_one_tenant_but_not_its_renewals_and_releases() {
    for [noisy, quiet] in tenant_pairs() {
        let mut node = Node::with_store_limit(64 << 20);
        let lease = node.lock(&noisy).unwrap();
        // Either limit allows 20 of the puts below per second.
        node.configure(
            "limits: {noisy: {writes_per_second: 20}, via:sidecar/noisy: {bytes_per_second: 2000}}",
        );
        let requests: Vec<_> =
            (0..99).map(|_| node.begin_with(&noisy, put("k", 83), None, 4 * SECOND)).collect();
        node.request(&quiet, put("q", 1)).unwrap();
        node.request(&noisy, Request::RenewLease(lease)).unwrap();
        node.request(&noisy, Request::RevokeLease(lease)).unwrap();
        assert!(!requests[10].is_complete());
        // A write that is still queued after three quarters of its timeout is refused.
        assert_eq!(
            (node.count_successes(&requests[..60]), node.count_successes(&requests[64..98])),
            (60, 0)
        );
        assert!(matches!(requests[98].take(), Err(RequestError::RateLimited)));
        let both = [put("jobs/1", 1), delete("jobs/1")].map(|request| node.begin(&noisy, request));
        assert_eq!(node.count_successes(&both), 2, "both writes should succeed, in order");
    }
}

#[test]
fn the_rate_limit_of_a_certificate_covers_all_its_users_and_charges_for_work() {
    let (mut node, [one, other]) = (Node::with_store_limit(64 << 20), sidecar_tenants());
    node.put_many("a/", 4_000, b"", Attach::None);
    node.configure("limits: {sidecar: {writes_per_second: 10}}");
    let costly = compare_and_put(&[all_keys_exist("a/")], "k");
    node.try_request(&one, costly.clone(), Some("id")).unwrap().unwrap();
    assert!(matches!(node.try_request(&other, put("k", 1), None), Err(RequestError::RateLimited)));
    node.try_request(&one, costly, Some("id")).expect("a retry should be admitted").unwrap();
}

#[test]
fn fake_releases_and_endless_retries_do_not_bypass_a_rate_limit() {
    let (mut node, [noisy, _]) = (Node::with_store_limit(64 << 20), certificate_tenants());
    let key = format!("lock/{:x}", node.lock(&noisy).unwrap().0).into();
    node.configure("limits: {noisy: {writes_per_second: 10}}");
    // These requests look like releases of a lock, but release nothing.
    let failing = Request::Delete { key, condition: Condition::Revision(1 << 40) };
    for request in [failing, Request::RevokeLease(LeaseId(77))] {
        let requests: Vec<_> =
            (0..50).map(|_| node.begin_with(&noisy, request.clone(), None, SECOND)).collect();
        node.count_successes(&requests[..49]);
        node.advance(SECOND);
        assert!(matches!(requests[49].take(), Err(RequestError::RateLimited)));
    }
    assert_eq!(node.put_with_ids(&noisy, 1, |_| "same".to_owned()), 1);
    // Retries have a separate allowance of about ten seconds' worth of writes.
    let repeated = node.put_with_ids(&noisy, 320, |_| "same".to_owned());
    assert!((100..200).contains(&repeated), "{repeated}");
    assert_eq!(
        node.put_with_ids(&noisy, 1, |_| "new".to_owned()),
        1,
        "retries do not delay new writes"
    );
}

//! Tests the lock reserve: one percent of extra memory with which locks can still be taken when the
//! store is full. No tenant (a client certificate, or one user of a sidecar) may use all of it.

use super::{put, tenant_pairs};
use crate::node::cost::{Node, admin};
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::locks::Contender;
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::Attach;
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::RequestError;

/// Builds a request that grants a lease with this ID and joins the lock's queue, in one command.
fn contend(lease: i64) -> Request {
    Request::contend(Contender::new(b"lock", LeaseId(lease), Bytes::new()), 600, "")
}

#[test]
fn a_full_store_keeps_history_and_capacity_for_the_locks_of_other_tenants() {
    for [noisy, quiet] in tenant_pairs() {
        let mut node = Node::with_store_limit(2 << 20);
        node.fill_store(&noisy);
        let taken = (0..100).map_while(|_| node.lock(&noisy)).count();
        assert!((1..100).contains(&taken), "{taken}");
        let before = node.store().revision();
        for _ in 0..50 {
            let lease = node.lock(&quiet).expect("a released lock should free its memory");
            node.request(&quiet, Request::RevokeLease(lease)).unwrap();
        }
        assert!(node.store().memory() <= (2 << 20) * 101 / 100);
        // The history still has each acquisition and each release.
        assert_eq!(node.store().changes_after(before).count(), 100);
    }
}

#[test]
fn the_value_of_a_lock_key_cannot_grow_into_the_reserve() {
    let (mut node, user) = (Node::with_store_limit(2 << 20), admin());
    let id = node.lock(&user).unwrap();
    node.fill_store(&user);
    let (key, value) = (format!("lock/{:x}", id.0).into(), vec![0; 3_000].into());
    let larger =
        Request::Put { key, value, condition: Condition::Always, lease: Attach::Lease(id) };
    assert!(matches!(node.try_request(&user, larger, None), Err(RequestError::NoSpace { .. })));
}

#[test]
fn single_command_lock_requests_get_only_their_tenants_share_of_the_reserve() {
    for [noisy, quiet] in tenant_pairs() {
        let mut node = Node::with_store_limit(4 << 20);
        node.fill_store(&noisy);
        let taken =
            (1..500).take_while(|id| node.try_request(&noisy, contend(*id), None).is_ok()).count();
        assert!((5..50).contains(&taken), "{taken}");
        node.try_request(&quiet, contend(1_000), None).unwrap().unwrap();
    }
}

#[test]
fn a_refused_lock_request_leaves_neither_lease_nor_key() {
    let caller = Caller::new("user", None);
    // The request fails for two reasons: a quota, and a key that exists.
    let mut limited = Node::start();
    let mut used = Node::start();
    limited.configure("quotas: {lock/: 1KiB}");
    limited.try_request(&caller, put("lock/x", 1_016), None).unwrap().unwrap();
    assert!(matches!(
        limited.try_request(&caller, contend(1), None),
        Err(RequestError::NoSpace { .. })
    ));
    used.try_request(&caller, put("lock/1", 0), None).unwrap().unwrap();
    assert_eq!(
        used.try_request(&caller, contend(1), None).unwrap(),
        Err(Refusal::LeaseExists.into())
    );
    for mut node in [limited, used] {
        let leases = node.try_request(&caller, Request::ListLeases, None).unwrap();
        assert!(matches!(leases, Ok(Response::Leases { count: 0, .. })), "{leases:?}");
        assert_eq!(node.key_count(), 1);
    }
}

//! Tests that a tenant that creates leases without end cannot fill the store. A tenant is a client
//! certificate, or one user of a sidecar (a proxy whose users share one certificate).

use super::{SECOND, put, tenant_pairs};
use crate::node::cost::{Node, admin};
use bytes::Bytes;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::locks::Contender;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::{Attach, Op, Txn};
use paxos_ssh_server::node::state::caller::Caller;

/// The memory limit of the store.
const SMALL_LIMIT: u64 = 1 << 20;

/// Builds a put that creates a lease for its key.
fn put_with_ttl(key: String) -> Request {
    let (key, value) = (key.into(), Bytes::new());
    Request::Put { key, value, condition: Condition::Always, lease: Attach::Ttl(600) }
}

/// Each kind of request that creates leases. The argument makes its keys unique.
const GRANTS: [fn(i64) -> Request; 4] = [
    |_| Request::grant(600),
    |number| put_with_ttl(format!("job-{number}")),
    |number| {
        let (name, lease) = (format!("lock-{number}"), LeaseId(1_000_000 + number));
        Request::contend(Contender::new(name.as_bytes(), lease, Bytes::new()), 600, "a note")
    },
    |number| {
        let put = |index| Op::put_with(format!("job-{number}-{index}"), "", Attach::Ttl(600));
        Request::txn(Txn::of((0..8).map(put).collect()))
    },
];

/// Sends requests that create leases in large bursts, until a whole burst is refused.
fn leak_leases(node: &mut Node, caller: impl Fn(i64) -> Caller, grant: fn(i64) -> Request) {
    const BURST: i64 = 700;
    for first in (0..100).map(|round| round * BURST) {
        let burst = (first..first + BURST).map(|index| node.begin(&caller(index), grant(index)));
        let burst: Vec<_> = burst.collect();
        if node.count_successes(&burst) == 0 {
            return;
        }
    }
    panic!("the leases are never refused");
}

#[track_caller]
fn assert_too_many_leases(node: &mut Node, caller: &Caller, request: Request) {
    let error = node.try_request(caller, request, None).unwrap_err().to_string();
    assert!(error.contains("noisy has too many leases"), "{error}");
}

#[test]
fn a_tenant_that_leaks_leases_is_refused_while_others_can_still_write() {
    for [noisy, quiet] in tenant_pairs() {
        // The store is either empty or mostly filled with data before the leak begins.
        for (grant, data_bytes) in
            GRANTS.into_iter().flat_map(|grant| [(grant, 0), (grant, 800_000)])
        {
            let mut node = Node::with_store_limit(SMALL_LIMIT);
            node.request(&quiet, put("data", data_bytes)).unwrap();
            let lease = node.grant_lease(&noisy, 600);
            node.request(&noisy, put_with_ttl("heartbeat".to_owned())).unwrap();
            node.try_request(&noisy, Request::grant(600), Some("id")).unwrap().unwrap();
            leak_leases(&mut node, |_| noisy.clone(), grant);
            assert!(node.store().memory() > SMALL_LIMIT * 3 / 4);

            node.request(&quiet, put("more", 20_000)).unwrap();
            node.request(&quiet, grant(-1)).unwrap();
            assert_too_many_leases(&mut node, &noisy, grant(-2));
            // The noisy tenant can still make requests that add no lease.
            node.request(&noisy, Request::RenewLease(lease)).unwrap();
            node.request(&noisy, put_with_ttl("heartbeat".to_owned())).unwrap();
            node.put(&noisy, "attached", Attach::Lease(lease)).unwrap();
            node.try_request(&noisy, Request::grant(600), Some("id"))
                .expect("a retry should be admitted")
                .unwrap();
        }
    }
}

#[test]
fn several_tenants_or_invented_users_do_not_fill_the_store_with_leases() {
    let leakers: [fn(i64) -> Caller; 2] = [
        |index| Caller::new(&format!("noisy{}", index % 3), None),
        |index| Caller::claiming("sidecar", &format!("user{index}")),
    ];
    for caller in leakers {
        let mut node = Node::with_store_limit(SMALL_LIMIT);
        leak_leases(&mut node, caller, GRANTS[0]);
        node.request(&admin(), put("more", 50_000)).unwrap();
        node.lock(&admin()).unwrap();
    }
}

#[test]
fn leaked_leases_count_only_against_their_holder_and_until_they_expire() {
    for [noisy, quiet] in tenant_pairs() {
        let mut node = Node::with_store_limit(SMALL_LIMIT);
        leak_leases(&mut node, |_| noisy.clone(), |_| Request::grant(10));
        node.fill_store(&quiet);
        assert_too_many_leases(&mut node, &noisy, Request::grant(10));
        node.lock(&quiet).unwrap();
        node.advance(12 * SECOND);
        node.fill_store(&quiet);
        node.lock(&noisy).unwrap();
    }
}

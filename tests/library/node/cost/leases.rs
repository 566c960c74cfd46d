//! Tests who may use a lease, what checking that costs, and the leases that puts with a TTL create.
//!
//! `user("app")` may write only under `app/`. A lease records its holder, unless it was granted
//! below cluster version 5. Access to such a lease depends only on its keys.

use super::{Node, admin, user};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::{Attach, Op, Txn};
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

#[test]
fn checking_access_to_a_large_lease_is_cheap_and_needs_no_background_task() {
    let (mut node, app) = (Node::start(), user("app"));
    let lease = node.grant_lease(&app, 60);
    // The keys total more than 4 MiB.
    node.put_many(&format!("app/{}", "x".repeat(1_000)), 5_000, b"v", Attach::Lease(lease));
    (node.runs_tasks, node.peak_work) = (false, 0);
    let colleague =
        Caller::new("colleague", Some(&[KeyRange::prefix("app/"), KeyRange::prefix("app/x")]));
    for caller in [&app, &colleague] {
        assert!(node.request(caller, Request::RenewLease(lease)).is_ok());
        assert_eq!(node.put(caller, "app/more", Attach::Lease(lease)), Ok(()));
    }
    assert_eq!(
        node.request(&user("db"), Request::RenewLease(lease)),
        Err(Refusal::ForeignLease(lease))
    );
    assert!(node.peak_work < 100, "{}", node.peak_work);
}

#[test]
fn an_empty_lease_is_open_only_to_clients_with_all_permissions_of_its_holder() {
    let (mut node, app, other_user) = (Node::start(), user("app"), user("db"));
    let lease = node.grant_lease(&app, 60);
    let foreign = Refusal::ForeignLease(lease);
    assert_eq!(node.put(&other_user, "db/k", Attach::Lease(lease)), Err(foreign));
    for request in [Request::RenewLease(lease), Request::RevokeLease(lease)] {
        assert_eq!(node.request(&other_user, request), Err(foreign));
    }
    let narrower = Caller::new("narrower", Some(&[KeyRange::prefix("app/x/")]));
    assert_eq!(node.put(&narrower, "app/x/k", Attach::Lease(lease)), Err(foreign));
    let second_host = Caller::new("second-host", Some(&[KeyRange::prefix("app/")]));
    assert!(node.request(&second_host, Request::RenewLease(lease)).is_ok());
    assert!(node.request(&app, Request::RevokeLease(lease)).is_ok());
    assert_eq!(node.request(&other_user, Request::RenewLease(lease)), Err(Refusal::NoLease));
}

#[test]
fn the_holder_may_renew_but_not_revoke_a_lease_with_keys_that_it_cannot_write() {
    let (mut node, app) = (Node::start(), user("app"));
    let lease = node.grant_lease(&app, 60);
    node.put(&admin(), "other", Attach::Lease(lease)).unwrap();
    assert!(node.request(&app, Request::RenewLease(lease)).is_ok());
    assert_eq!(node.put(&app, "app/k", Attach::Lease(lease)), Ok(()));
    assert_eq!(node.request(&app, Request::RevokeLease(lease)), Err(Refusal::ForeignLease(lease)));
    assert_eq!(node.key_count(), 2);
}

#[test]
fn a_refused_renewal_does_not_prolong_the_lease() {
    let mut node = Node::start();
    let lease = node.grant_lease(&user("app"), 3);
    node.advance(Duration::from_secs(2));
    assert!(node.request(&user("db"), Request::RenewLease(lease)).is_err());
    node.advance(Duration::from_millis(1_100));
    assert_eq!(node.store().lease(lease), None);
}

/// Starts a node whose log has these requests at cluster version 4.
fn after_version_4(requests: Vec<Request>) -> Node {
    let raises = (2..=4).map(|to| Operation::RaiseVersion { to });
    Node::start_after(raises.chain(requests.into_iter().map(Operation::Request)).collect())
}

fn put_with_ttl(key: &str, ttl_seconds: u64) -> Request {
    Request::txn(Txn::of(vec![Op::put_with(key, "", Attach::Ttl(ttl_seconds))]))
}

#[test]
fn a_lease_from_cluster_version_4_keeps_its_old_rules_after_an_upgrade() {
    let lease = LeaseId(77);
    let grant = Request::GrantLease { id: Some(lease), ttl_seconds: 60, note: String::new() };
    let mut node = after_version_4(vec![grant, put_with_ttl("once", 60)]);
    let other_user = user("db");
    // Any user may attach a key to the empty lease.
    assert_eq!(node.put(&other_user, "db/k", Attach::Lease(lease)), Ok(()));
    // The lease that the put with a TTL created stays, although it loses its only key.
    node.put(&admin(), "once", Attach::None).unwrap();
    assert_eq!(list_leases(&mut node).len(), 2);
}

#[test]
fn a_store_that_is_full_of_empty_leases_suggests_pruning_them() {
    // At version 4, each put with a TTL creates a lease, so overwriting leaves 300 empty leases.
    let mut node = after_version_4(vec![put_with_ttl("beat", 3_600); 301]);
    let (other_ttl, used) = (node.grant_lease(&admin(), 60), node.grant_lease(&admin(), 3_600));
    node.put(&admin(), "used", Attach::Lease(used)).unwrap();
    node.set_store_limit(node.store().memory());
    let refused = node.begin(&admin(), Request::txn(Txn::of(vec![Op::put("new", "")]))).take();
    let Err(RequestError::NoSpace { hint: Some(text), .. }) = refused else {
        panic!("{refused:?}")
    };
    assert!(text.ends_with(": `paxos lease prune 3600s --yes`"), "{text}");
    let mut empty: Vec<LeaseId> = Vec::new();
    loop {
        let find = Request::FindEmptyLeases { ttl_seconds: 3_600, after: empty.last().copied() };
        match node.request(&admin(), find) {
            Ok(Response::Leases { leases, .. }) if leases.is_empty() => break,
            Ok(Response::Leases { leases, .. }) => {
                empty.extend(leases.iter().map(|lease| lease.id))
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(empty.len() == 300 && !empty.contains(&other_ttl) && !empty.contains(&used));
}

fn list_leases(node: &mut Node) -> Vec<LeaseId> {
    match node.request(&admin(), Request::ListLeases) {
        Ok(Response::Leases { leases, .. }) => leases.iter().map(|lease| lease.id).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lease_created_by_a_put_is_removed_when_a_command_leaves_it_empty() {
    let (mut node, app) = (Node::start(), user("app"));
    node.set_store_limit(16 << 20);
    node.put(&app, "app/beat", Attach::Ttl(86_400)).unwrap();
    let memory = node.store().memory();
    (0..50).for_each(|_| node.put(&app, "app/beat", Attach::Ttl(86_400)).unwrap());
    assert_eq!((node.store().memory(), node.store().revision()), (memory, 51));
    let [lease] = list_leases(&mut node)[..] else { panic!("exactly one lease should be left") };
    let move_lease =
        vec![Op::delete("app/beat"), Op::put_with("app/next", "", Attach::Lease(lease))];
    node.request(&app, Request::txn(Txn::of(move_lease))).unwrap();
    assert_eq!(list_leases(&mut node), [lease], "the lease was empty only within the command");
    // An explicitly granted lease stays even when it is empty.
    let granted = node.grant_lease(&app, 60);
    node.put(&app, "app/other", Attach::Lease(granted)).unwrap();
    node.request(&app, Request::DeleteRange(KeyRange::prefix("app/"))).unwrap();
    assert_eq!(list_leases(&mut node), [granted]);
}

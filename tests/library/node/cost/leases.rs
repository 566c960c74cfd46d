//! Tests lease permissions, the cost of checking them, and leases that puts create implicitly.

use super::*;

#[test]
fn a_lease_of_any_size_is_renewed_on_the_thread_that_applies() {
    for version in [4, 5] {
        let (mut node, app) = (Node::at(version), user("app"));
        let lease = node.grant(&app, 60);
        // The keys total more than 4 MiB.
        node.fill(&format!("app/{}", "x".repeat(1_000)), 5_000, b"v", Attach::Lease(lease));
        (node.threads_run, node.turn_work_max) = (false, 0);
        let colleague =
            Caller::new("colleague", Some(&[KeyRange::prefix("app/"), KeyRange::prefix("app/x")]));
        for caller in [&app, &colleague] {
            assert!(node.ask(caller, Request::RenewLease(lease)).is_ok());
            assert_eq!(node.put(caller, "app/more", Attach::Lease(lease)), Ok(()));
        }
        assert_eq!(
            node.ask(&user("db"), Request::RenewLease(lease)),
            Err(Refusal::ForeignLease(lease))
        );
        assert!(node.turn_work_max < 100, "{}", node.turn_work_max);
    }
}

#[test]
fn an_empty_lease_is_open_only_to_clients_with_all_rights_of_its_holder() {
    let (mut node, app, stranger) = (Node::at(5), user("app"), user("db"));
    let lease = node.grant(&app, 60);
    let foreign = Refusal::ForeignLease(lease);
    assert_eq!(node.put(&stranger, "db/k", Attach::Lease(lease)), Err(foreign));
    for request in [Request::RenewLease(lease), Request::RevokeLease(lease)] {
        assert_eq!(node.ask(&stranger, request), Err(foreign));
    }
    let narrower = Caller::new("narrower", Some(&[KeyRange::prefix("app/x/")]));
    assert_eq!(node.put(&narrower, "app/x/k", Attach::Lease(lease)), Err(foreign));
    let second_host = Caller::new("second-host", Some(&[KeyRange::prefix("app/")]));
    assert!(node.ask(&second_host, Request::RenewLease(lease)).is_ok());
    assert!(node.ask(&app, Request::RevokeLease(lease)).is_ok());
    assert_eq!(node.ask(&stranger, Request::RenewLease(lease)), Err(Refusal::NoLease));
}

#[test]
fn the_holder_renews_whatever_was_attached_and_revokes_only_keys_that_it_may_write() {
    let (mut node, app) = (Node::at(5), user("app"));
    let lease = node.grant(&app, 60);
    node.put(&admin(), "other", Attach::Lease(lease)).unwrap();
    assert!(node.ask(&app, Request::RenewLease(lease)).is_ok());
    assert_eq!(node.put(&app, "app/k", Attach::Lease(lease)), Ok(()));
    assert_eq!(node.ask(&app, Request::RevokeLease(lease)), Err(Refusal::ForeignLease(lease)));
    assert_eq!(node.keys(), 2);
}

#[test]
fn a_refused_renewal_does_not_prolong_the_lease() {
    let mut node = Node::at(5);
    let lease = node.grant(&user("app"), 3);
    node.pass(Duration::from_secs(2));
    assert!(node.ask(&user("db"), Request::RenewLease(lease)).is_err());
    node.pass(Duration::from_millis(1_100));
    assert_eq!(node.store().lease(lease), None);
}

#[test]
fn a_lease_of_an_older_version_keeps_its_rules() {
    let (mut node, stranger) = (Node::at(4), user("db"));
    let lease = node.grant(&user("app"), 60);
    node.put(&admin(), "once", Attach::Ttl(60)).unwrap();
    node.raise(5);
    assert_eq!(node.put(&stranger, "db/k", Attach::Lease(lease)), Ok(()));
    node.put(&admin(), "once", Attach::None).unwrap();
    assert_eq!(leases(&mut node).len(), 2);
}

#[test]
fn a_store_that_is_full_of_empty_leases_names_the_command_that_finds_them() {
    let mut node = Node::at(4);
    let (session, used) = (node.grant(&admin(), 60), node.grant(&admin(), 3_600));
    node.put(&admin(), "used", Attach::Lease(used)).unwrap();
    (0..2).for_each(|_| node.fill("beat", 300, b"", Attach::Ttl(3_600)));
    node.limit(node.store().memory());
    let refused = node.begin(&admin(), Request::txn(Txn::of(vec![Op::put("new", "")]))).take();
    let Err(RequestError::NoSpace { hint: Some(text), .. }) = refused else {
        panic!("{refused:?}")
    };
    assert!(text.ends_with(": `paxos lease prune 3600s --yes`"), "{text}");
    let mut found: Vec<LeaseId> = Vec::new();
    loop {
        let find = Request::FindEmptyLeases { ttl_seconds: 3_600, after: found.last().copied() };
        match node.ask(&admin(), find) {
            Ok(Response::Leases { leases, .. }) if leases.is_empty() => break,
            Ok(Response::Leases { leases, .. }) => found.extend(leases.iter().map(|it| it.id)),
            other => panic!("{other:?}"),
        }
    }
    assert!(found.len() == 300 && !found.contains(&session) && !found.contains(&used));
}

fn leases(node: &mut Node) -> Vec<LeaseId> {
    match node.ask(&admin(), Request::ListLeases) {
        Ok(Response::Leases { leases, .. }) => leases.iter().map(|lease| lease.id).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_lease_of_a_put_ends_after_the_command_that_leaves_it_empty() {
    let (mut node, app) = (Node::at(5), user("app"));
    node.limit(16 << 20);
    node.put(&app, "app/beat", Attach::Ttl(86_400)).unwrap();
    let memory = node.store().memory();
    (0..50).for_each(|_| node.put(&app, "app/beat", Attach::Ttl(86_400)).unwrap());
    assert_eq!((node.store().memory(), node.store().revision()), (memory, 51));
    let [lease] = leases(&mut node)[..] else { panic!("one lease is left") };
    let moves = vec![Op::delete("app/beat"), Op::put_with("app/next", "", Attach::Lease(lease))];
    node.ask(&app, Request::txn(Txn::of(moves))).unwrap();
    assert_eq!(leases(&mut node), [lease], "it was empty only in the middle of the command");
    let granted = node.grant(&app, 60);
    node.put(&app, "app/other", Attach::Lease(granted)).unwrap();
    node.ask(&app, Request::DeleteRange(KeyRange::prefix("app/"))).unwrap();
    assert_eq!(leases(&mut node), [granted]);
}

#[test]
fn a_request_id_that_was_used_does_not_spare_the_check_of_the_right_to_a_lease() {
    let (mut node, app, stranger) = (Node::at(4), user("app"), user("db"));
    let lease = node.grant(&app, 60);
    node.put(&app, "app/k", Attach::Lease(lease)).unwrap();
    let mut ask = |request| {
        let pending = node.hand_in(&stranger, request, Some("id"), WAIT_TIMEOUT);
        node.wait_for(&pending)
    };
    ask(Request::txn(Txn::of(vec![Op::put("db/k", "")]))).unwrap();
    assert_eq!(ask(Request::RevokeLease(lease)), Err(Refusal::ForeignLease(lease)));
}

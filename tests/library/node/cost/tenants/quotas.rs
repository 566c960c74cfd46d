//! Tests quotas, which limit the total bytes of keys and values under a prefix.
//!
//! `put(key, n)` writes a value of n bytes.

use super::{SECOND, delete, put};
use crate::node::cost::{Node, admin, all_keys_exist, compare_and_put};
use paxos_ssh_core::store::txn::Attach;
use paxos_ssh_server::node::state::events::RequestError;

#[test]
fn nested_quotas_all_apply_and_count_pending_writes() {
    let (mut node, user) = (Node::with_store_limit(64 << 20), admin());
    node.configure("quotas: {a/: 1000, a/b/: 100, a/bb/: 0}");
    let refusal = |node: &mut Node, key, bytes| match node.try_request(&user, put(key, bytes), None)
    {
        Err(error @ RequestError::NoSpace { .. }) => error.to_string(),
        other => panic!("{other:?}"),
    };
    // The key has 5 bytes, so a value of 95 bytes exactly fills the inner quota.
    assert!(refusal(&mut node, "a/b/1", 96).contains("\"a/b/\""));
    let first = node.try_request(&user, put("a/b/1", 95), Some("id")).unwrap();
    node.request(&user, delete("a/b/1")).unwrap();
    // Of 30 concurrent writes of 100 bytes, ten fill the outer quota.
    let requests: Vec<_> =
        (10..40).map(|index| node.begin(&user, put(&format!("a/c{index}"), 95))).collect();
    assert_eq!(node.count_successes(&requests), 10);
    assert!(refusal(&mut node, "a/b/2", 0).contains("\"a/\""));
    // A retry, an overwrite, and a write outside the prefix still succeed.
    assert_eq!(node.try_request(&user, put("a/b/1", 95), Some("id")), Ok(first));
    node.request(&user, put("a/c10", 95)).unwrap();
    node.request(&user, put("b", 5_000)).unwrap();
    // Remove the quotas.
    node.configure("");
    node.request(&user, put("a/b/2", 5_000)).unwrap();
}

#[test]
fn a_new_quota_counts_existing_keys_correctly_while_they_change() {
    let (mut node, user) = (Node::with_store_limit(64 << 20), admin());
    // Each key and its value take 10 bytes, so they exactly fill the quota.
    node.put_many("a/", 70_000, b"12", Attach::None);
    node.configure("quotas: {a/: 700000}");
    // The node counts the keys over several ticks. Meanwhile, it refuses puts but admits deletions.
    assert!(matches!(node.try_request(&user, put("a/x", 0), None), Err(RequestError::Busy(_))));
    let both = ["a/000000", "a/069999"].map(|key| node.begin(&user, delete(key)));
    assert_eq!(node.count_successes(&both), 2);
    node.advance(SECOND);
    // The deletions freed 20 bytes, and the new key takes 3 of them.
    assert!(matches!(
        node.try_request(&user, put("a/x", 18), None),
        Err(RequestError::NoSpace { .. })
    ));
    node.request(&user, put("a/x", 17)).unwrap();
}

#[test]
fn a_key_that_is_deleted_and_written_again_keeps_its_reservation_in_a_quota() {
    let (mut node, user) = (Node::with_store_limit(64 << 20), admin());
    node.put_many("b/", 20_000, b"", Attach::None);
    node.configure("quotas: {a/: 100}");
    node.advance(SECOND);
    node.request(&user, put("a/k", 60)).unwrap();
    let both = [put("a/k", 60), put("a/s", 1)].map(|request| node.begin(&user, request));
    assert_eq!(node.count_successes(&both), 2, "a replacement does not count twice");
    // The expensive write fills the proposal window, so the put waits.
    let [deleted, _costly, rewritten] =
        [delete("a/k"), compare_and_put(&[all_keys_exist("b/")], "k"), put("a/k", 60)]
            .map(|request| node.begin(&user, request));
    node.advance_until(|_| deleted.is_complete());
    // Only one of these two puts fits in the quota.
    let other = node.begin(&user, put("a/l", 60));
    assert_eq!(node.count_successes(&[rewritten, other]), 1);
}

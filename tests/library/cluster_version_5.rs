//! What nodes store from cluster version 5 on: the holders of leases and their notes, commands with
//! the scope of their client, outcomes with kinds of their own, the limit of the history, and the
//! steps of an import.
//!
//! Version 0.3.0 wrote `cluster_version_5/`. It must never be written again.

use crate::cluster_version_4::copy;
use crate::stored_node::{SNAPSHOTS, StoredNode, with_pattern};
use paxos_ssh_client::{Attach, KeyRange, LeaseId, Op, Txn};
use paxos_ssh_core::store::history::lookback::Lookback;
use paxos_ssh_core::store::import::ImportStep;
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::node::state::caller::Caller;
use std::path::Path;
use support::disk::owner;

const LEASE: LeaseId = LeaseId(7);
const NOTE: &str = "backup, pid 7 on web1";

fn user(name: &str) -> Caller {
    Caller::new(name, Some(&[KeyRange::prefix(format!("{name}/"))]))
}

fn put(key: &str, lease: Attach) -> Request {
    Request::txn(Txn::of(vec![Op::put_with(key, "v", lease)]))
}

fn grant() -> Request {
    Request::GrantLease { id: Some(LEASE), ttl_seconds: 900, note: NOTE.to_owned() }
}

fn note_of(node: &mut StoredNode) -> Option<String> {
    let show = Request::ShowLease { id: LEASE, keys: false };
    match node.ask_as(&Caller::new("root", None), show, None) {
        Ok(Response::Lease(lease)) => lease.holder?.note,
        other => panic!("{other:?}"),
    }
}

fn login_of(node: &mut StoredNode) -> Option<String> {
    match node.ask(Request::History(Box::new(Lookback::new(KeyRange::key("own"))))) {
        Response::Changes(page) => page.changes[0].login.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn holders_and_outcomes_are_read_from_the_log_and_from_a_snapshot() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_5");
    let digests = [true, false].map(|has_snapshot| {
        let directory = tempfile::tempdir().unwrap();
        copy(&sample, directory.path(), |sample| with_pattern(&sample));
        if !has_snapshot {
            std::fs::remove_dir_all(directory.path().join(SNAPSHOTS)).unwrap();
        }
        let mut node =
            StoredNode::start(directory.path(), &owner().cluster_name).with_new_session();
        let digest = node.driver.store().unwrap().digest();
        assert_eq!(note_of(&mut node), Some(NOTE.to_owned()));
        assert_eq!(login_of(&mut node).as_deref(), Some("alice"));
        let found = node.ask(Request::ImportStep(ImportStep::Find(Some("app/".into()))));
        assert_eq!(found, Response::ImportFound { is_complete: true, revision: (1 << 40) + 32 });
        let foreign = Err(Refusal::ForeignLease(LEASE).into());
        assert_eq!(node.ask_as(&user("db"), Request::RevokeLease(LEASE), None), foreign);
        let again = node.ask_as(&user("app"), grant(), Some("grant"));
        assert!(matches!(again, Ok(Response::Lease(lease)) if lease.id == LEASE));
        node.ask_as(&user("app"), Request::RevokeLease(LEASE), None).unwrap();
        let again = node.ask_as(&user("db"), put("db/k", Attach::Lease(LEASE)), Some("refused"));
        assert_eq!(again, foreign, "a repetition gets its first outcome");
        node.ask(Request::DeleteRange(KeyRange::prefix("app/")));
        assert!(matches!(node.ask(Request::ListLeases), Response::Leases { count: 0, .. }));
        digest
    });
    assert_eq!(digests[0], digests[1]);
}

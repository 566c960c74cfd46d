//! What nodes store from cluster version 6 on: the user of a sidecar that was granted a lease,
//! the source of an import, and the command that grants a lease and joins a lock.
//!
//! `cluster_version_6/` is what version 0.4.0 writes. It must never be written again.

use crate::cluster_version_4::{copy, write_log, write_snapshot};
use crate::disk_fixture::owner;
use crate::stored_node::{SNAPSHOTS, StoredNode, with_pattern, without_pattern};
use paxos_ssh::client::LeaseId;
use paxos_ssh::node::state::caller::Caller;
use paxos_ssh::store::command::Operation;
use paxos_ssh::store::import::ImportStep;
use paxos_ssh::store::locks::Contender;
use paxos_ssh::store::request::{Request, Response};
use std::path::Path;

fn contend() -> Request {
    Request::contend(Contender::among(b"lock", LeaseId(77), 2), 900, "a note")
}

/// At versions 5 and 6, a lease for a user of a sidecar and one for a person on a node's host.
fn write_sample(directory: &Path) {
    write_log(directory, 5);
    let mut node = StoredNode::start(directory, &owner().cluster_name);
    for to in [5, 6] {
        node.write(None, Operation::RaiseVersion { to });
        for user in ["sidecar", "local"] {
            node.ask_as(&Caller::claiming(user, "alice"), Request::grant(900), None).unwrap();
        }
    }
    let (prefix, source) = ("app/".into(), "192.0.2.1:2379".into());
    node.ask(Request::ImportStep(ImportStep::CompleteFrom { prefix, source }));
    node.ask_as(&Caller::new("holder", None), contend(), Some("once")).unwrap();
    write_snapshot(directory, &node);
    node.ask(Request::Begin);
}

#[test]
fn the_users_of_leases_are_read_from_the_log_and_from_a_snapshot() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_6");
    if std::env::var_os("WRITE_SAMPLES").is_some() && !sample.exists() {
        let fresh = tempfile::tempdir().unwrap();
        write_sample(fresh.path());
        copy(fresh.path(), &sample, without_pattern);
    }
    let counts = [
        ("local", None, 2),
        ("holder", None, 1),
        ("sidecar", None, 1),
        ("sidecar", Some("alice"), 1),
    ]
    .map(|(user, login, count)| (user.to_owned(), login.map(str::to_owned), count));
    let digests = [true, false].map(|has_snapshot| {
        let directory = tempfile::tempdir().unwrap();
        copy(&sample, directory.path(), |sample| with_pattern(&sample));
        if !has_snapshot {
            std::fs::remove_dir_all(directory.path().join(SNAPSHOTS)).unwrap();
        }
        let mut node = StoredNode::start(directory.path(), &owner().cluster_name);
        let digest = node.driver.store().unwrap().digest();
        assert_eq!(node.ask(Request::CountLeases), Response::LeaseCounts(counts.to_vec()));
        let found = node.ask(Request::ImportStep(ImportStep::FindSources(None)));
        let Response::ImportSources { sources, .. } = found else { panic!("{found:?}") };
        assert_eq!(sources, ["192.0.2.1:2379"]);
        let repeated =
            node.with_new_session().ask_as(&Caller::new("holder", None), contend(), Some("once"));
        assert!(matches!(&repeated, Ok(Response::Txn(joined)) if joined.succeeded), "{repeated:?}");
        digest
    });
    assert_eq!(digests[0], digests[1]);
}

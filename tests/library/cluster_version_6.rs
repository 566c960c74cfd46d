//! What nodes store from cluster version 6 on: the user of a sidecar that was granted a lease,
//! the source of an import, and the command that grants a lease and joins a lock. Also the
//! questions to a store that came with that version, and their answers.
//!
//! `cluster_version_6/` is what version 0.4.0 writes. It must never be written again. At versions
//! 5 and 6, it has a lease for a user of a sidecar and one for a person on a node's host.

use crate::cluster_version_4::copy;
use crate::stored_node::{SNAPSHOTS, StoredNode, with_pattern};
use bytes::Bytes;
use paxos_ssh_client::LeaseId;
use paxos_ssh_core::store::import::ImportStep;
use paxos_ssh_core::store::locks::Contender;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::formats::peer::envelope::{decode_peer, encode_peer};
use paxos_ssh_server::node::state::caller::Caller;
use std::path::Path;
use support::disk::owner;

fn contend() -> Request {
    Request::contend(Contender::among(b"lock", LeaseId(77), 2), 900, "a note")
}

#[test]
fn the_users_of_leases_are_read_from_the_log_and_from_a_snapshot() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/cluster_version_6");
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
        let mut node =
            StoredNode::start(directory.path(), &owner().cluster_name).with_new_session();
        let digest = node.driver.store().unwrap().digest();
        assert_eq!(node.ask(Request::CountLeases), Response::LeaseCounts(counts.to_vec()));
        let found = node.ask(Request::ImportStep(ImportStep::FindSources(None)));
        let Response::ImportSources { sources, .. } = found else { panic!("{found:?}") };
        assert_eq!(sources, ["192.0.2.1:2379"]);
        let repeated = node.ask_as(&Caller::new("holder", None), contend(), Some("once"));
        assert!(matches!(&repeated, Ok(Response::Txn(joined)) if joined.succeeded), "{repeated:?}");
        digest
    });
    assert_eq!(digests[0], digests[1]);
}

/// The message has this in its debug text, and is written again as it was.
fn assert_is_kept(parts: &[&[u8]], meaning: &str) {
    let sample = Bytes::from(parts.concat());
    let message = decode_peer(&sample).expect(meaning);
    assert!(format!("{message:?}").contains(meaning), "{message:?}");
    assert_eq!(encode_peer(&message), sample);
}

#[test]
fn questions_keep_their_layout() {
    let requests: [(&[u8], &str); 5] = [
        (b"\xabCountLeases", r#"LoginName("alice")"#),
        (b"\x81\xa5Usage\xc4\x02a/", r#"Usage(b"a/")"#),
        (b"\x81\xaaFindLeases\x92\x93\xa1u\x3c\xc3\x07", "ttl_seconds: Some(60), with_keys: true"),
        (b"\x81\xaaImportStep\x81\xabFindSources\xc0", "FindSources(None)"),
        (b"\x81\xa7Contend\x93\x94\xc4\x01l\x07\xc4\x00\x02\x3c\xa1n", "LeaseId(7), holders: 2"),
    ];
    for (request, meaning) in requests {
        let asker = b"\xa7Respond\xa7sidecar\xc0\xa5Admin\xa5alice";
        assert_is_kept(&[b"\x01\x50\x93\x05\x09\x96", request, asker], meaning);
    }
}

#[test]
fn answers_keep_their_layout() {
    let head = b"\x01\x51\x92\x05\x81";
    assert_is_kept(&[head, b"\xa7NoSpace\xa4full"], r#"NoSpace("full")"#);
    let responses: [(&[u8], &str); 4] = [
        (b"\xa5Usage\x93\x09\x93\xc4\x00\x02\x03\x91\x93\xc4\x01a\x02\x03", "keys: 2, bytes: 3"),
        (b"\xabLeaseCounts\x91\x93\xa1c\xa1u\x02", r#"("c", Some("u"), 2)"#),
        (b"\xadImportSources\x92\x91\xc4\x01s\x09", r#"sources: [b"s"], revision: 9"#),
        (b"\xa5Lease\x96\x07\x3c\x3b\x90\xc2\x94\x01\xa1c\xa1n\xa1u", r#"login: Some("u")"#),
    ];
    for (response, meaning) in responses {
        assert_is_kept(&[head, b"\xa8Response\x81", response], meaning);
    }
}

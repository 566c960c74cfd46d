//! What nodes store from cluster version 8 on: writes that carry a time before which they were not
//! sent, the time of the newest dropped request id, and the refusal of a late write. Also the
//! messages that came with that version, and the trust bundles that the store keeps.
//!
//! `cluster_version_8/` and `cluster_version_8_bundles/` were written by the first binaries that
//! supported this version. They must never be written again.

use crate::cluster_version_4::{copy, write_log, write_snapshot};
use crate::stored_node::{SNAPSHOTS, StoredNode, put, with_pattern, without_pattern};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::config::StoreLimit;
use paxos_ssh_server::formats::peer::envelope::{decode_peer, encode_peer};
use paxos_ssh_server::node::state::events::{Event, RequestError};
use paxos_ssh_server::node::state::world::TICK;
use std::path::Path;
use std::time::Duration;
use support::disk::owner;

/// Repeats the first write of the sample, whose request id has been dropped.
fn assert_late_copy_is_refused(node: &mut StoredNode) {
    let late = node.write_dated("first", ClusterTime(0), put("once", "late"));
    assert!(matches!(late, Err(RequestError::TooLate)), "{late:?}");
    let stored = node.driver.store().unwrap().view().get(b"once").unwrap();
    assert_eq!((stored.value, stored.version), (Bytes::from("early"), 1));
}

fn write_sample(directory: &Path) {
    write_log(directory, 5);
    let mut node = StoredNode::start(directory, &owner().cluster_name);
    node.write(None, Operation::RaiseVersion { to: 8 });
    // With this limit, a dozen ids are enough for the node to drop the old ones.
    node.driver.step(Event::StoreLimit(StoreLimit { bytes: 32 << 10, is_default: false }));
    node.write(Some("first"), put("once", "early"));
    for number in 0..12 {
        node.write(Some(&format!("other-{number}")), put("other", ""));
    }
    for _ in 0..Duration::from_secs(130).as_millis() / TICK.as_millis() {
        node.tick();
    }
    node.write(Some("kept"), put("kept", ""));
    assert_late_copy_is_refused(&mut node);
    write_snapshot(directory, &node);
    node.write(None, put("last", ""));
}

/// Opens the sample `name` from its snapshot and from its log alone, and runs `check` on both
/// nodes. Their stores must be equal.
pub(crate) fn check_sample(name: &str, write: fn(&Path), check: fn(StoredNode)) {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library").join(name);
    if std::env::var_os("WRITE_SAMPLES").is_some() && !sample.exists() {
        let fresh = tempfile::tempdir().unwrap();
        write(fresh.path());
        copy(fresh.path(), &sample, without_pattern);
    }
    let digests = [true, false].map(|has_snapshot| {
        let directory = tempfile::tempdir().unwrap();
        copy(&sample, directory.path(), |sample| with_pattern(&sample));
        if !has_snapshot {
            std::fs::remove_dir_all(directory.path().join(SNAPSHOTS)).unwrap();
        }
        let node = StoredNode::start(directory.path(), &owner().cluster_name).with_new_session();
        let digest = node.driver.store().unwrap().digest();
        check(node);
        digest
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn the_time_of_dropped_ids_is_read_from_the_log_and_from_a_snapshot() {
    check_sample("cluster_version_8", write_sample, |mut node| {
        assert_late_copy_is_refused(&mut node);
        // A copy whose id is still stored gets its outcome, however late it is.
        let repeated = node.write_dated("kept", ClusterTime(0), put("kept", ""));
        let revision = node.driver.store().unwrap().view().get(b"kept").unwrap().mod_revision;
        assert_eq!(repeated, Ok(Outcome::Written { revision }));
        assert!(matches!(node.write(Some("new"), put("new", "")), Outcome::Written { .. }));
    });
}

/// Publishes seven bundles before the version is raised, and five afterwards. The bundles 2 to 4
/// belong to a root key rotation.
fn write_bundles(directory: &Path) {
    write_log(directory, 5);
    let mut node = StoredNode::start(directory, &owner().cluster_name);
    for epoch in 1..=12 {
        if epoch == 8 {
            node.write(None, Operation::RaiseVersion { to: 8 });
        }
        let signed = Bytes::from(match epoch {
            1 => "authority root current old\n",
            2..=4 => "authority root current old\nauthority root next new\n",
            _ => "authority root current new\n",
        });
        node.write(None, Operation::PublishBundle { epoch, signed });
    }
    write_snapshot(directory, &node);
    node.write(None, put("last", ""));
}

#[test]
fn the_same_bundles_are_kept_from_the_log_and_from_a_snapshot() {
    check_sample("cluster_version_8_bundles", write_bundles, |node| {
        let kept = node.driver.store().unwrap().bundles();
        assert_eq!(Vec::from_iter(kept.iter().map(|(epoch, _)| *epoch)), [2, 4, 10, 11, 12]);
    });
}

#[test]
fn the_query_for_the_time_keeps_its_layout() {
    let samples: [(&[u8], &str); 2] =
        [(b"\x01\x2e\xc0", "AskTime"), (b"\x01\x2f\x92\x09\x08", "cluster_version: 8")];
    for (sample, meaning) in samples {
        let message = decode_peer(&Bytes::from_static(sample)).expect(meaning);
        assert!(format!("{message:?}").contains(meaning), "{message:?}");
        assert_eq!(encode_peer(&message), sample);
    }
}

//! Opens the data directories, backups and keys that release 0.6.0 wrote, and compares them with
//! what that release reported. `README.md` describes the samples.

use crate::cluster_version_3::files;
use crate::stored_node::{LOG, SNAPSHOTS, StoredNode, put, with_pattern};
use bytes::Bytes;
use paxos_ssh_client::LeaseId;
use paxos_ssh_controller::facts::state::ClusterState;
use paxos_ssh_controller::keys::ClusterKeys;
use paxos_ssh_controller::keys::issuer::Issuer;
use paxos_ssh_controller::keys::signers::nobody as no_passphrase_prompt;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_interface::wire::build::CLUSTER_VERSIONS;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::snapshots::backup::{BackupFile, SnapshotStream, digest_text, restore};
use paxos_ssh_server::disk::snapshots::reader::check;
use paxos_ssh_server::disk::snapshots::{Snapshot, SnapshotHead, thread};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

const CLUSTER: &str = "sample";

const NEWEST_VERSION: u16 = CLUSTER_VERSIONS.1;

/// The first cluster version with leases and a history.
const COORDINATION_VERSION: u16 = 4;

/// One folder of samples.
struct Sample {
    folder: PathBuf,
    version: u16,
}

fn samples_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/release_0_6")
}

fn single_nodes() -> impl Iterator<Item = Sample> {
    (1..=7).map(|version| Sample {
        folder: samples_folder().join(format!("version_{version}")),
        version,
    })
}

fn three_nodes() -> Sample {
    Sample { folder: samples_folder().join("three_nodes"), version: 7 }
}

/// Returns a data directory with the log and the snapshots in `folder`.
fn data_directory(folder: &Path) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in [LOG, SNAPSHOTS] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    let copy_of = |file: &Path| directory.path().join(file.strip_prefix(folder).unwrap());
    for segment in files(&folder.join(LOG)) {
        fs::write(copy_of(&segment), with_pattern(&fs::read(&segment).unwrap())).unwrap();
    }
    if folder.join(SNAPSHOTS).exists() {
        for snapshot in files(&folder.join(SNAPSHOTS)) {
            fs::copy(&snapshot, copy_of(&snapshot)).unwrap();
        }
    }
    directory
}

/// Returns these fields of a JSON object. A missing field is `null`.
pub(crate) fn fields(object: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| object[name].clone()).collect()
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

fn lease_text(lease: LeaseId) -> String {
    format!("{:016x}", lease.0)
}

impl Sample {
    fn json(&self, file: &str) -> Value {
        serde_json::from_slice(&fs::read(self.folder.join(file)).unwrap()).unwrap()
    }

    fn backup(&self) -> PathBuf {
        self.folder.join("backup.snapshot")
    }

    fn backup_head(&self) -> SnapshotHead {
        check(&self.backup()).unwrap().head
    }

    /// Asserts that the store has exactly the recorded keys, with their values and revisions.
    fn assert_keys(&self, store: &Store<MemoryEngine>) {
        let list = self.json("list.json");
        let names = ["key", "value", "revision", "create_revision", "version"];
        let expected = list["items"].as_array().unwrap().iter().map(|item| fields(item, &names));
        let found = store.view().list(b"", None, usize::MAX).into_iter().map(|(key, row)| {
            json!([
                text(&key),
                text(&row.value),
                row.mod_revision,
                row.create_revision,
                row.version
            ])
        });
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{:?}", self.folder);
        assert_eq!(list["revision"], store.revision(), "{:?}", self.folder);
    }

    /// Asserts that the store has the recorded leases, with their keys and holders.
    fn assert_leases(&self, store: &Store<MemoryEngine>) {
        if self.version < COORDINATION_VERSION {
            return;
        }
        let leases = self.json("leases.json");
        assert_eq!(leases["count"], store.leases().count, "{:?}", self.folder);
        for expected in leases["leases"].as_array().unwrap() {
            let id = i64::from_str_radix(expected["lease"].as_str().unwrap(), 16).unwrap();
            let lease = store.lease(LeaseId(id)).expect("the lease exists");
            let holder = store.view().holder(lease.id, &Visibility::Admin);
            let user = holder.as_ref().and_then(|holder| holder.user.as_ref());
            let note = holder.as_ref().and_then(|holder| holder.note.as_ref());
            let names = ["ttl_seconds", "user", "note"];
            assert_eq!(json!([lease.ttl_seconds, user, note]), fields(expected, &names));
        }
        for item in self.json("list.json")["items"].as_array().unwrap() {
            let lease = store.view().lease_of(item["key"].as_str().unwrap().as_bytes());
            assert_eq!(json!(lease.map(lease_text)), item["lease"], "{item}");
        }
    }

    fn assert_history(&self, store: &Store<MemoryEngine>) {
        if self.version < COORDINATION_VERSION {
            return;
        }
        let lines = fs::read_to_string(self.folder.join("history.jsonl")).unwrap();
        let changes = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let expected = changes
            .filter(|change| change["type"] != "end")
            .map(|change| fields(&change, &["type", "key", "revision", "user", "lease"]));
        let found = store.changes_after(0).map(|event| {
            let kind = if event.item.is_some() { "put" } else { "delete" };
            let lease = event.item.and_then(|item| item.lease).map(lease_text);
            json!([kind, text(&event.key), event.revision, *event.user, lease])
        });
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{:?}", self.folder);
    }

    /// Asserts that the rows of the store have the digest that 0.6.0 computed at the same slot. A
    /// node of that release would otherwise find that the two stores differ.
    fn assert_digest(&self, store: &Store<MemoryEngine>) {
        let expected = self.json("backup.json");
        assert_eq!(expected["slot"], store.applied().0, "{:?}", self.folder);
        let snapshot = Snapshot { head: self.backup_head(), store: Some(store.view()) };
        let parts: Vec<Bytes> = SnapshotStream::new(snapshot).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, parts.concat()).unwrap();
        let digest = digest_text(check(file.path()).unwrap().digest);
        assert_eq!(expected["digest"], digest, "{:?}", self.folder);
    }
}

#[test]
fn a_data_directory_of_each_version_opens_whole() {
    for sample in single_nodes().chain([three_nodes()]) {
        let directory = data_directory(&sample.folder);
        let node = StoredNode::start(directory.path(), CLUSTER);
        let store = node.driver.store().expect("node1 is a learner");
        assert_eq!(store.cluster_version(), sample.version);
        sample.assert_keys(store);
        sample.assert_leases(store);
        sample.assert_history(store);
        sample.assert_digest(store);
    }
}

#[test]
fn a_node_of_each_version_raises_itself_and_continues() {
    for sample in single_nodes() {
        let directory = data_directory(&sample.folder);
        let mut node = StoredNode::start(directory.path(), CLUSTER);
        // No request is needed.
        (0..1_000).for_each(|_| node.tick());
        assert_eq!(node.driver.store().unwrap().cluster_version(), SERVING_VERSION);
        let store = node.driver.store().unwrap();
        sample.assert_keys(store);
        sample.assert_leases(store);
        sample.assert_history(store);
        let revision = store.revision() + 1;
        assert_eq!(node.write(None, put("new", "value")), Outcome::Written { revision });
    }
}

#[test]
fn a_node_without_a_store_starts_from_its_truncated_log() {
    let sample = three_nodes();
    let directory = data_directory(&sample.folder.join("witness"));
    let node = StoredNode::start_as(directory.path(), CLUSTER, NodeId(3));
    assert!(node.driver.store().is_none());
    let replica = node.driver.replica().expect("the node is a member");
    let head = sample.backup_head();
    // The log was copied a few seconds after the backup, when four more slots had been chosen.
    assert_eq!(replica.status().chosen.0, head.point.slot.0 + 4);
    assert_eq!(replica.governing(), &head.point.configurations[0].1);
}

#[test]
fn a_backup_of_each_version_is_verified_and_restored() {
    for sample in single_nodes().chain([three_nodes()]) {
        let path = sample.backup();
        let checked = check(&path).unwrap();
        let digest = digest_text(checked.digest);
        assert_eq!(
            json!([checked.head.cluster_version, checked.keys, checked.revision, digest]),
            fields(&sample.json("backup.json"), &["cluster_version", "keys", "revision", "digest"])
        );
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join(SNAPSHOTS);
        let head = SnapshotHead { cluster_version: NEWEST_VERSION, ..checked.head };
        let backup = BackupFile { path: &path, digest: &digest };
        restore(&directory, head.clone(), Some(backup), None, Arc::new(Kernel)).unwrap();
        let (snapshots, _worker) =
            thread::open_stepped(&directory, head.cluster, true, Arc::new(Kernel)).unwrap();
        let loaded = snapshots.load_newest(head.point.slot).unwrap().expect("it was restored");
        let store = loaded.store.expect("the snapshot has rows");
        sample.assert_keys(&store);
        sample.assert_leases(&store);
    }
}

/// Copies a folder, and makes the copy private. Git does not keep the modes of files.
pub(crate) fn copy_privately(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir(to).unwrap();
        fs::set_permissions(to, PermissionsExt::from_mode(0o700)).unwrap();
        for file in files(from) {
            copy_privately(&file, &to.join(file.file_name().unwrap()));
        }
    } else {
        fs::copy(from, to).unwrap();
        fs::set_permissions(to, PermissionsExt::from_mode(0o600)).unwrap();
    }
}

#[test]
fn a_keys_directory_opens_and_renews_its_expired_certificates() {
    let parent = tempfile::tempdir().unwrap();
    let keys = parent.path().join("keys");
    copy_privately(&samples_folder().join("keys"), &keys);
    let head = three_nodes().backup_head();
    let state = ClusterState::load(&keys, CLUSTER).unwrap().expect("the cluster was deployed");
    let genesis = state.genesis().unwrap();
    assert_eq!(genesis.cluster, head.cluster);
    assert_eq!(genesis.configuration, head.point.configurations[0].1);
    assert_eq!(ClusterKeys::open_existing(&keys, CLUSTER).unwrap().cluster_id(), head.cluster);

    // The certificates were valid for three months of 2027. This time is in 2030.
    let later = SystemTime::UNIX_EPOCH + Duration::from_secs(1_900_000_000);
    let issuer = Issuer::open_or_init(&keys, CLUSTER, no_passphrase_prompt).unwrap();
    let node_key = fs::read_to_string(keys.join("nodes/node1/node_key.pub")).unwrap();
    assert!(issuer.ensure_operator(later).unwrap());
    assert!(issuer.ensure_node("node1", NodeId(1), node_key.trim(), later).unwrap());
    assert_eq!(issuer.keys().cluster_id(), head.cluster);
}

#[test]
fn the_journal_of_a_killed_restart_shows_how_far_it_got() {
    const INVENTORY: &str = "all: {vars: {paxos_cluster: sample, ansible_connection: local, \
        paxos_address: 127.0.0.1}, hosts: {node1: {paxos_id: 1}}}";
    let parent = tempfile::tempdir().unwrap();
    copy_privately(&samples_folder().join("keys"), &parent.path().join("keys"));
    fs::write(parent.path().join("sample.yaml"), INVENTORY).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"))
        .args(["audit", "--inventory", "sample.yaml", "--keys-dir", "keys", "--json"])
        .current_dir(parent.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let audit: Value = serde_json::from_slice(&output.stdout).unwrap();
    let runs = audit["runs"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(runs.map(|run| fields(run, &["verb", "outcome", "steps", "detail"]))),
        [
            json!(["restart", "cut short", 2, "node3: restart"]),
            json!(["start", "done", 4, null]),
            json!(["stop", "done", 1, null]),
            json!(["deploy", "done", 16, null]),
        ]
    );
}

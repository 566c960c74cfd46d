//! Opens the keys directory and the journals that each release wrote, and compares them with what
//! that release reported. The `README.md` in each sample's folder describes its files.

use crate::release_0_6::{copy_privately, fields};
use paxos_ssh_controller::facts::state::ClusterState;
use paxos_ssh_controller::keys::ClusterKeys;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const CLUSTER: &str = "sample";

/// The folders of the samples.
const RELEASES: [&str; 2] = ["release_0_7", "release_0_8"];

fn sample(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library").join(release).join(name)
}

fn reported(release: &str, name: &str) -> Value {
    serde_json::from_slice(&fs::read(sample(release, name)).unwrap()).unwrap()
}

/// Returns a directory with a copy of the inventory and the keys directory.
fn project(release: &str) -> TempDir {
    let project = tempfile::tempdir().unwrap();
    for name in ["inventory.yaml", "keys"] {
        copy_privately(&sample(release, name), &project.path().join(name));
    }
    project
}

#[test]
fn a_keys_directory_has_every_certificate_and_revocation() {
    RELEASES.into_iter().for_each(check_keys);
}

fn check_keys(release: &str) {
    let project = project(release);
    let directory = project.path().join("keys");
    let keys = ClusterKeys::open_existing(&directory, CLUSTER).unwrap();
    let state = ClusterState::load(&directory, CLUSTER).unwrap().expect("the cluster was deployed");
    assert_eq!(state.genesis().unwrap().cluster, keys.cluster_id());

    let expected = reported(release, "keys.json");
    assert_eq!(expected["epoch"], keys.trust_bundle().epoch);
    let names = ["key_id", "key", "person", "rights", "revoked_by", "reason"];
    let expected = expected["issued"].as_array().unwrap().iter().map(|it| fields(it, &names));
    let found = keys.issued().unwrap().into_iter().map(|it| {
        let permissions = it.permissions.map(|permissions| permissions.to_string());
        json!([it.key_id, it.key, it.person, permissions, it.revoked_by, it.reason])
    });
    let [mut found, mut expected] = [Vec::from_iter(found), Vec::from_iter(expected)];
    found.sort_by_key(Value::to_string);
    expected.sort_by_key(Value::to_string);
    assert_eq!(found, expected, "{release}");
}

#[test]
fn the_record_on_a_host_has_the_users() {
    let project = project("release_0_8");
    let directory = project.path().join("keys");
    fs::remove_dir_all(directory.join("people")).unwrap();
    fs::remove_file(directory.join("issued")).unwrap();
    let record = fs::read(sample("release_0_8", "node1/keys/certificates")).unwrap();
    fs::write(directory.join("certificates"), record).unwrap();

    let issued = ClusterKeys::open_existing(&directory, CLUSTER).unwrap().issued().unwrap();
    let users = BTreeSet::from_iter(issued.iter().filter_map(|it| it.person.as_deref()));
    let expected = ["departed", "operator", "own-key", "reduced", "restricted", "sidecar@app"];
    assert_eq!(users, BTreeSet::from(expected));
}

#[test]
fn the_journals_show_how_far_each_run_got() {
    RELEASES.into_iter().for_each(check_journals);
}

fn check_journals(release: &str) {
    let project = project(release);
    let output = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"))
        .args(["audit", "--inventory", "inventory.yaml", "--keys-dir", "keys", "--json"])
        .current_dir(project.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let runs = |audit: &Value| {
        let runs = audit["runs"].as_array().unwrap().iter();
        Vec::from_iter(runs.map(|run| fields(run, &["verb", "outcome", "steps", "detail"])))
    };
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(runs(&found), runs(&reported(release, "audit.json")), "{release}");
}

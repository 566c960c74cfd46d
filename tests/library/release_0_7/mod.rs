//! Opens the keys directory and the journals that release 0.7.0 wrote, and compares them with what
//! that release reported. `README.md` describes the samples.

use crate::release_0_6::{copy_privately, fields};
use paxos_ssh_controller::facts::state::ClusterState;
use paxos_ssh_controller::keys::ClusterKeys;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const CLUSTER: &str = "sample";

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/release_0_7").join(name)
}

fn reported(name: &str) -> Value {
    serde_json::from_slice(&fs::read(sample(name)).unwrap()).unwrap()
}

/// Returns a directory with a copy of the inventory and the keys directory.
fn project() -> TempDir {
    let project = tempfile::tempdir().unwrap();
    for name in ["inventory.yaml", "keys"] {
        copy_privately(&sample(name), &project.path().join(name));
    }
    project
}

#[test]
fn a_keys_directory_has_every_certificate_and_revocation() {
    let project = project();
    let directory = project.path().join("keys");
    let keys = ClusterKeys::open_existing(&directory, CLUSTER).unwrap();
    let state = ClusterState::load(&directory, CLUSTER).unwrap().expect("the cluster was deployed");
    assert_eq!(state.genesis().unwrap().cluster, keys.cluster_id());

    let expected = reported("keys.json");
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
    assert_eq!(found, expected);
}

#[test]
fn the_journals_show_how_far_each_run_got() {
    let project = project();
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
    assert_eq!(runs(&found), runs(&reported("audit.json")));
}

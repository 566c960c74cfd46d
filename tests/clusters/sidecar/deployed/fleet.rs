//! Tests sidecars in a fleet: their logs, and a dynamic inventory that omits one.

use super::fixture::{APP, certificate_states, deploy_cluster, paxos_via, sidecar_status};
use crate::permit;
use serde_json::json;
use std::fs::{self, File};
use support::{CLUSTER, ChildGuard, poll_until};

#[test]
fn logs_shows_and_follows_sidecars() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    let all = cluster.ctl(&["logs"]).expect(0).stdout();
    assert!(all.contains("==> node1 <==") && all.contains("==> sidecar@app <=="), "{all}");
    let named = cluster.ctl(&["logs", "sidecar@app", "-n", "1", "-o", "json"]).expect(0).json();
    assert_eq!(named["nodes"], json!([]));
    assert_eq!(named["sidecars"][0]["lines"].as_array().unwrap().len(), 1);
    cluster.ctl(&["logs", "sidecar@app", "--protocol"]).expect(64);

    let output = cluster.path("followed");
    let mut follow = cluster.ctl_command(&["logs", "--follow"]);
    let _follow = ChildGuard(follow.stdout(File::create(&output).unwrap()).spawn().unwrap());
    let wait_for = |text: &str| {
        let is_wanted = |line: &str| line.starts_with("sidecar@app") && line.contains(text);
        poll_until(text, || {
            fs::read_to_string(&output).unwrap().lines().any(is_wanted).then_some(())
        });
    };
    wait_for("INFO");
    cluster.ctl(&["stop", "sidecar@app"]).expect(0);
    wait_for("SIGTERM");
}

#[test]
fn a_sidecar_that_a_dynamic_inventory_omits_is_removed_only_if_it_is_named() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    cluster.ctl(&["deploy", "--remove", "sidecar@app", "--yes"]).expect(64);
    cluster.edit_inventory(|yaml| {
        let (_, rest) = yaml.split_once("paxos_port: ").unwrap();
        let (port, _) = rest.split_once('}').unwrap();
        let node = json!({
            "paxos_cluster": CLUSTER, "paxos_id": 1, "paxos_port": port,
            "ansible_connection": "local", "paxos_address": "127.0.0.1",
        });
        json!({"_meta": {"hostvars": {"node1": node}}}).to_string()
    });
    let deployed = cluster.deploy().expect(0).stdout();
    assert!(deployed.contains("deploy --remove sidecar@app"), "{deployed}");
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    cluster.ctl(&["deploy", "--remove", "sidecar@typo", "--yes"]).expect(64);
    cluster.ctl(&["deploy", "--remove", "sidecar@app", "--yes"]).expect(0);
    assert!(sidecar_status(&cluster).is_null());
    assert_eq!(certificate_states(&cluster, "sidecar@app"), ["revoked"]);
}

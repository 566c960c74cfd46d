//! Tests how `paxos-ctl` installs, starts, stops, reconfigures and removes sidecars.
//!
//! `paxos-ctl plan` exits with 0 only if nothing is left to change. The other exit codes are 1
//! (failure), 64 (wrong usage), 77 (permission denied) and 78 (bad settings).

use super::fixture::{
    APP, certificate_states, deploy_cluster, is_running, paxos_via, set_sidecars,
    sidecar_directory, sidecar_status,
};
use crate::permit;
use serde_json::Value;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use support::{CLUSTER, free_port};

/// The host `node1` runs both a node and the sidecar `sidecar@node1`.
#[test]
fn a_sidecar_is_stopped_and_started_only_by_its_full_name() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&["node1: {paxos_sidecar_rights: write}"]);
    let (node, sidecar) = (cluster.pid("node1"), sidecar_status(&cluster)["pid"].clone());
    cluster.ctl(&["stop", "sidecar@node1", "sidecar@typo"]).expect(64);
    cluster.ctl(&["start", "sidecar@node1"]).expect(0);
    assert!(is_running(&sidecar));
    cluster.ctl(&["restart", "sidecar@node1"]).expect(0);
    assert!(!is_running(&sidecar));
    cluster.ctl(&["stop", "sidecar@node1"]).expect(0);
    cluster.ctl(&["start", "node1"]).expect(0);
    assert_eq!(sidecar_status(&cluster)["health"], "stopped");
    cluster.ctl(&["start", "sidecar@node1"]).expect(0);
    paxos_via(&cluster, "node1", "put k v").expect(0);
    assert_eq!(cluster.pid("node1"), node);
}

#[test]
fn a_sidecar_follows_the_inventory() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    paxos_via(&cluster, "app", "put /other v").expect(77);
    cluster.ctl(&["plan"]).expect(0);
    let before = sidecar_status(&cluster);
    assert_eq!(before["health"], "ready", "{before}");
    assert_eq!(before["version"], env!("CARGO_PKG_VERSION"));
    assert!(
        !sidecar_directory(&cluster, "app").join("token").exists(),
        "only a port needs a token"
    );

    // Changing permissions and adding a node do not restart the sidecar.
    set_sidecars(&cluster, &["app: {paxos_sidecar_rights: write}"]);
    let second_node =
        format!("  hosts:\n    node2: {{paxos_id: 2, paxos_port: {}}}\n", free_port());
    cluster.edit_inventory(|text| text.replacen("  hosts:\n", &second_node, 1));
    assert!(
        cluster
            .deploy()
            .expect(0)
            .stdout()
            .contains("sidecar app: issue its certificate with the permissions write\n")
    );
    paxos_via(&cluster, "app", "put /other v").expect(0);
    let ssh_config =
        fs::read_to_string(sidecar_directory(&cluster, "app").join("ssh_config")).unwrap();
    assert!(ssh_config.contains("\nHost node2\n"), "{ssh_config}");
    assert_eq!(sidecar_status(&cluster)["pid"], before["pid"]);

    // Adding a port restarts the sidecar, and creates a secret token that is not printed.
    let port = free_port();
    let host = format!("app: {{paxos_sidecar_rights: write, paxos_sidecar_etcd_port: {port}}}");
    set_sidecars(&cluster, &[&host]);
    let output = cluster.ctl(&["deploy", "--yes", "--limit", "app"]).expect(0).output();
    let path = sidecar_directory(&cluster, "app").join("token");
    let token = fs::read_to_string(&path).unwrap();
    assert!(token.trim().len() == 64 && !output.contains(token.trim()), "{output}");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    TcpStream::connect(("127.0.0.1", port)).unwrap();
    let pid = sidecar_status(&cluster)["pid"].clone();
    assert!(is_running(&pid) && !is_running(&before["pid"]));

    // Removing the host uninstalls the sidecar and revokes both of its certificates.
    set_sidecars(&cluster, &[]);
    cluster.deploy().expect(0);
    assert!(!is_running(&pid) && !sidecar_directory(&cluster, "app").exists());
    assert_eq!(certificate_states(&cluster, "sidecar@app"), ["revoked", "revoked"]);
    cluster.ctl(&["plan"]).expect(0);
    assert_eq!(sidecar_status(&cluster), Value::Null);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn a_sidecar_that_fails_stops_neither_nodes_nor_other_sidecars() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[]);
    cluster.kill("node1");
    // Nothing listens on this host's SSH port.
    let unreachable = format!(
        "gone: {{paxos_sidecar_rights: read, ansible_connection: ssh, ansible_host: 127.0.0.1, \
         ansible_port: {}}}",
        free_port()
    );
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let busy = format!("busy: {{paxos_sidecar_rights: read, paxos_sidecar_http: {port}}}");
    set_sidecars(&cluster, &[&unreachable, &busy, APP]);
    let output = cluster.deploy().expect(1).output();
    assert!(output.contains("sidecar gone: cannot reach its host"), "{output}");
    assert!(output.contains("sidecar busy: it exited right after starting"), "{output}");
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    let status = cluster.ctl(&["status", "-o", "json"]).expect(0).json();
    let health: Vec<&Value> = (0..3).map(|index| &status["sidecars"][index]["health"]).collect();
    assert_eq!(health, ["unknown", "stopped", "ready"]);
    let result = cluster.ctl(&["destroy", "--confirm", CLUSTER, "-o", "json"]).expect(0).json();
    assert_eq!(result["left_sidecars"].as_array().map(Vec::len), Some(1), "{result}");
    assert!(!cluster.directories().exists() && !cluster.path("keys").exists());
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn destroy_leaves_foreign_files_and_the_sidecar_of_another_cluster() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP, "node1: {paxos_sidecar_rights: read}"]);
    let status = cluster.ctl(&["status", "-o", "json"]).expect(0).json();
    let pid = |name: &str| {
        let mut all = status["sidecars"].as_array().unwrap().iter();
        all.find(|sidecar| sidecar["name"] == name).unwrap()["pid"].clone()
    };
    // One directory gets a file of the user, and the other is marked as another cluster's.
    let notes = sidecar_directory(&cluster, "node1").join("notes.txt");
    fs::write(&notes, "mine").unwrap();
    let owner = sidecar_directory(&cluster, "app").join("owner");
    let original_owner = fs::read(&owner).unwrap();
    fs::write(&owner, "host app of cluster 7\n").unwrap();
    cluster.ctl(&["plan"]).expect(78);
    let output = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
    assert!(
        output.contains("not removed: sidecar app") && output.contains("notes.txt"),
        "{output}"
    );
    assert!(is_running(&pid("app")) && !is_running(&pid("node1")));
    assert_eq!(fs::read_dir(sidecar_directory(&cluster, "node1")).unwrap().count(), 1);

    // The keys are gone, but the sidecar's owner record still identifies its cluster.
    fs::write(&owner, original_owner).unwrap();
    cluster.run_suggested(&output, "destroy").expect(0);
    assert!(!is_running(&pid("app")) && !sidecar_directory(&cluster, "app").exists());
    assert!(notes.exists() && !cluster.path("keys").exists());
}

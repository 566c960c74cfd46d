//! Deploys sidecars with `paxos-ctl` on this machine, and inspects them.

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, free_port, inventory, run};

/// The inventory entry for the host `app`, whose sidecar may write under `/app/`.
pub const APP: &str = "app: {paxos_sidecar_rights: \"write:/app/\"}";

/// Deploys one node, and a sidecar for each of `hosts`, which are inventory entries like [`APP`].
pub fn deploy_cluster(hosts: &[&str]) -> Cluster {
    let cluster = Cluster::undeployed(vec!["node1"]);
    let nodes = inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    cluster.deploy_inventory(&with_sidecars(&nodes, hosts));
    cluster
}

fn with_sidecars(inventory: &str, hosts: &[&str]) -> String {
    let nodes = inventory.split("paxos_sidecars:").next().unwrap_or_default();
    format!("{nodes}paxos_sidecars:\n  hosts: {{{}}}\n", hosts.join(", "))
}

/// Replaces the group `paxos_sidecars` in the inventory, without deploying it.
pub fn set_sidecars(cluster: &Cluster, hosts: &[&str]) {
    cluster.edit_inventory(|text| with_sidecars(&text, hosts));
}

/// Returns the directory in which the sidecar of `host` is installed.
pub fn sidecar_directory(cluster: &Cluster, host: &str) -> PathBuf {
    cluster.directory(&format!("sidecar@{host}"))
}

/// Runs `paxos ARGS` through the socket of the sidecar of `host`.
pub fn paxos_via(cluster: &Cluster, host: &str, args: &str) -> CommandOutput {
    let directory = sidecar_directory(cluster, host);
    let mut command = Command::new(directory.join("paxos"));
    run(command.arg("--socket").arg(directory.join("paxos.sock")).args(args.split(' ')), b"")
}

/// Returns the first sidecar in `paxos-ctl status`, or null if there is none.
pub fn sidecar_status(cluster: &Cluster) -> Value {
    cluster.ctl(&["status", "-o", "json"]).expect(0).json()["sidecars"][0].clone()
}

/// Returns whether a process exists. `pid` is the field from [`sidecar_status`].
pub fn is_running(pid: &Value) -> bool {
    Path::new(&format!("/proc/{pid}/exe")).exists()
}

/// Returns the state, such as `valid` or `revoked`, of each certificate issued to `person`.
pub fn certificate_states(cluster: &Cluster, person: &str) -> Vec<Value> {
    let list = cluster.keys(&["list", "--all", "-o", "json"]).expect(0).json();
    let issued = list["issued"].as_array().unwrap().iter();
    issued
        .filter(|certificate| certificate["person"] == person)
        .map(|certificate| certificate["state"].clone())
        .collect()
}

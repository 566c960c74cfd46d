//! Backs up a cluster under load, destroys it, and restores the backup as a new cluster with other
//! ports and roles.

use crate::{exit, permit};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use support::workload::Workload;
use support::{
    ALL_ROLES, CLUSTER, ChildGuard, Cluster, CommandOutput, Quorums, free_port, inventory,
    poll_until, run,
};

/// Lists the keys under a prefix, with their values and revisions.
fn list_keys(cluster: &Cluster, node: &str, prefix: &str) -> Value {
    cluster.ssh(node, &format!("paxos list {prefix} -o json")).expect(0).json()["items"].clone()
}

/// Runs `paxos snapshot info FILE`, using node1's binary.
fn snapshot_info(cluster: &Cluster, file: &Path) -> CommandOutput {
    let mut program = Command::new(cluster.directory("node1").join("paxos"));
    run(program.args(["snapshot", "info"]).arg(file).args(["-o", "json"]), b"")
}

/// Restores a backup, killing the first attempt while it sends the file to the second node.
fn restore_in_two_runs(cluster: &Cluster, file: &str) {
    let mut command = cluster.ctl_command(&["restore", file, "--yes"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = ChildGuard(command.spawn().expect("the program is built"));
    let journal = || {
        let runs = fs::read_dir(cluster.path("keys/runs")).into_iter().flatten().flatten();
        runs.filter_map(|run| fs::read_to_string(run.path()).ok()).collect::<String>()
    };
    let step = "node2: install the cluster's ID and first list of members";
    child.wait_for_step(step, || journal().contains(step));
    drop(child);
    cluster.ctl(&["resume", "--yes"]).expect(0);
}

#[test]
fn a_backup_taken_under_load_is_restored_as_a_new_cluster() {
    let _permit = permit::ordinary();
    let old = Cluster::start();
    let lines: String = (0..200).map(|n| format!("put /kept/{n} value{n}\n")).collect();
    old.ssh_input("node1", "paxos batch --window 50", lines.as_bytes()).expect(0);
    old.ssh("node2", "paxos delete /kept/7").expect(0);
    let kept = list_keys(&old, "node1", "/kept/");
    let outside = tempfile::tempdir().unwrap();
    let file = outside.path().join("probe.backup");
    let path = file.to_str().unwrap();

    // Take two backups while clients write.
    let workload = Workload::start(&old);
    let first_backup = old.ctl(&["backup", path, "-o", "json"]).expect(0).json();
    // `backup` overwrites an older backup, but no other kind of file.
    let backup = old.ctl(&["backup", path, "-o", "json"]).expect(0).json();
    workload.finish();
    assert!(
        backup["slot"].as_u64() >= first_backup["slot"].as_u64() && first_backup["slot"].is_u64(),
        "{backup}"
    );
    let config = old.path("ssh_config");
    old.ctl(&["backup", config.to_str().unwrap()]).expect(exit::USAGE);
    let info = snapshot_info(&old, &file).expect(0).json();
    for field in ["slot", "keys", "revision", "bytes", "digest", "cluster_id"] {
        assert_eq!(info[field], backup[field], "{field}: {info}");
    }
    // `paxos snapshot save` also produces a valid backup.
    let saved = old.ssh("node2", "paxos snapshot save").expect(0).stdout;
    let copy = outside.path().join("copy");
    fs::write(&copy, &saved).unwrap();
    assert_eq!(snapshot_info(&old, &copy).expect(0).json()["cluster_version"], 9);

    // `restore` rejects an existing cluster and a damaged file.
    old.ctl(&["restore", path, "--yes"]).expect(exit::BAD_SETTINGS);
    old.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    let new = Cluster::undeployed(vec!["node1", "node2", "node3"]);
    let [first, second] = ["node1", "node2"].map(|node| (node, ALL_ROLES));
    let nodes = [first, second, ("node3", "acceptor"), ("node4", ALL_ROLES)];
    let ports = nodes.map(|_| free_port());
    let write_inventory = |count: usize| {
        let text = inventory(&nodes[..count], &ports[..count], Quorums::Majority);
        fs::write(new.path("inventory.yaml"), text).unwrap();
    };
    write_inventory(3);
    let mut damaged = saved;
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs::write(&copy, &damaged).unwrap();
    let refused =
        new.ctl(&["restore", copy.to_str().unwrap(), "--yes"]).expect(exit::CORRUPT).output();
    assert!(refused.contains("is damaged at byte"), "{refused}");
    assert!(!new.path("keys").exists(), "the refused restore created a keys directory");

    // The restored cluster has a new identity, and all of the backup's keys.
    restore_in_two_runs(&new, path);
    fs::write(new.ssh_config(), new.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
    new.wait_healthy();
    assert_ne!(new.status("node1").unwrap()["cluster_id"], backup["cluster_id"]);
    for node in new.nodes.clone() {
        assert_eq!(list_keys(&new, node, "/kept/"), kept, "{node}");
    }
    fs::write(&copy, new.ssh("node1", "paxos snapshot save").expect(0).stdout).unwrap();
    assert_eq!(
        snapshot_info(&new, &copy).expect(0).json()["keys"],
        backup["keys"],
        "the workload's keys were restored too"
    );
    // Revisions continue far above the backup's, so that none of the old cluster's is reused.
    let next = new.ssh("node3", "paxos put /kept/7 back -o json").expect(0).json();
    let far_above = backup["revision"].as_u64().map(|last| last + 1_000_000);
    assert!(next["revision"].as_u64() > far_above, "{next}");
    the_nodes_restart_without_the_backup(&new);
    new.ctl(&["restore", path, "--yes"]).expect(exit::BAD_SETTINGS);
    new.ctl(&["plan"]).expect(0);

    // A new node receives the restored data, although that data is not in any log.
    write_inventory(4);
    new.deploy().expect(0);
    fs::write(new.ssh_config(), new.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
    let joined = poll_until("node4 has the data", || new.status("node4")?["revision"].as_u64());
    assert!(Some(joined) >= next["revision"].as_u64(), "revision {joined}");
    assert_eq!(list_keys(&new, "node4", "/kept/"), list_keys(&new, "node1", "/kept/"));
}

fn the_nodes_restart_without_the_backup(new: &Cluster) {
    // The nodes now have the data in their own files, and can restart without the backup.
    for node in new.nodes.clone() {
        assert!(!new.directory(node).join("restore.snapshot").exists());
        new.kill(node);
    }
    new.nodes.iter().for_each(|node| new.start_node(node));
    new.wait_healthy();
    // The prefix matches `/kept/7`, and `/kept/70` to `/kept/79`.
    assert_eq!(list_keys(new, "node2", "/kept/7").as_array().unwrap().len(), 1 + 10);
}

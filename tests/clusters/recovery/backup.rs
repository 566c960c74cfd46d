//! A cluster of real processes is backed up under load, destroyed, and restored as another one.

use crate::permit;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use support::workload::Workload;
use support::{
    ALL_ROLES, CLUSTER, ChildGuard, Cluster, CommandOutput, Quorums, free_port, inventory,
    poll_until, run,
};

/// The keys below a prefix, with their revisions.
fn keys(cluster: &Cluster, node: &str, prefix: &str) -> Value {
    cluster.ssh(node, &format!("paxos list {prefix} -o json")).expect(0).json()["items"].clone()
}

/// `paxos snapshot info FILE` with the program that a node runs.
fn info(cluster: &Cluster, file: &Path) -> CommandOutput {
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
    let step = "node2: install the cluster's identity";
    child.wait_for_step(step, || journal().contains(step));
    drop(child);
    cluster.ctl(&["resume", "--yes"]).expect(0);
}

#[test]
fn a_cluster_goes_on_elsewhere_from_its_backup() {
    let _permit = permit::ordinary();
    let old = Cluster::start();
    let lines: String = (0..200).map(|n| format!("put /kept/{n} value{n}\n")).collect();
    old.ssh_input("node1", "paxos batch --window 50", lines.as_bytes()).expect(0);
    old.ssh("node2", "paxos delete /kept/7").expect(0);
    let kept = keys(&old, "node1", "/kept/");
    let outside = tempfile::tempdir().unwrap();
    let file = outside.path().join("probe.backup");
    let path = file.to_str().unwrap();

    let work = Workload::start(&old);
    let told = old.ctl(&["backup", path, "-o", "json"]).expect(0).json();
    // `backup` overwrites an older backup, but no other kind of file.
    let again = old.ctl(&["backup", path, "-o", "json"]).expect(0).json();
    work.finish();
    assert!(again["slot"].as_u64() >= told["slot"].as_u64() && told["slot"].is_u64(), "{again}");
    let config = old.path("ssh_config");
    old.ctl(&["backup", config.to_str().unwrap()]).expect(64);
    let found = info(&old, &file).expect(0).json();
    for field in ["slot", "keys", "revision", "bytes", "digest", "cluster_id"] {
        assert_eq!(found[field], again[field], "{field}: {found}");
    }
    let saved = old.ssh("node2", "paxos snapshot save").expect(0).stdout;
    let copy = outside.path().join("copy");
    fs::write(&copy, &saved).unwrap();
    assert_eq!(info(&old, &copy).expect(0).json()["cluster_version"], 7);

    // `restore` rejects an existing cluster and a damaged file.
    old.ctl(&["restore", path, "--yes"]).expect(78);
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
    let refused = new.ctl(&["restore", copy.to_str().unwrap(), "--yes"]).expect(65).output();
    assert!(refused.contains("is damaged at byte"), "{refused}");
    assert!(!new.path("keys").exists(), "something was changed");

    restore_in_two_runs(&new, path);
    fs::write(new.ssh_config(), new.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
    new.wait_healthy();
    assert_ne!(new.status("node1").unwrap()["cluster_id"], again["cluster_id"]);
    for node in new.nodes.clone() {
        assert_eq!(keys(&new, node, "/kept/"), kept, "{node}");
    }
    fs::write(&copy, new.ssh("node1", "paxos snapshot save").expect(0).stdout).unwrap();
    assert_eq!(info(&new, &copy).expect(0).json()["keys"], again["keys"], "also those of the load");
    let next = new.ssh("node3", "paxos put /kept/7 back -o json").expect(0).json();
    let far_above = again["revision"].as_u64().map(|last| last + 1_000_000);
    assert!(next["revision"].as_u64() > far_above, "{next}");
    // The nodes now have the data in their own files, and can restart without the backup.
    for node in new.nodes.clone() {
        assert!(!new.directory(node).join("restore.snapshot").exists());
        new.kill(node);
    }
    new.nodes.iter().for_each(|node| new.start_node(node));
    new.wait_healthy();
    assert_eq!(keys(&new, "node2", "/kept/7").as_array().unwrap().len(), 1 + 10);
    new.ctl(&["restore", path, "--yes"]).expect(78);
    new.ctl(&["plan"]).expect(0);

    // A new node receives the restored data, although that data is not in any log.
    write_inventory(4);
    new.deploy().expect(0);
    fs::write(new.ssh_config(), new.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
    let joined = poll_until("node4 keeps a store", || new.status("node4")?["revision"].as_u64());
    assert!(Some(joined) >= next["revision"].as_u64(), "revision {joined}");
    assert_eq!(keys(&new, "node4", "/kept/"), keys(&new, "node1", "/kept/"));
}

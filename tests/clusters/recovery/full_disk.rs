//! Tests that the commands that an operator needs for a repair, such as `restart`, `keys revoke`
//! and `logs`, still work on a node whose disk is full.

use crate::permit;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use support::skip::skip;
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, inventory, run};

/// A small file system that is mounted on node1's data directory until this value is dropped.
struct Disk<'a> {
    path: PathBuf,
    cluster: &'a Cluster,
}

impl Disk<'_> {
    /// Returns `None` if the user may not mount file systems.
    fn mount(cluster: &Cluster) -> Option<Disk<'_>> {
        let path = cluster.directory("node1");
        fs::create_dir_all(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=300M,mode=700", "small"]).arg(&path);
        mount.output().is_ok_and(|output| output.status.success()).then(|| Disk { path, cluster })
    }

    /// Uses up all free space. Call it before each step, because the previous one may have freed
    /// some.
    fn fill(&self) {
        let mut fill = Command::new("sh");
        run(fill.args(["-c", "cat /dev/zero >>other-data"]).current_dir(&self.path), b"").expect(1);
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        self.cluster.ctl(&["kill", "node1"]);
        let _may_fail = Command::new("umount").arg("--lazy").arg(&self.path).status();
    }
}

#[test]
fn repair_commands_work_on_a_node_with_a_full_disk() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(NODES.to_vec());
    let Some(disk) = Disk::mount(&cluster) else {
        return skip("only root can mount a small disk");
    };
    let (nodes, ports) = (NODES.map(|node| (node, ALL_ROLES)), NODES.map(|_| free_port()));
    cluster.deploy_inventory(&inventory(&nodes, &ports, Quorums::Majority));
    cluster.ssh("node1", "paxos put k v").expect(0);
    disk.fill();
    cluster.ctl(&["restart", "node1"]).expect(0);
    cluster.ssh("node1", "paxos get k").expect(0);

    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    disk.fill();
    cluster.keys(&["revoke", "bob"]).expect(0);

    // The node must start even without the space that its old PID file would free.
    cluster.ctl(&["stop", "node1"]).expect(0);
    fs::remove_file(disk.path.join("paxos.pid")).unwrap();
    disk.fill();
    cluster.ctl(&["start", "node1"]).expect(0);
    cluster.ctl(&["logs", "node1"]).expect(0);
    cluster.ssh("node1", "paxos get k").expect(0);
}

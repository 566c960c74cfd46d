//! Tests that repair commands still work during the fault that they repair, such as a full disk.

use crate::permit;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use support::skip::skip;
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, inventory, run};

/// A small file system for node1, until this is dropped.
struct Disk<'a>(PathBuf, &'a Cluster);

impl Disk<'_> {
    fn mount(cluster: &Cluster) -> Option<Disk<'_>> {
        let path = cluster.directory("node1");
        fs::create_dir_all(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=300M,mode=700", "small"]).arg(&path);
        mount.output().is_ok_and(|it| it.status.success()).then(|| Disk(path, cluster))
    }

    fn fill(&self) {
        let mut fill = Command::new("sh");
        run(fill.args(["-c", "cat /dev/zero >>other-data"]).current_dir(&self.0), b"").expect(1);
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        self.1.ctl(&["kill", "node1"]);
        let _gone = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn a_node_with_a_full_disk_runs_after_a_restart() {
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

    // A different build of `paxos-ctl` must assume that the node runs an older version, which needs
    // free disk space to start.
    let (pid, restart) = (cluster.pid("node1"), cluster.ctl_command(&["restart", "node1"]));
    let script = r#"{ cat "$0"; echo; } >paxos-ctl && chmod +x paxos-ctl && ./paxos-ctl "$@""#;
    let mut other = Command::new("sh");
    other.args(["-c", script]).arg(&cluster.program).args(restart.get_args());
    other.current_dir(cluster.path("")).env("XDG_STATE_HOME", cluster.path("state"));
    disk.fill();
    assert!(run(&mut other, b"").expect(78).output().contains("No space left"));
    assert_eq!(cluster.pid("node1"), pid);

    cluster.keys(&["issue", "bob", "--role", "read"]).expect(0);
    disk.fill();
    cluster.keys(&["revoke", "bob"]).expect(0);

    // The node must start even without the space that its old PID file would free.
    cluster.ctl(&["stop", "node1"]).expect(0);
    fs::remove_file(disk.0.join("paxos.pid")).unwrap();
    disk.fill();
    cluster.ctl(&["start", "node1"]).expect(0);
    cluster.ctl(&["logs", "node1"]).expect(0);
    cluster.ssh("node1", "paxos get k").expect(0);
}

//! Provides a cluster with two tenants: `noisy`, who generates load, and `quiet`, who must not be
//! affected by it. Each may write under the prefix with its name.

use crate::etcd::{Server, log_in};
use paxos_ssh_server::etcd::client::Client;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::process::Command;
use support::{ALL_ROLES, ChildGuard, Cluster, Quorums, free_port, inventory, poll_until};

/// A cluster of two nodes, of which only `node1` stores data. Each tenant has an SSH certificate
/// with the configuration NAME.config, and an account on a shared sidecar.
pub struct TwoTenants {
    /// The sidecar that serves etcd's API to both tenants.
    pub sidecar: Server,
    /// A sidecar of `quiet` alone, which listens on `quiet.sock` and `quiet-http.sock`.
    _quiet_sidecar: ChildGuard,
    pub cluster: Cluster,
}

impl TwoTenants {
    /// Starts the cluster and the sidecars. `variable` is an extra line for the inventory's `vars`,
    /// and may be empty. The shared sidecar connects to `node`.
    pub fn start(variable: &str, node: &str) -> TwoTenants {
        let nodes = [("node1", ALL_ROLES), ("node2", "acceptor")];
        let cluster = Cluster::undeployed(vec!["node1", "node2"]);
        let text = inventory(&nodes, &[free_port(), free_port()], Quorums::Majority);
        let vars = format!("  vars:\n    {variable}\n");
        cluster.deploy_inventory(&text.replacen("  vars:\n", &vars, 1));
        let write = |name: &str, text: &str| std::fs::write(cluster.path(name), text).unwrap();
        let mut users = String::new();
        for (user, permissions) in [("noisy", "write:noisy/,backup"), ("quiet", "write:quiet/")] {
            cluster.keys(&["issue", user, "--role", permissions]).expect(0);
            let config = cluster.ctl(&["ssh-config", "--person", user]).expect(0).stdout();
            write(&format!("{user}.config"), &config);
            users += &format!("{user}: {{rights: \"{permissions}\", password_file: password}}\n");
        }
        write("users", &users);
        write("password", "secret");
        let ssh_config = std::fs::read_to_string(cluster.ssh_config()).unwrap();
        let block = ssh_config.split("\nHost ").find(|block| block.starts_with(node)).unwrap();
        write("node.config", &format!("Host {block}"));
        cluster.ssh("node1", "paxos put quiet/key 0").expect(0);

        let flag = |name: &str, file: &str| format!("--{name}={}", cluster.path(file).display());
        let (config, users) = (flag("ssh-config", "node.config"), flag("etcd-users", "users"));
        let sidecar = Server::sidecar_with(&cluster, &[&config, &users, "--connections-max=64"]);
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.args([
            "sidecar",
            &flag("ssh-config", "quiet.config"),
            &flag("socket", "quiet.sock"),
        ]);
        let _quiet_sidecar =
            ChildGuard(command.arg(flag("api-socket", "quiet-http.sock")).spawn().unwrap());
        poll_until("the sidecar listens", || cluster.path("quiet.sock").exists().then_some(()));
        TwoTenants { sidecar, _quiet_sidecar, cluster }
    }

    /// Opens a connection to the shared sidecar, and logs in as `user`.
    pub async fn connect(&self, user: &str) -> Client {
        log_in(&self.sidecar.grpc().await, user, "secret").await.unwrap()
    }

    /// Returns how often each resource pool was full, from the metrics of `process`, which is a
    /// node name or `sidecar`.
    pub fn pool_full_counts(&self, process: &str) -> BTreeMap<String, u64> {
        let mut page = String::new();
        if process == "sidecar" {
            let mut stream = std::net::TcpStream::connect(&self.sidecar.address).unwrap();
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut page).unwrap();
        } else {
            page = self.cluster.ssh(process, "paxos metrics").stdout();
        }
        let rows = page.lines().filter_map(|line| line.split_once("_pool_full_total{pool=\""));
        let rows = rows.filter_map(|(_, rest)| rest.split_once("\"} "));
        rows.map(|(pool, count)| (pool.to_owned(), count.parse().unwrap())).collect()
    }
}

//! Starts the servers that the tests of etcd's API connect to: a sidecar, or a real etcd.

use super::Gateway;
use paxos_ssh_server::etcd::client::{Client, TlsFiles};
use std::process::{Command, Stdio};
use support::{ChildGuard, Cluster, free_port, poll_until};

/// A process that serves etcd's API on a port.
pub struct Server {
    pub process: ChildGuard,
    pub address: String,
}

impl Server {
    /// Runs `command`, and waits until `address` accepts connections.
    pub fn start(command: &mut Command, address: String) -> Server {
        let process = ChildGuard(command.stdin(Stdio::null()).spawn().unwrap());
        poll_until("the port is open", || std::net::TcpStream::connect(&address).ok());
        Server { process, address }
    }

    /// Starts a sidecar with these flags on a free port.
    pub fn sidecar_with(cluster: &Cluster, flags: &[&str]) -> Server {
        Server::sidecar_at(cluster, format!("127.0.0.1:{}", free_port()), flags)
    }

    /// Starts a sidecar that serves etcd's API at `address`. Unless `flags` has `--ssh-config`, the
    /// sidecar logs in to the cluster as its operator, who has all permissions.
    pub fn sidecar_at(cluster: &Cluster, address: String, flags: &[&str]) -> Server {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.args(["sidecar", "--socket=off", "--api-socket=off", "--etcd-listen", &address]);
        command.env("PAXOS_CFG__SSH_CONFIG", cluster.ssh_config()).env_remove("SSH_AUTH_SOCK");
        command.env("STATE_DIRECTORY", cluster.path("state"));
        Server::start(command.args(flags), address)
    }

    /// Starts a sidecar whose clients need not authenticate.
    pub fn sidecar(cluster: &Cluster) -> Server {
        Server::sidecar_with(cluster, &["--etcd-auth=none"])
    }

    /// Starts the etcd on the `PATH`, in the cluster's directory. `scheme` is `http` or `https`.
    /// Unless etcd 3.5 is installed, reports the test as skipped and returns `None`.
    pub fn etcd(cluster: &Cluster, scheme: &str, flags: &[&str]) -> Option<Server> {
        let version = Command::new("etcd").arg("--version").output();
        if !version.is_ok_and(|output| output.stdout.starts_with(b"etcd Version: 3.5.")) {
            support::skip::skip("the test needs etcd 3.5: PATH=$(scripts/fetch-etcd):$PATH");
            return None;
        }
        let [address, peers] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let (clients, peers) = (format!("{scheme}://{address}"), format!("http://{peers}"));
        let mut command = Command::new("etcd");
        command.current_dir(cluster.path("")).args(["--unsafe-no-fsync", "--log-level=fatal"]);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.arg(format!("--initial-cluster=default={peers}")).args(flags);
        Some(Server::start(&mut command, address))
    }

    /// Opens a gRPC connection without TLS.
    pub async fn grpc(&self) -> Client {
        Client::connect(&self.address, &TlsFiles::default()).await.unwrap()
    }

    /// Opens a connection to the JSON gateway.
    pub async fn gateway(&self) -> Gateway {
        Gateway::connect(&self.address).await
    }

    /// Returns the peak resident memory of the process, in MiB.
    pub fn peak_mebibytes(&self) -> usize {
        let path = format!("/proc/{}/status", self.process.0.id());
        let status = std::fs::read_to_string(path).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap() / 1024
    }
}

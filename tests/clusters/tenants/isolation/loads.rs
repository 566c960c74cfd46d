//! A cluster with the users `noisy` and `quiet`, and the kinds of load that `noisy` generates.

use crate::etcd::users::log_in;
use crate::etcd::{Server, create};
use futures::stream;
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::frames::Format;
use paxos_ssh::internal::etcd::messages::{WatchCreate, WatchResponse};
use paxos_ssh::internal::etcd::methods::Method;
use std::collections::BTreeMap;
use std::io::{BufWriter, Read, Write};
use std::process::{Command, Stdio};
use support::{ALL_ROLES, ChildGuard, Cluster, Quorums, free_port, inventory, poll_until};

/// A cluster in which only `node1` stores data. Both users have an SSH certificate, and an account
/// on a shared sidecar.
pub struct Rig {
    pub port: Server,
    _of_quiet: ChildGuard,
    pub cluster: Cluster,
}

/// A load that the user `noisy` generates.
pub enum Load {
    /// SSH commands whose output is never read: (count, command, generator of input lines).
    Commands(usize, &'static str, fn(usize) -> Option<String>),
    /// Like `Commands`, but the output is consumed.
    Flood(usize, &'static str, fn(usize) -> Option<String>),
    /// Sidecar calls whose responses are never read: (connections, calls on each, method, request).
    Calls(usize, usize, Method, fn() -> Vec<u8>),
    /// Range requests that are repeated as soon as a response starts: (connections, request).
    Unread(usize, fn() -> Vec<u8>),
    /// Range watches: (connections, watches on each, length of the start and end keys).
    Watches(usize, usize, usize),
}

impl Rig {
    /// `variables` is a line of the inventory. The sidecar connects to `node`.
    pub fn new(variables: &str, node: &str) -> Rig {
        let nodes = [("node1", ALL_ROLES), ("node2", "acceptor")];
        let cluster = Cluster::undeployed(vec!["node1", "node2"]);
        let text = inventory(&nodes, &[free_port(), free_port()], Quorums::Majority);
        cluster.deploy_inventory(&text.replacen(
            "  vars:\n",
            &format!("  vars:\n    {variables}\n"),
            1,
        ));
        let write = |name: &str, text: &str| std::fs::write(cluster.path(name), text).unwrap();
        let mut users = String::new();
        for (user, rights) in [("noisy", "write:noisy/,backup"), ("quiet", "write:quiet/")] {
            cluster.keys(&["issue", user, "--role", rights]).expect(0);
            let config = cluster.ctl(&["ssh-config", "--person", user]).expect(0).stdout();
            write(&format!("{user}.config"), &config);
            users += &format!("{user}: {{rights: \"{rights}\", password_file: password}}\n");
        }
        write("users", &users);
        write("password", "secret");
        let all = std::fs::read_to_string(cluster.ssh_config()).unwrap();
        let block = all.split("\nHost ").find(|it| it.starts_with(node)).unwrap();
        write("node.config", &format!("Host {block}"));
        cluster.ssh("node1", "paxos put quiet/key 0").expect(0);

        let flag = |name: &str, file: &str| format!("--{name}={}", cluster.path(file).display());
        let (config, users) = (flag("ssh-config", "node.config"), flag("etcd-users", "users"));
        let port = Server::sidecar_with(&cluster, &[&config, &users, "--connections-max=64"]);
        let mut own = Command::new(env!("CARGO_BIN_EXE_paxos"));
        own.args(["sidecar", &flag("ssh-config", "quiet.config"), &flag("socket", "quiet.sock")]);
        let _of_quiet = ChildGuard(own.arg(flag("api-socket", "quiet-http.sock")).spawn().unwrap());
        poll_until("the sidecar listens", || cluster.path("quiet.sock").exists().then_some(()));
        Rig { port, _of_quiet, cluster }
    }

    pub async fn connect(&self, user: &str) -> Client {
        log_in(&self.port.grpc().await, user, "secret").await.unwrap()
    }

    /// Returns how often each resource pool was full. `process` is a node name or `sidecar`.
    pub fn pools(&self, process: &str) -> BTreeMap<String, u64> {
        let mut page = String::new();
        if process == "sidecar" {
            let mut stream = std::net::TcpStream::connect(&self.port.address).unwrap();
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut page).unwrap();
        } else {
            page = self.cluster.ssh(process, "paxos metrics").stdout();
        }
        let rows = page.lines().filter_map(|it| it.split_once("_pool_full_total{pool=\""));
        let rows = rows.filter_map(|(_, rest)| rest.split_once("\"} "));
        rows.map(|(pool, count)| (pool.to_owned(), count.parse().unwrap())).collect()
    }

    fn command(
        &self,
        words: &str,
        lines: fn(usize) -> Option<String>,
        output: Stdio,
    ) -> ChildGuard {
        let mut ssh = self.cluster.ssh_with(&self.cluster.path("noisy.config"));
        ssh.args(words.split(' ')).env("TERM", "xterm").stderr(Stdio::null());
        let mut child = ssh.stdin(Stdio::piped()).stdout(output).spawn().unwrap();
        // `child` keeps the original descriptor, so the input stays open after the last line.
        let input = rustix::io::fcntl_dupfd_cloexec(child.stdin.as_mut().unwrap(), 0).unwrap();
        let mut input = BufWriter::new(std::fs::File::from(input));
        std::thread::spawn(move || {
            (0..).map_while(lines).try_for_each(|it| writeln!(input, "{it}"))
        });
        ChildGuard(child)
    }

    /// Starts a load, which runs until the runtime stops and the returned processes are dropped.
    pub async fn start(&self, load: &Load) -> Vec<ChildGuard> {
        let (connections, calls, method, request) = match *load {
            Load::Commands(count, words, lines) => {
                return (0..count).map(|_| self.command(words, lines, Stdio::piped())).collect();
            }
            Load::Flood(count, words, lines) => {
                return (0..count).map(|_| self.command(words, lines, Stdio::null())).collect();
            }
            Load::Unread(connections, make) => {
                for _ in 0..connections {
                    let (client, mut unread) = (self.connect("noisy").await, Vec::new());
                    tokio::spawn(async move {
                        for _ in 0..100 {
                            unread.push(
                                client
                                    .open(Method::Range.grpc_path(), stream::iter([make()]))
                                    .await,
                            );
                        }
                    });
                }
                return Vec::new();
            }
            Load::Calls(connections, calls, method, make) => (connections, calls, method, make()),
            Load::Watches(connections, each, length) => {
                let [key, range_end] = ["x", "y"].map(|it| format!("noisy/{it:-<length$}").into());
                let watch = create(WatchCreate { key, range_end, ..Default::default() });
                (connections, 1, Method::Watch, Format::Grpc.encode(&watch).repeat(each))
            }
        };
        for _ in 0..connections {
            for client in vec![self.connect("noisy").await; calls] {
                let request = request.clone();
                tokio::spawn(async move {
                    let open = || client.open(method.grpc_path(), stream::iter([request.clone()]));
                    let mut answers = open().await;
                    while answers.is_err() {
                        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                        answers = open().await;
                    }
                    if let (Ok(answers), Method::Watch) = (&mut answers, method) {
                        while let Ok(Some(_)) = answers.next::<WatchResponse>().await {}
                    }
                    std::future::pending::<()>().await;
                });
            }
        }
        Vec::new()
    }
}

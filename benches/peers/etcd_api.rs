//! etcd's API at a sidecar in front of three nodes, beside etcd itself, through the same client.
//! All clients use the one sidecar; etcd's are spread over its nodes.

use super::coordination::events_per_second;
use super::etcd::EtcdClient;
use super::etcd::calls::EtcdNode;
use super::processes::{Peer, member};
use crate::harness::{Cluster, free_port};
use crate::measure::{FILLING, fill, measure, pids};
use paxos_ssh::controller::bench::load::{Client, Kind};
use rustix::process::{Pid, Signal, kill_process};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// A write that etcd has passed to its dead leader is lost, and would fail only after 7 s.
const ATTEMPT_MAX: Duration = Duration::from_millis(200);

/// The rows of the table.
pub const ROWS: [&str; 4] = [
    "put, 64 clients, per second",
    "linearizable get, 64 clients, per second",
    "100 watchers and 16 writers, events per second",
    "from `kill -9` of the leader to the next write, ms",
];

fn start_sidecar(cluster: &Cluster) -> Peer {
    let (port, mut command) = (free_port(), Command::new(env!("CARGO_BIN_EXE_paxos")));
    command.args(["sidecar", "--socket=off", "--api-socket=off", "--etcd-auth=none"]);
    command.arg(format!("--etcd-listen=127.0.0.1:{port}"));
    command.arg("--ssh-config").arg(cluster.ssh_config());
    let members = vec![member(command, &cluster.path("sidecar.log"), port)];
    Peer { members, request: "GET /readyz HTTP/1.0\r\n\r\n", serves: "\r\nok\n", leads: "" }
}

async fn connect(ports: &[u16], clients: usize) -> Vec<EtcdClient> {
    let ports = ports.iter().cycle().take(clients);
    futures::future::join_all(ports.map(|port| EtcdClient::connect(*port))).await
}

fn throughput(ports: &[u16], pids: &[u32], length: Duration) -> [f64; 3] {
    Runtime::new().expect("threads can be started").block_on(async {
        fill(connect(ports, FILLING).await).await;
        let puts = measure(connect(ports, 64).await, Kind::Put, pids, length).await;
        let gets = measure(connect(ports, 64).await, Kind::Get, pids, length).await;
        assert_eq!(puts.failed + gets.failed, 0, "requests failed");
        let node = |number: usize| EtcdNode::new(ports[number % ports.len()]);
        [puts.per_second, gets.per_second, events_per_second(&node, length).await]
    })
}

fn pause_after_killing(leader: u32, port: u16) -> f64 {
    let leader = Pid::from_raw(leader.cast_signed()).expect("it runs");
    Runtime::new().expect("threads can be started").block_on(async {
        // The load before has ebbed away by then.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let killed = Instant::now();
        kill_process(leader, Signal::KILL).expect("it is ours");
        let attempt = || async { EtcdClient::connect(port).await.request(Kind::Put, 0).await };
        while !matches!(tokio::time::timeout(ATTEMPT_MAX, attempt()).await, Ok(Ok(()))) {
            assert!(killed.elapsed() < Duration::from_secs(30), "no leader is elected");
        }
        killed.elapsed().as_secs_f64() * 1e3
    })
}

/// Of this project, and of etcd.
pub fn run(cluster: &Cluster, etcd: &Peer, length: Duration) -> [[f64; 4]; 2] {
    let sidecar = start_sidecar(cluster);
    [&sidecar, etcd].into_iter().for_each(Peer::wait);
    let [puts, gets, events] = throughput(&sidecar.ports(), &pids(cluster), length);
    let leader = cluster.pid(cluster.leader()).expect("it runs");
    let ours = [puts, gets, events, pause_after_killing(leader, sidecar.ports()[0])];
    let (ports, pids) = (etcd.ports(), etcd.pids());
    let [puts, gets, events] = throughput(&ports, &pids, length);
    let leader = etcd.leader();
    let at = ports.iter().position(|port| *port == leader).expect("it is one of them");
    [ours, [puts, gets, events, pause_after_killing(pids[at], ports[(at + 1) % ports.len()])]]
}

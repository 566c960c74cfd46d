//! Compares the etcd API of a sidecar in front of three nodes with etcd itself, using the same
//! client. Our clients all use one sidecar, while etcd's clients are spread over its nodes.

use super::coordination::{Coordinator, events_per_second};
use super::etcd::calls::EtcdNode;
use super::processes::{Peer, member};
use crate::measure::grpc::{EtcdClient, Tls, as_sidecar};
use crate::measure::{FILLING, fill, measure, pids};
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use rustix::process::{Pid, Signal, kill_process};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use support::{Cluster, free_port, poll_until};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long watchers may take to catch up after the last write.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

/// The timeout of one attempt. A write that etcd forwards to a dead leader would fail only after 7
/// s.
const ATTEMPT_MAX: Duration = Duration::from_millis(200);

/// The rows of the table.
pub const ROWS: [&str; 6] = [
    "put, 64 clients, per second",
    "the same with TLS and client certificates",
    "linearizable get, 64 clients, per second",
    "100 watchers and 16 writers, events per second",
    "32 clients of 9 transactions and a list, beside 16 watchers, per second",
    "from `kill -9` of the leader to the next write, ms",
];

fn start_sidecar(cluster: &Cluster, tls: Option<&Tls>) -> Peer {
    let (port, mut command) = (free_port(), Command::new(&cluster.program));
    as_sidecar(command.arg0("paxos"), cluster, port, tls);
    let members = vec![member(command, &cluster.path(&format!("sidecar{port}.log")), port)];
    Peer { members, request: "GET /readyz HTTP/1.0\r\n\r\n", serves: "\r\nok\n", leads: "" }
}

async fn connect(ports: &[u16], clients: usize, tls: Option<&Tls>) -> Vec<EtcdClient> {
    let ports = ports.iter().cycle().take(clients);
    futures::future::join_all(ports.map(|port| EtcdClient::connect_with(*port, tls))).await
}

/// A load like that of Kubernetes: conditional writes, pages of 100 keys, and watchers of them all.
async fn mixed(node: &impl Fn(usize) -> EtcdNode, length: Duration) -> f64 {
    const PREFIX: &str = "registry/";
    let (mut watchers, (writes, written)) = (JoinSet::new(), watch::channel(u64::MAX));
    for number in 0..16 {
        let mut events = node(number).watch(vec![PREFIX.to_owned()]).await;
        let (mut written, mut seen) = (written.clone(), 0);
        watchers.spawn(async move {
            while seen < *written.borrow_and_update() {
                tokio::select! {
                    count = EtcdNode::next(&mut events) => seen += count,
                    _ = written.changed() => {}
                }
            }
        });
    }
    let started = Instant::now();
    let work = |(number, mut client): (usize, EtcdNode)| async move {
        let (mut revisions, mut requests) = ([0; 9], 0);
        while started.elapsed() < length {
            for (nth, revision) in revisions.iter_mut().enumerate() {
                *revision = client.update(&format!("{PREFIX}{number}/{nth}"), *revision).await;
            }
            assert!(client.list(PREFIX, 100).await >= revisions.len());
            requests += revisions.len() + 1;
        }
        requests
    };
    let clients: JoinSet<usize> = (0..32).map(|number| work((number, node(number)))).collect();
    let requests: usize = clients.join_all().await.into_iter().sum();
    // The time ends when every watcher has seen every write.
    writes.send_replace(requests as u64 / 10 * 9);
    tokio::time::timeout(CATCH_UP_MAX, watchers.join_all()).await.expect("no event is lost");
    requests as f64 / started.elapsed().as_secs_f64()
}

fn throughput(
    ports: &[u16],
    tls: Option<(&Tls, Vec<u16>)>,
    pids: &[u32],
    length: Duration,
) -> [f64; 5] {
    Runtime::new().expect("threads can be started").block_on(async {
        fill(connect(ports, FILLING, None).await).await;
        let rate = async |ports: &[u16], tls: Option<&Tls>, kind| {
            let row = measure(connect(ports, 64, tls).await, kind, pids, length).await;
            assert_eq!(row.failed, 0, "requests failed");
            row.per_second
        };
        let puts = rate(ports, None, Kind::Put).await;
        let secured = match tls {
            Some((tls, ports)) => rate(&ports, Some(tls), Kind::Put).await,
            None => f64::NAN,
        };
        let gets = rate(ports, None, Kind::Get).await;
        let node = |number: usize| EtcdNode::new(ports[number % ports.len()]);
        let events = events_per_second(&node, length).await;
        [puts, secured, gets, events, mixed(&node, length).await]
    })
}

fn pause_after_killing(leader: u32, port: u16) -> f64 {
    let leader = Pid::from_raw(leader.cast_signed()).expect("it runs");
    Runtime::new().expect("threads can be started").block_on(async {
        // Let the previous load drain.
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

/// Measures this project, and leaves all nodes stopped.
pub fn ours(cluster: &Cluster, tls: Option<&Tls>, length: Duration) -> [f64; 6] {
    let with_tls = tls.map(|tls| start_sidecar(cluster, Some(tls)));
    let (sidecar, tls_ports) = (start_sidecar(cluster, None), with_tls.as_ref().map(Peer::ports));
    sidecar.wait();
    for port in tls_ports.iter().flatten() {
        poll_until("TLS is served", || TcpStream::connect(("127.0.0.1", *port)).ok());
    }
    let [puts, secured, gets, events, mixed] =
        throughput(&sidecar.ports(), tls.zip(tls_ports), &pids(cluster), length);
    let killed = cluster.leader();
    let pause = pause_after_killing(cluster.pid(killed).expect("it runs"), sidecar.ports()[0]);
    cluster.nodes.iter().filter(|node| **node != killed).for_each(|node| cluster.kill(node));
    [puts, secured, gets, events, mixed, pause]
}

/// Measures this project and then etcd, with only one of them running at a time.
pub fn run(cluster: &Cluster, program: &Path, length: Duration) -> [[f64; 6]; 2] {
    let (tls, tls_ports) = (&Tls::new(cluster), [(); 3].map(|()| free_port()));
    let ours = ours(cluster, Some(tls), length);
    let etcd = &super::etcd::start(cluster, program, Some((tls, tls_ports)));
    etcd.wait();
    let (ports, pids) = (etcd.ports(), etcd.pids());
    let [puts, secured, gets, events, mixed] =
        throughput(&ports, Some((tls, tls_ports.to_vec())), &pids, length);
    let leader = etcd.leader();
    let at = ports.iter().position(|port| *port == leader).expect("it is one of them");
    let pause = pause_after_killing(pids[at], ports[(at + 1) % ports.len()]);
    [ours, [puts, secured, gets, events, mixed, pause]]
}

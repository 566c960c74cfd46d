//! Tests that a graceful restart of a sidecar fails no call that a client would not repeat.

use super::{
    ANY_ID, GrpcStream, Server, all_keys, block_on, changes_of, grant, one_node, put_with_lease,
    range, wait_until, with_timeout,
};
use crate::permit;
use futures::channel::mpsc;
use futures::future::join_all;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{Done, Lease, PutRequest, Renewed, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use rustix::process::{Pid, Signal, kill_process};
use std::time::{Duration, Instant};
use support::{free_port, poll_until};

fn terminate(sidecar: &Server) {
    kill_process(Pid::from_child(&sidecar.process.0), Signal::TERM).unwrap();
}

/// Writes new keys until a call fails, and returns the number of successes. The failure must come
/// from the client's HTTP/2 library, which starts no call after GOAWAY.
async fn write_until_turned_away(client: &Client, writer: usize) -> i64 {
    let mut written = 0;
    loop {
        if let Err(status) = put_with_lease(client, &format!("{writer}/{written}"), 0).await {
            let is_from_sidecar =
                ["etcdserver: ", "paxos: "].iter().any(|start| status.message.starts_with(start));
            assert!(!is_from_sidecar, "{status:?}");
            return written;
        }
        written += 1;
    }
}

#[test]
fn a_shutdown_rejects_no_write_and_acknowledges_every_write_that_it_applies() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (stopping, other) = (Server::sidecar(&cluster), Server::sidecar(&cluster));
    block_on(async {
        let (client, reader) = (stopping.grpc().await, other.grpc().await);
        let stored = async || range(&reader, all_keys()).await.count;
        let writing = join_all((0..16).map(|writer| write_until_turned_away(&client, writer)));
        let terminating = async {
            wait_until("the writers are busy", async || stored().await > 32).await;
            terminate(&stopping);
        };
        let (written, ()) = tokio::join!(with_timeout(writing), terminating);
        assert_eq!(written.iter().sum::<i64>(), stored().await);
    });
}

#[test]
fn a_shutdown_sends_goaway_and_serves_renewals_until_the_last_call_has_finished() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let mut sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        // The body of this write is sent only after the shutdown has begun.
        let (body, requests) = mpsc::unbounded();
        let slow_write = client.open(Method::Put.grpc_path(), requests);
        let shutdown = async {
            let lease = Lease { id: grant(&client, ANY_ID).await };
            let mut renewals = GrpcStream::open(&client, Method::KeepAlive, &lease).await;
            renewals.next::<Renewed>().await;
            let mut watch = GrpcStream::watch(&client, changes_of("k")).await;
            terminate(&sidecar);
            let ended = with_timeout(watch.responses.next::<WatchResponse>()).await;
            assert_eq!(ended, Err(Status::STOPPED));
            write_until_turned_away(&client, 0).await;
            wait_until("the port is closed", async || {
                tokio::net::TcpStream::connect(&sidecar.address).await.is_err()
            })
            .await;
            renewals.send(&lease);
            assert!(renewals.next::<Renewed>().await.ttl > 0);
            let request = PutRequest { key: "slow".into(), ..Default::default() };
            body.unbounded_send(Format::Grpc.encode(&request)).unwrap();
            body.close_channel();
        };
        let (response, ()) = tokio::join!(biased; slow_write, shutdown);
        assert!(response.unwrap().next::<Done>().await.unwrap().is_some());
    });
    assert!(poll_until("the sidecar exits", || sidecar.process.0.try_wait().unwrap()).success());
}

/// A sidecar that advertises itself can serve no call until it has learned the cluster's ID.
#[test]
fn a_call_waits_for_a_sidecar_that_has_just_started() {
    // After this long without a response from a node, "no leader" is the right error.
    const OUTAGE: Duration = Duration::from_secs(3);
    let _permit = permit::ordinary();
    let cluster = one_node();
    let address = format!("127.0.0.1:{}", free_port());
    let advertise = format!("--etcd-advertise=http://{address}");
    cluster.signal("node1", Signal::STOP);
    let started = Instant::now();
    let sidecar = Server::sidecar_at(&cluster, address, &["--etcd-auth=none", &advertise]);
    block_on(async {
        let client = sidecar.grpc().await;
        let writing = async {
            let result = put_with_lease(&client, "early", 0).await;
            assert!(result.is_ok() || started.elapsed() >= OUTAGE, "{result:?}");
        };
        let resuming = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            cluster.signal("node1", Signal::CONT);
        };
        tokio::join!(writing, resuming);
    });
}

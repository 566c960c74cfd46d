//! Tests that a temporary condition never closes a stream with a permanent error, unless the client
//! set etcd's "require leader" option.

use super::services::one_node;
use super::users::log_in;
use super::{Server, all_changes, block_on, create};
use crate::permit;
use futures::future::join_all;
use futures::{StreamExt, stream};
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::frames::Format;
use paxos_ssh::internal::etcd::messages::{Empty, GrantRequest, LeaderRequest, Lease, Renewed};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{Status, UNAVAILABLE};
use rustix::process::{Pid, Signal, kill_process};
use std::time::Duration;
use support::Cluster;
use tokio::time::{sleep, timeout};

/// How long streams are observed. This is longer than a sidecar retries a request.
const WATCHED_FOR: Duration = Duration::from_secs(10);

/// Opens each kind of stream, and checks that it stays open or fails with an error that etcd's Go
/// client retries.
async fn streams_can_go_on(client: &Client, state: &str) {
    let all = [
        (Method::Watch, Format::Grpc.encode(&create(all_changes()))),
        (Method::KeepAlive, Format::Grpc.encode(&Lease { id: 1 })),
        (Method::Observe, Format::Grpc.encode(&LeaderRequest { name: "job".into() })),
        (Method::HealthWatch, Format::Grpc.encode(&Empty {})),
    ];
    let judge = async |(method, first): (Method, Vec<u8>)| {
        let reading = async {
            let requests = stream::iter([first]).chain(stream::pending());
            let mut answers = client.open(method.grpc_path(), requests).await?;
            while answers.next::<Empty>().await?.is_some() {}
            Ok::<(), Status>(())
        };
        if let Ok(ended) = timeout(WATCHED_FOR, reading).await {
            let resumes = |it: &Status| it.code == UNAVAILABLE && *it != Status::NO_LEADER;
            assert!(ended.as_ref().is_err_and(resumes), "{state}, {method:?}: {ended:?}");
        }
    };
    join_all(all.map(judge)).await;
}

/// Writes a file of users in which `app` has these permissions.
fn give(cluster: &Cluster, file: &str, rights: &str) {
    std::fs::write(cluster.path(file), format!("app: {{rights: {rights}, password_file: secret}}"))
        .unwrap();
}

/// Starts a sidecar, and calls `change` while its streams are open. Each state has a file of users
/// of its own, so that several states can be tested at once.
fn check_state(cluster: &Cluster, state: &str, flags: &[&str], change: impl FnOnce(&Server)) {
    give(cluster, state, "write");
    let users = format!("--etcd-users={}", cluster.path(state).display());
    let sidecar = Server::sidecar_with(cluster, &[&[users.as_str()], flags].concat());
    block_on(async {
        let client = log_in(&sidecar.grpc().await, "app", "secret").await.unwrap();
        let changing = async {
            sleep(Duration::from_secs(1)).await;
            change(&sidecar);
        };
        tokio::join!(streams_can_go_on(&client, state), changing);
    });
}

/// Stores the password of `app`, grants lease 1 through a sidecar, and then kills these nodes.
fn prepared(cluster: Cluster, killed: &[&str]) -> Cluster {
    std::fs::write(cluster.path("secret"), "secret").unwrap();
    let (sidecar, grant) = (Server::sidecar(&cluster), GrantRequest { ttl: 600, id: 1 });
    block_on(async { sidecar.grpc().await.call::<Renewed>(Method::Grant, &grant).await.unwrap() });
    killed.iter().for_each(|node| cluster.kill(node));
    cluster
}

#[test]
fn every_stream_can_be_resumed_in_every_state() {
    let _permit = permit::ordinary();
    let healthy = &prepared(one_node(), &[]);
    let minority = &prepared(Cluster::start(), &["node1", "node2"]);
    let dead = &prepared(one_node(), &["node1"]);
    let promote = |_: &Server| give(healthy, "changed-user", "admin");
    let stop = |it: &Server| kill_process(Pid::from_child(&it.process.0), Signal::TERM).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| check_state(healthy, "changed-user", &[], promote));
        scope.spawn(|| check_state(healthy, "stopping", &[], stop));
        scope.spawn(|| check_state(healthy, "awaiting-import", &["--etcd-await-import"], |_| ()));
        scope.spawn(|| check_state(minority, "no-quorum", &[], |_| ()));
        scope.spawn(|| check_state(dead, "no-node", &[], |_| ()));
    });
}

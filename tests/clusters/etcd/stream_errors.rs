//! Tests that a temporary condition never closes a stream with an error that etcd's Go client
//! treats as permanent. Such an error would end an application's watch or lease renewal for good.

use super::{Server, all_changes, block_on, create_request, grant, log_in, one_node};
use crate::permit;
use futures::future::join_all;
use futures::{StreamExt, stream};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{Empty, LeaderRequest, Lease};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use rustix::process::{Pid, Signal, kill_process};
use std::time::Duration;
use support::Cluster;
use tokio::time::{sleep, timeout};

/// How long streams are observed. This is longer than a sidecar retries a request.
const OBSERVATION_TIME: Duration = Duration::from_secs(10);

/// Opens each kind of stream, and checks that it stays open or fails with an error that etcd's Go
/// client retries.
async fn check_streams_are_resumable(client: &Client, scenario: &str) {
    let streams = [
        (Method::Watch, Format::Grpc.encode(&create_request(all_changes()))),
        (Method::KeepAlive, Format::Grpc.encode(&Lease { id: 1 })),
        (Method::Observe, Format::Grpc.encode(&LeaderRequest { name: "job".into() })),
        (Method::HealthWatch, Format::Grpc.encode(&Empty {})),
    ];
    let check = async |(method, first_request): (Method, Vec<u8>)| {
        let reading = async {
            let requests = stream::iter([first_request]).chain(stream::pending());
            let mut responses = client.open(method.grpc_path(), requests).await?;
            while responses.next::<Empty>().await?.is_some() {}
            Ok::<(), Status>(())
        };
        if let Ok(result) = timeout(OBSERVATION_TIME, reading).await {
            let is_retryable =
                |status: &Status| status.code == UNAVAILABLE && *status != Status::NO_LEADER;
            assert!(result.as_ref().is_err_and(is_retryable), "{scenario}, {method:?}: {result:?}");
        }
    };
    join_all(streams.map(check)).await;
}

/// Writes a users file in which the user `app` has these permissions.
fn write_users_file(cluster: &Cluster, file: &str, permissions: &str) {
    let entry = format!("app: {{rights: {permissions}, password_file: secret}}");
    std::fs::write(cluster.path(file), entry).unwrap();
}

/// Starts a sidecar, and calls `change` while its streams are open. Each scenario has a users file
/// that is named after it, so that several scenarios can run at once.
fn run_scenario(cluster: &Cluster, scenario: &str, flags: &[&str], change: impl FnOnce(&Server)) {
    write_users_file(cluster, scenario, "write");
    let users = format!("--etcd-users={}", cluster.path(scenario).display());
    let sidecar = Server::sidecar_with(cluster, &[&[users.as_str()], flags].concat());
    block_on(async {
        let mut client = sidecar.grpc().await;
        client.token = Some(std::fs::read_to_string(cluster.path("token")).unwrap());
        let changing = async {
            sleep(Duration::from_secs(1)).await;
            change(&sidecar);
        };
        tokio::join!(check_streams_are_resumable(&client, scenario), changing);
    });
}

/// Stores the password of `app`, and a token from a sidecar that then stops. Also grants lease 1,
/// and then kills these nodes.
fn prepare(cluster: Cluster, killed: &[&str]) -> Cluster {
    std::fs::write(cluster.path("secret"), "secret").unwrap();
    write_users_file(&cluster, "users", "write");
    let users = format!("--etcd-users={}", cluster.path("users").display());
    let sidecar = Server::sidecar_with(&cluster, &[&users]);
    block_on(async {
        let client = log_in(&sidecar.grpc().await, "app", "secret").await.unwrap();
        std::fs::write(cluster.path("token"), client.token.as_ref().unwrap()).unwrap();
        grant(&client, 1).await;
    });
    killed.iter().for_each(|node| cluster.kill(node));
    cluster
}

#[test]
fn every_stream_stays_open_or_fails_with_a_retryable_error() {
    let _permit = permit::ordinary();
    let healthy = &prepare(one_node(), &[]);
    let minority = &prepare(Cluster::start(), &["node1", "node2"]);
    let dead = &prepare(one_node(), &["node1"]);
    let promote = |_: &Server| write_users_file(healthy, "changed-user", "admin");
    let stop =
        |sidecar: &Server| kill_process(Pid::from_child(&sidecar.process.0), Signal::TERM).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| run_scenario(healthy, "changed-user", &[], promote));
        scope.spawn(|| run_scenario(healthy, "stopping", &[], stop));
        scope.spawn(|| run_scenario(healthy, "awaiting-import", &["--etcd-await-import"], |_| ()));
        scope.spawn(|| run_scenario(minority, "no-quorum", &[], |_| ()));
        scope.spawn(|| run_scenario(dead, "no-node", &[], |_| ()));
    });
}

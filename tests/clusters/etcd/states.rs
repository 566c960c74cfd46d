//! No stream that did not ask for a leader is ended for good by a state that passes.

use super::api::client::Client;
use super::api::frames::Format;
use super::api::messages::{Empty, GrantRequest, LeaderRequest, Lease, Renewed};
use super::api::methods::Method;
use super::api::status::{Status, UNAVAILABLE};
use super::users::log_in;
use super::{Server, all_changes, block_on, create};
use crate::beside_others;
use crate::harness::Cluster;
use futures::future::join_all;
use futures::{StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than a sidecar tries one request.
const WATCHED_FOR: Duration = Duration::from_secs(10);

/// Opens each kind of stream. It goes on, or ends so that etcd's Go client opens it again.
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

#[test]
fn every_stream_can_be_resumed_in_every_state() {
    let _others = beside_others();
    let cluster = Cluster::found();
    let (users, flag) = (cluster.path("users"), "--etcd-users");
    let give = |rights: &str| {
        std::fs::write(&users, format!("app: {{rights: {rights}, password_file: secret}}"))
            .unwrap();
    };
    std::fs::write(cluster.path("secret"), "secret").unwrap();
    give("write");
    let start = |more: &[&str]| {
        Server::sidecar_with(&cluster, &[&[flag, users.to_str().unwrap()], more].concat())
    };
    block_on(async {
        let at =
            async |sidecar: &Server| log_in(&sidecar.grpc().await, "app", "secret").await.unwrap();
        let meanwhile = async |sidecar: &Server, state: &str, change: &dyn Fn()| {
            let client = at(sidecar).await;
            let changing = async {
                sleep(Duration::from_secs(1)).await;
                change();
            };
            tokio::join!(streams_can_go_on(&client, state), changing);
        };
        let sidecar = start(&[]);
        let grant = GrantRequest { ttl: 600, id: 1 };
        at(&sidecar).await.call::<Renewed>(Method::Grant, &grant).await.unwrap();
        meanwhile(&sidecar, "a changed user", &|| give("admin")).await;
        let stop = || kill_process(Pid::from_child(&sidecar.process.0), Signal::TERM).unwrap();
        meanwhile(&sidecar, "stopping", &stop).await;
        meanwhile(&start(&["--etcd-await-import"]), "awaiting an import", &|| ()).await;
        ["node1", "node2"].into_iter().for_each(|node| cluster.kill(node));
        meanwhile(&start(&[]), "no quorum", &|| ()).await;
        cluster.kill("node3");
        meanwhile(&start(&[]), "no node", &|| ()).await;
    });
}

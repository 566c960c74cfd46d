//! Tests how a sidecar's etcd port shares its connections between tenants.

use crate::etcd::{
    GrpcStream, all_changes, block_on, certificates, grant, one_node, put, with_timeout,
};
use crate::{number_from_environment, permit};
use futures::{StreamExt, stream};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{Lease, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// With `--connections-max=6`, four connections may carry watches. `noisy` takes all four, and
/// renews a lease on the last one. When `quiet` opens a watch, the third connection is evicted,
/// with an error that clients retry.
#[test]
fn a_new_user_evicts_a_watch_of_the_busiest_user_but_not_a_lease_holder() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "noisy quiet");
    let users = "{noisy: {rights: write}, quiet: {rights: write}}";
    std::fs::write(cluster.path("users"), users).unwrap();
    let flags = ["--connections-max=6"];
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=ca.pem users=users", &flags);
    block_on(async {
        let open_watch = async |name| -> (GrpcStream, Client) {
            let client = certificates::connect(&cluster, &sidecar.address, name).await.unwrap();
            (GrpcStream::watch(&client, all_changes()).await, client)
        };
        let mut watches: Vec<_> = stream::iter(["noisy"; 4]).then(&open_watch).collect().await;
        let (_, holder) = &watches[3];
        grant(holder, 1).await;
        let _renewals = GrpcStream::open(holder, Method::KeepAlive, &Lease { id: 1 }).await;
        watches.push(open_watch("quiet").await);

        let error =
            with_timeout(watches.remove(2).0.responses.next::<WatchResponse>()).await.unwrap_err();
        assert!(error.code == UNAVAILABLE && error != Status::NO_LEADER, "{error:?}");
        // The remaining watches still work.
        put(&watches[0].1, "k", "v").await;
        for (stream, _) in &mut watches {
            assert_eq!(stream.next::<WatchResponse>().await.events.len(), 1);
        }
    });
}

/// `PAXOS_ETCD_CONNECTIONS` sets the number of connections.
#[test]
fn a_port_serves_many_watching_connections_by_default() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "app");
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=ca.pem", &[]);
    let count = number_from_environment("PAXOS_ETCD_CONNECTIONS", 300);
    // The test itself needs a file descriptor for each connection.
    let file_limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: file_limit.maximum, ..file_limit }).unwrap();
    block_on(async {
        let opening = stream::iter(0..count).map(async |_| {
            let client = certificates::connect(&cluster, &sidecar.address, "app").await.unwrap();
            (GrpcStream::watch(&client, all_changes()).await, client)
        });
        let mut watches: Vec<_> = opening.buffered(16).collect().await;
        put(&watches[0].1, "k", "v").await;
        for (stream, _) in &mut watches {
            assert_eq!(stream.next::<WatchResponse>().await.events.len(), 1);
        }
        println!("{count} connections: the sidecar took {} MiB", sidecar.peak_mebibytes());
    });
}

//! Tests tenant isolation: while one tenant exhausts a resource pool, another can still lock,
//! watch, write, renew and release.

mod bystander;
mod loads;
mod pools;

use crate::etcd::limits::peak_mebibytes;
use crate::etcd::services::one_node;
use crate::etcd::{Stream, all_changes, block_on, certificates, put, with_timeout};
use crate::{number_from_environment, permit};
use futures::{StreamExt, stream};
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{GrantRequest, Lease, Renewed, WatchResponse};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{Status, UNAVAILABLE};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn a_stream_that_loses_its_place_may_be_resumed_and_a_holder_keeps_its_own() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "noisy quiet");
    let users = "{noisy: {rights: write}, quiet: {rights: write}}";
    std::fs::write(cluster.path("users"), users).unwrap();
    let flags = ["--connections-max=6"];
    let sidecar = certificates::sidecar(&cluster, "client-ca=ca.pem users=users", &flags);
    block_on(async {
        let watching = async |name| -> (Stream, Client) {
            let client = certificates::connect(&cluster, &sidecar.address, name).await.unwrap();
            (Stream::watch(&client, all_changes()).await, client)
        };
        let mut held: Vec<_> = stream::iter(["noisy"; 4]).then(&watching).collect().await;
        let (holder, grant) = (&held[3].1, GrantRequest { ttl: 600, id: 1 });
        holder.call::<Renewed>(Method::Grant, &grant).await.unwrap();
        let _renewals = Stream::open(holder, Method::KeepAlive, &Lease { id: 1 }).await;
        held.push(watching("quiet").await);

        let ended =
            with_timeout(held.remove(2).0.answers.next::<WatchResponse>()).await.unwrap_err();
        assert!(ended.code == UNAVAILABLE && ended != Status::NO_LEADER, "{ended:?}");
        put(&held[0].1, "k", "v").await;
        for (stream, _) in &mut held {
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
    let sidecar = certificates::sidecar(&cluster, "client-ca=ca.pem", &[]);
    let count = number_from_environment("PAXOS_ETCD_CONNECTIONS", 300);
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    block_on(async {
        let watching = stream::iter(0..count).map(async |_| {
            let client = certificates::connect(&cluster, &sidecar.address, "app").await.unwrap();
            (Stream::watch(&client, all_changes()).await, client)
        });
        let mut all: Vec<_> = watching.buffered(16).collect().await;
        put(&all[0].1, "k", "v").await;
        for (stream, _) in &mut all {
            assert_eq!(stream.next::<WatchResponse>().await.events.len(), 1);
        }
        println!("{count} connections: the sidecar took {} MiB", peak_mebibytes(&sidecar));
    });
}

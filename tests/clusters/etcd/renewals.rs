//! Tests that clients of a sidecar's etcd API can renew leases and release locks while other calls
//! exhaust the sidecar's limits. Otherwise an overload would make them lose their locks.

use super::{
    GrpcStream, Server, all_changes, block_on, create_request, grant_with_ttl, one_node,
    with_timeout,
};
use crate::permit;
use futures::{StreamExt, stream};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{
    Contend, Done, LeaderRequest, Lease, LockResponse, PutRequest, Renewed, UnlockRequest,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;

/// Grants lease 1, and takes a lock under it.
async fn acquire_lock(client: &Client) -> LockResponse {
    grant_with_ttl(client, 1, 3600).await;
    let contend = Contend { name: "job".into(), lease: 1, ..Default::default() };
    client.call(Method::Lock, &contend).await.unwrap()
}

/// Opens a keep-alive stream for lease 1, and checks the first renewal.
async fn open_keep_alive(client: &Client) -> GrpcStream {
    let mut renewals = GrpcStream::open(client, Method::KeepAlive, &Lease { id: 1 }).await;
    assert!(renewals.next::<Renewed>().await.ttl > 0);
    renewals
}

async fn renew_and_release(client: &Client, held: LockResponse) {
    open_keep_alive(client).await;
    with_timeout(client.call::<Done>(Method::Unlock, &UnlockRequest { key: held.key }))
        .await
        .unwrap();
    with_timeout(client.call::<Done>(Method::Revoke, &Lease { id: 1 })).await.unwrap();
}

#[test]
fn long_running_calls_leave_connections_for_renewals_and_releases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar_with(&cluster, &["--etcd-auth=none", "--connections-max=3"]);
    block_on(async {
        let watcher = sidecar.grpc().await;
        let _first = GrpcStream::watch(&watcher, all_changes()).await;
        // Streams on the same connection share that connection's permit.
        let _second = GrpcStream::watch(&watcher, all_changes()).await;
        let held = acquire_lock(&watcher).await;

        // With this limit, only one connection may carry long-running calls. Those on a second
        // connection are refused. For a watch, the error has a code that makes clients retry.
        let second_client = sidecar.grpc().await;
        let contend = Contend { name: "other".into(), lease: 1, ..Default::default() };
        for (method, request) in [
            (Method::Watch, Format::Grpc.encode(&create_request(all_changes()))),
            (Method::Observe, Format::Grpc.encode(&LeaderRequest { name: "job".into() })),
            (Method::Lock, Format::Grpc.encode(&contend)),
            (Method::Campaign, Format::Grpc.encode(&contend)),
        ] {
            let opened =
                with_timeout(second_client.open(method.grpc_path(), stream::iter([request]))).await;
            let expected = if method == Method::Watch {
                Status::NOT_SERVED
            } else {
                Status::TOO_MANY_REQUESTS
            };
            let Status { code, message } = opened.err().unwrap();
            assert!(code == expected.code && message.ends_with("too many requests"), "{method:?}");
        }
        drop(second_client);

        // Keep-alive streams are never rejected, so idle ones are evicted to admit new clients.
        let mut idle = Vec::new();
        for _ in 0..3 {
            let client = with_timeout(sidecar.grpc()).await;
            idle.push((open_keep_alive(&client).await, client));
        }
        renew_and_release(&with_timeout(sidecar.grpc()).await, held).await;
    });
}

#[test]
fn a_connection_whose_calls_use_all_its_memory_still_renews_and_releases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        let held = acquire_lock(&client).await;
        // Open more watch streams than the connection's memory limit allows.
        let opening = stream::repeat(()).take(12_400);
        let opening = opening.map(|()| client.open(Method::Watch.grpc_path(), stream::pending()));
        let streams: Vec<_> = opening.buffered(64).collect().await;
        assert!(streams.iter().any(Result::is_err), "the memory is used up");
        renew_and_release(&client, held).await;
    });
}

/// Counts the writes that complete while a renewal is in flight. If the renewal shared their queue,
/// it would wait for nearly all pending writes.
#[test]
fn a_renewal_overtakes_queued_large_writes() {
    const WRITERS: usize = 256;
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (holder, writer) = (sidecar.grpc().await, sidecar.grpc().await);
        acquire_lock(&holder).await;
        let mut renewals = open_keep_alive(&holder).await;
        let (completed_sender, mut completed) = tokio::sync::watch::channel(0);
        let request =
            PutRequest { key: "k".into(), value: vec![0; 256 << 10].into(), ..Default::default() };
        let write = async || loop {
            let _may_be_refused = writer.call::<Done>(Method::Put, &request).await;
            completed_sender.send_modify(|completed| *completed += 1);
        };
        let renew = async {
            completed.wait_for(|completed| *completed >= WRITERS).await.unwrap();
            let mut writes_per_renewal = Vec::new();
            for _ in 0..5 {
                let before = *completed.borrow();
                renewals.send(&Lease { id: 1 });
                renewals.next::<Renewed>().await;
                writes_per_renewal.push(*completed.borrow() - before);
            }
            writes_per_renewal
        };
        let writes_per_renewal = tokio::select! {
            _ = futures::future::join_all((0..WRITERS).map(|_| write())) => unreachable!(),
            writes_per_renewal = renew => writes_per_renewal,
        };
        println!("renewals waited for {writes_per_renewal:?} writes");
        assert!(
            writes_per_renewal.iter().any(|writes| *writes < WRITERS / 2),
            "{writes_per_renewal:?}"
        );
    });
}

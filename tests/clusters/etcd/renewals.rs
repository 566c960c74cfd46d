//! Tests that lease renewals and lock releases succeed while other calls exhaust a sidecar's
//! limits.

use super::services::one_node;
use super::{Format, Server, Stream, all_changes, block_on, create, with_timeout};
use crate::permit;
use futures::{StreamExt, stream};
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{
    Contend, Done, GrantRequest, LeaderRequest, Lease, LockResponse, PutRequest, Renewed,
    UnlockRequest,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::Status;

/// Grants lease 1, and takes a lock under it.
async fn hold(client: &Client) -> LockResponse {
    client.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 3600, id: 1 }).await.unwrap();
    let contend = Contend { name: "job".into(), lease: 1, ..Default::default() };
    client.call(Method::Lock, &contend).await.unwrap()
}

async fn renewing(client: &Client) -> Stream {
    let mut renewals = Stream::open(client, Method::KeepAlive, &Lease { id: 1 }).await;
    assert!(renewals.next::<Renewed>().await.ttl > 0);
    renewals
}

async fn renew_and_release(client: &Client, held: LockResponse) {
    renewing(client).await;
    with_timeout(client.call::<Done>(Method::Unlock, &UnlockRequest { key: held.key }))
        .await
        .unwrap();
    with_timeout(client.call::<Done>(Method::Revoke, &Lease { id: 1 })).await.unwrap();
}

#[test]
fn waits_and_streams_leave_connections_for_renewals_and_releases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar_with(&cluster, &["--etcd-auth=none", "--connections-max=3"]);
    block_on(async {
        let watcher = sidecar.grpc().await;
        let _first = Stream::watch(&watcher, all_changes()).await;
        // Streams on the same connection share that connection's permit.
        let _second = Stream::watch(&watcher, all_changes()).await;
        let held = hold(&watcher).await;

        let late = sidecar.grpc().await;
        let contend = Contend { name: "other".into(), lease: 1, ..Default::default() };
        for (method, request) in [
            (Method::Watch, Format::Grpc.encode(&create(all_changes()))),
            (Method::Observe, Format::Grpc.encode(&LeaderRequest { name: "job".into() })),
            (Method::Lock, Format::Grpc.encode(&contend)),
            (Method::Campaign, Format::Grpc.encode(&contend)),
        ] {
            let opened = with_timeout(late.open(method.grpc_path(), stream::iter([request]))).await;
            let like = if method == Method::Watch {
                Status::NOT_SERVED
            } else {
                Status::TOO_MANY_REQUESTS
            };
            let Status { code, message } = opened.err().unwrap();
            assert!(code == like.code && message.ends_with("too many requests"), "{method:?}");
        }
        drop(late);

        // Keep-alive streams are never rejected, so idle ones are evicted to admit new clients.
        let mut idle = Vec::new();
        for _ in 0..3 {
            let client = with_timeout(sidecar.grpc()).await;
            idle.push((renewing(&client).await, client));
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
        let held = hold(&client).await;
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
fn a_renewal_overtakes_the_large_requests_before_it() {
    const WRITERS: usize = 256;
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (holder, writer) = (sidecar.grpc().await, sidecar.grpc().await);
        hold(&holder).await;
        let mut renewals = renewing(&holder).await;
        let (written, mut count) = tokio::sync::watch::channel(0);
        let request =
            PutRequest { key: "k".into(), value: vec![0; 256 << 10].into(), ..Default::default() };
        let write = async || loop {
            let _may_be_refused = writer.call::<Done>(Method::Put, &request).await;
            written.send_modify(|count| *count += 1);
        };
        let renew = async {
            count.wait_for(|count| *count >= WRITERS).await.unwrap();
            let mut waited_for = Vec::new();
            for _ in 0..5 {
                let before = *count.borrow();
                renewals.send(&Lease { id: 1 });
                renewals.next::<Renewed>().await;
                waited_for.push(*count.borrow() - before);
            }
            waited_for
        };
        let waited_for = tokio::select! {
            _ = futures::future::join_all((0..WRITERS).map(|_| write())) => unreachable!(),
            waited_for = renew => waited_for,
        };
        println!("renewals waited for {waited_for:?} writes");
        assert!(waited_for.iter().any(|writes| *writes < WRITERS / 2), "{waited_for:?}");
    });
}

//! Tests the limits of a sidecar's etcd API: oversized and malformed requests, large responses,
//! deadlines, and clients that try to use too much of its memory.

use super::{
    GrpcStream, Server, ZERO, all_changes, all_keys, block_on, grant, one_node, put, range,
    with_timeout,
};
use crate::{number_from_environment, permit};
use futures::StreamExt;
use futures::stream::{self, FuturesUnordered};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::frames::Format;
use paxos_ssh_server::etcd::messages::{
    Compare, Contend, DeleteRequest, Done, Empty, KeyValue, Lease, PutRequest, RangeRequest,
    Renewed, RequestOp, TxnRequest, TxnResponse, WatchCreate, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{INTERNAL, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, Status};
use rustix::process::Signal;

const MIB: usize = 1 << 20;
const KEY_BYTES_MAX: usize = 4096;

/// Builds a request for the `limit` keys with the smallest values.
fn sorted_by_value(limit: i64) -> RangeRequest {
    let (ascending, by_value) = (1, 4);
    RangeRequest { limit, sort_order: ascending, sort_target: by_value, ..all_keys() }
}

#[test]
fn bad_requests_are_refused_and_change_nothing() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        let put_sized = async |key_bytes: usize, value_bytes: usize| {
            let (key, value) = (vec![b'k'; key_bytes].into(), vec![0; value_bytes].into());
            client.call::<Done>(Method::Put, &PutRequest { key, value, ..Default::default() }).await
        };
        assert_eq!(put_sized(KEY_BYTES_MAX + 1, 0).await, Err(Status::TOO_LARGE));
        assert_eq!(put_sized(1, 3 * MIB / 2).await, Err(Status::TOO_LARGE));
        assert_eq!(put_sized(1, 2 * MIB).await.unwrap_err().code, RESOURCE_EXHAUSTED);
        // The bodies are a truncated gRPC frame, a frame with invalid protobuf, and no frame.
        for body in [&[0, 0, 0, 0, 9, 1][..], &[0, 0, 0, 0, 2, 0x0a, 0x7f], &[]] {
            let refused = client.open(Method::Put.grpc_path(), stream::iter([body.to_vec()])).await;
            assert_eq!(refused.err().unwrap().code, INTERNAL);
        }
        let mut gateway = sidecar.gateway().await;
        let deeply_nested = r#"{"success":[{"request_txn":"#.repeat(5000);
        for body in
            [r#"{"key":"#, r#"{"key":"*"}"#, r#"{"key":"YQ==","lease":1.5}"#, "[]", &deeply_nested]
        {
            let (status, response) = gateway.post("/v3/kv/put", body.to_owned()).await;
            assert_eq!((status, &response["code"]), (400, &INVALID_ARGUMENT.into()), "{response}");
        }
        assert_eq!(range(&client, all_keys()).await.header.unwrap().revision, 1);

        // Requests just within the limits succeed. A range may start at a key that is too long to
        // store, as happens when a client appends a zero byte to get the next page.
        put_sized(1, 1_572_800).await.unwrap();
        put_sized(KEY_BYTES_MAX, 0).await.unwrap();
        let key = [&[b'k'; KEY_BYTES_MAX][..], &[0]].concat().into();
        assert_eq!(range(&client, RangeRequest { key, ..all_keys() }).await.count, 0);
    });
}

/// Concatenates keys that have one letter each.
fn keys(entries: &[KeyValue]) -> String {
    entries.iter().map(|entry| entry.key[0] as char).collect()
}

/// A node sends at most 4 MiB in one response, so the sidecar must assemble these from parts.
#[test]
fn large_responses_and_large_revisions_arrive_complete() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        // The values sort in the opposite order to the keys.
        for (key, byte) in ["a", "b", "c", "d", "e", "f", "g"].into_iter().zip((0..7).rev()) {
            put(&client, key, vec![byte; MIB]).await;
        }
        check_large_ranges(&client).await;
        check_large_transaction_and_its_events(&client).await;
    });
}

async fn check_large_ranges(client: &Client) {
    for (request, expected, has_more) in [
        (all_keys(), "abcdefg", false),
        (RangeRequest { limit: 6, ..all_keys() }, "abcdef", true),
        (RangeRequest { limit: 7, min_mod_revision: 3, ..all_keys() }, "bcdefg", false),
        (sorted_by_value(6), "gfedcb", true),
    ] {
        let response = range(client, request).await;
        assert_eq!((&*keys(&response.kvs), response.more, response.count), (expected, has_more, 7));
        assert!(response.kvs.iter().all(|key| key.value.len() == MIB));
    }
}

async fn check_large_transaction_and_its_events(client: &Client) {
    let watch = WatchCreate { prev_kv: true, ..all_changes() };
    let mut unfragmented = GrpcStream::watch(client, watch.clone()).await;
    let mut fragmented = GrpcStream::watch(client, WatchCreate { fragment: true, ..watch }).await;
    let empty = RequestOp::default;
    let read = || RequestOp { request_range: Some(all_keys().into()), ..empty() };
    let write = PutRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let delete = DeleteRequest { key: "c".into(), range_end: ZERO, prev_kv: true };
    let write = RequestOp { request_put: Some(write.into()), ..empty() };
    let delete = RequestOp { request_delete_range: Some(delete.into()), ..empty() };
    let txn = TxnRequest { success: vec![read(), write, delete, read()], ..Default::default() };
    let result: TxnResponse = client.call(Method::Txn, &txn).await.unwrap();
    let [before, written, deleted, after] = result.responses.try_into().unwrap();
    assert_eq!(keys(&before.response_range.unwrap().kvs), "abcdefg");
    assert_eq!(written.response_put.unwrap().prev_kv.unwrap().value.len(), MIB);
    assert_eq!(keys(&deleted.response_delete_range.unwrap().prev_kvs), "cdefg");
    let after = after.response_range.unwrap().kvs;
    assert_eq!(after.iter().map(|key| key.value.len()).collect::<Vec<_>>(), [0, MIB]);

    // The transaction caused six events: one put and five deletions.
    assert_eq!(unfragmented.next::<WatchResponse>().await.events.len(), 6);
    for number in 1..=6 {
        let response: WatchResponse = fragmented.next().await;
        assert_eq!((response.events.len(), response.fragment), (1, number < 6));
    }
}

/// etcd's client sends the renewals of all its leases in such a burst.
#[test]
fn every_renewal_of_a_large_burst_gets_a_response() {
    const RENEWALS: usize = 30_000;
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        grant(&client, 1).await;
        let mut stream = GrpcStream::open(&client, Method::KeepAlive, &Lease { id: 1 }).await;
        (1..RENEWALS).for_each(|_| stream.send(&Lease { id: 1 }));
        for _ in 0..RENEWALS {
            assert!(stream.next::<Renewed>().await.ttl > 0);
        }
    });
}

/// `PAXOS_ETCD_STREAMS` sets the number of streams.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of a sidecar's memory"]
fn clients_that_do_not_read_use_little_memory_and_do_not_block_others() {
    // The sidecar must fetch 200 MiB for the reads before a watch's poll runs out of time.
    let _permit = permit::exclusive();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let streams = number_from_environment("PAXOS_ETCD_STREAMS", 300);
    block_on(async {
        let (client, stalled) = (sidecar.grpc().await, sidecar.grpc().await);
        put(&client, "large", vec![1; MIB]).await;
        // Use two connections, because the memory limit of a connection allows 9,830 watches.
        let connections = [&stalled, &sidecar.grpc().await];
        let opening = stream::iter(connections.into_iter().cycle().take(streams as usize));
        let opening = opening.map(|stalled| GrpcStream::watch(stalled, all_changes()));
        let mut unread: Vec<GrpcStream> = opening.buffered(64).collect().await;
        // Also leave 200 range responses of 1 MiB each unread.
        for _ in 0..200 {
            let (stalled, request) = (stalled.clone(), Format::Grpc.encode(&all_keys()));
            tokio::spawn(async move {
                let _unread =
                    stalled.open(Method::Range.grpc_path(), stream::iter([request])).await;
                std::future::pending::<()>().await;
            });
        }
        let mut active_watch = GrpcStream::watch(&client, all_changes()).await;
        for _ in 0..20 {
            let revision = put(&client, "k", vec![2; MIB / 4]).await;
            let event = active_watch.next::<WatchResponse>().await.events.remove(0);
            assert_eq!(event.kv.unwrap().mod_revision, revision);
        }
        let peak = sidecar.peak_mebibytes();
        println!("{streams} streams that are not read: the sidecar took {peak} MiB at most");
        // Buffering every response would take 5 MiB per stream, plus 200 MiB for the reads.
        assert!(peak < 300 + streams as usize / 40, "{peak} MiB");
        unread.clear();
    });
}

#[test]
fn a_transaction_that_repeats_a_large_range_too_often_is_refused() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        for key in 0..8 {
            put(&client, &key.to_string(), vec![key; MIB]).await;
        }
        // Each range is read in full to be sorted, although only one key is returned.
        let first = sorted_by_value(1);
        let read = RequestOp { request_range: Some(first.into()), ..Default::default() };
        let reads = |count| TxnRequest { success: vec![read.clone(); count], ..Default::default() };
        let done: TxnResponse = client.call(Method::Txn, &reads(6)).await.unwrap();
        assert_eq!(done.responses.len(), 6);
        let refused = client.call::<Done>(Method::Txn, &reads(24)).await;
        assert_eq!(refused, Err(Status::TOO_LARGE));
    });
}

#[test]
fn a_call_fails_at_its_deadline_although_its_client_stays_connected() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        for id in [1, 2] {
            grant(&client, id).await;
        }
        assert_eq!(gateway.post("/v3/lock/lock", r#"{"name":"YQ==","lease":1}"#).await.0, 200);
        // The second lease waits for the same lock, with a deadline of 100 milliseconds.
        gateway.header = Some(("grpc-timeout", "100m".to_owned()));
        let waiting = gateway.post("/v3/lock/lock", r#"{"name":"YQ==","lease":2}"#);
        const DEADLINE_EXCEEDED: u8 = 4;
        assert_eq!(with_timeout(waiting).await.1["code"], DEADLINE_EXCEEDED);
    });
}

/// Each comparison takes five bytes on the wire, but thirty times as much in memory.
#[test]
fn nested_transactions_are_limited_by_their_decoded_size() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let compare = vec![Compare { key: "k".into(), ..Default::default() }; 40];
    let nest = |inner: TxnRequest| {
        let nested = RequestOp { request_txn: Some(inner.into()), ..Default::default() };
        TxnRequest { success: vec![nested; 40], ..Default::default() }
    };
    // The transaction has 40 × 40 × 40 comparisons.
    let txn = Format::Grpc.encode(&nest(nest(TxnRequest { compare, ..Default::default() })));
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", "v").await;
        // While the node is paused, calls accumulate in the sidecar.
        cluster.signal("node1", Signal::STOP);
        let call = |_| client.open(Method::Txn.grpc_path(), stream::iter([txn.clone()]));
        let calls: FuturesUnordered<_> = (0..24).map(call).collect();
        let is_refused =
            calls.any(async |result| result.err() == Some(Status::TOO_MANY_REQUESTS)).await;
        cluster.signal("node1", Signal::CONT);
        assert!(is_refused);
    });
}

/// The sidecar keeps a cancelled campaign in memory until it has removed the candidate from the
/// election's queue, which requires a reachable cluster.
#[test]
fn cancelled_campaigns_count_towards_the_memory_limit_until_they_are_cleaned_up() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let value = bytes::Bytes::from(vec![0; MIB]);
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", "v").await;
        // While the node is paused, calls accumulate in the sidecar.
        cluster.signal("node1", Signal::STOP);
        // The timeout grows, so that requests reach the sidecar even on a slow machine.
        let campaign_and_cancel = |attempt: u64| {
            // Each call has its own lease, because a repeated call replaces the earlier one.
            let lease = attempt.cast_signed();
            let contend = Contend { name: "job".into(), lease, value: value.clone() };
            let client = &client;
            let call = async move { client.call::<Done>(Method::Campaign, &contend).await };
            tokio::time::timeout(std::time::Duration::from_millis(attempt / 4), call)
        };
        let calls = stream::iter(40..500).then(campaign_and_cancel);
        let is_refused =
            calls.any(async |result| result == Ok(Err(Status::TOO_MANY_REQUESTS))).await;
        cluster.signal("node1", Signal::CONT);
        assert!(is_refused);
    });
}

/// A node allows 32 concurrent commands per connection. If the sidecar sent more, it would drop the
/// connection, and all its requests would wait for a new SSH login.
#[test]
fn many_concurrent_status_calls_do_not_break_the_ssh_connection() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", "v").await;
        let get_status = |_| client.call::<Done>(Method::Status, &Empty {});
        let responses = futures::future::join_all((0..200).map(get_status)).await;
        let errors = responses.into_iter().filter_map(Result::err);
        assert_eq!(errors.filter(|error| *error != Status::TOO_MANY_REQUESTS).count(), 0);
    });
}

//! Tests oversized and malformed requests, large responses, and clients that stop reading.

use super::services::one_node;
use super::{Format, Server, Stream, ZERO, all_changes, all_keys, block_on, put, range};
use crate::{number_from_environment, permit};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, stream};
use paxos_ssh::internal::etcd::messages::{
    Compare, Contend, DeleteRequest, Done, Empty, GrantRequest, KeyValue, Lease, PutRequest,
    RangeRequest, Renewed, RequestOp, TxnRequest, TxnResponse, WatchCreate, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{INTERNAL, RESOURCE_EXHAUSTED, Status};
use rustix::process::Signal;

const MIB: usize = 1 << 20;

pub fn peak_mebibytes(server: &Server) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", server.process.0.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() / 1024
}

#[test]
fn bad_requests_are_refused_and_change_nothing() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        let write = async |key: usize, value: usize| {
            let (key, value) = (vec![b'k'; key].into(), vec![0; value].into());
            client.call::<Done>(Method::Put, &PutRequest { key, value, ..Default::default() }).await
        };
        assert_eq!(write(4097, 0).await, Err(Status::TOO_LARGE));
        assert_eq!(write(1, 3 * MIB / 2).await, Err(Status::TOO_LARGE));
        assert_eq!(write(1, 2 * MIB).await.unwrap_err().code, RESOURCE_EXHAUSTED);
        for body in [&[0, 0, 0, 0, 9, 1][..], &[0, 0, 0, 0, 2, 0x0a, 0x7f], &[]] {
            let refused = client.open(Method::Put.grpc_path(), stream::iter([body.to_vec()])).await;
            assert_eq!(refused.err().unwrap().code, INTERNAL);
        }
        let mut gateway = sidecar.gateway().await;
        let deep = r#"{"success":[{"request_txn":"#.repeat(5000);
        for body in [r#"{"key":"#, r#"{"key":"*"}"#, r#"{"key":"YQ==","lease":1.5}"#, "[]", &deep] {
            let (status, answer) = gateway.post("/v3/kv/put", body.to_owned()).await;
            assert_eq!((status, &answer["code"]), (400, &3.into()), "{answer}");
        }
        assert_eq!(range(&client, all_keys()).await.header.unwrap().revision, 1);

        write(1, 1_572_800).await.unwrap();
        write(4096, 0).await.unwrap();
        let key = [&[b'k'; 4096][..], &[0]].concat().into();
        assert_eq!(range(&client, RangeRequest { key, ..all_keys() }).await.count, 0);
    });
}

#[test]
fn answers_and_revisions_above_the_size_of_a_frame_arrive_whole() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let keys = |all: &[KeyValue]| all.iter().map(|it| it.key[0] as char).collect::<String>();
    block_on(async {
        let client = sidecar.grpc().await;
        for (key, byte) in ["a", "b", "c", "d", "e", "f", "g"].into_iter().zip((0..7).rev()) {
            put(&client, key, vec![byte; MIB]).await;
        }
        for (request, expected, more) in [
            (all_keys(), "abcdefg", false),
            (RangeRequest { limit: 6, ..all_keys() }, "abcdef", true),
            (RangeRequest { limit: 7, min_mod_revision: 3, ..all_keys() }, "bcdefg", false),
            (
                RangeRequest { limit: 6, sort_order: 1, sort_target: 4, ..all_keys() },
                "gfedcb",
                true,
            ),
        ] {
            let found = range(&client, request).await;
            assert_eq!((&*keys(&found.kvs), found.more, found.count), (expected, more, 7));
            assert!(found.kvs.iter().all(|key| key.value.len() == MIB));
        }
        let plan = WatchCreate { prev_kv: true, ..all_changes() };
        let mut whole = Stream::watch(&client, plan.clone()).await;
        let mut parts = Stream::watch(&client, WatchCreate { fragment: true, ..plan }).await;
        let none = RequestOp::default;
        let read = || RequestOp { request_range: Some(all_keys().into()), ..none() };
        let write = PutRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let delete = DeleteRequest { key: "c".into(), range_end: ZERO, prev_kv: true };
        let write = RequestOp { request_put: Some(write.into()), ..none() };
        let delete = RequestOp { request_delete_range: Some(delete.into()), ..none() };
        let txn = TxnRequest { success: vec![read(), write, delete, read()], ..Default::default() };
        let done: TxnResponse = client.call(Method::Txn, &txn).await.unwrap();
        let [before, written, deleted, after] = done.responses.try_into().unwrap();
        assert_eq!(keys(&before.response_range.unwrap().kvs), "abcdefg");
        assert_eq!(written.response_put.unwrap().prev_kv.unwrap().value.len(), MIB);
        assert_eq!(keys(&deleted.response_delete_range.unwrap().prev_kvs), "cdefg");
        let after = after.response_range.unwrap().kvs;
        assert_eq!(after.iter().map(|key| key.value.len()).collect::<Vec<_>>(), [0, MIB]);
        assert_eq!(whole.next::<WatchResponse>().await.events.len(), 6);
        for nth in 1..=6 {
            let part: WatchResponse = parts.next().await;
            assert_eq!((part.events.len(), part.fragment), (1, nth < 6));
        }
    });
}

/// etcd's client sends the renewals of all its leases in such a burst.
#[test]
fn a_burst_of_the_smallest_messages_is_answered() {
    const RENEWALS: usize = 30_000;
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        client.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id: 1 }).await.unwrap();
        let mut stream = Stream::open(&client, Method::KeepAlive, &Lease { id: 1 }).await;
        (1..RENEWALS).for_each(|_| stream.send(&Lease { id: 1 }));
        for _ in 0..RENEWALS {
            assert!(stream.next::<Renewed>().await.ttl > 0);
        }
    });
}

/// `PAXOS_ETCD_STREAMS` sets the number of streams.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of a sidecar's memory"]
fn clients_that_do_not_read_hold_little_memory_and_stop_no_other() {
    // The sidecar must fetch 200 MiB for the reads before a watch's poll runs out of time.
    let _permit = permit::exclusive();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let streams = number_from_environment("PAXOS_ETCD_STREAMS", 300);
    block_on(async {
        let (client, deaf) = (sidecar.grpc().await, sidecar.grpc().await);
        put(&client, "large", vec![1; MIB]).await;
        // Use two connections, because the memory limit of a connection allows 9,830 watches.
        let halves = [&deaf, &sidecar.grpc().await];
        let opening = stream::iter(halves.into_iter().cycle().take(streams as usize));
        let opening = opening.map(|deaf| Stream::watch(deaf, all_changes()));
        let mut unread: Vec<Stream> = opening.buffered(64).collect().await;
        for _ in 0..200 {
            let (deaf, request) = (deaf.clone(), Format::Grpc.encode(&all_keys()));
            tokio::spawn(async move {
                let _unread = deaf.open(Method::Range.grpc_path(), stream::iter([request])).await;
                std::future::pending::<()>().await;
            });
        }
        let mut lively = Stream::watch(&client, all_changes()).await;
        for _ in 0..20 {
            let revision = put(&client, "k", vec![2; MIB / 4]).await;
            let event = lively.next::<WatchResponse>().await.events.remove(0);
            assert_eq!(event.kv.unwrap().mod_revision, revision);
        }
        let peak = peak_mebibytes(&sidecar);
        println!("{streams} streams that are not read: the sidecar took {peak} MiB at most");
        // Buffering every response would take 5 MiB per stream, plus 200 MiB for the reads.
        assert!(peak < 300 + streams as usize / 40, "{peak} MiB");
        unread.clear();
    });
}

#[test]
fn a_transaction_cannot_multiply_a_large_range() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        for key in 0..8 {
            put(&client, &key.to_string(), vec![key; MIB]).await;
        }
        // Each range is read in full to be sorted, although only one key is returned.
        let first = RangeRequest { limit: 1, sort_order: 1, sort_target: 4, ..all_keys() };
        let read = RequestOp { request_range: Some(first.into()), ..Default::default() };
        let reads = |count| TxnRequest { success: vec![read.clone(); count], ..Default::default() };
        let done: TxnResponse = client.call(Method::Txn, &reads(6)).await.unwrap();
        assert_eq!(done.responses.len(), 6);
        let refused = client.call::<Done>(Method::Txn, &reads(24)).await;
        assert_eq!(refused, Err(Status::TOO_LARGE));
    });
}

#[test]
fn a_call_ends_at_its_deadline_although_its_client_stays() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        for id in [1, 2] {
            client.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id }).await.unwrap();
        }
        assert_eq!(gateway.post("/v3/lock/lock", r#"{"name":"YQ==","lease":1}"#).await.0, 200);
        gateway.header = Some(("grpc-timeout", "100m".to_owned()));
        let waiting = gateway.post("/v3/lock/lock", r#"{"name":"YQ==","lease":2}"#);
        assert_eq!(super::with_timeout(waiting).await.1["code"], 4);
    });
}

/// Each comparison takes five bytes on the wire, but thirty times as much in memory.
#[test]
fn transactions_of_many_small_parts_count_with_their_size_in_memory() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let compare = vec![Compare { key: "k".into(), ..Default::default() }; 40];
    let around = |inner: TxnRequest| {
        let nested = RequestOp { request_txn: Some(inner.into()), ..Default::default() };
        TxnRequest { success: vec![nested; 40], ..Default::default() }
    };
    let txn = Format::Grpc.encode(&around(around(TxnRequest { compare, ..Default::default() })));
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", "v").await;
        cluster.signal("node1", Signal::STOP);
        let call = |_| client.open(Method::Txn.grpc_path(), stream::iter([txn.clone()]));
        let calls: FuturesUnordered<_> = (0..24).map(call).collect();
        let is_refused = calls.any(async |it| it.err() == Some(Status::TOO_MANY_REQUESTS)).await;
        cluster.signal("node1", Signal::CONT);
        assert!(is_refused);
    });
}

/// The sidecar keeps a cancelled campaign in memory until it has removed the candidate from the
/// election's queue, which requires a reachable cluster.
#[test]
fn contenders_that_were_given_up_count_until_they_are_gone() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    let contend = Contend { name: "job".into(), lease: 1, value: vec![0; MIB].into() };
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", "v").await;
        cluster.signal("node1", Signal::STOP);
        // The timeout grows, so that requests reach the sidecar even on a slow machine.
        let give_up = |nth: u64| {
            let patience = std::time::Duration::from_millis(nth / 4);
            tokio::time::timeout(patience, client.call::<Done>(Method::Campaign, &contend))
        };
        let calls = stream::iter(40..500).then(give_up);
        let is_refused = calls.any(async |it| it == Ok(Err(Status::TOO_MANY_REQUESTS))).await;
        cluster.signal("node1", Signal::CONT);
        assert!(is_refused);
    });
}

/// A node allows 32 concurrent commands per connection. If the sidecar sent more, it would drop the
/// connection, and all its requests would wait for a new SSH login.
#[test]
fn many_questions_about_the_cluster_share_one_connection() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        put(&client, "k", "v").await;
        let ask = |_| client.call::<Done>(Method::Status, &Empty {});
        let answers = futures::future::join_all((0..200).map(ask)).await;
        let unanswered = answers.into_iter().filter_map(Result::err);
        assert_eq!(unanswered.filter(|it| *it != Status::TOO_MANY_REQUESTS).count(), 0);
    });
}

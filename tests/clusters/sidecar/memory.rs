//! Tests that a sidecar stays within the memory limit of the Kubernetes example, whatever clients
//! send or leave unread.

use super::{Response, Sidecar};
use crate::coordination::one_node;
use crate::permit;
use std::io::Read;
use std::process::Stdio;
use support::{ChildGuard, Cluster, poll_until};

const MIB: usize = 1 << 20;

/// The limit in `k8s/examples/application.yaml`, minus an allowance for the binary's code.
const LIMIT_MIB: usize = 128 - 16;

/// Starts a sidecar with the allocator's setting from the example.
fn start_as_in_example(cluster: &Cluster) -> Sidecar {
    const VARIABLE: &str = "MIMALLOC_PURGE_DELAY";
    let manifest = include_str!("../../../k8s/examples/application.yaml");
    let (_, rest) = manifest.split_once(VARIABLE).unwrap();
    let value = rest.split('\'').nth(1).unwrap();
    Sidecar::spawn(cluster, &[], Stdio::inherit(), &[(VARIABLE, value)])
}

#[track_caller]
fn assert_peak_memory_is_within_limit(sidecar: &Sidecar) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", sidecar.process.0.id()));
    let status = status.unwrap();
    let mebibytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10
    };
    // Exclude the mapped code, whose size depends on the build profile.
    let peak = mebibytes("VmHWM:") - mebibytes("RssFile:");
    println!("the sidecar used {peak} MiB");
    assert!(peak < LIMIT_MIB, "the sidecar used {peak} MiB");
}

/// Starts a `paxos` command and reads only the first byte of its output.
fn start_stalled_command(sidecar: &Sidecar, args: &[&str], input: Stdio) -> ChildGuard {
    let mut command = sidecar.paxos_command();
    command.args(args);
    let mut child = ChildGuard(command.stdin(input).stdout(Stdio::piped()).spawn().unwrap());
    child.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    child
}

#[test]
fn large_bodies_wait_for_memory_on_both_sockets() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (sidecar, value) = (&Sidecar::start(&cluster, &[]), &vec![0; MIB]);
    std::thread::scope(|scope| {
        for _ in 0..100 {
            scope.spawn(|| sidecar.request_with("PUT /v1/kv/k?timeout=60s", "", value).expect(200));
        }
        for _ in 0..40 {
            scope.spawn(|| sidecar.paxos(&[b"--timeout=60s", b"put", b"k", b"-"], value).expect(0));
        }
    });
    assert_peak_memory_is_within_limit(sidecar);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of a sidecar's memory"]
fn unread_responses_use_bounded_memory_and_their_clients_are_evicted() {
    let _permit = permit::exclusive();
    let cluster = one_node();
    let (sidecar, value) = (start_as_in_example(&cluster), vec![b'v'; MIB]);
    for key in 0..8 {
        sidecar.request_with(&format!("PUT /v1/kv/large/{key}"), "", &value).expect(200);
    }
    let send = |count, target: &str, body: &[u8]| {
        (0..count).map(|_| sidecar.send(target, "", body)).collect::<Vec<_>>()
    };
    // These responses total 260 MiB, and are not read until later.
    let unread = [
        send(100, "GET /v1/kv/large/0?timeout=8s", b""),
        send(20, "GET /v1/kv?prefix=large/&timeout=8s", b""),
    ];
    sidecar.request_with("PUT /v1/kv/small?timeout=60s", "", b"1").expect(200);
    let is_idle = || sidecar.metric("paxos_sidecar_requests_in_progress") == "0";
    poll_until("no request is in progress", || is_idle().then_some(()));
    assert_eq!(sidecar.request("GET /v1/kv/small").body, b"1");
    // This request waits until a client that holds memory is evicted.
    assert_eq!(sidecar.request("GET /v1/kv/large/1?timeout=60s").expect(200).body, value);
    let responses: Vec<Response> = unread.into_iter().flatten().map(Response::read).collect();
    assert!(responses.iter().all(|response| [200, 503].contains(&response.status)));
    assert!(
        responses.iter().any(|response| response.status == 503 && response.error_code() == "busy")
    );

    // Large streams and transactions all succeed if their clients do read.
    let streams = [
        send(30, "GET /v1/export?prefix=large/&timeout=60s", b""),
        send(30, "GET /v1/watch?prefix=large/&from_revision=1&limit=8&timeout=60s", b""),
        send(30, "POST /v1/txn?timeout=60s", b"then put small 2\nthen get large/0"),
    ];
    std::thread::scope(|scope| {
        for stream in streams.into_iter().flatten() {
            scope.spawn(|| assert!(Response::read(stream).expect(200).body.len() > MIB));
        }
    });
    assert_peak_memory_is_within_limit(&sidecar);
}

#[test]
fn lists_on_the_socket_match_those_of_a_node_and_stalled_readers_use_bounded_memory() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let small = (0..9000).map(|key| format!("{{\"key\":\"small/{key}\",\"value\":\"\\t\"}}\n"));
    sidecar.request_with("POST /v1/import", "", small.collect::<String>().as_bytes()).expect(200);
    for key in 0..60 {
        sidecar.request_with(&format!("PUT /v1/kv/large/{key}"), "", &[b'v'; MIB]).expect(200);
    }
    check_lists_match_those_of_a_node(&cluster, &sidecar);
    check_stalled_readers(&sidecar);
    check_stalled_batches(&cluster, &sidecar);
    assert_peak_memory_is_within_limit(&sidecar);
}

fn check_lists_match_those_of_a_node(cluster: &Cluster, sidecar: &Sidecar) {
    for args in [
        "list small/",
        "list small/ -o json",
        "list small/ -o json --limit 8192",
        "list small/ -o json --limit 8500 --after small/1 --keys-only",
        "list large/1 -o json",
        "list nothing -o json",
    ] {
        let split: Vec<&[u8]> = args.split(' ').map(str::as_bytes).collect();
        let node_output = cluster.ssh("node1", &format!("paxos {args}")).expect(0).stdout;
        assert!(sidecar.paxos(&split, b"").expect(0).stdout == node_output, "{args}");
    }
}

/// A list waits for a stalled reader, and still shows the keys as they were when it started.
fn check_stalled_readers(sidecar: &Sidecar) {
    let list =
        || start_stalled_command(sidecar, &["--timeout=60s", "list", "large/"], Stdio::null());
    let mut lists = [list(), list(), list()];
    sidecar.request("DELETE /v1/kv/large/9").expect(200);
    let text = std::io::read_to_string(lists[0].0.stdout.take().unwrap()).unwrap();
    assert_eq!((text.lines().count(), lists[0].0.wait().unwrap().code()), (60, Some(0)));
}

/// Together, these batches request far more than the sidecar has memory for, and read nothing.
/// Another client is still served, if necessary after some of them have been disconnected.
fn check_stalled_batches(cluster: &Cluster, sidecar: &Sidecar) {
    std::fs::write(cluster.path("batch"), "get large/0\n".repeat(200)).unwrap();
    let _batches = [(); 12].map(|()| {
        let input = std::fs::File::open(cluster.path("batch")).unwrap();
        start_stalled_command(sidecar, &["batch", "--window=1024", "--timeout=60s"], input.into())
    });
    assert_eq!(sidecar.request("GET /v1/kv/large/1?timeout=60s").expect(200).body.len(), MIB);
}

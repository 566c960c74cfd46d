//! Tests what the clients of a sidecar see while it reaches no node, or only one that lags.

use super::Sidecar;
use crate::coordination::one_node;
use crate::permit;
use serde_json::Value;
use support::{Cluster, poll_until};

/// Returns the JSON objects of a stream, once its headers have arrived.
fn objects(sidecar: &Sidecar, target: &str, headers: &str) -> impl Iterator<Item = Value> + use<> {
    let mut lines = sidecar.response_lines(target, headers);
    assert!(lines.next().unwrap().contains("200"));
    lines
        .filter_map(|line| serde_json::from_str(line.trim_start_matches("data: ")).ok())
        .filter(Value::is_object)
}

#[test]
fn http_streams_report_an_outage_and_continue_after_it() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let campaign = format!("POST /v1/election/e?lease={}", sidecar.grant_lease());
    let token = sidecar.request_with(&campaign, "", b"me").expect(200).json()["token"].clone();
    let mut watches = ["", "accept: text/event-stream\r\n"]
        .map(|headers| objects(&sidecar, "GET /v1/watch/k", headers));
    let mut leaders = objects(&sidecar, "GET /v1/election/e", "");
    let leader = leaders.next().unwrap();

    cluster.kill("node1");
    for watch in &mut watches {
        let report = watch.find(|line| line["warning"].is_string()).unwrap();
        assert_eq!(report["type"], "progress");
        assert_eq!(report["revision"], token);
    }
    let report = leaders.next().unwrap();
    assert!(report["warning"].is_string() && report["token"] == token, "{report}");

    cluster.start_node("node1");
    assert_eq!(leaders.next().unwrap(), leader);
    for watch in &mut watches {
        assert_eq!(watch.find(|line| line["warning"].is_null()).unwrap()["type"], "progress");
    }
    sidecar.request_with("PUT /v1/kv/k?timeout=30s", "", b"v").expect(200);
    for watch in &mut watches {
        assert_eq!(watch.find(|line| line["type"] != "progress").unwrap()["value"], "v");
    }
}

/// Requests that show that the key `k` was deleted, each with its HTTP status. `LEASE` stands for
/// the revoked lease of that key.
const SHOWS_DELETION: [(&str, &str, u16); 8] = [
    ("GET /v1/kv/k", "", 404),
    ("GET /v1/kv/k?consistency=local", "", 404),
    ("DELETE /v1/kv/k", "", 404),
    ("PUT /v1/kv/k", "if-match: \"1\"\r\n", 412),
    ("PUT /v1/lease/LEASE", "", 404),
    ("GET /v1/lease", "", 200),
    ("GET /v1/kv?prefix=k", "", 200),
    ("DELETE /v1/kv?prefix=k", "", 200),
];

#[test]
fn a_local_read_does_not_return_a_key_that_any_response_has_shown_as_deleted() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    // Each request needs its own sidecar, because any of them would raise a shared floor.
    let sidecars = Sidecar::start_several(&cluster, SHOWS_DELETION.len() + 1);
    let lease = sidecars[0].grant_lease();
    cluster.ssh("node1", &format!("paxos put k old --lease {lease}")).expect(0);
    cluster.ssh("node3", "paxos get k").expect(0);
    // node3 must have applied the put durably, and must miss the deletion.
    cluster.ssh("node3", "paxos put other v").expect(0);
    cluster.kill("node3");
    cluster.ssh("node1", &format!("paxos --timeout 30s lease revoke {lease}")).expect(0);
    cluster.ssh("node2", "paxos --timeout 30s get other").expect(0);
    for (sidecar, (target, headers, status)) in sidecars.iter().zip(SHOWS_DELETION) {
        sidecar.request_with(&target.replace("LEASE", &lease), headers, b"").expect(status);
    }
    sidecars.last().unwrap().paxos(&[b"get", b"k"], b"").expect(3);

    // A node that is up to date still serves local reads without a quorum.
    cluster.kill("node2");
    for sidecar in &sidecars {
        sidecar.request("GET /v1/kv/k?consistency=local").expect(404);
    }

    cluster.kill("node1");
    cluster.start_node("node3");
    poll_until("node3 responds", || cluster.status("node3"));
    let reads: Vec<_> = sidecars
        .iter()
        .map(|sidecar| sidecar.send("GET /v1/kv/k?consistency=local&timeout=2s", "", b""))
        .collect();
    let statuses: Vec<u16> = reads.into_iter().map(|it| super::Response::read(it).status).collect();
    assert_eq!(statuses, vec![503; sidecars.len()], "in the order of {SHOWS_DELETION:?}");
}

//! Tests the resources of a sidecar's own HTTP API (`/v1/…`): keys, history, transactions, watches,
//! leases, locks and the cluster's status.

use super::{Response, Sidecar};
use crate::coordination::one_node;
use crate::permit;
use serde_json::Value;
use support::{Cluster, poll_until};

#[test]
fn requests_for_keys_and_for_the_status_get_the_expected_http_responses() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let revision = check_create_and_read(&sidecar);
    check_compare_and_swap(&sidecar, revision);
    check_idempotency_keys(&sidecar);
    check_invalid_requests(&sidecar);
    check_status_and_metrics(&sidecar);
}

/// Creates the key `k`, and returns its revision, which is also its ETag.
fn check_create_and_read(sidecar: &Sidecar) -> u64 {
    assert_eq!(sidecar.request("GET /v1/kv/k").expect(404).error_code(), "not_found");
    let written =
        sidecar.request_with("PUT /v1/kv/k", "if-none-match: *\r\n", b"one\n").expect(200);
    let first = written.json()["revision"].as_u64().unwrap();
    assert_eq!(written.header("etag"), Some(format!("\"{first}\"").as_str()));
    let read = sidecar.request("GET /v1/kv/k").expect(200);
    assert_eq!((&read.body[..], read.header("etag")), (&b"one\n"[..], written.header("etag")));
    let if_changed = format!("if-none-match: \"{first}\"\r\n");
    assert!(sidecar.request_with("GET /v1/kv/k", &if_changed, b"").expect(304).body.is_empty());
    let head = sidecar.request("HEAD /v1/kv/k").expect(200);
    assert_eq!((head.body.len(), head.header("content-length")), (0, Some("4")));
    let json = sidecar.request_with("GET /v1/kv/k", "accept: application/json\r\n", b"").json();
    assert_eq!((&json["value"], &json["version"]), (&"one\n".into(), &1.into()));

    first
}

/// `first` is the current revision of `k`. A failed condition gives 412 if it is in a header, and
/// 409 if it is in the query.
fn check_compare_and_swap(sidecar: &Sidecar, first: u64) {
    let if_unchanged = format!("if-match: \"{first}\"\r\n");
    let swapped = sidecar.request_with("PUT /v1/kv/k", &if_unchanged, b"two").expect(200);
    let second = swapped.json()["revision"].clone();
    let failed = sidecar.request_with("PUT /v1/kv/k", &if_unchanged, b"three").expect(412);
    assert_eq!(
        (failed.error_code(), &failed.json()["error"]["revision"]),
        ("condition_failed".into(), &second)
    );
    assert_eq!(
        sidecar.request_with("PUT /v1/kv/k", "if-none-match: *\r\n", b"3").expect(412).error_code(),
        "condition_failed"
    );
    sidecar.request_with(&format!("PUT /v1/kv/k?revision={first}"), "", b"three").expect(409);
    sidecar.request_with("PUT /v1/kv/k?revision=0", "", b"three").expect(409);
    sidecar.request_with(&format!("DELETE /v1/kv/k?revision={first}"), "", b"").expect(409);
    sidecar.request_with(&format!("PUT /v1/kv/k?revision={second}"), "", b"three").expect(200);
}

/// A repeated write is applied only once. A different write with the same ID is refused.
fn check_idempotency_keys(sidecar: &Sidecar) {
    let idempotency_key = "idempotency-key: \"job-7\"\r\n";
    let applied = sidecar.request_with("PUT /v1/kv/once", idempotency_key, b"1").expect(200).json();
    sidecar.request_with("PUT /v1/kv/once", "", b"2").expect(200);
    assert_eq!(
        sidecar.request_with("PUT /v1/kv/once", idempotency_key, b"1").expect(200).json(),
        applied
    );
    assert_eq!(sidecar.request("GET /v1/kv/once").body, b"2");
    sidecar.request_with("PUT /v1/kv/once", idempotency_key, b"3").expect(400);
    sidecar.request("DELETE /v1/kv/once").expect(200);
    sidecar.request("DELETE /v1/kv/once").expect(404);
}

fn check_invalid_requests(sidecar: &Sidecar) {
    // A value may have up to 1.5 MiB, and a key up to 4,096 bytes.
    let largest = vec![b'v'; 3 << 19];
    sidecar.request_with("PUT /v1/kv/long", "", &largest).expect(200);
    assert_eq!(sidecar.request("GET /v1/kv/long").body, largest);
    let too_large = [&largest[..], b"v"].concat();
    assert_eq!(
        sidecar.request_with("PUT /v1/kv/long", "", &too_large).expect(413).error_code(),
        "too_large"
    );
    let long_key = format!("GET /v1/kv/{}", "k".repeat(4097));
    assert_eq!(sidecar.request(&long_key).expect(413).error_code(), "too_large");
    for target in [
        "GET /v1/kv/%zz",
        "GET /v1/kv/k?timeout=1h",
        "GET /v1/kv/k?colour=red",
        "PUT /v1/kv/k?revision=x",
        "GET /v1/kv/?limit=0",
    ] {
        assert_eq!(sidecar.request(target).expect(400).error_code(), "usage", "{target}");
    }
    assert_eq!(
        sidecar.request("POST /v1/kv/k").expect(405).header("allow"),
        Some("get, head, put, delete")
    );
    let read_only = sidecar.request("DELETE /v1/cluster/leader").expect(405);
    assert_eq!(read_only.header("allow"), Some("get, head"));
    sidecar.request("GET /v2/kv/k").expect(404);
}

/// Runs last, because it expects the metrics to count a request that was too large.
fn check_status_and_metrics(sidecar: &Sidecar) {
    let leader = sidecar.request("GET /v1/cluster/leader").expect(200).json();
    assert_eq!((&leader["leader"], &leader["id"]), (&"node1".into(), &"1".into()));
    let members = sidecar.request("GET /v1/cluster/members?timeout=3s").expect(200).json();
    assert_eq!(members["members"][0]["name"], "node1");
    let ready = || sidecar.request("GET /readyz?verbose");
    poll_until("the sidecar is ready", || (ready().status == 200).then_some(()));
    assert_eq!(ready().body, b"[+]cluster ok\nok\n");
    assert_eq!(sidecar.request("GET /livez").expect(200).body, b"ok\n");
    let refused = "paxos_sidecar_requests_total{interface=\"http\",code=\"too_large\"}";
    assert!(sidecar.metric(refused).parse::<u64>().unwrap() >= 1);
}

#[test]
fn the_history_of_a_key_is_a_stream_that_ends() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    // The key is `/app/past`. Its leading slash is the second slash in the path.
    sidecar.request_with("PUT /v1/kv//app/past", "", b"v");
    let history: Vec<String> =
        sidecar.response_lines("GET /v1/history//app/past?values=true", "").collect();
    let has = |text: &str| history.iter().any(|line| line.contains(text));
    assert!(has(r#""value":"v""#) && has(r#"{"type":"end","first_revision":1,"#), "{history:?}");
}

fn post(sidecar: &Sidecar, path: &str, body: &str) -> Response {
    sidecar.request_with(&format!("POST {path}"), "", body.as_bytes())
}

/// The keys in this test start with a slash, so paths such as `/v1/kv//app/a` have two.
#[test]
fn transactions_leases_locks_and_watches_work_through_a_sidecar() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster, &[]);
    check_transaction_and_watch_across_a_node_failure(&cluster, &sidecar);
    check_leases_elections_and_locks(&sidecar);
    check_import_and_export(&sidecar);
    check_error_statuses(&cluster, &sidecar);
}

fn check_transaction_and_watch_across_a_node_failure(cluster: &Cluster, sidecar: &Sidecar) {
    let mut lines = sidecar.response_lines("GET /v1/watch?prefix=/app/a", "");
    assert!(lines.next().unwrap().contains("200"));
    let result =
        post(sidecar, "/v1/txn", "if absent /app/a\nthen put /app/a 1\nthen put /app/ab 2")
            .expect(200)
            .json();
    assert_eq!(result["succeeded"], true);
    cluster.kill("node1");
    assert_eq!(sidecar.request("DELETE /v1/kv?prefix=/app/a").expect(200).json()["deleted"], 2);
    let kinds = lines
        .filter_map(|line| Some(serde_json::from_str::<Value>(&line).ok()?.get("type")?.clone()));
    assert_eq!(kinds.take(4).collect::<Vec<_>>(), ["put", "put", "delete", "delete"]);
    // A client of server-sent events resumes after the transaction. Only the last event of a
    // revision has an ID, so that a client never resumes in the middle of a revision.
    let resumed = format!("accept: text/event-stream\r\nlast-event-id: {}\r\n", result["revision"]);
    let events = sidecar.response_lines("GET /v1/watch?prefix=/app/a", &resumed);
    let fields: Vec<String> = events
        .filter(|line| line.starts_with("id:") || line.starts_with("event:"))
        .take(3)
        .collect();
    assert_eq!(fields, ["event: delete", "id: 2", "event: delete"]);
    assert_eq!(
        sidecar.request(&format!("GET /v1/kv//app/a?revision={}", result["revision"])).body,
        b"1"
    );
}

fn check_leases_elections_and_locks(sidecar: &Sidecar) {
    let (first, second) = (sidecar.grant_lease(), sidecar.grant_lease());
    let elected = post(sidecar, &format!("/v1/election//app/m?lease={first}"), "me").expect(200);
    let token = elected.json()["token"].clone();
    assert!(
        sidecar
            .response_lines("GET /v1/election//app/m", "")
            .any(|line| line.contains(r#""value":"me""#))
    );
    // The election's leader also holds the lock of the same name, until its lease is revoked.
    let refused = post(sidecar, &format!("/v1/lock//app/m?lease={second}&wait=0s"), "");
    assert_eq!(refused.expect(409).error_code(), "not_acquired");
    sidecar.request(&format!("PUT /v1/lease/{first}")).expect(200);
    sidecar.request(&format!("DELETE /v1/lease/{first}")).expect(200);
    sidecar.request(&format!("GET /v1/lease/{first}")).expect(404);
    // The next holder gets a larger fencing token.
    let args: [&[u8]; 5] = [b"lock", b"/app/m", b"--", b"printenv", b"PAXOS_LOCK_TOKEN"];
    assert!(
        sidecar.paxos(&args, b"").expect(0).stdout().trim().parse::<u64>().ok() > token.as_u64()
    );
}

fn check_import_and_export(sidecar: &Sidecar) {
    let report = post(sidecar, "/v1/import", r#"{"key":"/app/i","value":"v"}"#).expect(200).json();
    assert_eq!(report["imported"], 1);
    assert!(
        sidecar
            .response_lines("GET /v1/export?prefix=/app/", "")
            .any(|line| line.contains("/app/i"))
    );
    assert_eq!(sidecar.request("GET /v1/kv?prefix=/app/&count").json()["count"], 1);
}

fn check_error_statuses(cluster: &Cluster, sidecar: &Sidecar) {
    for (target, status) in [
        ("GET /v1/watch//app/a?from_revision=99", 409),
        ("GET /v1/watch//app/a?limit=0", 400),
        ("POST /v1/compact?revision=1", 403),
        ("POST /v1/lock//app/m", 400),
        ("POST /v1/txn", 400),
        ("DELETE /v1/kv", 400),
        ("DELETE /v1/kv?prefix=", 400),
    ] {
        // `error_code` also checks that the error has a message and a hint.
        sidecar.request(target).expect(status).error_code();
    }
    cluster.ssh("node2", "paxos compact 3").expect(0);
    assert_eq!(
        sidecar.request("GET /v1/watch//app/a?from_revision=1").expect(410).error_code(),
        "compacted"
    );
}

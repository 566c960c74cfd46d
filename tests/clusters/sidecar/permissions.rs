//! Tests what happens to open connections when a sidecar's certificate is replaced.

use super::{Sidecar, one_node, swap_secret, wait_for_writes, write_during};
use crate::permit;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use support::{ChildGuard, poll_until};

#[test]
fn open_connections_survive_a_renewal_and_lose_permissions_that_are_removed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let certify = |rights: &str| {
        let reloads = || sidecar.metric("paxos_sidecar_keys_reloads_total");
        let before = reloads();
        cluster.keys(&["issue", "app", "--role", rights]).expect(0);
        swap_secret(&cluster);
        poll_until("the new certificate is in use", || (reloads() != before).then_some(()));
    };
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.env("PAXOS_SOCKET", sidecar.folder.join("paxos.sock")).arg("batch");
    let mut batch =
        ChildGuard(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut responses = BufReader::new(batch.0.stdout.take().unwrap()).lines();
    let mut batch_writes = |key: &str| {
        let _may_have_exited = writeln!(batch.0.stdin.as_mut().unwrap(), "put {key} v");
        responses.next();
        cluster.ssh("node1", &format!("paxos get {key}")).code() == 0
    };
    let [mut kept, removed] = ["own/k", "pay/k"].map(|key| {
        let mut lines = sidecar.stream(&format!("GET /v1/watch/{key}"), "");
        assert!(lines.next().unwrap().contains("200"));
        lines
    });
    assert!(batch_writes("pay/first"));
    certify("write");
    assert!(batch_writes("pay/renewed"));

    let written = write_during(&sidecar, |count| {
        certify("write:own/,write:w/");
        wait_for_writes(count, 10);
    });
    for key in ["pay/k", "own/k"] {
        cluster.ssh("node1", &format!("paxos put {key} secret")).expect(0);
    }
    assert!(!batch_writes("pay/narrowed"));
    let rest: String = removed.collect();
    assert!(rest.contains("denied") && !rest.contains("secret"), "{rest}");
    assert!(kept.any(|line| line.contains("secret")));
    let listed = sidecar.ask("GET /v1/kv/?prefix=w/").expect(200).json();
    assert!(!written.is_empty());
    assert!(listed["items"].as_array().unwrap().iter().all(|item| item["version"] == 1));
}

//! Tests `paxos batch` on a sidecar's socket, where the sidecar runs the lines as its own calls.

use super::Sidecar;
use crate::coordination::{Background, one_node};
use crate::permit;
use serde_json::Value;
use std::io::Write;
use support::poll_until;

/// One line of each kind that the sidecar runs in a different way, and lines that fail.
const LINES: &str = r#"put a 1
# comment

@mine put b "two
lines" --request-id r1
get a
get none
list ''
@quoted\ list '' --limit 1 --keys-only
list '' --count
list a --revision 1000
lease grant 1h --id a1
put c 3 --lease a1
get c
lock job --lease a1
txn '{"if":[{"key":"a","absent":true}],"else":[{"op":"get","key":"b"}]}'
put a 2 --if-absent
@v version
version
help get
watch a
nonsense
delete a --timeout 10m
lease revoke a1
lock --show job
list ''
"#;

#[test]
fn a_sidecar_responds_to_a_batch_as_a_node_does() {
    let _permit = permit::ordinary();
    let [direct, behind_sidecar] = [(); 2].map(|()| one_node());
    let sidecar = Sidecar::start(&behind_sidecar, &[]);
    let large = format!("put large {}\nget large\n", "v".repeat(100_000));
    let endless = format!("get b\nput large {}", "v".repeat(3 << 20));
    let ends = ["put d 1", "delete d", "put d 'open\nget d\n", "put d {\"a\":1}\nget d\n"];
    for input in [LINES, &large, &endless, "\u{feff}get b\r\n"].into_iter().chain(ends) {
        let expected = direct.ssh_input("node1", "paxos batch", input.as_bytes());
        let found = sidecar.paxos(&[b"batch"], input.as_bytes());
        let start = &input[..input.len().min(40)];
        assert_eq!(found.stdout(), expected.stdout(), "{start}");
        assert_eq!(found.code(), expected.code(), "{start}");
    }
}

#[test]
fn a_wide_window_keeps_the_order_of_the_responses() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &["--requests-max=4"]);
    sidecar.request_with("PUT /v1/kv/large", "", &[b'v'; 1 << 20]).expect(200);
    let input = "put k v\nget large\nlist k\nversion\n".repeat(30);
    let output = sidecar.paxos(&[b"batch", b"--window=1024", b"--timeout=60s"], input.as_bytes());
    let responses = output.expect(0).events();
    assert_eq!(responses.len(), 120);
    for (number, response) in (1..).zip(responses) {
        assert_eq!((&response["id"], &response["ok"]), (&Value::from(number), &Value::from(true)));
    }
}

#[test]
fn the_lock_request_of_an_interrupted_batch_leaves_the_queue() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let wait_for_queue = |length: &str| {
        poll_until(&format!("the queue has {length} keys"), || {
            let counted = cluster.ssh("node1", "paxos list job/ --count").stdout();
            (counted.trim() == length).then_some(())
        });
    };
    let [holder, waiter] = [(); 2].map(|()| sidecar.grant_lease());
    sidecar.request(&format!("POST /v1/lock/job?lease={holder}")).expect(200);
    let mut batch = Background::start(sidecar.paxos_command().arg("batch"));
    writeln!(batch.process.0.stdin.as_mut().unwrap(), "lock job --lease {waiter}").unwrap();
    wait_for_queue("2");
    drop(batch);
    wait_for_queue("1");
    sidecar.request(&format!("PUT /v1/lease/{waiter}")).expect(200);
}

#[test]
fn the_deletes_of_an_interrupted_batch_do_not_hold_up_a_lock() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    for (window, is_node_killed) in [("1", false), ("1024", false), ("1", true), ("1024", true)] {
        let mut batch =
            Background::start(sidecar.paxos_command().args(["batch", "--window", window]));
        let mut input = batch.process.0.stdin.take().unwrap();
        let feeder = std::thread::spawn(move || {
            while input.write_all(b"put scratch x\ndelete --prefix jobs/\n").is_ok() {}
        });
        for _ in 0..10 {
            batch.next_line();
        }
        if is_node_killed {
            cluster.kill("node1");
        }
        drop(batch);
        feeder.join().unwrap();
        if is_node_killed {
            cluster.start_node("node1");
            sidecar.request("GET /v1/kv/scratch?timeout=30s").expect(200);
        }
        sidecar.paxos(&[b"lock", b"jobs/report", b"--wait=10s", b"--", b"true"], b"").expect(0);
    }
}

//! Tests that every interface delivers the whole of a response that does not fit into one frame, or
//! fails. Also tests input that has been cut off, and the mode of files that receive secrets.

use super::{one_node, sh};
use crate::sidecar::Sidecar;
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{KeyRange, Op, OpResult, Txn};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use support::{ALL_ROLES, Cluster, Quorums, paxos_ctl};

/// The number of keys under `q/`. Their values take 6 MB, and a frame holds 4 MiB.
const JOBS: usize = 60;

/// Reads the jobs, and deletes them. The last read sees the transaction's own writes.
const DRAIN: &str = concat!(
    r#"{"then":[{"op":"get","prefix":"q/"},{"op":"delete","prefix":"q/","prev":true},"#,
    r#"{"op":"put","key":"q","value":"done"},{"op":"get","prefix":"q"}]}"#
);

fn fill_queue(cluster: &Cluster) {
    let value = "v".repeat(100_000);
    let line = |job| format!("{}\n", json!({"key": format!("q/{job:02}"), "value": value}));
    let lines: String = (0..JOBS).map(line).collect();
    cluster.ssh_input("node1", "paxos import", lines.as_bytes()).expect(0);
}

fn length(list: &Value) -> usize {
    list.as_array().unwrap().len()
}

/// Starts `node1`, the node `edge` that stores no data, and a sidecar.
fn start() -> (Cluster, Sidecar) {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES), ("edge", "")], Quorums::Majority);
    let sidecar = Sidecar::start(&cluster, &[]);
    (cluster, sidecar)
}

#[test]
fn a_transaction_returns_all_that_it_reads_and_deletes() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start();
    let line = format!("txn '{DRAIN}'\n");
    let routes: [(&str, &dyn Fn() -> Value); 5] = [
        ("ssh", &|| cluster.ssh_input("edge", "paxos txn --json", DRAIN.as_bytes()).json()),
        ("batch", &|| cluster.ssh_input("node1", "paxos batch", line.as_bytes()).json()),
        ("local", &|| sh(&cluster, &format!("paxos txn --json '{DRAIN}'")).json()),
        ("socket", &|| sidecar.paxos(&[b"txn", b"--json"], DRAIN.as_bytes()).json()),
        ("HTTP", &|| sidecar.request_with("POST /v1/txn", "", DRAIN.as_bytes()).json()),
    ];
    for (route, drain) in routes {
        fill_queue(&cluster);
        let results = drain()["results"].take();
        assert_eq!(length(&results[0]["items"]), JOBS, "{route}");
        assert!(results[0]["items"] == results[1]["previous"], "{route}");
        assert_eq!(results[0]["more"], false, "{route}");
        assert_eq!(length(&results[3]["items"]), 1, "{route}");
    }
    fill_queue(&cluster);
    let client = Client::open(cluster.ssh_config()).unwrap();
    let delete = Op::Delete { keys: KeyRange::prefix("q/"), previous: true };
    let results = client.txn(Txn::of(vec![delete])).unwrap().results.unwrap();
    assert!(matches!(&results[0], OpResult::Delete { previous, .. } if previous.len() == JOBS));
}

#[test]
fn a_transaction_whose_results_are_gone_fails_and_says_that_it_was_applied() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    fill_queue(&cluster);
    let drain = format!("paxos txn --json --request-id drain '{DRAIN}'");
    let revision = sh(&cluster, &drain).expect(0).json()["revision"].as_u64().unwrap();
    sh(&cluster, &format!("paxos put a 1 && paxos put a 2 && paxos compact {}", revision + 2))
        .expect(0);
    let error = sh(&cluster, &drain).expect(1).json()["error"].take();
    let applied = format!("was applied at revision {revision}");
    assert!(error["message"].as_str().unwrap().contains(&applied), "{error}");

    // Each read is within the limit, but not all of them together.
    fill_queue(&cluster);
    let reads = "then list q/\n".repeat(8);
    let read = cluster.ssh_input("node1", "paxos txn", reads.as_bytes()).expect(exit::USAGE);
    assert!(read.stdout.is_empty() && read.output().contains("nothing was written"));
    let write = cluster.ssh_input("node1", "paxos txn", format!("{reads}then put a 3").as_bytes());
    assert!(write.expect(1).output().contains("was applied at revision"));
}

#[test]
fn a_batch_and_http_show_leases_and_a_batch_lists_all_keys() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start();
    fill_queue(&cluster);
    sh(&cluster, "paxos put q/ first --ttl 1h && paxos put q/last last --ttl 1h").expect(0);
    let expected = sh(&cluster, "paxos list q/ --json").json()["items"].take();
    let lease = &expected[JOBS + 1]["lease"];
    assert!(lease.is_string());
    for node in ["node1", "edge"] {
        let input = b"list q/\nlist q/ --limit 50\nget q/last\nget q/00\n";
        let responses = cluster.ssh_input(node, "paxos batch --window 4", input).expect(0).events();
        assert!(responses[0]["items"] == expected && responses[0]["more"] == false, "{node}");
        assert!(length(&responses[1]["items"]) == 50 && responses[1]["more"] == true, "{node}");
        assert_eq!((&responses[2]["lease"], &responses[3]["lease"]), (lease, &Value::Null));
    }
    let read = sidecar.request_with("GET /v1/kv/q/last", "accept: application/json\r\n", b"");
    assert!(read.header("etag").is_some());
    assert_eq!(&read.json()["lease"], lease);
    assert_eq!(&sidecar.request("GET /v1/kv?prefix=q/l").json()["items"][0]["lease"], lease);
}

#[test]
fn all_leases_are_listed_with_their_holders_and_keys() {
    const LEASES: usize = 5_500;
    const KEYS: usize = 1_100;
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start();
    // The notes exceed the space for holders in one response, and the keys fill a frame.
    let grants = format!("lease grant 1h --note {}\n", "n".repeat(200)).repeat(LEASES);
    let granted = cluster.ssh_input("node1", "paxos batch --window 512", grants.as_bytes());
    let id = granted.events()[0]["lease"].as_str().unwrap().to_owned();
    let puts: String = (0..KEYS).map(|key| format!("put {key:04000} v --lease {id}\n")).collect();
    cluster.ssh_input("node1", "paxos batch --window 128", puts.as_bytes()).expect(0);
    sh(&cluster, "paxos put unleased v").expect(0);
    for route in ["--to node1", "--to edge", "--socket sidecar/paxos.sock"] {
        let paxos = |args: &str| sh(&cluster, &format!("paxos {route} {args} --json")).json();
        let leases = paxos("lease list")["leases"].take();
        assert_eq!(length(&leases), LEASES, "{route}");
        assert!(leases[LEASES - 1]["age_seconds"].is_u64(), "{route}");
        assert_eq!(length(&paxos(&format!("lease show {id}"))["keys"]), KEYS, "{route}");
    }
    assert_eq!(length(&sidecar.request(&format!("GET /v1/lease/{id}")).json()["keys"]), KEYS);
}

#[test]
fn only_a_regular_file_may_end_a_batch_with_an_unterminated_delete() {
    let _permit = permit::ordinary();
    let (cluster, _sidecar) = start();
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        "\u{feff}delete k".encode_utf16().flat_map(bytes).collect()
    };
    for input in [b"delete k".to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        fs::write(cluster.path("input"), input).unwrap();
        for paxos in ["paxos", "paxos --socket sidecar/paxos.sock"] {
            sh(&cluster, "paxos put k v").expect(0);
            sh(&cluster, &format!("cat input | {paxos} batch")).expect(exit::USAGE);
            sh(&cluster, "paxos get k").expect(0);
            sh(&cluster, &format!("{paxos} batch < input")).expect(0);
            sh(&cluster, "paxos get k").expect(exit::REJECTED);
        }
    }
}

#[test]
fn an_export_is_private_and_imports_only_if_it_is_whole() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let script = "umask 022 && paxos put a 1 && paxos put b 2 && paxos export > live && \
                  paxos snapshot save > backup && paxos export --from backup > old";
    sh(&cluster, script).expect(0);
    for file in ["live", "backup", "old"] {
        let mode = fs::metadata(cluster.path(file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    sh(&cluster, "cmp live old && paxos delete a && paxos delete b").expect(0);
    let refused = sh(&cluster, "head -n 3 live | paxos import").expect(exit::USAGE);
    assert!(refused.output().contains("lacks its end"), "{}", refused.output());
    for failing in ["--revision 999", "--from missing"] {
        sh(&cluster, &format!("paxos export {failing} | paxos import")).expect(exit::USAGE);
    }
    sh(&cluster, "yes | paxos import").expect(exit::USAGE);
    sh(&cluster, "paxos import < /dev/zero").expect(exit::USAGE);
    assert_eq!(sh(&cluster, "paxos list").stdout(), "");
    sh(&cluster, r#"grep '"key":"a"' live | paxos import"#).expect(0);
    assert_eq!(sh(&cluster, "paxos list").stdout(), "a\t1\n");
}

#[test]
fn a_file_that_receives_a_secret_is_private() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "read"]).expect(0);
    let script = format!(
        "umask 022 && XDG_STATE_HOME=$PWD/state '{}' k8s secret app -i inventory.yaml \
         --keys-dir keys > secret",
        paxos_ctl().display()
    );
    sh(&cluster, &script).expect(0);
    assert_eq!(fs::metadata(cluster.path("secret")).unwrap().permissions().mode() & 0o777, 0o600);
}

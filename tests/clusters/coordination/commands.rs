//! Tests the `paxos` commands for past revisions, transactions, leases, watches, and export and
//! import. Most run over plain `ssh`, as `ssh NODE paxos ARGS`.

use super::{Background, assert_error, one_node, sh, wait_for_key_count, with_edge};
use crate::{exit, permit};
use serde_json::{Value, json};
use support::Cluster;

/// Writes keys under `a/`, and returns a revision at which `a/1` had an older value.
fn past_revisions_can_be_read(cluster: &Cluster, node: &str) -> Value {
    let paxos = |args: &str| cluster.ssh(node, &format!("paxos {args}"));
    let revision =
        |args: &str| paxos(&format!("{args} -o json")).expect(0).json()["revision"].clone();
    let old = revision("put a/1 old");
    paxos("put a/1 new").expect(0);
    paxos("put a/2 two").expect(0);
    assert_eq!(paxos(&format!("get a/1 --revision {old}")).stdout(), "old\n");
    assert_eq!(paxos(&format!("list a/ --revision {old}")).stdout(), "a/1\told\n");
    assert_eq!(paxos("list a/ --count").stdout(), "2\n");
    assert_error(paxos("get a/1 --revision 999999 --json"), exit::REJECTED, "future_revision");
    old
}

fn transactions_apply_once(cluster: &Cluster, node: &str) {
    let lines = b"if value a/1 = new\nthen put a/1 newer\nthen list a/\nelse get a/1\n";
    let txn = |flags: &str| cluster.ssh_input(node, &format!("paxos txn {flags}"), lines);
    let first = txn(&format!("--request-id {node}")).expect(0).stdout();
    assert!(first.ends_with("\na/1\tnewer\na/2\ttwo\n"), "{first}");
    // Without the request ID, this is a new transaction, whose comparison fails.
    assert_eq!(txn("--timeout 5").expect(exit::REJECTED).stdout(), "a/1\tnewer\n");
    assert_eq!(
        txn(&format!("--request-id {node}")).expect(0).stdout(),
        first,
        "a retry gets the same result"
    );
    // A branch may have at most 128 operations, and may not write a key twice.
    let many = "then get k\n".repeat(129);
    assert_error(
        cluster.ssh_input(node, "paxos txn --json", many.as_bytes()),
        exit::USAGE,
        "too_large",
    );
    assert_error(
        cluster.ssh_input(node, "paxos txn --json", b"then put k 1\nthen delete k"),
        exit::USAGE,
        "usage",
    );
}

fn a_compaction_removes_past_revisions(cluster: &Cluster, node: &str, old: &Value) {
    let paxos = |args: &str| cluster.ssh(node, &format!("paxos {args}"));
    assert_error(paxos("delete --prefix --json"), exit::USAGE, "usage");
    let deleted = paxos("delete --prefix a/ --json").expect(0).json();
    assert_eq!(deleted["deleted"], 2);
    let deletion = &deleted["revision"];
    paxos(&format!("compact {deletion}")).expect(0);
    assert_error(paxos(&format!("get a/1 --revision {old} --json")), exit::REJECTED, "compacted");
    assert_error(
        paxos(&format!("watch a/1 --from-revision {old} --json")),
        exit::REJECTED,
        "compacted",
    );
    // The events of the compaction's own revision are kept, with their previous values.
    let kept =
        paxos(&format!("watch --prefix a/ --from-revision {deletion} --prev --limit 2")).expect(0);
    assert_eq!(
        kept.stdout(),
        format!("delete\t{deletion}\ta/1\t\tnewer\ndelete\t{deletion}\ta/2\t\ttwo\n")
    );
}

fn revoking_a_lease_deletes_its_keys(cluster: &Cluster, node: &str) {
    let paxos = |args: &str| cluster.ssh(node, &format!("paxos {args}"));
    let id = paxos("lease grant 1h").expect(0).stdout().trim().to_owned();
    paxos(&format!("put l/1 v --lease {id}")).expect(0);
    assert_eq!(paxos(&format!("lease renew {id} --json")).expect(0).json()["ttl_seconds"], 3600);
    assert_eq!(paxos(&format!("lease show {id} --json")).json()["keys"], json!([{"key": "l/1"}]));
    assert!(paxos("lease list").stdout().contains(&id));
    // A batch can take a lock and revoke a lease, but cannot watch.
    let batch = format!("lock m --lease {id}\nlist m/ --count\nwatch k\nlease revoke {id}\n");
    let responses = cluster.ssh_input(node, "paxos batch", batch.as_bytes()).expect(0).events();
    assert_eq!(
        responses.iter().map(|response| response["ok"] == true).collect::<Vec<_>>(),
        [true, true, false, true]
    );
    assert!(responses[0]["token"].is_u64() && responses[1]["count"] == 1, "{responses:?}");
    for args in ["get l/1", "lease renew ID", "lease revoke ID", "put l/2 v --lease ID"] {
        assert_error(
            paxos(&format!("{} --json", args.replace("ID", &id))),
            exit::REJECTED,
            "not_found",
        );
    }
}

fn unused_leases_are_pruned_and_keys_expire(cluster: &Cluster, node: &str) {
    let paxos = |args: &str| cluster.ssh(node, &format!("paxos {args}"));
    // Both leases have the TTL that `prune` selects, but only the first has no keys.
    let unused = paxos("lease grant 2h").expect(0).stdout().trim().to_owned();
    paxos("put kept v --ttl 2h").expect(0);
    assert!(
        paxos("lease prune 2h").expect(0).stdout().starts_with("would revoke 1 lease of 7200s")
    );
    paxos(&format!("lease show {unused}")).expect(0);
    assert_eq!(paxos("lease prune 2h --yes --json").expect(0).json()["count"], 1);
    paxos(&format!("lease show {unused}")).expect(exit::REJECTED);
    paxos("delete kept").expect(0);
    paxos("put l/3 v --ttl 2s").expect(0);
    wait_for_key_count(cluster, "l/", 0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of each command"]
fn the_commands_work_on_nodes_with_and_without_data() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    // node2 stores data, and `edge` does not.
    for node in ["node2", "edge"] {
        let old_revision = past_revisions_can_be_read(&cluster, node);
        transactions_apply_once(&cluster, node);
        a_compaction_removes_past_revisions(&cluster, node, &old_revision);
        revoking_a_lease_deletes_its_keys(&cluster, node);
        unused_leases_are_pruned_and_keys_expire(&cluster, node);
        a_value_may_be_as_large_as_the_limit(&cluster, node);
        // A node does not run commands for its clients.
        assert_error(cluster.ssh(node, "paxos lock m --json -- true"), exit::USAGE, "usage");
    }
    a_write_in_a_session_applies_once(&cluster);
    // One lease has expired for each of the two nodes above.
    let report = &cluster.status("node1").unwrap()["coordination"];
    assert!(
        report["history_bytes"].as_u64() > Some(0) && report["leases_expired"] == 2,
        "{report}"
    );
}

fn a_write_in_a_session_applies_once(cluster: &Cluster) {
    // Client libraries use request IDs of the form `session-NONCE-SEQUENCE-ACKNOWLEDGED`. Sequence
    // number 0 opens the session. A number may be repeated only with the same request.
    let in_session = |args: &str, numbers: &str| {
        let id = format!("session-{:032x}-{numbers}", 7);
        cluster.ssh("node1", &format!("paxos {args} --request-id {id}"))
    };
    in_session("put s opens", "0-0").expect(0);
    assert_eq!(
        in_session("put s 1", "1-1").expect(0).stdout(),
        in_session("put s 1", "1-1").stdout()
    );
    in_session("put s another", "1-1").expect(exit::USAGE);
}

#[test]
fn a_watch_fails_over_to_another_node_without_a_gap() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    sh(&cluster, "paxos put w/0 first").expect(0);
    let watch = Background::sh(&cluster, "paxos --to node1,node2 watch --prefix w/ --initial");
    assert_eq!(watch.next_line(), "put\t1\tw/0\tfirst");
    for number in 1..=20 {
        if number == 10 {
            cluster.kill("node1");
        }
        sh(&cluster, &format!("paxos --to node3 put w/{number} v --request-id {number}")).expect(0);
    }
    for number in 1..=20 {
        assert_eq!(watch.next_line(), format!("put\t{}\tw/{number}\tv", number + 1));
    }
}

#[test]
fn a_prefix_can_be_imported_from_an_export_or_a_backup() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    // Besides 1,500 plain keys, `e/` gets a key that is not UTF-8, and a key with a lease.
    let puts: String = (0..1500).map(|key| format!("put e/{key} {key}\n")).collect();
    let puts = [puts.as_bytes(), b"put e/\xFF '\x01\xFE'\nput e/leased v --ttl 1h\nput other v\n"];
    cluster.ssh_input("node1", "paxos batch --window 64", &puts.concat()).expect(0);
    let listed = || sh(&cluster, "paxos list e/ | grep -v leased").stdout();
    let before = listed();
    sh(&cluster, "paxos export e/ > saved && paxos snapshot save > backup").expect(0);
    for source in ["cat saved", "paxos export e/ --from backup"] {
        sh(&cluster, "paxos delete --prefix e/").expect(0);
        // If the last line of the input is malformed, nothing is imported.
        sh(&cluster, &format!("({source}; echo '{{') | paxos import")).expect(exit::USAGE);
        wait_for_key_count(&cluster, "e/", 0);
        // The key with a lease is skipped.
        let imported = sh(&cluster, &format!("{source} | paxos import --json")).expect(0).json();
        assert_eq!((&imported["imported"], &imported["skipped"]), (&json!(1501), &json!(1)));
        assert_eq!(listed(), before);
    }
}

#[test]
fn an_import_checks_its_permissions_without_writing_to_the_log() {
    const TRANSACTIONS: u64 = 40;
    let _permit = permit::ordinary();
    let cluster = one_node();
    let applied = || {
        let status = sh(&cluster, "paxos status --json").json();
        status["members"][0]["applied_slot"].as_u64().unwrap()
    };
    let before = applied();
    let keys = TRANSACTIONS * 128;
    let script = format!(r#"seq -f '{{"key":"k/%g","value":"v"}}' {keys} | paxos import"#);
    sh(&cluster, &script).expect(0);
    wait_for_key_count(&cluster, "k/", keys as usize);
    // A few more slots may hold the client's session and the node's own commands.
    let slots = applied() - before;
    assert!(slots < TRANSACTIONS + 10, "{slots} slots");
}

/// The keys need several transactions, and lie under prefixes that are not adjacent.
#[test]
fn a_long_import_or_undo_needs_the_permission_for_exactly_its_keys() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "read,write:a/,write:c/"]).expect(0);
    let app = "paxos -F keys/people/app.ssh_config";
    let lines = |prefixes: &str| {
        format!(r#"for p in {prefixes}; do seq -f '{{"key":"'$p'/%g","value":"v"}}' 200; done"#)
    };
    let count = || sh(&cluster, "paxos list '' --count").expect(0).stdout();

    sh(&cluster, &format!("{} | {app} import", lines("a b c"))).expect(exit::DENIED);
    assert_eq!(count(), "0\n");
    sh(&cluster, &format!("{} | {app} import", lines("a c"))).expect(0);
    assert_eq!(count(), "400\n");

    let undo_deletion_of_all_keys = || {
        let deletes = "printf 'then delete --prefix %s\\n' a/ b/ c/ | paxos txn --json";
        let deleted = sh(&cluster, deletes);
        sh(&cluster, &format!("{app} undo {} --yes", deleted.expect(0).json()["revision"]))
    };
    undo_deletion_of_all_keys().expect(0);
    assert_eq!(count(), "400\n");
    sh(&cluster, "paxos put b/1 v").expect(0);
    undo_deletion_of_all_keys().expect(exit::DENIED);
    assert_eq!(count(), "0\n");
}

fn a_value_may_be_as_large_as_the_limit(cluster: &Cluster, node: &str) {
    const VALUE_BYTES_MAX: usize = 3 << 19;
    let large = vec![0xFF; VALUE_BYTES_MAX];
    cluster.ssh_input(node, "paxos put large -", &large).expect(0);
    assert!(cluster.ssh(node, "paxos get large --raw").stdout == large);
    cluster.ssh_input(node, "paxos put large -", &[&large[..], b"x"].concat()).expect(exit::USAGE);
}

//! Tests which requests are rejected, and which still work, when the store reaches its size limit
//! or a prefix reaches its quota.
//!
//! The node `edge` stores no data and forwards requests. The exit codes are 2 (the cluster is
//! degraded), 69 (unavailable), 75 (busy, or no space) and 77 (permission denied).

use crate::coordination::{sh, with_edge};
use crate::permit;
use serde_json::json;
use std::fs;
use std::io::Write;
use std::process::Stdio;
use support::{ALL_ROLES, ChildGuard, Cluster, CommandOutput, Quorums, poll_until};

/// The smallest allowed `store_bytes_max`.
const LIMIT: u64 = 1 << 20;

/// This number of values exceeds the limit. Two fewer fit.
const VALUES: usize = 18;
const VALUE_BYTES: usize = 60_000;

/// Returns the error code from the JSON output of a command, or an empty string.
fn error_code(output: &CommandOutput) -> String {
    output.json()["error"]["code"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn a_full_store_allows_reads_and_deletions_and_accepts_writes_once_space_is_freed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let value = vec![b'v'; VALUE_BYTES];
    let put = |node: &str, key: usize| {
        cluster.ssh_input(node, &format!("paxos put key{key} - -o json"), &value)
    };
    for key in 0..VALUES {
        put("node2", key).expect(0);
    }
    // The smallest limit in the cluster applies, and a node loads it without a restart.
    let file = cluster.directory("node2").join("config.yaml");
    let settings = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{settings}store_bytes_max: 1MiB\n")).unwrap();
    poll_until("node2 has loaded the limit", || {
        (cluster.status("node2")?["store"]["bytes_max"] == LIMIT).then_some(())
    });
    let refused = put("node2", 100).expect(75);
    assert_eq!(error_code(&refused), "no_space", "{}", refused.output());
    for part in ["the store of node2", "delete keys"] {
        assert!(refused.stdout().contains(part), "{}", refused.output());
    }

    // The other nodes have free space, but learn that node2 is full.
    poll_until("node1 knows that node2 is full", || {
        let status = cluster.ssh("node1", "paxos status");
        let is_reported = status.stdout().contains("no data can be added: the store of node2");
        is_reported.then(|| status.expect(2))
    });
    assert_eq!(error_code(&put("node1", 100).expect(75)), "no_space");
    let ready = cluster.ssh("node2", "paxos health --ready").expect(0).stdout();
    assert!(ready.contains("[+]space ok: no data can be added"), "{ready}");
    let metrics = cluster.ssh("node2", "paxos metrics").expect(0).stdout();
    assert!(metrics.contains("\npaxos_store_bytes_max 1048576\n"), "{metrics}");

    // Some space is reserved for locks.
    sh(&cluster, "paxos lock m -- true").expect(0);

    // A write that does not grow the store is accepted.
    put("node3", 5).expect(0);
    for node in &cluster.nodes {
        assert_eq!(cluster.ssh(node, "paxos get key0 --raw").expect(0).stdout, value);
    }
    for key in 0..4 {
        cluster.ssh("node1", &format!("paxos delete key{key}")).expect(0);
    }
    put("node1", 100).expect(0);
    // Other nodes learn about the free space a moment later.
    poll_until("node2 accepts new data", || (put("node2", 101).code() == 0).then_some(()));
}

/// Adds a line to the inventory's `vars`, and deploys it.
fn deploy_with(cluster: &Cluster, variable: &str) {
    cluster.edit_inventory(|text| {
        text.replacen("  vars:\n", &format!("  vars:\n    {variable}\n"), 1)
    });
    cluster.deploy().expect(0);
}

#[test]
fn a_quota_holds_at_every_node_for_every_write_and_after_a_restart() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    // The quota for `q/` will have space for one such value. Before it is set, prepare a write to
    // retry, an export to import, and a deletion to undo.
    let value = "v".repeat(600);
    let first_put = format!("paxos put q/old {value} --request-id first");
    cluster.ssh("edge", &first_put).expect(0);
    sh(&cluster, "paxos export q/ >saved").expect(0);
    let deleted = cluster.ssh("edge", "paxos delete q/old -o json").json()["revision"].clone();
    // Setting quotas restarts no node.
    let pid = cluster.pid("edge");
    deploy_with(&cluster, "paxos_quotas: {q/: 1000, 'no: #/': 0, m/: 0}");
    assert_eq!(cluster.pid("edge"), pid);
    cluster.ssh("edge", &format!("paxos put q/new {value}")).expect(0);

    let assert_exceeds_quota = |output: CommandOutput| {
        assert!(output.output().contains("\"q/\" would exceed"), "{}", output.output())
    };
    let check_quota_at = |node: &str| {
        cluster.ssh(node, "paxos get q/new").expect(0);
        assert_exceeds_quota(cluster.ssh(node, &format!("paxos put q/more {value}")).expect(75));
        let txn = format!("then put q/more {value}\n");
        assert_exceeds_quota(cluster.ssh_input(node, "paxos txn", txn.as_bytes()));
        // A retry of a write that has already been applied still succeeds.
        cluster.ssh(node, &first_put).expect(0);
        assert_eq!(error_code(&cluster.ssh(node, "paxos put m/k v -o json")), "no_space");
    };
    cluster.nodes.iter().for_each(|node| check_quota_at(node));
    assert_exceeds_quota(sh(&cluster, &format!("paxos undo {deleted} --yes")));
    assert_exceeds_quota(sh(&cluster, "paxos import <saved"));
    // `lock` exits with 69, because 75 would mean that the command ran and lost its lock.
    assert_eq!(error_code(&sh(&cluster, "paxos lock m -o json -- true").expect(69)), "no_space");

    let leader = cluster.leader();
    cluster.kill(leader);
    check_quota_at("edge");
    cluster.start_node(leader);
    cluster.wait_healthy();
    check_quota_at(leader);

    // Of 100 concurrent puts of 100 bytes each, exactly ten fit.
    cluster.ssh("edge", "paxos delete q/new").expect(0);
    let puts =
        Vec::from_iter((100..200).map(|number| format!("put q/{number} {}\n", &value[..95])));
    cluster.ssh_input("edge", "paxos batch --window 100", puts.concat().as_bytes());
    assert_eq!(cluster.ssh("edge", "paxos list q/ --count").stdout().trim(), "10");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of a full store"]
fn a_user_can_still_lock_through_the_edge_node_after_another_has_filled_the_store() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    deploy_with(&cluster, "paxos_settings: {store_bytes_max: 2MiB}");
    cluster.keys(&["issue", "quiet", "--role", "write:quiet/"]).expect(0);
    let config = cluster.ctl(&["ssh-config", "--person", "quiet"]).expect(0);
    fs::write(cluster.path("quiet"), config.stdout).unwrap();
    let batch = |node: &str, count: usize, line: &dyn Fn(usize) -> String| {
        let lines: String = (0..count).map(line).collect();
        cluster.ssh_input(node, "paxos batch --window 32", lines.as_bytes()).stdout()
    };
    // The operator exhausts the space for request IDs, and then the space for keys.
    assert!(
        batch("edge", 4_500, &|number| format!("put k v --request-id {number}\n")).contains("busy")
    );
    assert!(
        batch("node1", 3_000, &|number| format!("put {number} {number:0300}\n")).contains("error")
    );
    sh(&cluster, "paxos -F quiet --to edge lock quiet/job -- true").expect(0);

    // Everyone sees the warning, but only an admin sees who filled the store.
    let status = |flags: &str| sh(&cluster, &format!("paxos {flags} --to node1 status")).stdout();
    poll_until("the status names the largest writer", || {
        status("").contains("wrote most of it").then_some(())
    });
    let tenant_status = status("-F quiet");
    assert!(
        tenant_status.contains("warning: less than") && !tenant_status.contains("wrote most"),
        "{tenant_status}"
    );
}

/// Creates a cluster with these inventory variables, in which `edge` has no store, and the user
/// `app` may write under `a/x/`.
fn start_with_app_user(variables: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES), ("edge", "")], Quorums::Majority);
    cluster.keys(&["issue", "app", "--role", "write:a/x/"]).expect(0);
    deploy_with(&cluster, &variables.join("\n    "));
    cluster
}

/// The start of a command line that runs as the user `app`.
const AS_APP: &str = "paxos -F keys/people/app.ssh_config";

#[test]
fn stalled_imports_of_other_users_do_not_block_an_admin() {
    let _permit = permit::ordinary();
    let cluster = start_with_app_user(&[]);
    cluster.keys(&["issue", "other", "--role", "write"]).expect(0);
    let line = |number| format!("{{\"key\":\"a/x/{number}\",\"value\":\"{number:01000}\"}}\n");
    let input: String = (0..8_000).map(line).collect();
    let _stalled = ["app", "other"].map(|user| {
        let mut ssh = cluster.ssh_with(&cluster.path(&format!("keys/people/{user}.ssh_config")));
        let mut ssh =
            ChildGuard(ssh.args(["node1", "paxos import"]).stdin(Stdio::piped()).spawn().unwrap());
        // The input exceeds all buffers, so this returns only after the import has got its permit.
        ssh.0.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
        ssh
    });
    cluster.ssh_input("node1", "paxos import", input.as_bytes()).expect(0);
}

#[test]
fn leaked_leases_are_refused_and_shown_at_every_node() {
    let _permit = permit::ordinary();
    let cluster = start_with_app_user(&["paxos_settings: {store_bytes_max: 1MiB}"]);
    // Fill most of the store. The key `own` gets a lease of its own, and `shared` gets a lease that
    // was granted separately.
    cluster.ssh_input("node1", "paxos put data -", &vec![b'v'; 700_000]).expect(0);
    let shared = sh(&cluster, &format!("{AS_APP} lease grant 1h")).expect(0).stdout();
    let puts = format!("put a/x/own v --ttl 1h && {AS_APP} put a/x/shared v --lease {shared}");
    sh(&cluster, &format!("{AS_APP} {puts}")).expect(0);
    // `app` leaks leases, 600 per attempt, until they use twice the store's free memory, which is
    // its limit. About 100 kB then remain free, so another user can still write 50 kB.
    poll_until("the leases are refused", || {
        let leak = format!("yes 'lease grant 1h' | head -n 600 | {AS_APP} --to node1 batch");
        sh(&cluster, &leak).stdout().contains("app has too many leases").then_some(())
    });
    cluster.ssh_input("node1", "paxos put more -", &vec![b'v'; 50_000]).expect(0);
    // A put with `--ttl` needs a new lease. That is allowed for `own`, whose old lease is freed in
    // exchange, but not for `shared`.
    sh(&cluster, &format!("{AS_APP} --to node1 put a/x/own v --ttl 1h")).expect(0);
    let refused = sh(&cluster, &format!("{AS_APP} --to node1 put a/x/shared v --ttl 1h")).output();
    assert!(refused.contains("app has too many leases"), "{refused}");
    for node in ["node1", "edge"] {
        for args in ["lease grant 1h", "put a/x/$$ v --ttl 1h"] {
            // A node without a store learns a moment later that the store is nearly full.
            poll_until("the request is refused", || {
                let output = sh(&cluster, &format!("{AS_APP} --to {node} {args}")).output();
                output.contains("lease prune --user app").then_some(())
            });
        }
        // Only an admin sees the number and the size of all leases.
        let usage = cluster.ssh(node, "paxos usage --json").expect(0).json();
        let [count, bytes] =
            ["count", "bytes"].map(|field| usage["leases"][field].as_u64().unwrap());
        // The leases fill about two thirds of the 350 kB that `data` left free, at about 500 bytes
        // each. The bounds are loose, and only check that the report is plausible.
        assert!(count > 300 && (450..600).contains(&(bytes / count)), "{usage}");
        let own = sh(&cluster, &format!("{AS_APP} --to {node} usage --json")).expect(0).json();
        assert!(own["leases"].is_null(), "{own}");
    }
    cluster.ssh("edge", "paxos lease grant 1h").expect(0);
    assert!(cluster.ssh("edge", "paxos usage").stdout().contains("(leases: "));
}

#[track_caller]
fn as_app(cluster: &Cluster, args: &str) -> CommandOutput {
    sh(cluster, &format!("{AS_APP} {args}"))
}

#[test]
fn quotas_and_rates_are_shown_within_the_permissions_of_the_client() {
    let _permit = permit::ordinary();
    let cluster = start_with_app_user(&[
        "paxos_quotas: {a/: 1000, a/x/: 10, b: 100, closed/: 0}",
        "paxos_limits: {app: {writes_per_second: 500}, via:app/idle: {bytes_per_second: 1KiB}}",
    ]);
    check_usage_shows_quotas(&cluster);
    check_users_shows_refusals_and_rates(&cluster);
    check_quota_metrics(&cluster);
    check_settings_errors_hide_tenants(&cluster);
}

/// Also causes one refusal for a quota, and one for a permission on each node.
fn check_usage_shows_quotas(cluster: &Cluster) {
    cluster.ssh_input("node1", "paxos batch", b"put a/x/k 1234\nput b 1\nput bb 1\n").expect(0);
    as_app(cluster, "--to node1 put a/x/more v").expect(75);
    let all = [("a/", 9, 1000), ("a/x/", 9, 10), ("b", 5, 100), ("closed/", 0, 0)]
        .map(|(prefix, bytes, max)| json!({"prefix": prefix, "bytes": bytes, "bytes_max": max}));
    for node in ["node1", "edge"] {
        for (prefix, expected) in [("", &all[..]), ("a/", &all[..2]), ("a/y", &all[..1])] {
            let usage = cluster.ssh(node, &format!("paxos usage {prefix} --json --timeout 30s"));
            assert_eq!(usage.expect(0).json()["quotas"], json!(expected));
        }
        // `app` sees the quotas that apply to it, but not the usage of `a/`, which it may not read.
        let own = as_app(cluster, &format!("--to {node} usage --timeout 30s")).expect(0).stdout();
        assert!(
            own.ends_with("PREFIX\n-     1000 B  -     a/\n9 B   10 B    90%   a/x/\n"),
            "{own}"
        );
        as_app(cluster, &format!("--to {node} get b")).expect(77);
    }
}

fn check_users_shows_refusals_and_rates(cluster: &Cluster) {
    poll_until("the refusals of both nodes are counted", || {
        let row = &as_app(cluster, "users --json").json()["users"][0];
        (row["refusals_by_cause"] == json!({"denied": 2, "quota": 1})).then_some(())
    });
    let users = as_app(cluster, "users").expect(0).stdout();
    for limit in ["  500 writes/s\n", "  1.0 KiB/s; 500 writes/s (shared)\n"] {
        assert!(users.contains(limit), "{users}");
    }
}

/// The metrics name a quota's prefix only if a setting enables that.
fn check_quota_metrics(cluster: &Cluster) {
    let metrics_with = |series: &str| {
        let page = || cluster.ssh("node1", "paxos metrics").stdout();
        poll_until(series, || Some(page()).filter(|page| page.contains(series)))
    };
    assert!(!metrics_with("paxos_quota_used_ratio{prefix=\"\"} 0.9\n").contains("a/x/"));
    deploy_with(cluster, "paxos_settings: {quota_metrics_by_prefix: true}");
    assert!(!metrics_with("paxos_quota_used_ratio{prefix=\"a/x/\"} 0.9\n").contains("closed/"));
}

/// The error for an invalid rate limit names its tenant, so only admins may see it.
fn check_settings_errors_hide_tenants(cluster: &Cluster) {
    let file = cluster.directory("node1").join("config.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("bytes_per_second", "typo"))
        .unwrap();
    poll_until("the file is rejected", || {
        as_app(cluster, "--to node1 config show --json").json()["problem"].is_string().then_some(())
    });
    for args in ["config show", "config diff", "status"] {
        let output = as_app(cluster, &format!("--to node1 {args}")).output();
        assert!(output.contains("only to admins") && !output.contains("app/idle"), "{output}");
    }
    for args in ["paxos config show", "paxos config diff"] {
        assert!(cluster.ssh("node1", args).output().contains("app/idle"), "{args}");
    }
}

//! Tests the commands that show tenants and their resources: `history`, `lease`, `usage` and
//! `users`. They must work both on `node1`, which stores data, and on `edge`, which does not.
//!
//! The sidecar logs in as `operator`, so its user `alice` is the tenant `via:operator/alice`. The
//! exit codes are 3 (not found), 64 (wrong usage) and 77 (permission denied).

use crate::coordination::{self, shell};
use crate::etcd::{Server, block_on, grant, log_in, put, put_with_lease};
use crate::permit;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{Done, Lease};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use serde_json::json;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, poll_until, run};

/// A user name that starts with a right-to-left override, which reverses text in a terminal.
const BIDI_USER: &str = "\u{202e}odd";

/// Starts the cluster, and a sidecar that is connected to `edge`. The sidecar serves etcd's API to
/// two users, and commands on the socket `p.sock`.
fn start_cluster_and_sidecar() -> (Cluster, Server) {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES), ("edge", "")], Quorums::Majority);
    let entry = |(name, prefix)| {
        format!("\"{name}\": {{rights: \"write:{prefix}\", password_file: password}}\n")
    };
    std::fs::write(cluster.path("users"), [("alice", "a/"), (BIDI_USER, "o/")].map(entry).concat())
        .unwrap();
    std::fs::write(cluster.path("password"), "secret\n").unwrap();
    let ssh_config = format!("\n{}", std::fs::read_to_string(cluster.ssh_config()).unwrap());
    let edge = ssh_config.split("\nHost ").find(|block| block.starts_with("edge")).unwrap();
    let config = cluster.path("edge.ssh_config");
    std::fs::write(&config, format!("Host {edge}\n")).unwrap();
    let users = format!("--etcd-users={}", cluster.path("users").display());
    let address = format!("127.0.0.1:{}", support::free_port());
    let args = "--socket \"$PWD/p.sock\" --api-socket=off --etcd-listen";
    let mut command = shell(&cluster, &format!("exec paxos sidecar {users} {args} {address}"));
    command.env("PAXOS_CFG__SSH_CONFIG", config);
    let sidecar = Server::start(&mut command, address);
    (cluster, sidecar)
}

async fn connect_as(sidecar: &Server, name: &str) -> Client {
    log_in(&sidecar.grpc().await, name, "secret").await.unwrap()
}

#[test]
fn the_history_can_be_filtered_by_sidecar_user() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start_cluster_and_sidecar();
    block_on(async {
        put(&connect_as(&sidecar, "alice").await, "a/key", "v").await;
        put(&connect_as(&sidecar, BIDI_USER).await, "o/key", "v").await;
    });
    // Each case has a filter, and whether the history then shows `a/key` and `o/key`.
    for (name, expected) in [
        ("via:operator/alice", [true, false]),
        ("alice", [true, false]),
        ("operator", [true, true]),
        ("via:other/alice", [false, false]),
    ] {
        let listed = cluster
            .ssh("edge", &format!("paxos history --prefix --user {name}"))
            .expect(0)
            .stdout();
        assert_eq!(["a/key", "o/key"].map(|key| listed.contains(key)), expected, "{name}");
    }
}

#[test]
fn a_node_without_data_lets_only_the_owner_renew_a_lease() {
    let _permit = permit::ordinary();
    let (_cluster, sidecar) = start_cluster_and_sidecar();
    block_on(async {
        let (alice, other) =
            (connect_as(&sidecar, "alice").await, connect_as(&sidecar, BIDI_USER).await);
        grant(&alice, 1).await;
        alice.call::<Done>(Method::KeepAlive, &Lease { id: 1 }).await.unwrap();
        assert_eq!(
            other.call::<Done>(Method::KeepAlive, &Lease { id: 1 }).await,
            Err(Status::DENIED)
        );
    });
}

#[test]
fn the_lease_list_shows_the_sidecar_user_with_unsafe_characters_escaped() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start_cluster_and_sidecar();
    block_on(async { grant(&connect_as(&sidecar, BIDI_USER).await, 1).await });
    let listed = cluster.ssh("edge", "paxos lease list").expect(0).stdout();
    assert!(listed.ends_with(" to via:operator/\\xE2\\x80\\xAEodd\n"), "{listed}");
    let lease = &cluster.ssh("node1", "paxos lease list --json").expect(0).json()["leases"][0];
    assert!(lease["user"] == "operator" && lease["login"] == BIDI_USER, "{lease}");
}

#[test]
fn get_and_list_show_the_same_leases_as_export() {
    let _permit = permit::ordinary();
    let (cluster, _sidecar) = start_cluster_and_sidecar();
    let sh = |script: &str| coordination::sh(&cluster, script).expect(0);
    // The keys fill more than one page, and both the first and the last page have a leased key.
    sh(r#"seq -f '{"key":"k/%g","value":"v"}' 1100 | paxos import; paxos put k/0 v --ttl 10m"#);
    let revision = sh("paxos put k/z v --ttl 10m --json").json()["revision"].clone();
    let parse = |line| serde_json::from_str::<serde_json::Value>(line).unwrap();
    let exported = sh("paxos export k/").stdout();
    let exported: Vec<_> =
        exported.lines().filter(|line| line.starts_with("{\"key")).map(parse).collect();
    assert!(exported[0]["lease"].is_string());
    let local_read = format!("--consistency local --min-revision {revision}");
    for route in ["--to node1", "--to edge", "--socket p.sock"] {
        for flags in ["", &format!("--revision {revision}"), &local_read] {
            let read = |args: &str| sh(&format!("paxos {route} {args} {flags} --json")).json();
            assert!(read("list k/")["items"] == json!(exported), "{route} {flags}");
            for (key, mut item) in ["k/0", "k/1"].into_iter().zip(exported.iter().cloned()) {
                item["ok"] = true.into();
                assert_eq!(read(&format!("get {key}")), item, "{route} {flags}");
            }
        }
    }
}

#[test]
fn lease_prune_revokes_only_the_leases_of_the_given_tenant() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start_cluster_and_sidecar();
    block_on(async {
        let alice = connect_as(&sidecar, "alice").await;
        grant(&alice, 1).await;
        grant(&alice, 2).await;
        grant(&connect_as(&sidecar, BIDI_USER).await, 3).await;
        put_with_lease(&alice, "a/k", 2).await.unwrap();
    });
    let prune = |flags: &str| cluster.ssh("edge", &format!("paxos lease prune {flags} --json"));
    prune("10m --with-keys --yes").expect(64);
    prune("--user= --yes").expect(64);
    // Each step has flags, the number of matching leases, and the exit code of a later `get` of the
    // key on lease 2. Without `--yes` nothing is revoked, and without `--with-keys` a lease that
    // has keys is kept.
    for (flags, count, get_exit_code) in [
        ("operator --with-keys", 3, 0),
        ("operator 1h", 0, 0),
        ("alice --yes", 0, 0),
        ("via:operator/alice --yes", 1, 0),
        ("via:operator/alice --with-keys --yes", 1, 3),
        ("operator", 1, 3),
    ] {
        assert_eq!(prune(&format!("--user {flags}")).expect(0).json()["count"], count, "{flags}");
        cluster.ssh("node1", "paxos get a/k").expect(get_exit_code);
    }
}

/// Runs `paxos ARGS --json` on `edge` as the user `app`, who may read only `a/x/` and `c/`. The
/// first call issues the user's certificate.
fn as_app(cluster: &Cluster, args: &str) -> CommandOutput {
    let config = cluster.path("keys/people/app.ssh_config");
    if !config.exists() {
        cluster.keys(&["issue", "app", "--role", "read:a/x/,read:c/"]).expect(0);
    }
    run(cluster.ssh_with(&config).args(["edge", "paxos", args, "--json"]), b"")
}

/// Writes 3,000 entries of 8 bytes under `b/`. That is more than a node will read on the thread
/// that runs its event loop.
fn write_many_keys(cluster: &Cluster) {
    let line = |number| format!("{}\n", json!({"key": format!("b/{number:04}"), "value": "vv"}));
    let lines: String = (0..3000).map(line).collect();
    cluster.ssh_input("node1", "paxos import", lines.as_bytes()).expect(0);
}

#[test]
fn usage_sums_up_what_the_client_may_read() {
    let _permit = permit::ordinary();
    let (cluster, _sidecar) = start_cluster_and_sidecar();
    write_many_keys(&cluster);
    // The last key contains a terminal escape sequence, which the table must escape.
    for key in ["a/x/1", "a/x/2", "a/secret", "b/large", "\x1b[2J/k"] {
        cluster.ssh("node1", &format!("paxos put {key} 12345")).expect(0);
    }
    let table = "SIZE      KEYS  PREFIX\n\
                 23.4 KiB  3001  b/\n\
                 33 B      3     a/\n\
                 11 B      1     \\x1B[2J/\n\
                 23.5 KiB  3005  (total)\n";
    for route in ["--to node1", "--to edge", "--socket p.sock"] {
        assert_eq!(
            coordination::sh(&cluster, &format!("paxos {route} usage")).expect(0).stdout(),
            table
        );
    }
    // The output is limited to the 200 largest parts.
    let truncated = cluster.ssh("edge", "paxos usage b --json").expect(0).json();
    assert_eq!(truncated["parts"].as_array().unwrap().len(), 200);
    assert!(
        truncated["parts"][0]["prefix"] == "b/large" && truncated["more"] == true,
        "{truncated}"
    );
    // `app` sees only the two keys that it may read.
    let own = as_app(&cluster, "usage").expect(0).json();
    assert_eq!(own["parts"], json!([{"prefix": "a/", "keys": 2, "bytes": 20}]));
    assert_eq!(own["bytes"], 20);
    as_app(&cluster, "usage b/").expect(77);
}

#[test]
fn an_admin_sees_the_users_of_all_nodes_and_others_only_themselves() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = start_cluster_and_sidecar();
    as_app(&cluster, "get secret").expect(77);
    block_on(async {
        grant(&connect_as(&sidecar, BIDI_USER).await, 1).await;
        put(&connect_as(&sidecar, "alice").await, "a/k", "v").await;
    });
    let users = |node| cluster.ssh(node, "paxos users --json").expect(0).json();
    for node in ["node1", "edge"] {
        // The field `silent` lists the nodes that did not respond.
        let all = poll_until("all nodes respond", || {
            Some(users(node)).filter(|response| response["silent"] == json!([]))
        });
        let rows = all["users"].as_array().unwrap();
        let row = |name: &str| rows.iter().find(|row| row["user"] == name).expect(name);
        assert_eq!(row(&format!("via:operator/{BIDI_USER}"))["leases"], 1, "{all}");
        assert_eq!(row("via:operator/alice")["leases"], 0, "{all}");
        assert!(row("app")["refusals"] == 1 && row("app")["refused_by"] == "denied", "{all}");
        assert_eq!(rows.len(), 4, "{all}");
    }
    let table = coordination::sh(&cluster, "paxos --socket p.sock users").expect(0).stdout();
    assert!(table.contains("\nvia:operator/\\xE2\\x80\\xAEodd "), "{table}");
    // `app` sees no other tenant in `users`, in `top`, or in the SSH subsystem that supplies `top`.
    let own = as_app(&cluster, "users").expect(0).json();
    assert!(own["users"][0]["user"] == "app" && own["users"][1].is_null(), "{own}");
    assert!(cluster.ssh("node1", "paxos top --tab users").expect(0).stdout().contains("/alice "));
    assert!(!as_app(&cluster, "top --tab users").expect(0).stdout().contains("alice"));
    let mut ssh = cluster.ssh_with(&cluster.path("keys/people/app.ssh_config"));
    let sample = run(ssh.args(["-s", "edge", "paxos-sample"]), b"").expect(0).stdout();
    assert!(sample.contains("watchers") && !sample.contains("alice"), "{sample}");
    cluster.kill("edge");
    poll_until("edge is reported as not responding", || {
        (users("node1")["silent"] == json!(["edge"])).then_some(())
    });
}

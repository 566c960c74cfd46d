//! Tests what an operator can see about tenants, on nodes that store data and on nodes that do not.

use crate::coordination::shell;
use crate::etcd::users::log_in;
use crate::etcd::{Server, block_on, put};
use crate::permit;
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{Done, GrantRequest, Lease, PutRequest, Renewed};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::Status;
use serde_json::json;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, poll_until, run};

/// A user name that starts with a right-to-left override, which reverses text in a terminal.
const ODD: &str = "\u{202e}odd";

/// Creates a cluster, and a sidecar connected to the node `edge`, which stores no data.
fn with_sidecar() -> (Cluster, Server) {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES), ("edge", "")], Quorums::Majority);
    let entry = |(name, prefix)| {
        format!("\"{name}\": {{rights: \"write:{prefix}\", password_file: password}}\n")
    };
    std::fs::write(cluster.path("users"), [("alice", "a/"), (ODD, "o/")].map(entry).concat())
        .unwrap();
    std::fs::write(cluster.path("password"), "secret\n").unwrap();
    let all = format!("\n{}", std::fs::read_to_string(cluster.ssh_config()).unwrap());
    let edge = all.split("\nHost ").find(|block| block.starts_with("edge")).unwrap();
    let config = cluster.path("edge.ssh_config");
    std::fs::write(&config, format!("Host {edge}\n")).unwrap();
    let users = format!("--etcd-users={}", cluster.path("users").display());
    let address = format!("127.0.0.1:{}", support::free_port());
    let words = "--socket \"$PWD/p.sock\" --api-socket=off --etcd-listen";
    let mut command = shell(&cluster, &format!("exec paxos sidecar {users} {words} {address}"));
    command.env("PAXOS_CFG__SSH_CONFIG", config);
    let sidecar = Server::listening(&mut command, address);
    (cluster, sidecar)
}

async fn user(sidecar: &Server, name: &str) -> Client {
    log_in(&sidecar.grpc().await, name, "secret").await.unwrap()
}

#[test]
fn the_history_is_filtered_by_a_user_of_a_sidecar() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = with_sidecar();
    block_on(async {
        put(&user(&sidecar, "alice").await, "a/key", "v").await;
        put(&user(&sidecar, ODD).await, "o/key", "v").await;
    });
    for (name, found) in [
        ("via:operator/alice", [true, false]),
        ("alice", [true, false]),
        ("operator", [true, true]),
        ("via:other/alice", [false, false]),
    ] {
        let listed = cluster
            .ssh("edge", &format!("paxos history --prefix --user {name}"))
            .expect(0)
            .stdout();
        assert_eq!(["a/key", "o/key"].map(|key| listed.contains(key)), found, "{name}");
    }
}

async fn grant(client: &Client, id: i64) {
    client.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id }).await.unwrap();
}

#[test]
fn a_node_without_a_store_tells_the_users_of_a_sidecar_apart() {
    let _permit = permit::ordinary();
    let (_cluster, sidecar) = with_sidecar();
    block_on(async {
        let (alice, other) = (user(&sidecar, "alice").await, user(&sidecar, ODD).await);
        grant(&alice, 1).await;
        alice.call::<Done>(Method::KeepAlive, &Lease { id: 1 }).await.unwrap();
        assert_eq!(
            other.call::<Done>(Method::KeepAlive, &Lease { id: 1 }).await,
            Err(Status::DENIED)
        );
    });
}

#[test]
fn a_lease_names_the_user_of_a_sidecar() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = with_sidecar();
    block_on(async { grant(&user(&sidecar, ODD).await, 1).await });
    let listed = cluster.ssh("edge", "paxos lease list").expect(0).stdout();
    assert!(listed.ends_with(" to via:operator/\\xE2\\x80\\xAEodd\n"), "{listed}");
    let lease = &cluster.ssh("node1", "paxos lease list --json").expect(0).json()["leases"][0];
    assert!(lease["user"] == "operator" && lease["login"] == ODD, "{lease}");
}

#[test]
fn get_and_list_show_the_same_leases_as_export() {
    let _permit = permit::ordinary();
    let (cluster, _sidecar) = with_sidecar();
    let sh = |script: &str| crate::coordination::sh(&cluster, script).expect(0);
    // The keys fill more than one page, and both the first and the last page have a leased key.
    sh(r#"seq -f '{"key":"k/%g","value":"v"}' 1100 | paxos import; paxos put k/0 v --ttl 10m"#);
    let revision = sh("paxos put k/z v --ttl 10m --json").json()["revision"].clone();
    let parse = |line| serde_json::from_str::<serde_json::Value>(line).unwrap();
    let exported = sh("paxos export k/").stdout();
    let exported: Vec<_> = exported.lines().map(parse).collect();
    assert!(exported[0]["lease"].is_string());
    let minimum = format!("--consistency local --min-revision {revision}");
    for route in ["--to node1", "--to edge", "--socket p.sock"] {
        for flags in ["", &format!("--revision {revision}"), &minimum] {
            let read = |words: &str| sh(&format!("paxos {route} {words} {flags} --json")).json();
            assert!(read("list k/")["items"] == json!(exported), "{route} {flags}");
            for (key, mut item) in ["k/0", "k/1"].into_iter().zip(exported.iter().cloned()) {
                item["ok"] = true.into();
                assert_eq!(read(&format!("get {key}")), item, "{route} {flags}");
            }
        }
    }
}

#[test]
fn the_leases_of_one_tenant_are_pruned() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = with_sidecar();
    block_on(async {
        let alice = user(&sidecar, "alice").await;
        grant(&alice, 1).await;
        grant(&alice, 2).await;
        grant(&user(&sidecar, ODD).await, 3).await;
        let leased = PutRequest { key: "a/k".into(), lease: 2, ..Default::default() };
        alice.call::<Done>(Method::Put, &leased).await.unwrap();
    });
    let prune = |flags: &str| cluster.ssh("edge", &format!("paxos lease prune {flags} --json"));
    prune("10m --with-keys --yes").expect(64);
    prune("--user= --yes").expect(64);
    for (flags, count, exit_of_get) in [
        ("operator --with-keys", 3, 0),
        ("operator 1h", 0, 0),
        ("alice --yes", 0, 0),
        ("via:operator/alice --yes", 1, 0),
        ("via:operator/alice --with-keys --yes", 1, 3),
        ("operator", 1, 3),
    ] {
        assert_eq!(prune(&format!("--user {flags}")).expect(0).json()["count"], count, "{flags}");
        cluster.ssh("node1", "paxos get a/k").expect(exit_of_get);
    }
}

fn as_app(cluster: &Cluster, words: &str) -> CommandOutput {
    let config = cluster.path("keys/people/app.ssh_config");
    if !config.exists() {
        cluster.keys(&["issue", "app", "--role", "read:a/x/,read:c/"]).expect(0);
    }
    run(cluster.ssh_with(&config).args(["edge", "paxos", words, "--json"]), b"")
}

/// Writes 8-byte entries under `b/`, more than a node will read on its driver thread.
fn fill(cluster: &Cluster) {
    let line = |number| format!("{}\n", json!({"key": format!("b/{number:04}"), "value": "vv"}));
    let lines: String = (0..3000).map(line).collect();
    cluster.ssh_input("node1", "paxos import", lines.as_bytes()).expect(0);
}

#[test]
fn usage_sums_up_what_the_client_may_read() {
    let _permit = permit::ordinary();
    let (cluster, _sidecar) = with_sidecar();
    fill(&cluster);
    for key in ["a/x/1", "a/x/2", "a/secret", "b/large", "\x1b[2J/k"] {
        cluster.ssh("node1", &format!("paxos put {key} 12345")).expect(0);
    }
    let table = "SIZE      KEYS  PREFIX\n\
                 23.4 KiB  3001  b/\n\
                 33 B      3     a/\n\
                 11 B      1     \\x1B[2J/\n\
                 23.5 KiB  3005  (total)\n";
    for way in ["--to node1", "--to edge", "--socket p.sock"] {
        assert_eq!(
            run(&mut shell(&cluster, &format!("paxos {way} usage")), b"").expect(0).stdout(),
            table
        );
    }
    let many = cluster.ssh("edge", "paxos usage b --json").expect(0).json();
    assert_eq!(many["parts"].as_array().unwrap().len(), 200);
    assert!(many["parts"][0]["prefix"] == "b/large" && many["more"] == true, "{many}");
    let own = as_app(&cluster, "usage").expect(0).json();
    assert_eq!(own["parts"], json!([{"prefix": "a/", "keys": 2, "bytes": 20}]));
    assert_eq!(own["bytes"], 20);
    as_app(&cluster, "usage b/").expect(77);
}

#[test]
fn an_admin_sees_the_users_of_all_nodes_and_others_only_themselves() {
    let _permit = permit::ordinary();
    let (cluster, sidecar) = with_sidecar();
    as_app(&cluster, "get secret").expect(77);
    block_on(async {
        grant(&user(&sidecar, ODD).await, 1).await;
        put(&user(&sidecar, "alice").await, "a/k", "v").await;
    });
    let users = |node| cluster.ssh(node, "paxos users --json").expect(0).json();
    for node in ["node1", "edge"] {
        let all = poll_until("all nodes answer", || {
            Some(users(node)).filter(|it| it["silent"] == json!([]))
        });
        let rows = all["users"].as_array().unwrap();
        let row = |name: &str| rows.iter().find(|row| row["user"] == name).expect(name);
        assert_eq!(row(&format!("via:operator/{ODD}"))["leases"], 1, "{all}");
        assert_eq!(row("via:operator/alice")["leases"], 0, "{all}");
        assert!(row("app")["refusals"] == 1 && row("app")["refused_by"] == "denied", "{all}");
        assert_eq!(rows.len(), 4, "{all}");
    }
    let table = run(&mut shell(&cluster, "paxos --socket p.sock users"), b"").expect(0).stdout();
    assert!(table.contains("\nvia:operator/\\xE2\\x80\\xAEodd "), "{table}");
    let own = as_app(&cluster, "users").expect(0).json();
    assert!(own["users"][0]["user"] == "app" && own["users"][1].is_null(), "{own}");
    assert!(cluster.ssh("node1", "paxos top --tab users").expect(0).stdout().contains("/alice "));
    assert!(!as_app(&cluster, "top --tab users").expect(0).stdout().contains("alice"));
    let mut ssh = cluster.ssh_with(&cluster.path("keys/people/app.ssh_config"));
    let sample = run(ssh.args(["-s", "edge", "paxos-sample"]), b"").expect(0).stdout();
    assert!(sample.contains("watchers") && !sample.contains("alice"), "{sample}");
    cluster.kill("edge");
    poll_until("edge is named", || (users("node1")["silent"] == json!(["edge"])).then_some(()));
}

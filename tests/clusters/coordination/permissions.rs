//! Tests that a user whose permission is limited to a prefix, such as `write:app/`, cannot reach
//! other keys through transactions, watches, locks or leases.

use super::{Background, assert_error, sh, with_edge};
use crate::{exit, permit};
use paxos_ssh_client::LeaseId;
use paxos_ssh_client::blocking::Client;
use serde_json::json;
use support::{ALL_ROLES, Cluster, Quorums, run};

#[test]
fn a_user_cannot_use_renew_or_revoke_the_lease_of_another_user() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    for user in ["app", "db"] {
        cluster.keys(&["issue", user, "--role", &format!("write:{user}/")]).expect(0);
    }
    // node2 stores data, and `edge` does not.
    for node in ["node2", "edge"] {
        let paxos = |user: &str, args: &str| {
            let config = cluster.path(&format!("keys/people/{user}.ssh_config"));
            run(cluster.ssh_with(&config).args([node, "paxos", args, "--json"]), b"")
        };
        let granted = paxos("app", "lease grant 1h").expect(0).json();
        let id = granted["lease"].as_str().unwrap();
        // The lease has no keys in the first round, and has one in the second.
        for _ in 0..2 {
            for args in ["put db/k v --lease ID", "lease renew ID", "lease revoke ID"] {
                assert_error(paxos("db", &args.replace("ID", id)), exit::DENIED, "denied");
            }
            paxos("app", &format!("lease renew {id}")).expect(0);
            paxos("app", &format!("put app/k v --lease {id}")).expect(0);
        }
        assert_error(paxos("app", "lease prune 1h --yes"), exit::DENIED, "denied");
        paxos("app", &format!("lease revoke {id}")).expect(0);
    }
}

#[test]
fn a_command_needs_permission_for_every_key_that_it_could_touch() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let issued =
        cluster.keys(&["issue", "app", "--role", "write:app/", "-o", "json"]).expect(0).json();
    let config = std::path::PathBuf::from(issued["ssh_config"].as_str().unwrap());
    let as_app = |args: &str| {
        let mut command = cluster.ssh_with(&config);
        command.args(["node1", "paxos", "--json", args]);
        command
    };
    // The operator owns this lease, and its key is outside `app/`.
    let foreign_lease = sh(&cluster, "paxos lease grant 1h").stdout().trim().to_owned();
    sh(&cluster, &format!("paxos put secret v --lease {foreign_lease}")).expect(0);
    // Each command could touch a key outside `app/`, if only in a branch that it does not take.
    for (args, input) in [
        ("txn", "if absent secret\nthen put app/a 1"),
        ("txn", "then put app/a 1\nelse put secret 1"),
        (
            "txn",
            r#"{"then": [{"op": "txn", "else": [{"op": "get", "key": "app/", "before": "z"}]}]}"#,
        ),
        ("import", "{\"key\":\"app/a\",\"value\":\"\"}\n{\"key\":\"z\",\"value\":\"\"}"),
        ("delete --prefix ap", ""),
        ("list --count", ""),
        ("get secret --revision 1", ""),
        ("watch --prefix app", ""),
        ("export", ""),
        ("compact 1", ""),
        ("lock other", ""),
        ("elect other --observe", ""),
        (&format!("lease renew {foreign_lease}"), ""),
        (&format!("lease revoke {foreign_lease}"), ""),
        (&format!("put app/a 1 --lease {foreign_lease}"), ""),
    ] {
        assert_error(run(&mut as_app(args), input.as_bytes()), exit::DENIED, "denied");
    }

    // The user can see the lease, but not its key.
    let report = run(&mut as_app(&format!("lease show {foreign_lease}")), b"").expect(0).json();
    assert_eq!(report["keys"], json!([]));
    assert_eq!(sh(&cluster, "paxos list --json").json()["revision"], 1, "nothing was changed");
    run(&mut as_app("lock app/m"), b"").expect(0);

    // Revoking the user closes running watches, both of the local `paxos` and of plain `ssh`.
    let local = format!("paxos -F {} watch --prefix app/ --progress", config.display());
    let mut watches = [
        Background::sh(&cluster, &local),
        Background::start(&mut as_app("watch app/a --progress")),
    ];
    watches.iter().for_each(|watch| assert!(watch.next_line().contains("progress")));
    cluster.keys(&["revoke", "app"]).expect(0);
    assert_eq!(
        watches.each_mut().map(Background::wait_for_exit),
        [Some(exit::DENIED), Some(exit::SSH_FAILED)]
    );
}

#[test]
fn a_restricted_user_sees_the_readable_keys_of_a_lease_that_exceeds_one_response() {
    const KEYS: usize = 1_100;
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES), ("edge", "")], Quorums::Majority);
    // The ranges overlap, and are not in order.
    cluster.keys(&["issue", "app", "--role", "read:d/,write:b/0,read:b/"]).expect(0);
    let id = sh(&cluster, "paxos lease grant 1h").stdout().trim().to_owned();
    let long_keys = (0..KEYS).map(|key| format!("b/{key:04000}"));
    let readable = Vec::from_iter(long_keys.chain(["d/1".to_owned()]));
    let keys = readable.iter().map(String::as_str).chain(["a/1", "c/1", "e/1"]);
    let puts: String = keys.map(|key| format!("put {key} v --lease {id}\n")).collect();
    cluster.ssh_input("node1", "paxos batch --window 128", puts.as_bytes()).expect(0);
    sh(&cluster, "paxos put d/unleased v").expect(0);

    let config = cluster.path("keys/people/app.ssh_config");
    for node in ["node1", "edge"] {
        let shown = run(cluster.ssh_with(&config).args([node, "paxos lease show", &id]), b"");
        assert!(shown.expect(0).stdout().lines().skip(1).eq(&readable), "{node}");
    }
    // Like a sidecar, the Rust client fetches the rest of the keys itself.
    let client = Client::open(&config).unwrap();
    let lease = client.lease_info(LeaseId(id.parse().unwrap())).unwrap();
    assert!(lease.keys == readable);
}

//! Tests the users of a sidecar's etcd API, who are listed in the file `--etcd-users`. A user logs
//! in with a password, or with a TLS certificate that has the user's name. The sidecar forwards
//! each call with the user's permissions, and the node checks them.

use super::certificates::{self, connect};
use super::{
    ANY_ID, GrpcStream, Server, all_changes, all_keys, block_on, changes_of, create_request, grant,
    log_in, one_node, put, put_with_lease, wait_until, with_timeout,
};
use crate::deployment::next_release::{self, THIS_VERSION};
use crate::permit;
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{
    AtRevision, Contend, Done, Lease, RangeRequest, TimeToLiveRequest, TimeToLiveResponse,
    WatchCreate, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use std::os::unix::fs::PermissionsExt;
use support::{ALL_ROLES, Cluster, Quorums, free_port};

/// The users file. Its byte order mark and CRLF line endings must be tolerated. `greedy` lists more
/// permissions than the sidecar itself has.
const USERS: &str = "\u{feff}# Saved on Windows.\r
alice: {rights: \"write:app/a/\", password_file: alice.password}\r
bob: {rights: \"write:app/b/,read:app/shared/\"}\r
greedy: {rights: admin}\r
";

/// The token that release 0.7.0 issues at cluster version 7 to the user `shop` with the password
/// `secret` and the permission `write:a`.
const TOKEN_OF_VERSION_7: &str =
    "73686f70.dc3661c77385f3795d16db4a6519b17e27a5419e08285be58854d22c865ff141";

/// The tokens of release 0.7.0 at cluster version 8: for that user, and for a token file with the
/// same password.
const UNSALTED_TOKENS: [&str; 2] = [
    "73686f70.5ca7555ac8940f23e13a311c3cff99114fa3760d8a6a4b006e4b3b44f79e01b3",
    "f1ecfcd3d8cddd5f15f1a808bb1fc088b30515974c5cd7eeac8d152b18c33d12",
];

/// Starts a sidecar with [`USERS`], whose own SSH certificate may write only under `app/`. The
/// first call for a cluster also creates the keys and files.
fn start_sidecar(cluster: &Cluster, flags: &[&str]) -> Server {
    let config = cluster.path("keys/app.config");
    if !config.exists() {
        certificates::make(cluster, "bob greedy unlisted");
        cluster.keys(&["issue", "app", "--role", "write:app/"]).expect(0);
        let text = cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
        std::fs::write(&config, text).unwrap();
        std::fs::write(cluster.path("users"), USERS).unwrap();
        std::fs::write(cluster.path("alice.password"), "first\n").unwrap();
    }
    let flags = [&["--ssh-config", config.to_str().unwrap()], flags].concat();
    certificates::start_sidecar(cluster, "client-ca=ca.pem users=users", &flags)
}

/// Writes a key without a lease.
async fn try_put(client: &Client, key: &str) -> Result<(), Status> {
    put_with_lease(client, key, 0).await
}

#[test]
fn a_user_has_only_the_permissions_that_both_its_entry_and_the_sidecar_have() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = start_sidecar(&cluster, &[]);
    block_on(async {
        let connect_as = async |name| connect(&cluster, &sidecar.address, name).await.unwrap();
        let (bob, greedy) = (connect_as("bob").await, connect_as("greedy").await);
        // Alice uses Bob's connection. Her token takes precedence over his certificate.
        let alice = log_in(&bob, "alice", "first").await.unwrap();
        put(&alice, "app/a/k", "v").await;
        put(&bob, "app/b/k", "v").await;
        put(&greedy, "app/shared/k", "v").await;
        for (client, key) in [(&alice, "app/b/k"), (&bob, "app/shared/k"), (&greedy, "other")] {
            assert_eq!(try_put(client, key).await, Err(Status::DENIED), "{key}");
        }
        // The history names both the sidecar and its user.
        let history = cluster.ssh("node1", "paxos history --prefix app/").expect(0).output();
        assert!(history.contains("app (alice)") && history.contains("app (bob)"), "{history}");

        check_reads_and_maintenance(&bob, &greedy).await;
        check_leases_belong_to_their_user(&alice, &bob).await;
    });
}

/// Requests that arrive together share a check of the permissions, so the denied watch takes each
/// position in turn.
#[test]
fn of_many_watches_that_are_created_at_once_only_the_forbidden_one_is_rejected() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = start_sidecar(&cluster, &[]);
    block_on(async {
        let bob = connect(&cluster, &sidecar.address, "bob").await.unwrap();
        for forbidden in [None, Some(1), Some(2), Some(128), Some(129), Some(300)] {
            let request = |watch_id| {
                let key = if forbidden == Some(watch_id) { "app/a/k" } else { "app/b/k" };
                create_request(WatchCreate { watch_id, ..changes_of(key) })
            };
            let mut stream = GrpcStream::open(&bob, Method::Watch, &request(1)).await;
            (2..=300).for_each(|id| stream.send(&request(id)));
            for id in 1..=300 {
                let response: WatchResponse = stream.next().await;
                assert_eq!(response.canceled, forbidden == Some(id), "{id}: {response:?}");
                assert!(response.created && (response.canceled || response.watch_id == id));
            }
        }
    });
}

async fn check_reads_and_maintenance(bob: &Client, greedy: &Client) {
    // This range is the prefix `app/`, of which Bob may read only a part.
    let (key, range_end) = (bytes::Bytes::from("app/"), bytes::Bytes::from("app0"));
    let count = RangeRequest { key, range_end, count_only: true, ..Default::default() };
    assert!(greedy.call::<Done>(Method::Range, &count).await.is_ok());
    let denied = Err(Status::DENIED);
    assert_eq!(bob.call::<Done>(Method::Range, &count).await, denied);
    assert_eq!(greedy.call::<Done>(Method::Range, &all_keys()).await, denied);
    assert_eq!(bob.call::<Done>(Method::HashKv, &AtRevision::default()).await, denied);
    assert_eq!(greedy.call::<Done>(Method::Compact, &AtRevision { revision: 2 }).await, denied);
    let prefix = WatchCreate { key: count.key, range_end: count.range_end, ..all_changes() };
    let mut watch = GrpcStream::open(bob, Method::Watch, &create_request(prefix)).await;
    assert!(watch.next::<WatchResponse>().await.cancel_reason.ends_with("permission denied"));
}

async fn check_leases_belong_to_their_user(alice: &Client, bob: &Client) {
    let denied = Err(Status::DENIED);
    let id = grant(alice, ANY_ID).await;
    // Alice's lease has no keys in the first iteration, and one key in the second.
    for _ in 0..2 {
        assert_eq!(put_with_lease(bob, "app/b/k", id).await, Err(Status::DENIED));
        assert_eq!(bob.call::<Done>(Method::Revoke, &Lease { id }).await, denied);
        assert_eq!(bob.call::<Done>(Method::KeepAlive, &Lease { id }).await, denied);
        assert!(alice.call::<Done>(Method::KeepAlive, &Lease { id }).await.is_ok());
        put_with_lease(alice, "app/a/leased", id).await.unwrap();
    }
    // Bob cannot list the lease's keys, or take a lock under Alice's prefix.
    let request = TimeToLiveRequest { id, keys: true };
    let result = bob.call::<TimeToLiveResponse>(Method::TimeToLive, &request).await;
    assert!(result.as_ref().map_or(true, |lease| lease.keys.is_empty()), "{result:?}");
    let lock =
        Contend { name: "app/a/lock".into(), lease: grant(bob, ANY_ID).await, value: "".into() };
    assert_eq!(with_timeout(bob.call::<Done>(Method::Lock, &lock)).await, denied);
}

#[test]
fn a_token_outlasts_a_change_of_permissions_and_never_carries_them() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    std::fs::write(cluster.path("password"), "secret").unwrap();
    let set_permissions = |file: &str, permissions: &str| {
        let entry = format!("shop: {{rights: \"{permissions}\", password_file: password}}");
        std::fs::write(cluster.path(file), entry).unwrap();
    };
    let [wide, narrow] =
        [("wide", "write:a,write:b"), ("narrow", "write:a")].map(|(file, list)| {
            set_permissions(file, list);
            Server::sidecar_with(
                &cluster,
                &[&format!("--etcd-users={}", cluster.path(file).display())],
            )
        });
    block_on(async {
        let (mut at_wide, mut at_narrow) = (wide.grpc().await, narrow.grpc().await);
        at_wide = log_in(&at_wide, "shop", "secret").await.unwrap();
        at_narrow.token = at_wide.token.clone();
        try_put(&at_wide, "b").await.unwrap();
        try_put(&at_narrow, "a").await.unwrap();
        assert_eq!(try_put(&at_narrow, "b").await, Err(Status::DENIED));

        // Narrowing closes the stream, and the same token then resumes only the permitted watch.
        let mut watch = GrpcStream::watch(&at_wide, changes_of("b")).await;
        set_permissions("wide", "write:a");
        let ended = with_timeout(watch.responses.next::<WatchResponse>()).await;
        assert_eq!(ended.unwrap_err().code, Status::NOT_SERVED.code);
        let mut watch = GrpcStream::watch(&at_wide, changes_of("a")).await;
        watch.send(&create_request(changes_of("b")));
        assert!(watch.next::<WatchResponse>().await.cancel_reason.ends_with("permission denied"));

        at_narrow.token = Some(TOKEN_OF_VERSION_7.to_owned());
        try_put(&at_narrow, "a").await.unwrap();
    });
}

/// Starts a sidecar with the user `shop` and one with a token file. Both passwords are `secret`.
fn start_both_kinds(cluster: &Cluster) -> [Server; 2] {
    std::fs::write(cluster.path("password"), "secret").unwrap();
    std::fs::write(cluster.path("shop"), "shop: {rights: write, password_file: password}").unwrap();
    [("etcd-users", "shop"), ("token-file", "password")].map(|(flag, file)| {
        Server::sidecar_with(cluster, &[&format!("--{flag}={}", cluster.path(file).display())])
    })
}

async fn token_from(sidecar: &Server) -> String {
    log_in(&sidecar.grpc().await, "shop", "secret").await.unwrap().token.unwrap()
}

#[test]
fn a_token_is_a_slow_hash_that_is_salted_with_the_cluster_and_the_user() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let id = cluster.status("node1").unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let sidecars = start_both_kinds(&cluster);
    // These have contacted no node and seen no login when they get the tokens.
    let others = start_both_kinds(&cluster);
    block_on(async {
        for (kind, prefix) in ["pbkdf2.73686f70.", "pbkdf2.."].into_iter().enumerate() {
            let mut hash = [0; 32];
            let (iterations, salt) = (600_000.try_into().unwrap(), format!("{prefix}{id}"));
            pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, salt.as_bytes(), b"secret", &mut hash);
            let digits = String::from_iter(hash.iter().map(|byte| format!("{byte:02x}")));
            let token = token_from(&sidecars[kind]).await;
            assert_eq!(token, format!("{prefix}{digits}"));

            let mut client = others[kind].grpc().await;
            for (token, result) in [
                (token, Ok(())),
                (UNSALTED_TOKENS[kind].to_owned(), Ok(())),
                (prefix.to_owned(), Err(Status::INVALID_TOKEN)),
                (format!("{prefix}{}", "0".repeat(64)), Err(Status::INVALID_TOKEN)),
            ] {
                client.token = Some(token);
                assert_eq!(try_put(&client, "k").await, result, "{:?}", client.token);
            }
        }
    });
}

/// Until the version is raised, a client may fail over to a sidecar of release 0.7.0.
#[test]
fn tokens_are_unsalted_at_cluster_version_8_and_watches_outlast_the_raise() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let binary = next_release::relabelled(&cluster, THIS_VERSION, 8);
    let inventory = support::inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    let setting = format!("  vars:\n    paxos_binary: {}\n", binary.display());
    cluster.deploy_inventory(&inventory.replace("  vars:\n", &setting));
    let sidecars = start_both_kinds(&cluster);
    block_on(async {
        let mut watches = Vec::new();
        for (sidecar, unsalted) in sidecars.iter().zip(UNSALTED_TOKENS) {
            let client = log_in(&sidecar.grpc().await, "shop", "secret").await.unwrap();
            assert_eq!(client.token.as_deref(), Some(unsalted));
            watches.push((GrpcStream::watch(&client, changes_of("k")).await, client));
        }

        cluster.edit_inventory(|_| inventory);
        cluster.ctl(&["upgrade", "--yes"]).expect(0);
        cluster.ctl(&["upgrade", "--raise", "--yes"]).expect(0);
        for sidecar in &sidecars {
            let is_salted = async || token_from(sidecar).await.starts_with("pbkdf2.");
            wait_until("tokens are salted", is_salted).await;
        }
        put(&watches[0].1, "k", "v").await;
        for (watch, _) in &mut watches {
            assert_eq!(watch.next::<WatchResponse>().await.events.len(), 1);
        }
    });
}

#[test]
fn a_login_is_valid_at_every_sidecar_until_the_password_changes_or_the_user_is_removed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let socket = cluster.path("etcd.sock");
    let sidecars = [
        start_sidecar(&cluster, &["--etcd-socket", socket.to_str().unwrap()]),
        start_sidecar(&cluster, &[]),
    ];
    // The socket bypasses the list of users, so only its owner may connect.
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    block_on(async {
        let connect_as =
            async |index: usize, name| connect(&cluster, &sidecars[index].address, name).await;
        let (mut bob, unlisted) =
            (connect_as(0, "bob").await.unwrap(), connect_as(1, "unlisted").await.unwrap());
        assert_eq!(try_put(&unlisted, "app/b/k").await, Err(Status::DENIED));
        for (name, password) in [("alice", "wrong"), ("bob", ""), ("nobody", "first"), ("", "")] {
            assert_eq!(log_in(&bob, name, password).await.err(), Some(Status::WRONG_PASSWORD));
        }
        // Alice logs in at the second sidecar. Her token also works at the first, on Bob's
        // connection.
        let mut alice = log_in(&unlisted, "alice", "first").await.unwrap();
        let mut alice_at_first = bob.clone();
        alice_at_first.token = alice.token.clone();
        try_put(&alice_at_first, "app/a/k").await.unwrap();

        // A new password closes Alice's watch and invalidates her token, but does not affect Bob.
        let mut alice_watch = GrpcStream::watch(&alice, changes_of("app/a/k")).await;
        let mut bob_watch = GrpcStream::watch(&bob, changes_of("app/b/k")).await;
        std::fs::write(cluster.path("alice.password"), "second").unwrap();
        let ended = with_timeout(alice_watch.responses.next::<WatchResponse>()).await;
        assert_eq!(ended.unwrap_err().code, Status::NOT_SERVED.code);
        wait_until("both sidecars have the new password", async || {
            try_put(&alice_at_first, "app/a/k").await.is_err()
        })
        .await;
        // The sidecar does not fall back to Bob's certificate, which may write this key.
        assert_eq!(try_put(&alice_at_first, "app/b/k").await, Err(Status::INVALID_TOKEN));
        alice = log_in(&alice, "alice", "second").await.unwrap();
        try_put(&alice, "app/a/k").await.unwrap();
        try_put(&bob, "app/b/k").await.unwrap();
        assert_eq!(bob_watch.next::<WatchResponse>().await.events.len(), 1);

        // Deleting Alice's password takes effect although the users file is invalid.
        std::fs::write(cluster.path("users"), "[").unwrap();
        std::fs::remove_file(cluster.path("alice.password")).unwrap();
        wait_until("Alice is refused", async || try_put(&alice, "app/a/k").await.is_err()).await;
        // Removing Bob takes effect although Alice's password file is missing.
        std::fs::write(cluster.path("users"), USERS.replace("bob:", "carol:")).unwrap();
        assert!(with_timeout(bob_watch.responses.next::<WatchResponse>()).await.is_err());
        wait_until("Bob's connection is closed", async || {
            try_put(&bob, "app/b/k").await != Err(Status::DENIED)
        })
        .await;
        bob = connect_as(0, "bob").await.unwrap();
        assert_eq!(try_put(&bob, "app/b/k").await, Err(Status::DENIED));
        bob.token = Some(String::new());
        assert_eq!(try_put(&bob, "app/b/k").await, Err(Status::INVALID_TOKEN));
    });
}

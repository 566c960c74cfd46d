//! Tests sidecar users, who log in by password or certificate. The node checks their permissions.

use super::certificates::{self, connect};
use super::services::one_node;
use super::{Server, Stream, all_changes, all_keys, block_on, create, put, until, with_timeout};
use crate::permit;
use paxos_ssh::internal::etcd::client::Client;
use paxos_ssh::internal::etcd::messages::{
    AtRevision, AuthenticateRequest, AuthenticateResponse, Contend, Done, GrantRequest, Lease,
    PutRequest, RangeRequest, Renewed, TimeToLiveRequest, TimeToLiveResponse, WatchCreate,
    WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::Status;
use std::os::unix::fs::PermissionsExt;
use support::Cluster;

const USERS: &str = "\u{feff}# Saved on Windows.\r
alice: {rights: \"write:app/a/\", password_file: alice.password}\r
bob: {rights: \"write:app/b/,read:app/shared/\"}\r
greedy: {rights: admin}\r
";

/// A sidecar whose own certificate may write `app/`.
fn sidecar(cluster: &Cluster, flags: &[&str]) -> Server {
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
    certificates::sidecar(cluster, "client-ca=ca.pem users=users", &flags)
}

pub async fn log_in(client: &Client, name: &str, password: &str) -> Result<Client, Status> {
    let login = AuthenticateRequest { name: name.into(), password: password.into() };
    let answer: AuthenticateResponse = client.call(Method::Authenticate, &login).await?;
    let mut client = client.clone();
    client.token = Some(answer.token);
    Ok(client)
}

async fn write(client: &Client, key: &'static str, lease: i64) -> Result<(), Status> {
    let request = PutRequest { key: key.into(), lease, ..Default::default() };
    client.call::<Done>(Method::Put, &request).await.map(drop)
}

#[test]
fn a_user_has_the_rights_that_both_its_entry_and_the_sidecar_have() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = sidecar(&cluster, &[]);
    block_on(async {
        let named = async |name| connect(&cluster, &sidecar.address, name).await.unwrap();
        let (bob, greedy) = (named("bob").await, named("greedy").await);
        let alice = log_in(&bob, "alice", "first").await.unwrap();
        put(&alice, "app/a/k", "v").await;
        put(&bob, "app/b/k", "v").await;
        put(&greedy, "app/shared/k", "v").await;
        for (client, key) in [(&alice, "app/b/k"), (&bob, "app/shared/k"), (&greedy, "other")] {
            assert_eq!(write(client, key, 0).await, Err(Status::DENIED), "{key}");
        }
        let history = cluster.ssh("node1", "paxos history --prefix app/").expect(0).output();
        assert!(history.contains("app (alice)") && history.contains("app (bob)"), "{history}");

        let (key, range_end) = (bytes::Bytes::from("app/"), bytes::Bytes::from("app0"));
        let count = RangeRequest { key, range_end, count_only: true, ..Default::default() };
        assert!(greedy.call::<Done>(Method::Range, &count).await.is_ok());
        let denied = Err(Status::DENIED);
        assert_eq!(bob.call::<Done>(Method::Range, &count).await, denied);
        assert_eq!(greedy.call::<Done>(Method::Range, &all_keys()).await, denied);
        assert_eq!(bob.call::<Done>(Method::HashKv, &AtRevision::default()).await, denied);
        assert_eq!(greedy.call::<Done>(Method::Compact, &AtRevision { revision: 2 }).await, denied);
        let plan = WatchCreate { key: count.key, range_end: count.range_end, ..all_changes() };
        let mut watch = Stream::open(&bob, Method::Watch, &create(plan)).await;
        assert!(watch.next::<WatchResponse>().await.cancel_reason.ends_with("permission denied"));

        // A lease of alice, first without keys and then with one.
        let grant = async |client: &Client| {
            client
                .call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id: 0 })
                .await
                .unwrap()
                .id
        };
        let id = grant(&alice).await;
        for _ in 0..2 {
            assert_eq!(write(&bob, "app/b/k", id).await, Err(Status::DENIED));
            assert_eq!(bob.call::<Done>(Method::Revoke, &Lease { id }).await, denied);
            assert_eq!(bob.call::<Done>(Method::KeepAlive, &Lease { id }).await, denied);
            assert!(alice.call::<Done>(Method::KeepAlive, &Lease { id }).await.is_ok());
            write(&alice, "app/a/leased", id).await.unwrap();
        }
        let asked = TimeToLiveRequest { id, keys: true };
        let shown = bob.call::<TimeToLiveResponse>(Method::TimeToLive, &asked).await;
        assert!(shown.as_ref().map_or(true, |lease| lease.keys.is_empty()), "{shown:?}");
        let lock =
            Contend { name: "app/a/lock".into(), lease: grant(&bob).await, value: "".into() };
        assert_eq!(with_timeout(bob.call::<Done>(Method::Lock, &lock)).await, denied);
    });
}

#[test]
fn a_login_holds_at_each_sidecar_until_its_entry_changes() {
    let _permit = permit::ordinary();
    let (cluster, flag) = (one_node(), "--etcd-socket");
    let socket = cluster.path("etcd.sock");
    let sidecars = [sidecar(&cluster, &[flag, socket.to_str().unwrap()]), sidecar(&cluster, &[])];
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    block_on(async {
        let named = async |at: usize, name| connect(&cluster, &sidecars[at].address, name).await;
        let (mut bob, unlisted) =
            (named(0, "bob").await.unwrap(), named(1, "unlisted").await.unwrap());
        assert_eq!(write(&unlisted, "app/b/k", 0).await, Err(Status::DENIED));
        for (name, password) in [("alice", "wrong"), ("bob", ""), ("nobody", "first"), ("", "")] {
            assert_eq!(log_in(&bob, name, password).await.err(), Some(Status::WRONG_PASSWORD));
        }
        let mut alice = log_in(&unlisted, "alice", "first").await.unwrap();
        let mut moved = bob.clone();
        moved.token = alice.token.clone();
        write(&moved, "app/a/k", 0).await.unwrap();

        let own = |key: &'static str| WatchCreate { key: key.into(), ..Default::default() };
        let mut of_alice = Stream::watch(&alice, own("app/a/k")).await;
        let mut of_bob = Stream::watch(&bob, own("app/b/k")).await;
        std::fs::write(cluster.path("alice.password"), "second").unwrap();
        let ended = with_timeout(of_alice.answers.next::<WatchResponse>()).await;
        assert_eq!(ended.unwrap_err().code, Status::NOT_SERVED.code);
        until("both know", async || write(&moved, "app/a/k", 0).await.is_err()).await;
        // The certificate of this connection may write that key.
        assert_eq!(write(&moved, "app/b/k", 0).await, Err(Status::INVALID_TOKEN));
        alice = log_in(&alice, "alice", "second").await.unwrap();
        write(&alice, "app/a/k", 0).await.unwrap();
        write(&bob, "app/b/k", 0).await.unwrap();
        assert_eq!(of_bob.next::<WatchResponse>().await.events.len(), 1);

        // An error in the users file or a password file must not delay a removal made in the other.
        std::fs::write(cluster.path("users"), "[").unwrap();
        std::fs::remove_file(cluster.path("alice.password")).unwrap();
        until("her password ends", async || write(&alice, "app/a/k", 0).await.is_err()).await;
        std::fs::write(cluster.path("users"), USERS.replace("bob:", "carol:")).unwrap();
        assert!(with_timeout(of_bob.answers.next::<WatchResponse>()).await.is_err());
        until("it is closed", async || write(&bob, "app/b/k", 0).await != Err(Status::DENIED))
            .await;
        bob = named(0, "bob").await.unwrap();
        assert_eq!(write(&bob, "app/b/k", 0).await, Err(Status::DENIED));
        bob.token = Some(String::new());
        assert_eq!(write(&bob, "app/b/k", 0).await, Err(Status::INVALID_TOKEN));
    });
}

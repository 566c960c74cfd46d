//! Covers what the differential test against etcd omits: authentication, the member list, lease
//! expiry and locks.

use super::{Server, Stream, all_changes, all_keys, block_on, create, put, range, with_timeout};
use crate::coordination::shell;
use crate::permit;
use paxos_ssh::internal::etcd::client::{Client, TlsFiles};
use paxos_ssh::internal::etcd::messages::{
    AsLeader, AuthenticateRequest, AuthenticateResponse, CampaignResponse, Contend, Done, Empty,
    GrantRequest, LeaderRequest, LeaderResponse, Lease, LockResponse, PutRequest, PutResponse,
    RangeResponse, Renewed, StatusResponse, UnlockRequest, WatchCreate, WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{Status, UNIMPLEMENTED};
use serde_json::json;
use support::{ALL_ROLES, Cluster, Quorums, run};

pub fn one_node() -> Cluster {
    Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority)
}

async fn grant(client: &Client, ttl: i64) -> i64 {
    client.call::<Renewed>(Method::Grant, &GrantRequest { ttl, id: 0 }).await.unwrap().id
}

#[test]
fn a_port_needs_a_token_or_the_word_none_and_stays_on_loopback() {
    let _permit = permit::ordinary();
    for (flags, said) in [
        ("--etcd-listen=127.0.0.1:0", "--etcd-auth none"),
        ("--etcd-listen=0.0.0.0:0 --etcd-auth=none", "use a loopback address"),
        ("--etcd-listen=127.0.0.1:0 --etcd-auth=off", "use token or none"),
    ] {
        let mut sidecar = std::process::Command::new(env!("CARGO_BIN_EXE_paxos"));
        let refusal = run(sidecar.arg("sidecar").args(flags.split(' ')), b"").expect(78).output();
        assert!(refusal.contains(said), "{refusal}");
    }
    let cluster = one_node();
    let (file, socket) = (cluster.path("token"), cluster.path("etcd.sock"));
    std::fs::write(&file, "secret\r\n").unwrap();
    let flags = [file, socket].map(|path| path.display().to_string());
    let sidecar =
        Server::sidecar_with(&cluster, &["--token-file", &flags[0], "--etcd-socket", &flags[1]]);
    block_on(async {
        let mut client = sidecar.grpc().await;
        let read =
            async |client: &Client| client.call::<RangeResponse>(Method::Range, &all_keys()).await;
        let log_in = async |client: &Client, password: &str| {
            let login = AuthenticateRequest { name: "any".into(), password: password.into() };
            client.call::<AuthenticateResponse>(Method::Authenticate, &login).await
        };
        assert_eq!(read(&client).await, Err(Status::NO_USER));
        assert_eq!(log_in(&client, "wrong").await, Err(Status::WRONG_PASSWORD));
        client.token = Some("secret".to_owned());
        assert_eq!(read(&client).await, Err(Status::INVALID_TOKEN));
        let token = log_in(&client, "secret").await.unwrap().token;
        client.token = Some(token.clone());
        assert_eq!(read(&client).await.unwrap().header.unwrap().revision, 1);

        let mut gateway = sidecar.gateway().await;
        assert_eq!(gateway.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 400);
        gateway.header = Some(("authorization", token));
        assert_eq!(gateway.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 200);
        gateway.header = Some(("origin", "http://localhost".to_owned()));
        assert_eq!(gateway.post("/v3/auth/authenticate", r#"{"password":"secret"}"#).await.0, 403);

        let endpoint = format!("unix://{}", flags[1]);
        let local = Client::connect(&endpoint, &TlsFiles::default()).await.unwrap();
        assert_eq!(log_in(&local, "secret").await, Err(Status::NO_AUTHENTICATION));
        assert_eq!(put(&local, "k", "v").await, 2);
    });
}

#[test]
fn a_watch_that_loses_its_permission_ends_with_the_permission_error() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let config = cluster.path("keys/people/app.ssh_config");
    let flags = ["--etcd-auth=none", "--ssh-config", config.to_str().unwrap()];
    let sidecar = Server::sidecar_with(&cluster, &flags);
    block_on(async {
        let client = sidecar.grpc().await;
        let on = |key: &'static str| WatchCreate { key: key.into(), ..Default::default() };
        let mut kept = Stream::watch(&client, on("own/k")).await;
        let mut closing = Vec::new();
        for (second, status) in [("pay/b", Status::DENIED), ("own/k", Status::NOT_SERVED)] {
            let mut stream = Stream::watch(&client, on("pay/a")).await;
            stream.send(&create(on(second)));
            assert!(!stream.next::<WatchResponse>().await.canceled);
            closing.push((stream, status));
        }
        cluster.keys(&["issue", "app", "--role", "write:own/"]).expect(0);
        for (mut stream, status) in closing {
            assert_eq!(with_timeout(stream.answers.next::<WatchResponse>()).await, Err(status));
        }
        put(&client, "own/k", "v").await;
        assert_eq!(kept.next::<WatchResponse>().await.events.len(), 1);
    });
}

#[test]
fn the_sidecar_is_an_etcd_of_one_member_with_the_rights_of_its_key() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "write:app/"]).expect(0);
    let config = cluster.path("keys/app.config");
    std::fs::write(&config, cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout)
        .unwrap();
    let flags = ["--etcd-auth=none", "--ssh-config", config.to_str().unwrap()];
    let sidecar = Server::sidecar_with(&cluster, &flags);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        assert_eq!(put(&client, "app/k", "v").await, 2);
        assert_eq!(client.call::<Done>(Method::Range, &all_keys()).await, Err(Status::DENIED));
        let mut watch = Stream::open(&client, Method::Watch, &create(all_changes())).await;
        let refused: WatchResponse = watch.next().await;
        assert!(refused.canceled && refused.cancel_reason.ends_with("permission denied"));

        let status: StatusResponse = client.call(Method::Status, &Empty {}).await.unwrap();
        let (_, list) = gateway.post("/v3/cluster/member/list", "").await;
        assert_eq!(list["members"][0]["ID"], status.leader.to_string());
        assert_eq!(
            list["members"][0]["clientURLs"],
            json!([format!("http://{}", sidecar.address)])
        );
        assert!(status.version == "3.5.30" && status.db_size > 0, "{status:?}");
        assert_eq!(gateway.post("/version", "{}").await.1["etcdcluster"], "3.5.0");
        assert_eq!(
            gateway.post("/health", "").await,
            (200, json!({"health": "true", "reason": ""}))
        );
        assert_eq!(gateway.post("/v3/maintenance/alarm", "").await.1["alarms"], json!(null));
        let in_camel_case =
            r#"{"key":"YXBwLw","rangeEnd":"YXBwMA==","limit":1,"sortOrder":2,"x":1}"#;
        assert_eq!(gateway.post("/v3beta/kv/range", in_camel_case).await.1["count"], "1");

        for (path, hint) in [
            ("/etcdserverpb.Maintenance/Snapshot", "paxos-ctl backup"),
            ("/etcdserverpb.Cluster/MemberAdd", "paxos-ctl deploy"),
            ("/etcdserverpb.Auth/UserAdd", "paxos-ctl keys issue"),
            ("/etcdserverpb.KV/RangeStream", "unknown method"),
        ] {
            let status = client.open(path, futures::stream::empty()).await.err().unwrap();
            assert!(status.code == UNIMPLEMENTED && status.message.contains(hint), "{status:?}");
        }
    });
}

#[test]
fn locks_and_elections_share_their_keys_with_paxos_lock_and_end_with_their_lease() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        let contend =
            |lease, value: &'static str| Contend { name: "job".into(), lease, value: value.into() };
        let (first, second) = (grant(&client, 600).await, grant(&client, 600).await);
        let held: LockResponse = client.call(Method::Lock, &contend(first, "")).await.unwrap();
        run(&mut shell(&cluster, "paxos lock job --wait 0s -- true"), b"").expect(3);

        // A waiter whose lease expires gets an error, and a waiter that cancels leaves the queue.
        let short = contend(grant(&client, 2).await, "late");
        let late = with_timeout(client.call::<CampaignResponse>(Method::Campaign, &short)).await;
        assert_eq!(late.unwrap_err().message, "mutex: session is expired");
        let mut changes = Stream::watch(&client, all_changes()).await;
        let waiter = contend(second, "");
        tokio::select! {
            got = client.call::<LockResponse>(Method::Lock, &waiter) => panic!("{got:?}"),
            _joined = changes.next::<WatchResponse>() => {}
        }
        assert_eq!(changes.next::<WatchResponse>().await.events[0].kind, 1);
        client.call::<Done>(Method::Unlock, &UnlockRequest { key: held.key }).await.unwrap();

        let name = LeaderRequest { name: "job".into() };
        let none = client.call::<LeaderResponse>(Method::Leader, &name).await;
        assert_eq!(none.unwrap_err().message, "election: no leader");
        let mut leaders = Stream::open(&client, Method::Observe, &name).await;
        let won: CampaignResponse =
            client.call(Method::Campaign, &contend(second, "a")).await.unwrap();
        assert_eq!(leaders.next::<LeaderResponse>().await.kv.unwrap().value, "a");
        let as_leader = AsLeader { leader: won.leader, value: "b".into() };
        client.call::<Done>(Method::Proclaim, &as_leader).await.unwrap();
        let leader = leaders.next::<LeaderResponse>().await.kv.unwrap();
        assert_eq!((&leader.value[..], leader.lease), (&b"b"[..], second));
        client.call::<Done>(Method::Resign, &as_leader).await.unwrap();
        let stale = client.call::<Done>(Method::Proclaim, &as_leader).await;
        assert_eq!(stale.unwrap_err().message, "election: not leader");

        let leased = PutRequest { key: "k".into(), lease: first, ..Default::default() };
        client.call::<PutResponse>(Method::Put, &leased).await.unwrap();
        client.call::<Done>(Method::Revoke, &Lease { id: first }).await.unwrap();
        assert_eq!(range(&client, all_keys()).await.count, 0);
    });
}

//! Tests the etcd services that the differential test omits: cluster membership, maintenance, locks
//! and elections.

use super::{
    ANY_ID, DELETE_EVENT, Gateway, GrpcStream, Server, all_changes, all_keys, block_on,
    create_request, grant, grant_with_ttl, put, put_with_lease, range, with_timeout,
};
use crate::coordination::sh;
use crate::permit;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{
    AsLeader, CampaignResponse, Contend, Done, Empty, LeaderRequest, LeaderResponse, Lease,
    LockResponse, StatusResponse, UnlockRequest, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNIMPLEMENTED};
use serde_json::json;

pub use super::one_node;

#[test]
fn a_sidecar_acts_as_a_single_member_etcd_with_the_permissions_of_its_ssh_key() {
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
        check_only_the_prefix_is_accessible(&client).await;
        check_status_and_member_list(&client, &mut gateway, &sidecar.address).await;
        check_alternative_json_syntax(&mut gateway).await;
        check_unsupported_methods(&client).await;
    });
}

async fn check_only_the_prefix_is_accessible(client: &Client) {
    assert_eq!(put(client, "app/k", "v").await, 2);
    assert_eq!(client.call::<Done>(Method::Range, &all_keys()).await, Err(Status::DENIED));
    let mut watch = GrpcStream::open(client, Method::Watch, &create_request(all_changes())).await;
    let refused: WatchResponse = watch.next().await;
    assert!(refused.canceled && refused.cancel_reason.ends_with("permission denied"));
}

/// The sidecar reports itself as the leader of a healthy etcd 3.5.
async fn check_status_and_member_list(client: &Client, gateway: &mut Gateway, address: &str) {
    let status: StatusResponse = client.call(Method::Status, &Empty {}).await.unwrap();
    let (_, list) = gateway.post("/v3/cluster/member/list", "").await;
    assert_eq!(list["members"][0]["ID"], status.leader.to_string());
    assert_eq!(list["members"][0]["clientURLs"], json!([format!("http://{address}")]));
    assert!(status.version == "3.5.30" && status.db_size > 0, "{status:?}");
    assert_eq!(gateway.post("/version", "{}").await.1["etcdcluster"], "3.5.0");
    assert_eq!(gateway.post("/health", "").await, (200, json!({"health": "true", "reason": ""})));
    assert_eq!(gateway.post("/v3/maintenance/alarm", "").await.1["alarms"], json!(null));
}

/// Like etcd, the gateway accepts the path `/v3beta`, field names in camel case, base64 without
/// padding or with line breaks, and unknown fields.
async fn check_alternative_json_syntax(gateway: &mut Gateway) {
    // The range is from `app/` to `app0`.
    let request = r#"{"key":"YXBwLw","rangeEnd":"YXBwMA==","limit":1,"sortOrder":2,"x":1}"#;
    assert_eq!(gateway.post("/v3beta/kv/range", request).await.1["count"], "1");
    let request = r#"{"key":"YXBw\nLw==\n","range_end":[97,112,112,48]}"#;
    assert_eq!(gateway.post("/v3/kv/range", request).await.1["count"], "1");
    assert_eq!(gateway.post("/v3/lease/leases", "null").await.0, 200);
}

/// An unsupported method fails with a hint at the equivalent command, if there is one.
async fn check_unsupported_methods(client: &Client) {
    for (path, hint) in [
        ("/etcdserverpb.Maintenance/Snapshot", "paxos-ctl backup"),
        ("/etcdserverpb.Cluster/MemberAdd", "paxos-ctl deploy"),
        ("/etcdserverpb.Auth/UserAdd", "paxos-ctl keys issue"),
        ("/etcdserverpb.KV/RangeStream", "unknown method"),
    ] {
        let status = client.open(path, futures::stream::empty()).await.err().unwrap();
        assert!(status.code == UNIMPLEMENTED && status.message.contains(hint), "{status:?}");
    }
}

/// Builds a request for the lock or the election `job`. In an election, `value` is the value that
/// the leader publishes.
fn contend(lease: i64, value: &'static str) -> Contend {
    Contend { name: "job".into(), lease, value: value.into() }
}

#[test]
fn locks_and_elections_share_their_keys_with_paxos_lock_and_end_with_their_lease() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let client = sidecar.grpc().await;
        let (first, second) = (grant(&client, ANY_ID).await, grant(&client, ANY_ID).await);
        let held: LockResponse = client.call(Method::Lock, &contend(first, "")).await.unwrap();
        // Exit code 3 means that another client holds the lock.
        sh(&cluster, "paxos lock job --wait 0s -- true").expect(3);
        check_waiter_fails_when_its_lease_expires(&client).await;
        check_cancelled_waiter_leaves_the_queue(&client, second).await;
        client.call::<Done>(Method::Unlock, &UnlockRequest { key: held.key }).await.unwrap();

        check_election(&client, second).await;

        // Revoking a lease deletes its keys, and the steps above have left no other key.
        put_with_lease(&client, "k", first).await.unwrap();
        client.call::<Done>(Method::Revoke, &Lease { id: first }).await.unwrap();
        assert_eq!(range(&client, all_keys()).await.count, 0);
    });
}

async fn check_waiter_fails_when_its_lease_expires(client: &Client) {
    let request = contend(grant_with_ttl(client, ANY_ID, 2).await, "late");
    let result = with_timeout(client.call::<CampaignResponse>(Method::Campaign, &request)).await;
    assert_eq!(result.unwrap_err().message, "mutex: session is expired");
}

async fn check_cancelled_waiter_leaves_the_queue(client: &Client, lease: i64) {
    let mut changes = GrpcStream::watch(client, all_changes()).await;
    let request = contend(lease, "");
    // The call is cancelled as soon as the waiter's key appears.
    tokio::select! {
        result = client.call::<LockResponse>(Method::Lock, &request) => panic!("{result:?}"),
        _joined = changes.next::<WatchResponse>() => {}
    }
    assert_eq!(changes.next::<WatchResponse>().await.events[0].kind, DELETE_EVENT);
}

/// A candidate wins, publishes a new value and resigns, while an observer follows.
async fn check_election(client: &Client, lease: i64) {
    let election = LeaderRequest { name: "job".into() };
    let no_leader = client.call::<LeaderResponse>(Method::Leader, &election).await;
    assert_eq!(no_leader.unwrap_err().message, "election: no leader");
    let mut observer = GrpcStream::open(client, Method::Observe, &election).await;
    let won: CampaignResponse = client.call(Method::Campaign, &contend(lease, "a")).await.unwrap();
    assert_eq!(observer.next::<LeaderResponse>().await.kv.unwrap().value, "a");
    let as_leader = AsLeader { leader: won.leader, value: "b".into() };
    client.call::<Done>(Method::Proclaim, &as_leader).await.unwrap();
    let leader = observer.next::<LeaderResponse>().await.kv.unwrap();
    assert_eq!((&leader.value[..], leader.lease), (&b"b"[..], lease));
    client.call::<Done>(Method::Resign, &as_leader).await.unwrap();
    let after_resigning = client.call::<Done>(Method::Proclaim, &as_leader).await;
    assert_eq!(after_resigning.unwrap_err().message, "election: not leader");
}

//! Operations that must always succeed for the tenant `quiet`, through every interface, whatever
//! load another tenant causes. The operations are to grant a lease, lock, write, watch, renew and
//! revoke.

use super::fixture::TwoTenants;
use crate::coordination::sh;
use crate::etcd::{ANY_ID, GrpcStream, changes_of, grant_with_ttl, put, with_timeout};
use base64::prelude::{BASE64_STANDARD, Engine};
use paxos_ssh_server::etcd::messages::{
    Contend, Done, Lease, LockResponse, Renewed, UnlockRequest, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;
use serde_json::json;

/// A script that runs the operations through five interfaces, each with a shell function:
///
/// - `words`: a plain `ssh` command
/// - `frames`: the `paxos` client, which uses the binary protocol
/// - `socket`: the command socket of a sidecar
/// - `batch`: `paxos batch`, for all operations except the watch
/// - `http`: the HTTP API of a sidecar
///
/// `field NAME` extracts a number from a JSON response.
const COMMANDS: &str = r#"set -eux
unset PAXOS_SSH_CONFIG
field() { sed -E "s/.*\"$1\":\"?([0-9a-f]+).*/\1/"; }
words() { ssh -n -F quiet.config node1 paxos "$@" --json; }
frames() { paxos -F quiet.config --to node2 "$@" --json; }
socket() { paxos --socket quiet.sock "$@" --json; }
batch() { echo "$@" | ssh -F quiet.config node1 paxos batch | grep '"ok":true'; }
for client in words frames socket batch; do
    lease=$($client lease grant 60s | field lease)
    $client lock quiet/job --lease "$lease"
    revision=$($client put quiet/key 1 --request-id "$client" | field revision)
    [ $client = batch ] || $client watch quiet/key --from-revision "$revision" --limit 1
    $client lease renew "$lease"
    $client lease revoke "$lease"
done
http() { curl -sS --fail --unix-socket quiet-http.sock -X "$1" "http://paxos/v1/$2" -d "${3-}"; }
lease=$(http POST 'lease?ttl=60s' | field lease)
http POST "lock/quiet/job?lease=$lease"
revision=$(http PUT kv/quiet/key 1 | field revision)
http GET "watch/quiet/key?from_revision=$revision&limit=1" | grep '"put"'
http PUT "lease/$lease"
http DELETE "lease/$lease"
"#;

/// Runs the operations through every interface, and panics if one fails.
pub async fn assert_is_served(tenants: &TwoTenants) {
    with_timeout(check_grpc(tenants)).await;
    with_timeout(check_json_gateway(tenants)).await;
    sh(&tenants.cluster, COMMANDS).expect(0);
}

async fn check_grpc(tenants: &TwoTenants) {
    let client = tenants.connect("quiet").await;
    let mut watch = GrpcStream::watch(&client, changes_of("quiet/key")).await;
    let id = grant_with_ttl(&client, ANY_ID, 60).await;
    let contend = Contend { name: "quiet/job".into(), lease: id, value: "".into() };
    let key = client.call::<LockResponse>(Method::Lock, &contend).await.unwrap().key;
    put(&client, "quiet/key", "1").await;
    assert_eq!(watch.next::<WatchResponse>().await.events.len(), 1);
    assert!(client.call::<Renewed>(Method::KeepAlive, &Lease { id }).await.unwrap().ttl > 0);
    client.call::<Done>(Method::Unlock, &UnlockRequest { key }).await.unwrap();
    client.call::<Done>(Method::Revoke, &Lease { id }).await.unwrap();
}

async fn check_json_gateway(tenants: &TwoTenants) {
    let token = tenants.connect("quiet").await.token.unwrap();
    // Posts on a new connection. Returns the first object of the response, and the rest.
    let call = async |path: &str, body: serde_json::Value| {
        let mut gateway = tenants.sidecar.gateway().await;
        gateway.header = Some(("authorization", token.clone()));
        let (status, mut objects) = gateway.open(&format!("/v3/{path}"), body.to_string()).await;
        let first = objects.next().await.unwrap();
        assert_eq!(status, 200, "{path}: {first}");
        (first, objects)
    };
    let [key, name] = ["quiet/key", "quiet/job"].map(|name| BASE64_STANDARD.encode(name));
    let (_, mut watch) = call("watch", json!({"create_request": {"key": key}})).await;
    let id = call("lease/grant", json!({"TTL": 60})).await.0["ID"].take();
    call("lock/lock", json!({"name": name, "lease": id})).await;
    call("kv/put", json!({"key": key, "value": "MQ=="})).await;
    assert!(watch.next().await.unwrap()["result"]["events"].is_array());
    assert!(call("lease/keepalive", json!({"ID": id})).await.0["result"]["TTL"].is_string());
    call("lease/revoke", json!({"ID": id})).await;
}

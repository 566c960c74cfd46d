//! Operations that must always succeed for the user `quiet`, through every interface, whatever load
//! another tenant causes.

use super::loads::Rig;
use crate::coordination::shell;
use crate::etcd::{Stream, put, with_timeout};
use base64::prelude::{BASE64_STANDARD, Engine};
use paxos_ssh::internal::etcd::messages::{
    Contend, Done, GrantRequest, Lease, LockResponse, Renewed, UnlockRequest, WatchCreate,
    WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use serde_json::json;
use support::run;

/// A script that sends requests as plain `ssh` commands, over the binary protocol, through
/// `paxos batch`, and through both sockets of a sidecar.
const COMMANDS: &str = r#"set -eux
unset PAXOS_SSH_CONFIG
field() { sed -E "s/.*\"$1\":\"?([0-9a-f]+).*/\1/"; }
words() { ssh -n -F quiet.config node1 paxos "$@" --json; }
frames() { paxos -F quiet.config --to node2 "$@" --json; }
socket() { paxos --socket quiet.sock "$@" --json; }
batch() { echo "$@" | ssh -F quiet.config node1 paxos batch | grep '"ok":true'; }
for ask in words frames socket batch; do
    lease=$($ask lease grant 60s | field lease)
    $ask lock quiet/job --lease "$lease"
    revision=$($ask put quiet/key 1 --request-id "$ask" | field revision)
    [ $ask = batch ] || $ask watch quiet/key --from-revision "$revision" --limit 1
    $ask lease renew "$lease"
    $ask lease revoke "$lease"
done
http() { curl -sS --fail --unix-socket quiet-http.sock -X "$1" "http://paxos/v1/$2" -d "${3-}"; }
lease=$(http POST 'lease?ttl=60s' | field lease)
http POST "lock/quiet/job?lease=$lease"
revision=$(http PUT kv/quiet/key 1 | field revision)
http GET "watch/quiet/key?from_revision=$revision&limit=1" | grep '"put"'
http PUT "lease/$lease"
http DELETE "lease/$lease"
"#;

pub async fn is_served(rig: &Rig) {
    with_timeout(by_grpc(rig)).await;
    with_timeout(by_json(rig)).await;
    run(&mut shell(&rig.cluster, COMMANDS), b"").expect(0);
}

async fn by_grpc(rig: &Rig) {
    let client = rig.connect("quiet").await;
    let plan = WatchCreate { key: "quiet/key".into(), ..Default::default() };
    let mut watch = Stream::watch(&client, plan).await;
    let grant = GrantRequest { ttl: 60, id: 0 };
    let id = client.call::<Renewed>(Method::Grant, &grant).await.unwrap().id;
    let contend = Contend { name: "quiet/job".into(), lease: id, value: "".into() };
    let key = client.call::<LockResponse>(Method::Lock, &contend).await.unwrap().key;
    put(&client, "quiet/key", "1").await;
    assert_eq!(watch.next::<WatchResponse>().await.events.len(), 1);
    assert!(client.call::<Renewed>(Method::KeepAlive, &Lease { id }).await.unwrap().ttl > 0);
    client.call::<Done>(Method::Unlock, &UnlockRequest { key }).await.unwrap();
    client.call::<Done>(Method::Revoke, &Lease { id }).await.unwrap();
}

async fn by_json(rig: &Rig) {
    let token = rig.connect("quiet").await.token.unwrap();
    let call = async |path: &str, body: serde_json::Value| {
        let mut gateway = rig.port.gateway().await;
        gateway.header = Some(("authorization", token.clone()));
        let (status, mut objects) = gateway.open(&format!("/v3/{path}"), body.to_string()).await;
        let first = objects.next().await.unwrap();
        assert_eq!(status, 200, "{path}: {first}");
        (first, objects)
    };
    let [key, name] = ["quiet/key", "quiet/job"].map(|it| BASE64_STANDARD.encode(it));
    let (_, mut watch) = call("watch", json!({"create_request": {"key": key}})).await;
    let id = call("lease/grant", json!({"TTL": 60})).await.0["ID"].take();
    call("lock/lock", json!({"name": name, "lease": id})).await;
    call("kv/put", json!({"key": key, "value": "MQ=="})).await;
    assert!(watch.next().await.unwrap()["result"]["events"].is_array());
    assert!(call("lease/keepalive", json!({"ID": id})).await.0["result"]["TTL"].is_string());
    call("lease/revoke", json!({"ID": id})).await;
}

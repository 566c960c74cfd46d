//! Tests `paxos import --from-etcd` against a real etcd. The tests are skipped unless etcd 3.5 is
//! installed.
//!
//! The exit codes are 3 (a key is missing, or a condition does not hold), 69 (the server is
//! unavailable) and 78 (bad settings).

use super::certificates::openssl;
use super::{
    GrpcStream, Server, all_changes, all_keys, block_on, grant, one_node, put, put_with_lease,
    range,
};
use crate::{coordination, permit};
use paxos_ssh_server::etcd::client::{Client, TlsFiles};
use paxos_ssh_server::etcd::messages::{
    DeleteRequest, Done, TimeToLiveRequest, TimeToLiveResponse, WatchCreate, WatchResponse,
};
use paxos_ssh_server::etcd::methods::Method;

/// Creates a CA, and the certificate `own`, which both etcd and its clients use.
const CREATE_CERTIFICATES: &str = "
    new='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    openssl $new -subj /CN=ca -keyout ca.key -out ca.pem &&
    openssl $new -subj /CN=etcd -keyout own.key -out own.pem -CA ca.pem -CAkey ca.key \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";

/// Makes etcd require client certificates.
const ETCD_TLS_FLAGS: [&str; 4] =
    ["--client-cert-auth", "--trusted-ca-file=ca.pem", "--cert-file=own.pem", "--key-file=own.key"];

#[test]
fn an_etcd_with_tls_is_copied_with_revisions_and_leases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| coordination::sh(&cluster, script);
    sh(CREATE_CERTIFICATES).expect(0);
    let Some(etcd) = Server::etcd(&cluster, "https", &ETCD_TLS_FLAGS) else { return };
    let (sidecar, address) = (Server::sidecar(&cluster), &etcd.address);
    let without_client_cert = format!("paxos import --from-etcd {address} --cacert ca.pem");
    let import = format!("{without_client_cert} --cert own.pem --key own.key -o json");
    block_on(async {
        let identity = Some((cluster.path("own.pem"), cluster.path("own.key")));
        let files = TlsFiles { authorities: Some(cluster.path("ca.pem")), identity };
        let (source, target) =
            (Client::connect(address, &files).await.unwrap(), sidecar.grpc().await);
        // etcd gets two leases, 601 keys under `app/` (one leased, and 100 written twice), a large
        // value, and a key that exceeds our limit.
        for id in [-3, 9] {
            grant(&source, id).await;
        }
        for number in 0..700 {
            put(&source, &format!("app/{}", number % 600), number.to_string()).await;
        }
        put_with_lease(&source, "app/leased", -3).await.unwrap();
        put(&source, "large", vec![7; 1_500_000]).await;
        let too_long = "x".repeat(5000);
        let revision = put(&source, &too_long, "").await;

        // These imports fail and write nothing: without a client certificate, with the oversized
        // key, and from an invalid address.
        assert!(sh(&without_client_cert).expect(69).output().contains("--cert"));
        assert!(sh(&import).output().contains("nothing was written"));
        let error = cluster.ssh("node1", "paxos import --from-etcd x").output();
        assert!(error.contains("cannot connect to etcd"), "{error}");
        assert_eq!(range(&target, all_keys()).await.count, 0);

        // Importing a prefix copies its keys and their lease. Another import needs an empty store.
        let report = sh(&format!("{import} app/")).expect(0).json();
        assert_eq!(
            [&report["imported"], &report["leases"], &report["revision"]],
            [601, 1, revision + 1]
        );
        assert!(sh(&import).expect(3).output().contains("must be empty"));
        let start_revision = revision + 1;
        let mut watch =
            GrpcStream::watch(&target, WatchCreate { start_revision, ..all_changes() }).await;
        sh("paxos delete --prefix '' --all").expect(0);
        assert_eq!(watch.next::<WatchResponse>().await.events.len(), 601);

        // Without the oversized key, a full import makes both stores equal.
        let delete = DeleteRequest { key: too_long.into(), ..Default::default() };
        source.call::<Done>(Method::Delete, &delete).await.unwrap();
        assert_eq!(sh(&import).expect(0).json()["leases"], 2);
        assert_eq!(range(&target, all_keys()).await.kvs, range(&source, all_keys()).await.kvs);
        let request = TimeToLiveRequest { id: -3, keys: true };
        let lease: TimeToLiveResponse = target.call(Method::TimeToLive, &request).await.unwrap();
        assert_eq!((lease.granted_ttl, lease.keys), (600, vec!["app/leased".into()]));
        assert!(watch.next::<WatchResponse>().await.canceled, "an import cancels open watches");
        assert!(put(&target, "next", "").await > revision + 1);
    });
}

/// `paxos trace --key` shows the request that last wrote a key. An imported key keeps etcd's
/// revision, which an unrelated request may have had in this cluster.
#[test]
fn an_imported_key_is_not_traced_to_an_unrelated_write_with_its_revision() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| coordination::sh(&cluster, script);
    let Some(etcd) = Server::etcd(&cluster, "http", &[]) else { return };
    let url = format!("http://{}", etcd.address);
    // The first key of an etcd gets revision 2, and so does this deletion.
    sh("paxos put other 1 && paxos delete other").expect(0);
    sh(&format!("etcdctl --endpoints {url} put k 1 && paxos import --from-etcd {url}")).expect(0);
    sh("paxos trace --key k").expect(3);
    sh("paxos put k 2 && paxos trace --key k").expect(0);
}

/// Imports from an etcd with authentication. Its server certificate is the CA's own, the client
/// certificate has no extensions, and its auth tokens expire after two seconds.
#[test]
fn hand_made_certificates_and_short_logins_are_no_obstacle_and_users_are_listed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| coordination::sh(&cluster, script);
    openssl(&cluster, "self_sign ca; self_sign other; sign plain ca; sign app ca -extfile v3");
    openssl(&cluster, "sign late ca -extfile v3 -days -1; cat app.pem late.pem >clients");
    let flags = ["--cert-file=ca.pem", "--key-file=ca.key", "--trusted-ca-file=ca.pem"];
    let tokens = "--auth-token=jwt,priv-key=other.key,sign-method=ES256,ttl=2s";
    let Some(etcd) = Server::etcd(&cluster, "https", &[&flags[..], &[tokens]].concat()) else {
        return;
    };
    let (address, files) = (&etcd.address, "--cacert ca.pem --cert plain.pem --key plain.key");
    // The user `app` gets two roles. They cover two prefixes and the single key `single`.
    sh(&format!(
        "set -e; e() {{ etcdctl --endpoints https://{address} {files} \"$@\"; }}
        e put k v; e user add root:secret; e user grant-role root root; e user add app:x
        e role add r; e user grant-role app r; e role grant-permission r --prefix readwrite /app/
        e role add w; e user grant-role app w; e role grant-permission w --prefix write /both/
        e role grant-permission r --prefix read /both/
        e role grant-permission r read single; e auth enable; echo secret >password"
    ))
    .expect(0);
    let import = format!("paxos import --from-etcd {address} --user root --password-file password");
    let error = sh(&format!("{import} --cacert other.pem")).expect(78).output();
    assert!(error.contains("not in the CA file"), "{error}");

    // A dry run checks the given client certificates, translates etcd's users into inventory
    // variables, and imports nothing.
    let dry_run = format!("{import} {files} --dry-run --client-certs");
    let error = sh(&format!("{dry_run} clients")).expect(78).output();
    assert!(error.contains("the certificate of \"late\" has expired"), "{error}");
    let output = sh(&format!("{dry_run} app.pem")).expect(0).output();
    for line in [
        "would import 1 keys",
        "\"app\": {rights: \"write:/app/,write:/both/\"}",
        "etcd's authentication is on",
        "paxos_sidecar_etcd_client_cert_auth: false",
        "{rights: \"write:/app/,write:/both/\", password_file: /etc/etcd/passwords/app}",
        "left out \"single\"",
    ] {
        assert!(output.contains(line), "{output}");
    }
    sh("paxos get k").expect(3);

    // The import must log in again when its auth token expires. It reads the password from a pipe,
    // and the node is then paused for longer than the token is valid.
    let pid = cluster.pid("node1").unwrap();
    let paused = format!(
        "mkfifo pipe; (cat password >pipe; kill -STOP {pid}; sleep 3; kill -CONT {pid}) &
        {} {files} --timeout 30s -o json",
        import.replace("file password", "file pipe")
    );
    assert_eq!(sh(&paused).expect(0).json()["imported"], 1);
}

/// The obstacles are etcd features that a sidecar lacks: a higher limit on operations per
/// transaction, and keys of API v2. `paxos-ctl plan` must accept the suggested inventory.
#[test]
fn a_dry_run_names_obstacles_and_prints_an_inventory_that_plans() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| coordination::sh(&cluster, script);
    let flags = ["--enable-v2", "--max-txn-ops", "500"];
    let Some(etcd) = Server::etcd(&cluster, "http", &flags) else { return };
    let url = format!("http://{}", etcd.address);
    let dry_run =
        || sh(&format!("paxos import --from-etcd {url} --dry-run -o json")).expect(0).json();
    assert!(dry_run()["obstacles"][0].to_string().contains("--max-txn-ops 500"));
    sh(&format!("ETCDCTL_API=2 etcdctl --endpoints {url} set old v")).expect(0);
    let report = dry_run();
    assert!(report["obstacles"][0].to_string().contains("has API v2 keys"), "{report}");
    assert!(report["inventory"].to_string().contains("default-api"), "{report}");

    let nodes = std::fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let inventory = format!("{nodes}\n{}\n", report["inventory"].as_str().unwrap());
    std::fs::write(cluster.path("inventory.yaml"), &inventory).unwrap();
    let plan = cluster.ctl(&["plan"]).output();
    assert!(plan.contains(&format!("clients at {url}")), "{plan}");
}

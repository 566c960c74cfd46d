//! `paxos import --from-etcd`, from a real etcd that demands a client certificate.

use super::certificates::openssl;
use super::services::one_node;
use super::{Server, Stream, all_changes, all_keys, block_on, put, range};
use crate::coordination::shell;
use crate::permit;
use paxos_ssh::internal::etcd::client::{Client, TlsFiles};
use paxos_ssh::internal::etcd::messages::{
    Done, GrantRequest, PutRequest, Renewed, TimeToLiveRequest, TimeToLiveResponse, WatchCreate,
    WatchResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use support::run;

const CERTIFICATES: &str = "
    new='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    openssl $new -subj /CN=ca -keyout ca.key -out ca.pem &&
    openssl $new -subj /CN=etcd -keyout own.key -out own.pem -CA ca.pem -CAkey ca.key \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";

const WITH_TLS: [&str; 4] =
    ["--client-cert-auth", "--trusted-ca-file=ca.pem", "--cert-file=own.pem", "--key-file=own.key"];

#[test]
fn an_etcd_with_tls_is_copied_with_revisions_and_leases() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| run(&mut shell(&cluster, script), b"");
    sh(CERTIFICATES).expect(0);
    let Some(etcd) = Server::etcd(&cluster, "https", &WITH_TLS) else { return };
    let (sidecar, address) = (Server::sidecar(&cluster), &etcd.address);
    let without_key = format!("paxos import --from-etcd {address} --cacert ca.pem");
    let import = format!("{without_key} --cert own.pem --key own.key -o json");
    block_on(async {
        let identity = Some((cluster.path("own.pem"), cluster.path("own.key")));
        let files = TlsFiles { authorities: Some(cluster.path("ca.pem")), identity };
        let (theirs, ours) =
            (Client::connect(address, &files).await.unwrap(), sidecar.grpc().await);
        for id in [-3, 9] {
            theirs.call::<Renewed>(Method::Grant, &GrantRequest { ttl: 600, id }).await.unwrap();
        }
        for number in 0..700 {
            put(&theirs, &format!("app/{}", number % 600), number.to_string()).await;
        }
        let leased = PutRequest { key: "app/leased".into(), lease: -3, ..Default::default() };
        theirs.call::<Done>(Method::Put, &leased).await.unwrap();
        put(&theirs, "large", vec![7; 1_500_000]).await;
        let too_long = "x".repeat(5000);
        let revision = put(&theirs, &too_long, "").await;

        assert!(sh(&without_key).expect(69).output().contains("--cert"));
        assert!(sh(&import).output().contains("nothing was written"));
        assert!(
            cluster
                .ssh("node1", "paxos import --from-etcd x")
                .output()
                .contains("cannot connect to etcd")
        );
        assert_eq!(range(&ours, all_keys()).await.count, 0);

        let done = sh(&format!("{import} app/")).expect(0).json();
        assert_eq!([&done["imported"], &done["leases"], &done["revision"]], [601, 1, revision + 1]);
        assert!(sh(&import).expect(3).output().contains("must be empty"));
        let start_revision = revision + 1;
        let mut watch = Stream::watch(&ours, WatchCreate { start_revision, ..all_changes() }).await;
        sh("paxos delete --prefix '' --all").expect(0);
        assert_eq!(watch.next::<WatchResponse>().await.events.len(), 601);

        let key = too_long.into();
        theirs
            .call::<Done>(Method::Delete, &PutRequest { key, ..Default::default() })
            .await
            .unwrap();
        assert_eq!(sh(&import).expect(0).json()["leases"], 2);
        assert_eq!(range(&ours, all_keys()).await.kvs, range(&theirs, all_keys()).await.kvs);
        let asked = TimeToLiveRequest { id: -3, keys: true };
        let lease: TimeToLiveResponse = ours.call(Method::TimeToLive, &asked).await.unwrap();
        assert_eq!((lease.granted_ttl, lease.keys), (600, vec![leased.key]));
        assert!(watch.next::<WatchResponse>().await.canceled, "an import is no event");
        assert!(put(&ours, "next", "").await > revision + 1);
    });
}

#[test]
fn an_imported_key_is_not_traced_to_an_unrelated_write_with_its_revision() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| run(&mut shell(&cluster, script), b"");
    let Some(etcd) = Server::etcd(&cluster, "http", &[]) else { return };
    let url = format!("http://{}", etcd.address);
    // The first key of an etcd gets revision 2, and so does this deletion.
    sh("paxos put other 1 && paxos delete other").expect(0);
    sh(&format!("etcdctl --endpoints {url} put k 1 && paxos import --from-etcd {url}")).expect(0);
    sh("paxos trace --key k").expect(3);
    sh("paxos put k 2 && paxos trace --key k").expect(0);
}

#[test]
fn hand_made_certificates_and_short_logins_are_no_obstacle_and_users_are_listed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| run(&mut shell(&cluster, script), b"");
    openssl(&cluster, "root ca; root other; sign plain ca; sign app ca -extfile v3");
    openssl(&cluster, "sign late ca -extfile v3 -days -1; cat app.pem late.pem >clients");
    let flags = ["--cert-file=ca.pem", "--key-file=ca.key", "--trusted-ca-file=ca.pem"];
    let tokens = "--auth-token=jwt,priv-key=other.key,sign-method=ES256,ttl=2s";
    let Some(etcd) = Server::etcd(&cluster, "https", &[&flags[..], &[tokens]].concat()) else {
        return;
    };
    let (address, files) = (&etcd.address, "--cacert ca.pem --cert plain.pem --key plain.key");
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
    let refusal = sh(&format!("{import} --cacert other.pem")).expect(78).output();
    assert!(refusal.contains("not in the CA file"), "{refusal}");

    let dry_run = format!("{import} {files} --dry-run --client-certs");
    let refusal = sh(&format!("{dry_run} clients")).expect(78).output();
    assert!(refusal.contains("the certificate of \"late\" has expired"), "{refusal}");
    let said = sh(&format!("{dry_run} app.pem")).expect(0).output();
    for line in [
        "would import 1 keys",
        "\"app\": {rights: \"write:/app/,write:/both/\"}",
        "etcd's authentication is on",
        "paxos_sidecar_etcd_client_cert_auth: false",
        "{rights: \"write:/app/,write:/both/\", password_file: /etc/etcd/passwords/app}",
        "left out \"single\"",
    ] {
        assert!(said.contains(line), "{said}");
    }
    sh("paxos get k").expect(3);

    // Between two calls to etcd, the node is paused until the etcd auth token has expired.
    let pid = cluster.pid("node1").unwrap();
    let paused = format!(
        "mkfifo pipe; (cat password >pipe; kill -STOP {pid}; sleep 3; kill -CONT {pid}) &
        {} {files} --timeout 30s -o json",
        import.replace("file password", "file pipe")
    );
    assert_eq!(sh(&paused).expect(0).json()["imported"], 1);
}

#[test]
fn a_dry_run_names_obstacles_and_prints_an_inventory_that_plans() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sh = |script: &str| run(&mut shell(&cluster, script), b"");
    let flags = ["--enable-v2", "--max-txn-ops", "500"];
    let Some(etcd) = Server::etcd(&cluster, "http", &flags) else { return };
    let url = format!("http://{}", etcd.address);
    let dry_run =
        || sh(&format!("paxos import --from-etcd {url} --dry-run -o json")).expect(0).json();
    assert!(dry_run()["obstacles"][0].to_string().contains("--max-txn-ops 500"));
    sh(&format!("ETCDCTL_API=2 etcdctl --endpoints {url} set old v")).expect(0);
    let found = dry_run();
    assert!(found["obstacles"][0].to_string().contains("has API v2 keys"), "{found}");
    assert!(found["inventory"].to_string().contains("default-api"), "{found}");

    let nodes = std::fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let inventory = format!("{nodes}\n{}\n", found["inventory"].as_str().unwrap());
    std::fs::write(cluster.path("inventory.yaml"), &inventory).unwrap();
    let plan = cluster.ctl(&["plan"]).output();
    assert!(plan.contains(&format!("clients at {url}")), "{plan}");
}

//! Tests which TLS client certificates a sidecar's etcd port accepts.
//!
//! The tests create certificates with the shell functions of [`certificates`], where `sign NAME CA`
//! creates NAME.pem. The file `cas` holds the certificates that the sidecar trusts, and `crl` is
//! its certificate revocation list. The sidecar reloads both files when they change.

use super::certificates::{self, connect, openssl};
use super::{Server, all_keys, block_on, one_node, wait_until, with_timeout};
use crate::permit;
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::Done;
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::{Status, UNAVAILABLE};
use std::collections::VecDeque;
use std::net::TcpStream;
use support::Cluster;

/// Returns whether a client with the certificate `name` can read from `server`. An empty name
/// stands for no certificate.
async fn is_accepted(cluster: &Cluster, server: &Server, name: &str) -> bool {
    let read = async {
        let client = connect(cluster, &server.address, name).await?;
        with_timeout(client.call::<Done>(Method::Range, &all_keys())).await
    };
    let result = read.await;
    assert!(!result.as_ref().is_err_and(|status| status.code != UNAVAILABLE), "{result:?}");
    result.is_ok()
}

async fn wait_until_accepted(cluster: &Cluster, server: &Server, name: &str) {
    wait_until(&format!("{name} is accepted"), async || is_accepted(cluster, server, name).await)
        .await;
}

#[test]
fn a_serial_number_is_revoked_only_for_its_issuer() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "");
    // The intermediate CA `issuing` revokes its certificate `leaked`, with serial number 7.
    // `sibling` and `issuing` itself also have number 7, but from the root CA.
    let script = "echo basicConstraints=CA:TRUE >signs
        sign issuing ca -extfile signs -set_serial 7; sign sibling ca -extfile v3 -set_serial 7
        sign leaked issuing -extfile v3 -set_serial 7; sign other issuing -extfile v3 -set_serial 8
        issuing() { openssl_ca -cert issuing.pem -keyfile issuing.key \"$@\"; }
        issuing -revoke leaked.pem; issuing -gencrl -out crl; cat ca.pem issuing.pem >cas";
    openssl(&cluster, script);
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        for name in ["other", "sibling"] {
            wait_until_accepted(&cluster, &sidecar, name).await;
        }
        assert!(!is_accepted(&cluster, &sidecar, "leaked").await);
    });
}

#[test]
fn only_valid_certificates_are_accepted() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "good revoked later");
    // `other` is an untrusted CA. `own` and `pinned` are trusted because they are in `cas`
    // themselves, but `pinned` is not a CA, so its signature on `by_pinned` does not count.
    let script = "self_sign other; sign foreign other -extfile v3
        sign expired ca -extfile v3 -days -1
        openssl_ca -revoke revoked.pem; openssl_ca -gencrl -out crl; self_sign own
        sign pinned other -extfile v3; sign by_pinned pinned -extfile v3
        cat ca.pem own.pem pinned.pem >cas";
    openssl(&cluster, script);
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        for name in ["good", "later", "own", "pinned"] {
            wait_until_accepted(&cluster, &sidecar, name).await;
        }
        for name in ["", "foreign", "other", "expired", "revoked", "by_pinned"] {
            assert!(!is_accepted(&cluster, &sidecar, name).await, "{name:?} is accepted");
        }
        check_revocation_list_is_reloaded(&cluster, &sidecar).await;
        check_unfinished_handshakes_do_not_block_clients(&cluster, &sidecar).await;
    });
}

/// A new list takes effect, also in DER format. A corrupt list leaves the previous one in force.
async fn check_revocation_list_is_reloaded(cluster: &Cluster, sidecar: &Server) {
    let script = "openssl_ca -revoke later.pem; openssl_ca -gencrl | openssl crl -outform DER >crl";
    openssl(cluster, script);
    let is_refused = async || !is_accepted(cluster, sidecar, "later").await;
    wait_until("the certificate is revoked", &is_refused).await;
    std::fs::write(cluster.path("crl"), "half a file").unwrap();
    // Give the sidecar time to notice the change.
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert!(is_refused().await, "the old list stays in force");
}

/// Opens 1,000 connections that never start a TLS handshake, and keeps the newest 300 open. After
/// every 100, a valid client must still be served.
async fn check_unfinished_handshakes_do_not_block_clients(cluster: &Cluster, sidecar: &Server) {
    let mut unfinished = VecDeque::new();
    for number in 0..1000 {
        unfinished.push_back(TcpStream::connect(&sidecar.address).unwrap());
        unfinished.drain(..unfinished.len().saturating_sub(300));
        assert!(number % 100 != 99 || is_accepted(cluster, sidecar, "good").await);
    }
}

#[test]
fn clients_that_never_finish_logging_in_do_not_lock_out_others() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "");
    std::fs::write(cluster.path("users"), "{}").unwrap();
    let sidecar = certificates::start_sidecar(&cluster, "users=users", &["--connections-max=4"]);
    block_on(async {
        // Each client starts to authenticate, but never sends a password.
        let mut stalled = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let client = connect(&cluster, &sidecar.address, "").await.unwrap();
            stalled.spawn(async move {
                let path = Method::Authenticate.grpc_path();
                client.open(path, futures::stream::pending()).await.err().map(|status| status.code)
            });
        }
        let client = connect(&cluster, &sidecar.address, "").await.unwrap();
        // This error shows that the sidecar has admitted the client and read its request.
        assert_eq!(
            with_timeout(client.call::<Done>(Method::Range, &all_keys())).await,
            Err(Status::NO_USER)
        );
        assert_eq!(
            stalled.join_next().await.unwrap().unwrap(),
            Some(UNAVAILABLE),
            "a stalled client is disconnected"
        );
    });
}

/// `docs/reference/etcd-differences.md` lists extensions of company CAs that the sidecar's TLS
/// library does not support, with a workaround for each.
#[test]
fn chains_with_unsupported_extensions_are_accepted_after_the_documented_workarounds() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "");
    // `below NAME EXTENSION` creates the intermediate CA NAME-ca with that extension, and a client
    // certificate under it. NAME.pem has both certificates, and NAME.alone only the client's. The
    // remaining certificates differ in their extended key usage, issuer and expiry.
    let script = r#"below() { printf 'basicConstraints=CA:TRUE\n%b\n' "$2" >ext
            sign $1-ca ca -extfile ext; sign $1 $1-ca -extfile v3; cp $1.pem $1.alone
            cat $1-ca.pem >>$1.pem; }
        below policy certificatePolicies=critical,2.5.29.32.0
        below names 'nameConstraints=permitted;dirName:n\n[n]\nO=tests'
        echo extendedKeyUsage=anyExtendedKeyUsage >ext; sign any ca -extfile ext
        self_sign other; sign foreign other -extfile ext; sign expired ca -extfile ext -days -1
        echo extendedKeyUsage=serverAuth >ext; sign serves ca -extfile ext; cp ca.pem cas
        openssl_ca -gencrl -out crl"#;
    openssl(&cluster, script);
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        wait_until_accepted(&cluster, &sidecar, "any").await;
        for name in ["policy", "names", "foreign", "expired", "serves"] {
            assert!(!is_accepted(&cluster, &sidecar, name).await, "{name} is accepted");
        }
        // The workarounds are to trust the intermediate CA, or the client's own certificate.
        openssl(&cluster, "cat policy-ca.pem names.alone >>cas");
        for name in ["policy", "names"] {
            wait_until_accepted(&cluster, &sidecar, name).await;
        }
        // Revoking the intermediate CA takes effect even if the client omits it from its chain.
        let omit_ca = "cp policy.alone policy.pem; openssl_ca -revoke policy-ca.pem";
        openssl(&cluster, &format!("{omit_ca}; openssl_ca -gencrl -out crl"));
        wait_until("the CA is revoked", async || !is_accepted(&cluster, &sidecar, "policy").await)
            .await;
    });
}

/// Puts each restriction at each position of a chain. A real etcd, if installed, must agree.
#[test]
fn restrictions_apply_to_every_certificate_of_a_chain() {
    /// Where the restricted certificate is: a trusted CA that signed the client's certificate, a
    /// trusted CA two levels above it, an intermediate CA, or the client's own trusted certificate.
    const POSITIONS: [&str; 4] = ["issuer", "root", "intermediate", "pinned"];
    /// `chains N EXTENSIONS` creates a client certificate for each position, such as `issuer0`. The
    /// trusted CA with those extensions is `topN`.
    const CHAINS: &str = r#"self_sign unlisted
        chains() { printf 'basicConstraints=CA:TRUE%b\n' "$2" >limited
            echo basicConstraints=CA:TRUE >open
            sign top$1 unlisted -extfile limited; sign issuer$1 top$1 -extfile v3
            sign a top$1 -extfile open; sign root$1 a -extfile v3; cat a.pem >>root$1.pem
            sign b ca -extfile limited; sign intermediate$1 b -extfile v3
            cat b.pem >>intermediate$1.pem
            sign pinned$1 unlisted -extfile limited; cat top$1.pem pinned$1.pem >>cas; }
        cp ca.pem cas"#;
    // Each case has X.509 extensions, and whether the client is accepted for each of `POSITIONS`.
    let cases = [
        (",pathlen:1\\nkeyUsage=keyCertSign\\nextendedKeyUsage=clientAuth", [true; 4]),
        ("\\nextendedKeyUsage=anyExtendedKeyUsage", [true; 4]),
        ("\\nextendedKeyUsage=serverAuth", [false; 4]),
        ("\\nkeyUsage=digitalSignature,cRLSign", [false, false, false, true]),
        (",pathlen:0", [true, false, true, true]),
        ("\\n1.2.3.4=critical,ASN1:NULL", [false; 4]),
    ];
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "good");
    let calls = cases
        .iter()
        .enumerate()
        .map(|(case, (extensions, _))| format!("chains {case} '{extensions}'"));
    openssl(&cluster, &format!("{CHAINS}\n{}", Vec::from_iter(calls).join("\n")));
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=cas", &[]);
    let files = ["--cert-file=server.pem", "--key-file=server.key", "--trusted-ca-file=cas"];
    let etcd = Server::etcd(&cluster, "https", &files);
    block_on(async {
        for server in etcd.iter().chain([&sidecar]) {
            wait_until_accepted(&cluster, server, "good").await;
            for (case, (extensions, expectations)) in cases.into_iter().enumerate() {
                for (position, expected) in POSITIONS.into_iter().zip(expectations) {
                    let accepted =
                        is_accepted(&cluster, server, &format!("{position}{case}")).await;
                    assert_eq!(accepted, expected, "{extensions} as {position}");
                }
            }
        }
    });

    check_plan_warns_about_unusable_cas(&cluster);
}

/// `top2` is restricted to servers, so it cannot vouch for clients. `top1` allows any usage.
fn check_plan_warns_about_unusable_cas(cluster: &Cluster) {
    let root = cluster.path("").display().to_string();
    let host = format!(
        "paxos_sidecar_rights: read, paxos_sidecar_etcd_port: 2379, \
         paxos_sidecar_etcd_cert: {root}server.pem, paxos_sidecar_etcd_key: {root}server.key, \
         paxos_sidecar_etcd_client_ca: {root}cas, ansible_connection: local"
    );
    cluster
        .edit_inventory(|nodes| format!("{nodes}\npaxos_sidecars: {{hosts: {{db: {{{host}}}}}}}"));
    let plan = cluster.ctl(&["plan"]).output();
    assert!(plan.contains("\"top2\"") && !plan.contains("\"top1\""), "{plan}");
}

#[test]
fn revoking_a_certificate_or_removing_a_ca_closes_only_the_affected_connections() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "good lost");
    let script = "self_sign old; sign orphan old -extfile v3; cat ca.pem old.pem >cas
        openssl_ca -gencrl -out crl";
    openssl(&cluster, script);
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        let open = async |name| connect(&cluster, &sidecar.address, name).await.unwrap();
        let clients = [open("lost").await, open("orphan").await, open("good").await];
        let can_read = async |index: usize| {
            clients[index].call::<Done>(Method::Range, &all_keys()).await.is_ok()
        };
        wait_until("the sidecar is ready", async || can_read(0).await).await;
        // The first change revokes `lost`, and the second removes the CA that signed `orphan`.
        // Each change must take effect even though another TLS file is missing or corrupt.
        let changes = [
            "rm server.key; openssl_ca -revoke lost.pem; openssl_ca -gencrl -out crl",
            "echo half >crl; cp ca.pem cas",
        ];
        for (index, change) in changes.into_iter().enumerate() {
            openssl(&cluster, change);
            wait_until(change, async || !can_read(index).await).await;
            assert!(can_read(index + 1).await);
        }
    });
}

#[test]
fn a_connection_is_closed_when_a_certificate_of_its_chain_expires() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "good");
    let sidecar = certificates::start_sidecar(&cluster, "client-ca=ca.pem", &[]);
    block_on(wait_until_accepted(&cluster, &sidecar, "good"));
    // `brief` expires itself, and `orphan` has an intermediate CA that expires.
    let script = r#"printf 'serial=serial\npolicy=p\n[p]\ncommonName=supplied\n' >>ca.cnf
        echo basicConstraints=CA:TRUE >signs; end=$(date -u -d '12 seconds' +%y%m%d%H%M%SZ)
        sign_briefly() { openssl req $new -subj "/CN=$1" -keyout "$1.key" -out "$1.csr"
            openssl_ca -batch -notext -create_serial -outdir . -enddate "$end" -extfile "$2" \
                -in "$1.csr" -out "$1.pem"; }
        sign_briefly brief v3; sign_briefly issuing signs
        sign orphan issuing -extfile v3; cat issuing.pem >>orphan.pem"#;
    openssl(&cluster, script);
    block_on(async {
        let open = async |name| {
            let client = connect(&cluster, &sidecar.address, name).await.unwrap();
            // A watch stream without requests stays open and silent.
            let stream = client.open(Method::Watch.grpc_path(), futures::stream::pending());
            let stream = with_timeout(stream).await.unwrap();
            (client, stream)
        };
        let can_read =
            async |client: &Client| client.call::<Done>(Method::Range, &all_keys()).await.is_ok();
        let (good, _stream) = open("good").await;
        let expiring = [open("brief").await, open("orphan").await];
        for (client, mut stream) in expiring {
            let end = with_timeout(stream.next::<Done>()).await;
            assert_eq!(end.unwrap_err().code, UNAVAILABLE);
            assert!(!can_read(&client).await);
            assert!(!is_accepted(&cluster, &sidecar, "brief").await, "it was closed too early");
        }
        assert!(can_read(&good).await);
    });
}

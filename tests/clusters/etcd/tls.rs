//! Tests TLS on a sidecar's etcd port, and sidecars that advertise each other as etcd members.

use super::certificates::{self, connect, flags, openssl};
use super::services::one_node;
use super::{Server, Stream, all_keys, block_on, put, until, with_timeout};
use crate::permit;
use paxos_ssh::internal::etcd::messages::{
    Done, Empty, HealthRequest, HealthResponse, MemberListResponse, StatusResponse,
};
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::{NOT_FOUND, Status, UNAVAILABLE};
use rustix::process::Signal;
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::process::Command;
use support::{Cluster, WAIT_TIMEOUT, free_port, poll_until, run};

async fn gets_in(cluster: &Cluster, at: &Server, name: &str) -> bool {
    let asking = async {
        let client = connect(cluster, &at.address, name).await?;
        with_timeout(client.call::<Done>(Method::Range, &all_keys())).await
    };
    let answer = asking.await;
    assert!(!answer.as_ref().is_err_and(|status| status.code != UNAVAILABLE), "{answer:?}");
    answer.is_ok()
}

#[test]
fn a_serial_number_is_revoked_only_for_its_issuer() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "");
    let same_serials = "echo basicConstraints=CA:TRUE >signs
        sign issuing ca -extfile signs -set_serial 7; sign sibling ca -extfile v3 -set_serial 7
        sign leaked issuing -extfile v3 -set_serial 7; sign other issuing -extfile v3 -set_serial 8
        issuing() { revoke -cert issuing.pem -keyfile issuing.key \"$@\"; }
        issuing -revoke leaked.pem; issuing -gencrl -out crl; cat ca.pem issuing.pem >cas";
    openssl(&cluster, same_serials);
    let sidecar = certificates::sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        for name in ["other", "sibling"] {
            until("it gets in", async || gets_in(&cluster, &sidecar, name).await).await;
        }
        assert!(!gets_in(&cluster, &sidecar, "leaked").await);
    });
}

#[test]
fn only_a_valid_certificate_of_the_ca_gets_in() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "good revoked later");
    let refused = "root other; sign foreign other -extfile v3; sign expired ca -extfile v3 -days -1
        revoke -revoke revoked.pem; revoke -gencrl -out crl; root own
        sign pinned other -extfile v3; sign by_pinned pinned -extfile v3
        cat ca.pem own.pem pinned.pem >cas";
    openssl(&cluster, refused);
    let sidecar = certificates::sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        for name in ["good", "later", "own", "pinned"] {
            until("it gets in", async || gets_in(&cluster, &sidecar, name).await).await;
        }
        for name in ["", "foreign", "other", "expired", "revoked", "by_pinned"] {
            assert!(!gets_in(&cluster, &sidecar, name).await, "{name:?} gets in");
        }
        openssl(
            &cluster,
            "revoke -revoke later.pem; revoke -gencrl | openssl crl -outform DER >crl",
        );
        until("it is revoked", async || !gets_in(&cluster, &sidecar, "later").await).await;
        std::fs::write(cluster.path("crl"), "half a file").unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
        assert!(!gets_in(&cluster, &sidecar, "later").await, "the old list stays in force");

        let mut unfinished = VecDeque::new();
        for number in 0..1000 {
            unfinished.push_back(std::net::TcpStream::connect(&sidecar.address).unwrap());
            unfinished.drain(..unfinished.len().saturating_sub(300));
            assert!(number % 100 != 99 || gets_in(&cluster, &sidecar, "good").await);
        }
    });
}

#[test]
fn clients_without_a_password_keep_nobody_out() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "");
    std::fs::write(cluster.path("users"), "{}").unwrap();
    let sidecar = certificates::sidecar(&cluster, "users=users", &["--connections-max=4"]);
    block_on(async {
        // Each client starts to authenticate, but never sends a password.
        let mut stalled = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let client = connect(&cluster, &sidecar.address, "").await.unwrap();
            stalled.spawn(async move {
                let path = Method::Authenticate.grpc_path();
                client.open(path, futures::stream::pending()).await.err().map(|it| it.code)
            });
        }
        let client = connect(&cluster, &sidecar.address, "").await.unwrap();
        assert_eq!(
            with_timeout(client.call::<Done>(Method::Range, &all_keys())).await,
            Err(Status::NO_USER)
        );
        assert_eq!(stalled.join_next().await.unwrap().unwrap(), Some(UNAVAILABLE), "it is closed");
    });
}

#[test]
fn settings_that_would_let_anybody_in_or_cannot_work_are_refused() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "other");
    const TLS: &str = "cert=server.pem key=server.key";
    let with_ca = &format!("{TLS} client-ca=ca.pem");
    for (files, others, said) in [
        (TLS, "--etcd-listen=0.0.0.0:0", "are not authenticated"),
        (TLS, "--etcd-listen=0.0.0.0:0 --etcd-auth=none --token-file=x", "are not authenticated"),
        ("users=x", "--etcd-listen=0.0.0.0:0", "use a loopback address"),
        ("users=x", "--etcd-auth=none", "remove either this setting or --etcd-users"),
        ("cert=server.pem", "", "also set --etcd-key"),
        (
            with_ca,
            "--etcd-advertise=https://a:1 --etcd-members=https://a:1,http://b:1",
            "use the same scheme",
        ),
        ("", "--etcd-listen=0.0.0.0:0 --etcd-trust-network=10.0.0.0/8", "or --etcd-auth none"),
        (with_ca, "--etcd-listen=https://127.0.0.1:0,http://127.0.0.1:0", "or --etcd-auth none"),
        ("", "--etcd-trust-network=0.0.0.0/1 --etcd-trust-network=128.0.0.0/1", "all addresses"),
        ("", "--etcd-trust-network=::/0", "all addresses"),
        ("", "--etcd-trust-network=::ffff:0:0/97,128.0.0.0/1", "all addresses"),
        ("", "--etcd-trust-network=10.0.0.7/8", "network address 10.0.0.0"),
        ("", "--etcd-trust-network=10.0.0.0/33", "comma-separated networks"),
        (with_ca, "--etcd-trust-network=10.0.0.0/8", "only to ports without TLS"),
        ("", "--etcd-listen=https://127.0.0.1:0", "together with --etcd-cert"),
        ("cert=server.pem key=other.key", "--etcd-auth=none", "is not the key of"),
        ("cert=server.key key=server.key", "--etcd-auth=none", "contains no PEM certificate"),
        (&format!("{with_ca} client-crl=ca.pem"), "", "is not a PEM or DER revocation list"),
        (with_ca, "--etcd-advertise=db1:2379", "https://HOST:PORT"),
        (with_ca, "--etcd-advertise=https://a:1 --etcd-members=https://b:1", "including that of"),
    ] {
        let mut sidecar = Command::new(env!("CARGO_BIN_EXE_paxos"));
        sidecar.args(["sidecar", "--socket=off", "--api-socket=off"]);
        sidecar.env("PAXOS_CFG__ETCD_LISTEN", "127.0.0.1:0");
        sidecar.env("PAXOS_CFG__SSH_CONFIG", cluster.ssh_config());
        sidecar.args(flags(&cluster, files)).args(others.split_whitespace());
        let refusal = run(&mut sidecar, b"").expect(78).output();
        assert!(refusal.contains(said), "{files} {others}: {refusal}");
    }
}

#[test]
fn sidecars_that_advertise_give_one_list_and_one_leader() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "app");
    let urls = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port()));
    let sidecars = [[0, 1], [1, 0]].map(|[own, other]| {
        let (own, other) = (&urls[own], &urls[other]);
        let list = [format!("--etcd-advertise={own}"), format!("--etcd-members={own},{other}")];
        certificates::sidecar(&cluster, "client-ca=ca.pem", &[&list[0], &list[1]])
    });
    block_on(async {
        let mut seen = Vec::new();
        for (sidecar, url) in sidecars.iter().zip(&urls) {
            let client = connect(&cluster, &sidecar.address, "app").await.unwrap();
            let list =
                async || client.call::<MemberListResponse>(Method::MemberList, &Empty {}).await;
            until("it knows the cluster", async || list().await != Err(Status::NO_LEADER)).await;
            let MemberListResponse { header, members } = list().await.unwrap();
            let header = header.unwrap();
            let own = members.iter().find(|member| member.id == header.member_id).unwrap();
            assert_eq!((&own.client_urls[0], members.len()), (url, 2));
            assert_eq!(own.peer_urls, own.client_urls);
            let status: StatusResponse = client.call(Method::Status, &Empty {}).await.unwrap();
            assert!(members.iter().any(|member| member.id == status.leader));
            seen.push((header.cluster_id, members, status.leader));
        }
        assert_eq!(seen[0], seen[1]);
    });
}

#[test]
fn the_port_answers_the_health_check_of_grpc_and_shows_metrics() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Server::sidecar(&cluster);
    block_on(async {
        let (client, mut gateway) = (sidecar.grpc().await, sidecar.gateway().await);
        put(&client, "k", "v").await;
        let check = async |service: &str| {
            let asked = HealthRequest { service: service.to_owned() };
            client.call::<HealthResponse>(Method::HealthCheck, &asked).await.map(|it| it.status)
        };
        let mut changes = Stream::open(&client, Method::HealthWatch, &Empty {}).await;
        while changes.next::<HealthResponse>().await.status != 1 {}
        assert_eq!(check("").await, Ok(1));
        assert_eq!(check("other").await.unwrap_err().code, NOT_FOUND);

        let shows = async |text: &str| {
            let (status, page) = sidecar.gateway().await.open("/metrics", "").await;
            let page = http_body_util::BodyExt::collect(page.0).await.unwrap().to_bytes();
            status == 200 && str::from_utf8(&page).unwrap().contains(text)
        };
        let limit = cluster.status("node1").unwrap()["store"]["bytes_max"].take();
        for line in [
            "paxos_sidecar_requests",
            "\nprocess_resident_memory_bytes ",
            "\netcd_server_has_leader 1\n",
            "\netcd_server_leader_changes_seen_total 1\n",
            &format!("\netcd_server_quota_backend_bytes {limit}\n"),
            r#""OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
        ] {
            until(line, async || shows(line).await).await;
        }
        for ttl in ["30.0", "3e1", "\"30.0\""] {
            let (_, lease) = gateway.post("/v3/lease/grant", format!("{{\"TTL\": {ttl}}}")).await;
            assert!(lease["ID"].is_string(), "{lease}");
        }
        assert_eq!(gateway.post("/v3/lease/grant", r#"{"TTL": 30.5}"#).await.0, 400);

        cluster.ctl(&["stop", "node1", "--yes"]).expect(0);
        assert_eq!(changes.next::<HealthResponse>().await.status, 2);
        assert_eq!(check("").await, Ok(2));
        assert!(shows("\netcd_server_has_leader 0\n").await);
    });
}

#[test]
fn chains_of_company_cas_get_in_as_the_manual_says() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "");
    let chains = r#"below() { printf 'basicConstraints=CA:TRUE\n%b\n' "$2" >ext
            sign $1-ca ca -extfile ext; sign $1 $1-ca -extfile v3; cp $1.pem $1.alone
            cat $1-ca.pem >>$1.pem; }
        below policy certificatePolicies=critical,2.5.29.32.0
        below names 'nameConstraints=permitted;dirName:n\n[n]\nO=tests'
        echo extendedKeyUsage=anyExtendedKeyUsage >ext; sign any ca -extfile ext
        root other; sign foreign other -extfile ext; sign expired ca -extfile ext -days -1
        echo extendedKeyUsage=serverAuth >ext; sign serves ca -extfile ext; cp ca.pem cas
        revoke -gencrl -out crl"#;
    openssl(&cluster, chains);
    let sidecar = certificates::sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        until("it gets in", async || gets_in(&cluster, &sidecar, "any").await).await;
        for name in ["policy", "names", "foreign", "expired", "serves"] {
            assert!(!gets_in(&cluster, &sidecar, name).await, "{name} gets in");
        }
        openssl(&cluster, "cat policy-ca.pem names.alone >>cas");
        for name in ["policy", "names"] {
            until(name, async || gets_in(&cluster, &sidecar, name).await).await;
        }
        let hide = "cp policy.alone policy.pem; revoke -revoke policy-ca.pem";
        openssl(&cluster, &format!("{hide}; revoke -gencrl -out crl"));
        until("its CA is revoked", async || !gets_in(&cluster, &sidecar, "policy").await).await;
    });
}

/// Puts each restriction at each position of a chain. A real etcd, if installed, must agree.
#[test]
fn restrictions_apply_to_every_certificate_of_a_chain() {
    const POSITIONS: [&str; 4] = ["issuer", "root", "intermediate", "pinned"];
    const CHAINS: &str = r#"root unlisted
        chains() { printf 'basicConstraints=CA:TRUE%b\n' "$2" >limited
            echo basicConstraints=CA:TRUE >open
            sign top$1 unlisted -extfile limited; sign issuer$1 top$1 -extfile v3
            sign a top$1 -extfile open; sign root$1 a -extfile v3; cat a.pem >>root$1.pem
            sign b ca -extfile limited; sign intermediate$1 b -extfile v3
            cat b.pem >>intermediate$1.pem
            sign pinned$1 unlisted -extfile limited; cat top$1.pem pinned$1.pem >>cas; }
        cp ca.pem cas"#;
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
    let calls = cases.iter().enumerate().map(|(at, case)| format!("chains {at} '{}'", case.0));
    openssl(&cluster, &format!("{CHAINS}\n{}", Vec::from_iter(calls).join("\n")));
    let sidecar = certificates::sidecar(&cluster, "client-ca=cas", &[]);
    let files = ["--cert-file=server.pem", "--key-file=server.key", "--trusted-ca-file=cas"];
    let etcd = Server::etcd(&cluster, "https", &files);
    block_on(async {
        for server in etcd.iter().chain([&sidecar]) {
            until("it serves", async || gets_in(&cluster, server, "good").await).await;
            for (at, (extensions, accepted)) in cases.into_iter().enumerate() {
                for (position, expected) in POSITIONS.into_iter().zip(accepted) {
                    let is_accepted = gets_in(&cluster, server, &format!("{position}{at}")).await;
                    assert_eq!(is_accepted, expected, "{extensions} as {position}");
                }
            }
        }
    });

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
fn a_revocation_or_the_end_of_a_ca_closes_only_its_connections() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "good lost");
    let more = "root old; sign orphan old -extfile v3; cat ca.pem old.pem >cas
        revoke -gencrl -out crl";
    openssl(&cluster, more);
    let sidecar = certificates::sidecar(&cluster, "client-ca=cas client-crl=crl", &[]);
    block_on(async {
        let open = async |name| connect(&cluster, &sidecar.address, name).await.unwrap();
        let all = [open("lost").await, open("orphan").await, open("good").await];
        let reads =
            async |at: usize| all[at].call::<Done>(Method::Range, &all_keys()).await.is_ok();
        until("it is served", async || reads(0).await).await;
        // Each change must take effect even though another TLS file is missing or corrupt.
        let changes = [
            "rm server.key; revoke -revoke lost.pem; revoke -gencrl -out crl",
            "echo half >crl; cp ca.pem cas",
        ];
        for (at, change) in changes.into_iter().enumerate() {
            openssl(&cluster, change);
            until(change, async || !reads(at).await).await;
            assert!(reads(at + 1).await);
        }
    });
}

/// A sidecar that advertises itself rejects all calls until it knows the cluster ID.
#[test]
fn a_sidecar_that_advertises_serves_calls_as_soon_as_it_is_ready() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let succeeds = |port: u16, request: &str| {
        let ask = || {
            let mut stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
            let rest = "HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(format!("{request} {rest}").as_bytes())?;
            stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).map(|()| status)
        };
        ask().is_ok_and(|status| status.ends_with(b" 200"))
    };
    for _ in 0..20 {
        let (etcd, probes) = (free_port(), free_port());
        let advertise = format!("--etcd-advertise=http://127.0.0.1:{etcd}");
        let flags = ["--etcd-auth=none", &advertise, &format!("--http=127.0.0.1:{probes}")];
        cluster.signal("node1", Signal::STOP);
        let _sidecar = Server::sidecar_at(&cluster, format!("127.0.0.1:{etcd}"), &flags);
        cluster.signal("node1", Signal::CONT);
        // The probes follow each other without a pause, to catch the first moment of readiness.
        let mut is_ready = (0..).map(|_| succeeds(probes, "GET /readyz"));
        poll_until("the sidecar is ready", || is_ready.by_ref().take(100).find(|ready| *ready));
        assert!(succeeds(etcd, "POST /v3/cluster/member/list"));
    }
}

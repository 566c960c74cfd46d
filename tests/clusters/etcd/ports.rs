//! Tests who may use each listener of a sidecar's etcd API: a port with a token file, a Unix
//! socket, a plaintext port that is restricted to listed networks, and two ports with the same
//! users.

use super::{
    GrpcStream, Server, all_keys, block_on, certificates, changes_of, log_in, one_node, put,
    with_timeout,
};
use crate::permit;
use paxos_ssh_server::etcd::client::{Client, TlsFiles};
use paxos_ssh_server::etcd::messages::{Done, RangeResponse, WatchResponse};
use paxos_ssh_server::etcd::methods::Method;
use paxos_ssh_server::etcd::status::Status;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use support::{free_port, poll_until, run};

#[test]
fn a_plaintext_port_serves_only_trusted_networks_and_reports_the_address_that_was_used() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
    // Each case has the address to listen on, the trusted networks, and the only source address of
    // the inner loop that lies in those networks.
    // On a port bound to `[::]`, IPv4 clients have IPv4-mapped addresses.
    for (address, networks, trusted_source) in [
        ("0.0.0.0", "127.0.0.2/31", "127.0.0.3"),
        ("[::]", "127.0.0.2/31,fd00::/8", "127.0.0.3"),
        ("[::]", "::ffff:127.0.0.4", "127.0.0.4"),
        ("[::]", "::1/128", "::1"),
    ] {
        if address == "[::]" && !has_ipv6 {
            continue;
        }
        let (port, flags) = (free_port(), ["--etcd-auth=none", "--etcd-trust-network", networks]);
        let _sidecar = Server::sidecar_at(&cluster, format!("{address}:{port}"), &flags);
        for source in ["127.0.0.1", "127.0.0.3", "127.0.0.4", "::1"] {
            let url =
                format!("http://{}:{port}", if source == "::1" { "[::1]" } else { "127.0.0.9" });
            let mut curl = Command::new("curl");
            curl.args(["-s", "--noproxy", "*", "--interface", source, "-H", "Host: none", "-d{}"]);
            let members = run(curl.arg(format!("{url}/v3/cluster/member/list")), b"").stdout();
            // The member list has the URL that the client used, whatever its `Host` header is. An
            // untrusted client gets no response.
            let is_expected =
                if source == trusted_source { members.contains(&url) } else { members.is_empty() };
            assert!(is_expected, "from {source} with {networks}: {members}");
        }
    }
}

#[test]
fn two_ports_share_their_users_and_certificate_authentication_can_be_disabled() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "app");
    std::fs::write(cluster.path("users"), "app: {rights: write, password_file: secret}").unwrap();
    std::fs::write(cluster.path("secret"), "secret").unwrap();
    let plaintext_address = format!("127.0.0.1:{}", free_port());
    let flags =
        [&*format!("--etcd-listen=http://{plaintext_address}"), "--etcd-client-cert-auth=false"];
    let mut sidecar = certificates::start_sidecar(&cluster, "client-ca=ca.pem users=users", &flags);
    poll_until("the second port is open", || TcpStream::connect(&plaintext_address).ok());
    block_on(async {
        let tls_client = certificates::connect(&cluster, &sidecar.address, "app").await.unwrap();
        sidecar.address = plaintext_address;
        // Both clients need a password, although the first has a certificate for `app`.
        for client in [tls_client, sidecar.grpc().await] {
            assert_eq!(client.call::<Done>(Method::Range, &all_keys()).await, Err(Status::NO_USER));
            put(&log_in(&client, "app", "secret").await.unwrap(), "k", "v").await;
        }
    });
}

/// With `--token-file`, a client logs in with any user name and the file's content as its password.
/// It then sends the etcd token that the login returned.
#[test]
fn a_port_requires_the_password_from_the_token_file_but_a_socket_does_not() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (file, socket) = (cluster.path("token"), cluster.path("etcd.sock"));
    std::fs::write(&file, "secret\r\n").unwrap();
    let [file, socket] = [file, socket].map(|path| path.display().to_string());
    let sidecar =
        Server::sidecar_with(&cluster, &["--token-file", &file, "--etcd-socket", &socket]);
    block_on(async {
        let mut client = sidecar.grpc().await;
        let read =
            async |client: &Client| client.call::<RangeResponse>(Method::Range, &all_keys()).await;

        assert_eq!(read(&client).await, Err(Status::NO_USER));
        assert_eq!(log_in(&client, "any", "wrong").await.err(), Some(Status::WRONG_PASSWORD));
        // The password itself is not a token.
        client.token = Some("secret".to_owned());
        assert_eq!(read(&client).await, Err(Status::INVALID_TOKEN));
        let token = log_in(&client, "any", "secret").await.unwrap().token.unwrap();
        client.token = Some(token.clone());
        assert_eq!(read(&client).await.unwrap().header.unwrap().revision, 1);

        let mut gateway = sidecar.gateway().await;
        assert_eq!(gateway.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 400);
        gateway.header = Some(("authorization", token));
        assert_eq!(gateway.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 200);
        // Requests from a web page are refused, even with the correct password.
        gateway.header = Some(("origin", "http://localhost".to_owned()));
        assert_eq!(gateway.post("/v3/auth/authenticate", r#"{"password":"secret"}"#).await.0, 403);

        // The Unix socket has no authentication.
        let endpoint = format!("unix://{socket}");
        let local = Client::connect(&endpoint, &TlsFiles::default()).await.unwrap();
        assert_eq!(log_in(&local, "any", "secret").await.err(), Some(Status::NO_AUTHENTICATION));
        assert_eq!(put(&local, "k", "v").await, 2);

        // A new password closes the streams of the old one, although no further call arrives.
        let mut watch = GrpcStream::watch(&client, changes_of("k")).await;
        let mut local_watch = GrpcStream::watch(&local, changes_of("k")).await;
        std::fs::write(&file, "second").unwrap();
        let ended = with_timeout(watch.responses.next::<WatchResponse>()).await;
        assert_eq!(ended.unwrap_err().code, Status::NOT_SERVED.code);
        assert_eq!(read(&client).await, Err(Status::INVALID_TOKEN));
        let client = log_in(&client, "any", "second").await.unwrap();
        let mut watch = GrpcStream::watch(&client, changes_of("k")).await;
        put(&client, "k", "new").await;
        for watch in [&mut watch, &mut local_watch] {
            assert_eq!(watch.next::<WatchResponse>().await.events.len(), 1);
        }
    });
}

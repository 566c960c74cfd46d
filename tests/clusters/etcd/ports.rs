//! Tests plaintext ports that are restricted to listed networks, and sidecars with several ports.

use super::services::one_node;
use super::users::log_in;
use super::{Server, all_keys, block_on, certificates, put};
use crate::permit;
use paxos_ssh::internal::etcd::messages::Done;
use paxos_ssh::internal::etcd::methods::Method;
use paxos_ssh::internal::etcd::status::Status;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use support::{free_port, poll_until, run};

#[test]
fn a_plain_port_serves_only_its_networks_and_names_the_address_that_was_reached() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
    // On a port bound to `[::]`, IPv4 clients have IPv4-mapped addresses.
    for (address, networks, inside) in [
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
            let is_right =
                if source == inside { members.contains(&url) } else { members.is_empty() };
            assert!(is_right, "from {source} with {networks}: {members}");
        }
    }
}

#[test]
fn two_ports_share_their_users_and_a_certificate_need_not_log_in() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "app");
    std::fs::write(cluster.path("users"), "app: {rights: write, password_file: secret}").unwrap();
    std::fs::write(cluster.path("secret"), "secret").unwrap();
    let plain = format!("127.0.0.1:{}", free_port());
    let flags = [&*format!("--etcd-listen=http://{plain}"), "--etcd-client-cert-auth=false"];
    let mut sidecar = certificates::sidecar(&cluster, "client-ca=ca.pem users=users", &flags);
    poll_until("the second port is open", || TcpStream::connect(&plain).ok());
    block_on(async {
        let with_tls = certificates::connect(&cluster, &sidecar.address, "app").await.unwrap();
        sidecar.address = plain;
        for client in [with_tls, sidecar.grpc().await] {
            assert_eq!(client.call::<Done>(Method::Range, &all_keys()).await, Err(Status::NO_USER));
            put(&log_in(&client, "app", "secret").await.unwrap(), "k", "v").await;
        }
    });
}

//! Tests how a node's SSH server binds its addresses and stops, and what a client reports if no
//! server responds.

use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::commands::RUN_UNTIL_CANCELLED;
use crate::transport::fixtures::node::{TestNode, bind_server, without_timeouts};
use crate::transport::fixtures::pki::TestPki;
use paxos_ssh_interface::transport::client;
use paxos_ssh_interface::transport::client::{ClientIdentity, DialError};
use paxos_ssh_interface::transport::settings::Settings;
use std::time::{Duration, Instant};
use support::skip::skip;
use support::time_limits;

/// Waits until a port that this process has closed refuses connections. A child process that
/// another test is starting keeps a copy of the listener until its `exec`. Until then the kernel
/// accepts connections, which it resets afterwards.
async fn wait_until_refused(endpoint: &client::Endpoint, identity: &ClientIdentity) {
    let dial = async || client::dial(endpoint, identity, &Settings::default()).await.err();
    wait_for("a refusal", async {
        while !dial().await.expect("no login succeeds").is_refused() {}
    })
    .await;
}

#[tokio::test]
async fn a_dial_to_an_unresponsive_port_times_out() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let unresponsive = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut endpoint = node.endpoint();
    endpoint.port = unresponsive.local_addr().unwrap().port();
    let settings = Settings { dial_timeout: Duration::from_millis(200), ..Settings::default() };
    let started = Instant::now();
    let error = client::dial(&endpoint, &pki.user("a"), &settings).await.err().unwrap();
    assert!(matches!(error, DialError::Timeout { .. }), "{error}");
    time_limits::check("the dial", started.elapsed(), Settings::default().dial_timeout);
    drop(unresponsive);
    wait_until_refused(&endpoint, &pki.user("a")).await;
}

#[tokio::test]
async fn a_stopping_server_disconnects_clients_without_waiting() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, without_timeouts()).await;
    let connection = node.dial_as(&pki.user("alice")).await.unwrap();
    let _channel = connection.exec(RUN_UNTIL_CANCELLED).await.unwrap();
    let _unauthenticated = tokio::net::TcpStream::connect(node.address).await.unwrap();
    let started = Instant::now();
    node.stop().await;
    time_limits::check("the stop", started.elapsed(), Duration::from_secs(10));
    let reason = wait_for("the disconnect message", connection.closed()).await;
    assert!(reason.contains("stopping"), "{reason}");
    wait_until_refused(&node.endpoint(), &pki.user("alice")).await;
}

#[tokio::test]
async fn the_error_for_an_occupied_port_has_the_address_and_a_hint() {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let error = bind_server(&pki, &[node.address.to_string()]).await.err().unwrap().to_string();
    assert!(error.contains(&node.address.to_string()) && error.contains("ss -ltnp"), "{error}");
}

/// Returns whether IPv6 loopback is available, and reports a skip if not.
fn has_ipv6() -> bool {
    let is_available = std::net::TcpListener::bind("[::1]:0").is_ok();
    if !is_available {
        skip("this machine has no IPv6");
    }
    is_available
}

#[tokio::test]
async fn a_server_can_listen_on_the_same_port_for_ipv4_and_ipv6() {
    if !has_ipv6() {
        return;
    }
    let pki = TestPki::new();
    let bind = async |port: u16| {
        bind_server(&pki, &[format!("0.0.0.0:{port}"), format!("[::]:{port}")]).await
    };
    // Another process may take the port before it is bound in the other family.
    let server = wait_for("a port that is free in both families", async {
        loop {
            let free = std::net::TcpListener::bind("[::]:0").unwrap();
            let port = free.local_addr().unwrap().port();
            drop(free);
            match bind(port).await {
                Ok(server) => return server,
                Err(error) => println!("{error}"),
            }
        }
    })
    .await;
    let [ipv4, ipv6] = server.addresses()[..] else { panic!("{:?}", server.addresses()) };
    assert!(ipv4.is_ipv4() && ipv6.is_ipv6() && ipv4.port() == ipv6.port(), "{ipv4} {ipv6}");
    for host in ["127.0.0.1", "::1"] {
        tokio::net::TcpStream::connect((host, ipv4.port())).await.unwrap();
    }
}

#[tokio::test]
async fn the_ipv6_wildcard_address_also_accepts_ipv4() {
    if !has_ipv6() {
        return;
    }
    let server = bind_server(&TestPki::new(), &["[::]:0".to_owned()]).await.unwrap();
    let port = server.addresses()[0].port();
    for host in ["127.0.0.1", "::1"] {
        tokio::net::TcpStream::connect((host, port)).await.unwrap();
    }
}

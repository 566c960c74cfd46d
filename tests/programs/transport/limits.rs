//! Tests a node's limits on channels, on connections, and on connections that have not logged in.

use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::commands::{RUN_UNTIL_CANCELLED, print_and_exit, read_output};
use crate::transport::fixtures::node::TestNode;
use crate::transport::fixtures::pki::TestPki;
use crate::transport::fixtures::ssh_client::{SSH_ERROR, SshClient, SshOutput};
use paxos_ssh_interface::transport::client::DialError;
use paxos_ssh_interface::transport::settings::Settings;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test]
async fn unknown_subsystems_and_too_many_channels_are_refused() {
    let pki = TestPki::new();
    let settings = Settings { channels_max: 3, channels_lifetime_max: 12, ..Settings::default() };
    let node = TestNode::start(&pki, 1, settings).await;
    let connection = node.dial_as(&pki.user("alice")).await.unwrap();
    let refused = connection.subsystem("sftp").await.err().unwrap();
    assert!(refused.to_string().contains("sftp"), "{refused}");
    drop(connection.subsystem("paxos-rpc-2").await.unwrap());

    // With two channels open, a third fits within `channels_max` and a fourth does not.
    let open_channels = [
        connection.exec(RUN_UNTIL_CANCELLED).await.unwrap(),
        connection.exec(RUN_UNTIL_CANCELLED).await.unwrap(),
    ];
    wait_for("a refusal", async {
        // The channels closed above may still count for a moment.
        while let Ok(third) = connection.exec(RUN_UNTIL_CANCELLED).await {
            let fourth = connection.exec(RUN_UNTIL_CANCELLED).await;
            drop(third);
            if fourth.is_err() {
                break;
            }
        }
    })
    .await;
    drop(open_channels);

    // After `channels_lifetime_max` channels, the connection cannot open any more. An earlier
    // refusal can come from `channels_max`, and is retried.
    let mut attempts = 0;
    let reached_limit = loop {
        attempts += 1;
        match connection.exec(&print_and_exit(0)).await {
            Ok(mut channel) => assert_eq!(read_output(&mut channel).await.exit, Some(0)),
            Err(_) if attempts > 12 => break true,
            Err(_) => tokio::task::yield_now().await,
        }
        if attempts > 1000 {
            break false;
        }
    };
    assert!(reached_limit, "the total number of a connection's channels is not limited");
}

#[tokio::test]
async fn idle_unauthenticated_connections_do_not_lock_out_clients() {
    let pki = TestPki::new();
    let settings = Settings { unauthenticated_max: 8, ..Settings::default() };
    let node = TestNode::start(&pki, 1, settings).await;
    let mut idle = Vec::new();
    for _ in 0..30 {
        idle.push(TcpStream::connect(node.address).await.unwrap());
    }
    assert!(node.dial_as(&pki.user("alice")).await.is_ok());
    // The oldest connections were evicted.
    let mut received = Vec::new();
    wait_for("the node to close the connection", idle[0].read_to_end(&mut received)).await.ok();
    assert!(node.counters.unauthenticated_cut.value() >= 30 - 8);
}

#[tokio::test]
async fn a_connection_that_does_not_log_in_within_the_grace_period_is_closed() {
    let pki = TestPki::new();
    let settings = Settings { login_grace: Duration::from_millis(100), ..Settings::default() };
    let node = TestNode::start(&pki, 1, settings).await;
    let mut silent = TcpStream::connect(node.address).await.unwrap();
    let mut received = Vec::new();
    wait_for("the node to close the connection", silent.read_to_end(&mut received)).await.ok();
    // This client sends its version string, but never starts the key exchange.
    let mut stalled = TcpStream::connect(node.address).await.unwrap();
    stalled.write_all(b"SSH-2.0-half\r\n").await.unwrap();
    wait_for("the node to close the connection", stalled.read_to_end(&mut received)).await.ok();
    // On a busy machine a valid login can exceed the grace period too, so it is retried.
    let alice = pki.user("alice");
    wait_for("a login", async { while node.dial_as(&alice).await.is_err() {} }).await;
}

#[tokio::test]
async fn a_client_over_the_connection_limit_gets_an_explanation() {
    let settings = Settings { connections_max: 1, ..Settings::default() };
    let Some(ssh) = SshClient::start(settings).await else { return };
    let alice = ssh.pki.user("alice");
    let only_connection = ssh.node.dial_as(&alice).await.unwrap();
    for _ in 0..3 {
        let SshOutput { stderr, exit, .. } = ssh.run(&print_and_exit(0), b"").await;
        assert_eq!(exit, Some(SSH_ERROR));
        assert!(stderr.contains("this node has reached its limit of 1 connections"), "{stderr}");
        // Our own client gets an explanation too.
        let error = ssh.node.dial_as(&alice).await.err().unwrap();
        assert!(matches!(&error, DialError::TurnedAway { .. }), "{error}");
        assert!(error.to_string().contains("use another node"), "{error}");
    }
    drop(only_connection);
    wait_for("a login after the connection was closed", async {
        while ssh.run(&print_and_exit(0), b"").await.exit != Some(0) {}
    })
    .await;
}

#[tokio::test]
async fn a_user_who_holds_all_connections_loses_the_newest_to_another_user() {
    let settings = Settings { connections_max: 2, ..Settings::default() };
    let Some(ssh) = SshClient::start(settings).await else { return };
    let [alice, bob] = ["alice", "bob"].map(|name| ssh.pki.user(name));
    let oldest = ssh.node.dial_as(&alice).await.unwrap();
    let newest = ssh.node.dial_as(&alice).await.unwrap();
    // Alice's third connection is rejected, either during the login or just after it.
    let reason = match ssh.node.dial_as(&alice).await {
        Ok(third) => wait_for("the third connection to close", third.closed()).await,
        Err(error) => error.to_string(),
    };
    assert!(reason.contains("this node has reached its limit of 2 connections"), "{reason}");
    let bobs_connection = ssh.node.dial_as(&bob).await.unwrap();
    wait_for("the eviction", newest.closed()).await;
    assert!(
        bobs_connection.exec(RUN_UNTIL_CANCELLED).await.is_ok()
            && oldest.exec(RUN_UNTIL_CANCELLED).await.is_ok()
    );
}

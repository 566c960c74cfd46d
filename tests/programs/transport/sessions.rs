//! Tests commands that our own SSH client runs on a test node: output, exit status, backpressure
//! and cancellation. `fixtures/commands.rs` defines the commands.

use crate::fixtures::wait::wait_for;
use crate::transport::fixtures::commands::{
    COUNT_INPUT_WITH_PAUSE, DROP_SESSION, ECHO, ExecOutput, RUN_UNTIL_CANCELLED, SessionEvent,
    print_and_exit, print_bytes, read_output, run_command,
};
use crate::transport::fixtures::node::TestNode;
use crate::transport::fixtures::pki::TestPki;
use bytes::Bytes;
use paxos_ssh_interface::transport::client::Connection;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_server::network::server::session::OutputEvent::{Exit, Stdout};
use paxos_ssh_server::network::server::session::{ExecRequest, ExecSession};
use std::sync::Arc;

/// Starts a node with default settings, and logs in to it as alice.
async fn start_and_connect() -> (TestNode, Connection) {
    let pki = TestPki::new();
    let node = TestNode::start(&pki, 1, Settings::default()).await;
    let connection = node.dial_as(&pki.user("alice")).await.unwrap();
    (node, connection)
}

#[tokio::test]
async fn a_command_returns_its_stdout_stderr_and_exit_status() {
    let (node, connection) = start_and_connect().await;
    let mut channel = connection.exec(&print_and_exit(7)).await.unwrap();
    let output = read_output(&mut channel).await;
    assert_eq!((output.stdout, output.stderr), (b"out".to_vec(), b"err".to_vec()));
    assert_eq!(output.exit, Some(7));
    assert_eq!(node.commands.events()[0], SessionEvent::started("alice", &print_and_exit(7)));
}

#[tokio::test]
async fn every_byte_of_input_and_output_arrives() {
    let (_node, connection) = start_and_connect().await;
    let mut channel = connection.exec(ECHO).await.unwrap();
    // The bytes vary, so that reordered chunks would be noticed.
    let sent: Vec<u8> = (0..20_000_000_u32).map(|n| (n ^ (n >> 9)) as u8).collect();
    let input = Bytes::from(sent.clone());
    let sender = channel.sender.clone();
    let sending = tokio::spawn(async move {
        for chunk in input.chunks(100_000) {
            sender.send(Bytes::copy_from_slice(chunk)).await.unwrap();
        }
        sender.eof().await.unwrap();
    });
    let ExecOutput { stdout, exit, .. } = wait_for("the echo", read_output(&mut channel)).await;
    sending.await.unwrap();
    assert_eq!(exit, Some(0));
    assert!(stdout == sent, "{} bytes of {} came back", stdout.len(), sent.len());
}

#[tokio::test]
async fn the_client_gets_exit_status_1_if_the_handler_drops_its_session() {
    let (_node, connection) = start_and_connect().await;
    let mut channel = connection.exec(DROP_SESSION).await.unwrap();
    assert_eq!(read_output(&mut channel).await.exit, Some(1));
}

#[tokio::test]
async fn backpressure_on_one_channel_does_not_block_the_others() {
    let (node, connection) = start_and_connect().await;
    let mut paused = connection.exec(COUNT_INPUT_WITH_PAUSE).await.unwrap();
    let sender = paused.sender.clone();
    let total_bytes = 64 << 20;
    let chunk = Bytes::from(vec![7; 64 << 10]);
    let sending = tokio::spawn(async move {
        for _ in 0..total_bytes / chunk.len() {
            sender.send(chunk.clone()).await.unwrap();
        }
        sender.eof().await.unwrap();
    });
    node.commands.wait_paused().await;
    // While the first channel's input is blocked, requests on other channels still complete.
    for _ in 0..20 {
        let mut quick = connection.exec(&print_and_exit(0)).await.unwrap();
        assert_eq!(wait_for("a response", read_output(&mut quick)).await.exit, Some(0));
    }
    let mut echo = connection.exec(ECHO).await.unwrap();
    echo.send(Bytes::from(vec![1; 100_000])).await.unwrap();
    echo.eof().await.unwrap();
    assert_eq!(wait_for("an echo", read_output(&mut echo)).await.stdout.len(), 100_000);
    assert!(!sending.is_finished(), "there was no backpressure on the sender");
    node.commands.resume();
    let ExecOutput { stdout, exit, .. } =
        wait_for("the resumed command", read_output(&mut paused)).await;
    sending.await.unwrap();
    assert_eq!(exit, Some(0));
    assert_eq!(String::from_utf8(stdout).unwrap(), format!("{total_bytes}"));
    assert_eq!(node.counters.stdin_overflows.value(), 0);
}

/// Without the transport's write-behind buffer, russh deadlocks when both sides send on many
/// channels at once.
#[tokio::test]
async fn a_connection_that_is_saturated_in_both_directions_does_not_deadlock() {
    const BYTES_EACH_WAY: usize = 12_000_000;
    let (_node, connection) = start_and_connect().await;
    let mut transfers = Vec::new();
    for _ in 0..16 {
        let mut channel = connection.exec(&print_bytes(BYTES_EACH_WAY)).await.unwrap();
        transfers.push(tokio::spawn(async move {
            let sender = channel.sender.clone();
            let sending = tokio::spawn(async move {
                let chunk = Bytes::from(vec![3; 60_000]);
                for _ in 0..BYTES_EACH_WAY / chunk.len() {
                    sender.send(chunk.clone()).await.unwrap();
                }
                sender.eof().await.unwrap();
            });
            let output = read_output(&mut channel).await;
            sending.await.unwrap();
            (output.stdout.len(), output.exit)
        }));
    }
    for transfer in transfers {
        let (bytes, exit) = wait_for("a transfer", transfer).await.unwrap();
        assert_eq!((bytes, exit), (BYTES_EACH_WAY, Some(0)));
    }
}

#[tokio::test]
async fn a_command_notices_an_interrupt_a_closed_channel_and_a_broken_connection() {
    let (node, connection) = start_and_connect().await;
    let mut channel = connection.exec(RUN_UNTIL_CANCELLED).await.unwrap();
    channel.sender.interrupt().await.unwrap();
    let output = wait_for("the interrupt", read_output(&mut channel)).await;
    assert_eq!((&output.stderr[..], output.exit), (&b"interrupted"[..], Some(130)));

    let channel = connection.exec(RUN_UNTIL_CANCELLED).await.unwrap();
    drop(channel);
    node.commands.wait_event(SessionEvent::ClientGone, 1).await;

    let channel = connection.exec(RUN_UNTIL_CANCELLED).await.unwrap();
    connection.cut();
    drop(channel);
    node.commands.wait_event(SessionEvent::ClientGone, 2).await;
}

/// A node's local Unix socket uses such "detached" sessions.
#[tokio::test]
async fn a_session_without_ssh_runs_the_same_command_handler() {
    let source = std::net::SocketAddr::from(([0, 0, 0, 0], 0));
    let principal = Principal::Local;
    let request = ExecRequest::Exec(ECHO.into());
    let (session, mut client) = ExecSession::detached(principal, source, request);
    tokio::spawn(run_command(session, Arc::default()));
    client.push(b"hello").await;
    client.end();
    let mut events = Vec::new();
    while let Some(event) = client.next().await {
        events.push(event);
    }
    assert_eq!(events, [Stdout(Bytes::from_static(b"hello")), Exit(0)]);
}

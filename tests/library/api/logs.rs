//! Tests `paxos logs` and `paxos trace`. They show a node's log file, and the Paxos events that
//! each node records in a ring buffer.

use super::{
    EXIT_BUSY, EXIT_INTERRUPTED, EXIT_NEGATIVE, EXIT_USAGE, admin, exec, failure, run,
    run_with_input, start_command, success, wait_for_exit,
};
use paxos_ssh_core::paxos::ballot::{NodeId, ProposalNumber, Slot};
use paxos_ssh_interface::command::show::event::{Direction, Moment, ProtocolEvent, What};
use paxos_ssh_interface::command::show::report::JsonId;
use paxos_ssh_server::network::server::session::{Attachment, ExecSession, OutputEvent};
use paxos_ssh_server::node::observe::recorder::{Detail, Peers, Recorded};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};

/// Starts a command as an administrator, on a node that has this log file.
fn start_with_log(log: &Path, command: &str) -> Attachment {
    let api = FakeNode::new().api_with_log(log.to_owned());
    let source = SocketAddr::from(([127, 0, 0, 1], 1));
    let (session, client) = ExecSession::detached(admin(), source, exec(command));
    tokio::spawn(async move { api.serve(session).await });
    client
}

#[tokio::test]
async fn logs_prints_the_last_lines_of_the_log_file() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("paxos.log");
    std::fs::write(&log, "one\ntwo\nthree\n").unwrap();
    let mut client = start_with_log(&log, "paxos logs --lines 2");
    assert_eq!(wait_for_exit(&mut client).await, success("two\nthree\n"));
    let mut client = start_with_log(&log, "paxos logs --lines 1 --json");
    assert_eq!(wait_for_exit(&mut client).await.json(), json!({"ok": true, "lines": ["three"]}));
}

#[tokio::test]
async fn following_the_log_file_prints_new_matching_lines() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("paxos.log");
    std::fs::write(&log, "one\ntwo\n").unwrap();
    let mut client = start_with_log(&log, "paxos logs -f --lines 1 --grep T");
    expect_stdout(&mut client, "two\n").await;
    let mut file = std::fs::OpenOptions::new().append(true).open(&log).unwrap();
    std::io::Write::write_all(&mut file, b"three\nseven\nten\n").unwrap();
    expect_stdout(&mut client, "three\nten\n").await;
    client.interrupt();
    assert_eq!(wait_for_exit(&mut client).await.exit, EXIT_INTERRUPTED);
}

/// Returns the event that node 1 sent an `Accept` for three slots, starting at `first`. Node 9 is
/// not a member, so it is shown as `n9`.
fn accept_event(first: u64) -> Recorded {
    Recorded {
        at: Duration::from_micros(1_795_568_523_000_000 + first),
        direction: Direction::Sent,
        what: What::Accept,
        peers: Peers::Many([NodeId(2), NodeId(9)].into()),
        ballot: Some(ProposalNumber::from_raw(101)),
        first: Some(Slot(first)),
        last: Some(Slot(first + 2)),
        detail: Detail::None,
    }
}

/// Returns the line that `paxos logs --protocol` prints for `accept_event(first)`.
fn event_line(first: u64) -> String {
    let last = first + 2;
    format!(
        "01:02:03.{first:06} node1  → node2 n9     Accept    ballot 101, slots {first}..{last}\n"
    )
}

#[tokio::test]
async fn protocol_events_are_printed_and_filtered() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos logs --protocol").await, success(""));
    (1..=7).for_each(|first| node.record(accept_event(first)));
    // The oldest event is dropped from the node's ring buffer.
    node.forget(1);
    let all: String = (2..=7).map(event_line).collect();
    assert_eq!(run(&node, "paxos logs --protocol").await, success(&all));
    let last = event_line(6) + &event_line(7);
    assert_eq!(run(&node, "paxos logs --protocol --lines 2 --node node1").await, success(&last));
    let output = run(&node, "paxos logs --protocol --grep 'SLOTS 5..' --lines 1").await;
    assert_eq!(output, success(&event_line(5)));
    let output = run(&node, "paxos logs --protocol --lines 1 -o json").await;
    let object = "{\"at\":\"2026-11-25T01:02:03.000007Z\",\"node\":\"node1\",\"seq\":6,\
                  \"event\":\"sent\",\"what\":\"accept\",\"peers\":[\"node2\",\"n9\"],\
                  \"ballot\":\"101\",\"counter\":1,\"proposer\":1,\"first\":7,\"last\":9}\n";
    assert_eq!(output, success(object));
    let output =
        run_with_input(&node, "paxos batch", b"logs --protocol --lines 2\nlogs -f\n").await;
    let responses = output.json_lines();
    assert_eq!(responses[0]["events"].as_array().map(Vec::len), Some(2), "{responses:?}");
    assert_eq!(responses[1]["error"]["code"], "usage");
    assert_eq!(run(&node, "paxos logs --protocol --node node2").await.exit, EXIT_USAGE);
    node.set_behaviour(Behaviour::Busy);
    assert_eq!(run(&node, "paxos logs --protocol").await.exit, EXIT_BUSY);
}

/// Asserts that the running command prints `expected` next.
async fn expect_stdout(client: &mut Attachment, expected: &str) {
    let mut stdout = String::new();
    let reading = async {
        while stdout.len() < expected.len() {
            match client.next().await.expect("the session stays open") {
                OutputEvent::Stdout(bytes) => stdout += std::str::from_utf8(&bytes).unwrap(),
                other => panic!("{other:?} after {stdout}"),
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reading)
        .await
        .expect("the command prints the expected output in time");
    assert_eq!(stdout, expected);
}

#[tokio::test]
async fn following_protocol_events_continues_until_an_interrupt() {
    let node = FakeNode::new();
    (1..=3).for_each(|first| node.record(accept_event(first)));
    let (mut client, _server) = start_command(&node, "paxos logs --protocol -f --lines 1");
    expect_stdout(&mut client, &event_line(3)).await;
    (4..=9).for_each(|first| node.record(accept_event(first)));
    expect_stdout(&mut client, &(4..=9).map(event_line).collect::<String>()).await;
    client.interrupt();
    assert_eq!(wait_for_exit(&mut client).await, failure(EXIT_INTERRUPTED, ""));
}

#[tokio::test]
async fn a_slow_reader_is_warned_about_lost_events() {
    let node = FakeNode::new();
    node.record(accept_event(1));
    let (mut client, _server) = start_command(&node, "paxos logs --protocol -f");
    expect_stdout(&mut client, &event_line(1)).await;
    // Overflow the event buffer before the client can read it.
    node.overrun((2..=9).map(accept_event).collect(), 8);
    let warning = "paxos: 7 events were lost because the output was read too slowly\n";
    let next = tokio::time::timeout(Duration::from_secs(20), client.next()).await.unwrap();
    assert_eq!(next, Some(OutputEvent::Stderr(warning.into())));
    expect_stdout(&mut client, &event_line(9)).await;
}

#[tokio::test]
async fn trace_summarises_the_events_of_all_nodes_for_a_slot() {
    let node = FakeNode::new();
    let event = |name: &str, at: u64, event, what, peer: &str| ProtocolEvent {
        at: Moment(at),
        node: name.to_owned(),
        seq: None,
        event,
        what,
        peers: vec![peer.to_owned()],
        ballot: Some(JsonId(101)),
        counter: Some(1),
        proposer: Some(1),
        first: Some(8),
        last: Some(9),
        votes: None,
        promised: None,
        detail: None,
    };
    // The events are out of order. Their times are in microseconds.
    node.traced(vec![
        event("node2", 30, Direction::Local, What::Learned, ""),
        event("node1", 10, Direction::Sent, What::Accept, "node2"),
        event("node1", 20, Direction::Sent, What::Accepted, "node1"),
        event("node2", 20, Direction::Sent, What::Accepted, "node1"),
    ]);
    let output = run(&node, "paxos trace 8 -o json").await.json();
    assert_eq!((&output["ok"], &output["slot"]), (&json!(true), &json!(8)));
    assert_eq!(output["events"].as_array().map(Vec::len), Some(4));
    assert_eq!(output["summary"]["voters"], json!(["node1", "node2"]));
    let learned = json!([{"node": "node2", "after_seconds": 0.00002}]);
    assert_eq!(output["summary"]["learned"], learned);
    assert_eq!((&output["silent"], &output["forgotten"]), (&json!(["node3"]), &json!(["node4"])));
    let output = run(&node, "paxos trace 8").await;
    assert!(
        output.text().contains("slot 8: chosen under ballot 101, proposed by node1"),
        "{output:?}"
    );
    // No node has events for slot 7, and slot 11 is not chosen yet.
    let old = run(&node, "paxos trace 7").await;
    assert_eq!(old.exit, EXIT_NEGATIVE);
    assert!(old.stderr.contains("trace a newer slot: each node keeps only"), "{}", old.stderr);
    let new = run(&node, "paxos trace 11").await;
    assert!(
        new.exit == EXIT_NEGATIVE && new.stderr.contains("slots up to 10 are chosen"),
        "{}",
        new.stderr
    );
}

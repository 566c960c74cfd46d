//! Tests the commands that read and write keys: `put`, `get`, `delete` and `list`.

use super::{
    EXIT_NEGATIVE, EXIT_USAGE, failure, run, run_with_input, start_command, success, wait_for_exit,
};
use paxos_ssh_server::network::server::session::OutputEvent;
use serde_json::json;
use std::time::Duration;
use support::fake_node::FakeNode;

#[tokio::test]
async fn a_list_with_a_wildcard_explains_why_it_is_empty() {
    let node = FakeNode::new();
    node.set(b"m/a", b"1");
    let listed = run(&node, "paxos list m/*").await;
    assert_eq!((listed.exit, listed.text()), (0, ""));
    assert!(listed.stderr.contains("so list \"m/\" instead"), "{listed:?}");
    assert_eq!(run(&node, "paxos list n/").await, success(""));
    node.set(b"m/*", b"2");
    assert_eq!(run(&node, "paxos list m/*").await, success("m/*\t2\n"));
}

#[tokio::test]
async fn put_get_and_delete_print_text() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos put k v").await, success("revision 1\n"));
    assert_eq!(run(&node, "paxos get k").await, success("v\n"));
    assert_eq!(run(&node, "paxos get --raw k").await, success("v"));
    assert_eq!(run(&node, "paxos put k 'two words'").await, success("revision 2\n"));
    assert_eq!(run(&node, "paxos get k").await, success("two words\n"));
    assert_eq!(run(&node, "paxos delete k").await, success("revision 3\n"));
    let missing = "paxos: there is no key \"k\" (not_found)\n\
                   hint: \"paxos list --keys-only\" lists the existing keys\n";
    assert_eq!(run(&node, "paxos get k").await, failure(EXIT_NEGATIVE, missing));
    assert_eq!(run(&node, "paxos delete k").await, failure(EXIT_NEGATIVE, missing));
}

#[tokio::test]
async fn put_get_list_and_delete_print_json() {
    let node = FakeNode::new();
    let output = run(&node, "paxos put k v -o json").await;
    assert_eq!(output, success("{\"ok\":true,\"key\":\"k\",\"revision\":1}\n"));
    let output = run(&node, "paxos --json get k").await;
    let fields = "\"revision\":1,\"create_revision\":1,\"version\":1";
    assert_eq!(
        output,
        success(&format!("{{\"ok\":true,\"key\":\"k\",\"value\":\"v\",{fields}}}\n"))
    );
    node.set(b"\xff", b"\xfe\x00");
    let output = run(&node, "paxos list -o json").await;
    assert_eq!(
        output.json(),
        json!({
            "ok": true, "revision": 2, "more": false,
            "items": [
                {"key": "k", "value": "v", "revision": 1, "create_revision": 1, "version": 1},
                {"key_base64": "/w==", "value_base64": "/gA=", "revision": 2, "create_revision": 2,
                 "version": 1},
            ]
        })
    );
    let output = run(&node, "paxos delete k --json").await;
    assert_eq!(output, success("{\"ok\":true,\"key\":\"k\",\"revision\":3}\n"));
    let output = run(&node, "paxos get k --json").await;
    assert_eq!((output.exit, output.stderr.as_str()), (EXIT_NEGATIVE, ""));
    assert_eq!(
        output.text(),
        "{\"ok\":false,\"error\":{\"code\":\"not_found\",\"message\":\"there is no key \\\"k\\\"\",\
         \"hint\":\"\\\"paxos list --keys-only\\\" lists the existing keys\"}}\n"
    );
}

#[tokio::test]
async fn a_failed_condition_exits_with_3() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos put k 1 --if-value 0").await.exit, EXIT_NEGATIVE);
    assert_eq!(run(&node, "paxos put k 1 --if-absent").await.exit, 0);
    let output = run(&node, "paxos put k 2 --if-absent").await;
    assert_eq!(
        output,
        failure(
            EXIT_NEGATIVE,
            "paxos: the condition on \"k\" does not hold: it was last changed at revision 1; \
             nothing was written (condition_failed)\n\
             hint: read the key again, and retry based on its current state\n"
        )
    );
    assert_eq!(run(&node, "paxos put k 2 --if-value 1").await, success("revision 2\n"));
    assert_eq!(run(&node, "paxos put k 3 --if-revision 1").await.exit, EXIT_NEGATIVE);
    assert_eq!(run(&node, "paxos put k 3 --if-revision 2").await, success("revision 3\n"));
    let output = run(&node, "paxos delete k --if-revision 2 --json").await;
    assert_eq!((output.exit, &output.json()["error"]["revision"]), (EXIT_NEGATIVE, &json!(3)));
    let output = run(&node, "paxos delete other --if-value x --json").await;
    assert_eq!(output.json()["error"]["code"], "condition_failed");
    assert_eq!(output.json()["error"].get("revision"), None);
}

#[tokio::test]
async fn a_value_from_standard_input_is_stored_byte_for_byte() {
    let node = FakeNode::new();
    let bytes: Vec<u8> = (0..=255).chain(*b"{\"a\": 1}\r\n\n").collect();
    assert_eq!(run_with_input(&node, "paxos put k -", &bytes).await, success("revision 1\n"));
    assert_eq!(node.value(b"k").unwrap(), bytes);
    assert_eq!(run(&node, "paxos get k --raw").await.stdout, bytes);
    assert_eq!(run_with_input(&node, "paxos put empty -", b"").await, success("revision 2\n"));
    assert_eq!(node.value(b"empty").unwrap(), b""[..]);
}

#[tokio::test]
async fn a_large_value_is_stored_and_an_oversized_value_is_rejected() {
    let node = FakeNode::new();
    // The oversized value is one byte above the limit of 1.5 MiB.
    let value = vec![7; (3 << 19) + 1];
    assert_eq!(run_with_input(&node, "paxos put k -", &value[..1 << 20]).await.exit, 0);
    assert_eq!(run(&node, "paxos get k --raw").await.stdout, value[..1 << 20]);
    let (mut client, server) = start_command(&node, "paxos put big - --json");
    client.push(&value).await;
    // The input is still open, so the error must not wait for EOF.
    let output = wait_for_exit(&mut client).await;
    assert_eq!((output.exit, output.error_code()), (EXIT_USAGE, json!("too_large")));
    assert_eq!(node.value(b"big"), None);
    server.await.unwrap();
}

#[tokio::test]
async fn list_filters_limits_and_escapes_its_output() {
    let node = FakeNode::new();
    for (key, value) in [("/a/1", "x"), ("/a/2", "tab\there\x1b[2J"), ("/b", "z")] {
        node.set(key.as_bytes(), value.as_bytes());
    }
    assert_eq!(run(&node, "paxos list /a/").await.text(), "/a/1\tx\n/a/2\ttab\\there\\x1B[2J\n");
    assert_eq!(run(&node, "paxos list --keys-only").await.text(), "/a/1\n/a/2\n/b\n");
    assert_eq!(run(&node, "paxos list --keys-only --after /a/1").await.text(), "/a/2\n/b\n");
    assert_eq!(run(&node, "paxos list --keys-only --limit 2").await.text(), "/a/1\n/a/2\n");
    assert_eq!(run(&node, "paxos list /nothing").await, success(""));
    let output = run(&node, "paxos list --limit 2 --keys-only -o json").await.json();
    assert_eq!(
        (output["more"].clone(), output["items"].as_array().unwrap().len()),
        (json!(true), 2)
    );
    assert_eq!(output["items"][0].get("value"), None);
    let output = run(&node, "paxos list --limit 3 -o json").await.json();
    assert_eq!(output["more"], json!(false));
}

#[tokio::test]
async fn a_long_list_is_printed_completely() {
    let node = FakeNode::new();
    for number in 0..3000 {
        node.set(format!("k{number:05}").as_bytes(), &[b'v'; 300]);
    }
    let output = run(&node, "paxos list").await;
    assert_eq!(output.text().lines().count(), 3000);
    let output = run(&node, "paxos list -o json").await.json();
    assert_eq!(output["items"].as_array().unwrap().len(), 3000);
    assert_eq!(output["items"][2999]["key"], "k02999");
}

#[tokio::test]
async fn list_waits_for_a_slow_client_until_it_disconnects() {
    let node = FakeNode::new();
    for number in 0..3000 {
        node.set(format!("k{number:05}").as_bytes(), &[b'v'; 1000]);
    }
    let (mut client, server) = start_command(&node, "paxos list");
    let first = client.next().await;
    assert!(matches!(first, Some(OutputEvent::Stdout(_))));
    // Give the server time to run ahead of the client, if it could.
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
    assert!(!server.is_finished(), "the node buffered the whole list");
    drop(client);
    tokio::time::timeout(Duration::from_secs(10), server)
        .await
        .expect("the node still waits for the client")
        .unwrap();
}

#[tokio::test]
async fn a_retry_with_the_same_request_id_is_not_applied_again() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos put k 1 --request-id r1").await, success("revision 1\n"));
    assert_eq!(run(&node, "paxos put k 2").await, success("revision 2\n"));
    assert_eq!(run(&node, "paxos put k 1 --request-id r1").await, success("revision 1\n"));
    assert_eq!(node.value(b"k").unwrap(), b"2"[..]);
}

#[tokio::test]
async fn reusing_a_request_id_for_another_write_is_a_usage_error() {
    let node = FakeNode::new();
    assert_eq!(run(&node, "paxos put k 1 --request-id r1").await, success("revision 1\n"));
    let other = run(&node, "paxos put k 2 --request-id r1 -o json").await;
    assert_eq!(other.exit, EXIT_USAGE);
    let error = &other.json()["error"];
    assert_eq!(error["code"], "usage");
    assert!(error["message"].as_str().unwrap().contains("nothing was written"), "{error}");
    assert_eq!(node.value(b"k").unwrap(), b"1"[..]);
}

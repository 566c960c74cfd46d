//! Tests `paxos batch`, which reads one request per line from standard input and prints one JSON
//! response per line. With `--window N`, up to N requests run concurrently.

use super::{
    EXIT_INTERRUPTED, EXIT_UNKNOWN_OUTCOME, EXIT_USAGE, run_with_input, start_command,
    wait_for_exit,
};
use paxos_ssh_server::network::server::session::OutputEvent;
use serde_json::{Value, json};
use std::time::Duration;
use support::fake_node::{Behaviour, FakeNode};

#[tokio::test]
async fn every_request_gets_a_response_in_order() {
    let node = FakeNode::new();
    let input =
        b"put k v\n\n# a comment\n@r get k\n  get missing\nget\n@s put k 'two words'\nget k\n\
          put k -\nleader\nlist --keys-only";
    let output = run_with_input(&node, "paxos batch", input).await;
    assert_eq!((output.exit, output.stderr.as_str()), (0, ""));
    let responses = output.json_lines();
    // A response has the id that follows `@`, or else the number of its line.
    let ids: Vec<&Value> = responses.iter().map(|response| &response["id"]).collect();
    assert_eq!(json!(ids), json!([1, "r", 5, 6, "s", 8, 9, 10, 11]));
    assert_eq!(responses[0], json!({"id": 1, "ok": true, "key": "k", "revision": 1}));
    assert_eq!(responses[1]["value"], "v");
    assert_eq!(responses[2]["error"]["code"], "not_found");
    assert_eq!(responses[3]["error"]["code"], "usage");
    assert_eq!(responses[5]["value"], "two words");
    assert_eq!(responses[6]["error"]["code"], "usage");
    assert_eq!(responses[7], json!({"id": 10, "ok": true, "leader": "node1", "node_id": "1"}));
    assert_eq!(responses[8]["items"][0]["key"], "k");
}

/// Covers the encodings that editors, PowerShell and Windows produce.
#[tokio::test]
async fn encodings_and_line_endings_do_not_change_the_result() {
    let text = "# Städte\nput a Köln\n\nput b 2\nget a\n";
    let clean = run_with_input(&FakeNode::new(), "paxos batch", text.as_bytes()).await;
    assert!(clean.text().contains("Köln"), "{}", clean.text());
    let with_bom = format!("\u{feff}{text}");
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let files = [
        with_bom.as_bytes().to_vec(),
        text.replace('\n', "\r\n").into_bytes(),
        text.replace('\n', " \t\r\n").into_bytes(),
        text.replace("put", "PUT").into_bytes(),
        text.replace("\n\n", "\n \u{a0}\n").into_bytes(),
        text.trim_end().as_bytes().to_vec(),
        utf16(&with_bom),
        utf16(&with_bom.replace('\n', "\r\n")),
    ];
    for file in files {
        let output = run_with_input(&FakeNode::new(), "paxos batch", &file).await;
        assert_eq!((output.exit, output.text()), (0, clean.text()), "{file:02X?}");
    }
}

#[tokio::test]
async fn utf_16_without_a_byte_order_mark_is_rejected_with_the_cause() {
    for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let input: Vec<u8> = "# Köln\nput a 1\n".encode_utf16().flat_map(bytes).collect();
        let node = FakeNode::new();
        let output = run_with_input(&node, "paxos batch", &input).await;
        let message = output.json_lines()[0]["error"]["message"].as_str().unwrap().to_owned();
        assert!(message.contains("UTF-16 without a byte-order mark"), "{message}");
        assert_eq!((output.exit, node.value(b"a")), (64, None));
    }
}

/// A byte-order mark declares the input to be text, so a byte that is not UTF-8 is an error.
/// Without the mark, or with `--raw`, such bytes are stored as they are.
#[tokio::test]
async fn invalid_utf8_is_rejected_only_after_a_byte_order_mark() {
    let input = b"\xEF\xBB\xBF# St\xE4dte\r\nput a 1\r\nput b K\xF6ln\r\nget a\r\n";
    let output = run_with_input(&FakeNode::new(), "paxos batch", input).await;
    let responses = output.json_lines();
    assert_eq!(responses[0]["ok"], true, "a comment may contain any bytes");
    assert_eq!(responses[1]["error"]["code"], "usage");
    let message = responses[1]["error"]["message"].as_str().unwrap();
    assert!(message.starts_with("line 3 is not UTF-8: byte 8 of the line is 0xF6"), "{message}");
    assert!(message.contains("byte-order mark"), "{message}");
    assert_eq!((output.exit, responses.len()), (EXIT_USAGE, 2));
    for bytes in [&b"put a 1\nput b \xF6\xFF\n"[..], b"put a 1\r\nput b \xF6\xFF\r\n"] {
        let node = FakeNode::new();
        let output = run_with_input(&node, "paxos batch", bytes).await;
        assert!(
            output.json_lines().iter().all(|response| response["ok"] == json!(true)),
            "{}",
            output.text()
        );
        assert_eq!(node.value(b"b").as_deref(), Some(&b"\xF6\xFF"[..]));
    }
    let raw = run_with_input(&FakeNode::new(), "paxos batch --raw", input).await;
    assert!(
        raw.json_lines().iter().all(|response| response["ok"] == json!(true)),
        "{}",
        raw.text()
    );
}

#[tokio::test]
async fn carriage_returns_without_line_feeds_are_rejected_with_a_hint() {
    for input in [&b"put a 1\rput b 2\r"[..], b"# two requests\rput a 1\rput b 2\r"] {
        let output = run_with_input(&FakeNode::new(), "paxos batch", input).await;
        let hint = output.json_lines()[0]["error"]["hint"].as_str().unwrap().to_owned();
        assert!(hint.contains("line endings"), "{hint}");
        assert_eq!(output.exit, 64);
        assert!(output.stderr.contains("line 1 was not run"), "{}", output.stderr);
    }
}

#[tokio::test]
async fn a_carriage_return_in_a_value_does_not_change_the_hint_for_a_long_key() {
    let input = format!("put {} 'a\rb'\n", "k".repeat(5_000));
    let output = run_with_input(&FakeNode::new(), "paxos batch", input.as_bytes()).await;
    let hint = output.json_lines()[0]["error"]["hint"].as_str().unwrap().to_owned();
    assert!(hint.contains("use a shorter key"), "{hint}");
}

#[tokio::test]
async fn no_prefix_of_a_removal_is_run_without_its_line_end() {
    for removal in [
        "delete jobs/17 --if-revision 9",
        "delete --prefix jobs/17/",
        "lease revoke 1234",
        "compact 1234",
        "members remove node12",
        r#"txn '{"else":[{"op":"txn","then":[{"op":"delete","key":"j"}]}]}' --request-id 1"#,
    ] {
        for end in 1..=removal.len() {
            let node = FakeNode::new();
            let input = format!("put j 1\n{}", &removal[..end]);
            let output = run_with_input(&node, "paxos batch", input.as_bytes()).await;
            assert!(node.value(b"j").is_some(), "{input}");
            // The first word of `members remove` is a complete command that only reads.
            let response = &output.json_lines()[1];
            let is_harmless =
                response["error"]["code"] == "usage" || response["members"].is_array();
            assert!(is_harmless, "{input}: {response}");
            assert!(end < removal.len() || output.exit == 64, "{input}");
        }
    }
}

#[tokio::test]
async fn a_put_needs_no_line_end() {
    let node = FakeNode::new();
    let output = run_with_input(&node, "paxos batch", b"put a 1\ndelete a\nput b 2").await;
    assert_eq!(output.exit, 0);
    assert_eq!(node.value(b"a"), None);
    assert_eq!(node.value(b"b").as_deref(), Some(&b"2"[..]));
}

#[tokio::test]
async fn a_window_runs_requests_concurrently_and_keeps_the_responses_in_order() {
    let node = FakeNode::new();
    let (mut client, _server) = start_command(&node, "paxos batch --window 3");
    // The fake node blocks a write to the key `held` until it gets a permit.
    client.push(b"put held 1\nput b 2\nput c 3\nput d 4\n").await;
    client.end();
    while node.value(b"c").is_none() {
        tokio::task::yield_now().await;
    }
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    assert_eq!(node.value(b"d"), None, "more requests ran than the window allows");
    node.gate.add_permits(1);
    let output = wait_for_exit(&mut client).await;
    let keys: Vec<Value> =
        output.json_lines().iter().map(|response| response["key"].clone()).collect();
    assert_eq!(keys, ["held", "b", "c", "d"]);
    assert_eq!(node.peak_running(), 3);
}

#[tokio::test]
async fn without_a_window_requests_run_one_at_a_time() {
    let node = FakeNode::new();
    let input: String = (1..=200).map(|n| format!("put k {n} --if-revision {}\n", n - 1)).collect();
    let output = run_with_input(&node, "paxos batch", input.as_bytes()).await;
    assert!(output.json_lines().iter().all(|response| response["ok"] == json!(true)));
    assert_eq!(node.peak_running(), 1);
}

/// In interactive use, each response must arrive before the next line is sent.
#[tokio::test]
async fn responses_arrive_while_the_input_is_open() {
    let node = FakeNode::new();
    let (mut client, _server) = start_command(&node, "paxos batch --window 16");
    for number in 1..=3 {
        client.push(format!("put k {number}\n").as_bytes()).await;
        let response = tokio::time::timeout(Duration::from_secs(10), client.next()).await.unwrap();
        let Some(OutputEvent::Stdout(bytes)) = response else { panic!("{response:?}") };
        let response: Value = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(response["revision"], number);
    }
    client.interrupt();
    assert_eq!(wait_for_exit(&mut client).await.exit, EXIT_INTERRUPTED);
}

#[tokio::test]
async fn an_endless_line_ends_the_batch_at_the_limit() {
    let node = FakeNode::new();
    let (mut client, _server) = start_command(&node, "paxos batch");
    client.push(b"put a 1\n@long put b ").await;
    client.push(&vec![b'x'; 3 << 20]).await;
    let output = wait_for_exit(&mut client).await;
    let responses = output.json_lines();
    assert_eq!((output.exit, responses.len()), (EXIT_USAGE, 2));
    assert_eq!(
        (&responses[1]["id"], &responses[1]["error"]["code"]),
        (&json!("long"), &json!("too_large"))
    );
}

/// Combines every way to open a quote with every fault that the first line of a request can have.
#[tokio::test]
async fn the_lines_of_a_quoted_value_never_run() {
    let long_value = "x".repeat(3 << 20);
    let long_key = format!("put {} ", "k".repeat(5_000));
    let many_words = format!("put {}", "k ".repeat(20_000));
    let starts = ["put k ", "@id put k ", "@\x01 put k ", "pot k ", &long_key, &many_words];
    let quotes = [("'", "'"), ("\"", "\""), ("$'", "'"), ("a'", "'"), ("a=\"", "\""), ("\\", "")];
    let mut cases =
        Vec::from_iter(starts.iter().flat_map(|it| quotes.map(|quote| (*it, quote, ""))));
    cases.extend([("put k ", quotes[0], &*long_value), ("put k ", quotes[1], &*long_value)]);
    for (start, (open, close), text) in cases {
        for window in [1, 8] {
            let node = FakeNode::new();
            let input = format!("put job 1\n{start}{open}{text}\ndelete job\n{close}\nput z 1\n");
            let command = format!("paxos batch --window {window}");
            let output = run_with_input(&node, &command, input.as_bytes()).await;
            let case = format!("{start:.20}{open}{text:.20} with a window of {window}");
            assert!(node.value(b"job").is_some(), "{case}");
            let expected = match node.value(b"k") {
                Some(value) if value == "\ndelete job\n" => (0, 3),
                _ => (EXIT_USAGE, 2),
            };
            assert_eq!((output.exit, output.json_lines().len()), expected, "{case}");
            assert_eq!(node.value(b"z").is_some(), output.exit == 0, "{case}");
        }
    }
}

/// A node that has resumed recognizes delayed writes only for a few seconds.
#[tokio::test]
async fn a_line_that_is_refused_as_late_ends_the_batch() {
    for window in [1, 8] {
        let node = FakeNode::new();
        node.set_behaviour(Behaviour::Late);
        let (mut client, _server) = start_command(&node, &format!("paxos batch --window {window}"));
        client.push("put k v --request-id r\n".repeat(100).as_bytes()).await;
        let output = wait_for_exit(&mut client).await;
        let responses = output.json_lines();
        assert_eq!(output.exit, EXIT_UNKNOWN_OUTCOME, "{}", output.stderr);
        assert!((1..=window).contains(&responses.len()), "{}", output.text());
        assert_eq!(node.proposed(), responses.len());
        assert_eq!(responses[0]["error"]["reason"], "late");
    }
    let node = FakeNode::new();
    node.set_behaviour(Behaviour::Unknown);
    let output = run_with_input(&node, "paxos batch", b"put a 1\nput b 2\n").await;
    assert_eq!((output.exit, output.json_lines().len()), (0, 2), "other errors do not end it");
}

#[tokio::test]
async fn a_slow_reader_gets_every_response_of_a_long_batch() {
    let node = FakeNode::new();
    let (mut client, server) = start_command(&node, "paxos batch --window 64");
    let input: String = (0..20_000).map(|n| format!("put k{n} {n}\n")).collect();
    let (input_stream, mut output_stream) = client.streams();
    let send = async {
        input_stream.push(input.as_bytes()).await;
        input_stream.end();
    };
    let receive = async {
        let mut stdout = Vec::new();
        loop {
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
            match output_stream.next().await.unwrap() {
                OutputEvent::Stdout(bytes) => stdout.extend_from_slice(&bytes),
                OutputEvent::Stderr(bytes) => panic!("{bytes:?}"),
                OutputEvent::Exit(exit) => return (exit, stdout),
            }
        }
    };
    let ((), (exit, stdout)) = tokio::join!(send, receive);
    let responses: Vec<Value> = stdout
        .split(|&byte| byte == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect();
    assert_eq!((exit, responses.len()), (0, 20_000));
    assert!(responses.iter().enumerate().all(|(n, response)| response["id"] == json!(n + 1)));
    server.await.unwrap();
}

//! Tests the SSH subsystem `paxos-rpc-2`, the binary protocol of the Rust client. Requests and
//! responses are frames, and responses may arrive in any order.

use super::{EXIT_CORRUPT, admin, open_session, run_as, user, wait_for_exit};
use bytes::{Bytes, BytesMut};
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::internal::wire::encode_request;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Code;
use paxos_ssh_interface::wire::frame::{FrameDecoder, FrameKind, put_frame};
use paxos_ssh_interface::wire::rpc::decode_response;
use paxos_ssh_server::network::server::session::{ExecRequest, OutputEvent};
use std::time::Duration;
use support::fake_node::FakeNode;

/// Encodes a request. The response will carry the same id.
fn rpc_frame(id: u64, call: ClientRequest) -> Bytes {
    let mut body = Vec::new();
    encode_request(id, Duration::from_secs(5), &call, &mut body);
    let mut frame = BytesMut::new();
    put_frame(&mut frame, FrameKind::Request, &body);
    frame.freeze()
}

fn rpc_put(id: u64, key: &str) -> Bytes {
    rpc_frame(
        id,
        ClientRequest::put(Bytes::copy_from_slice(key.as_bytes()), Bytes::from_static(b"v")),
    )
}

fn rpc_get(id: u64, key: &str) -> Bytes {
    let key = Bytes::copy_from_slice(key.as_bytes());
    rpc_frame(id, ClientRequest::get(key, Consistency::Linearizable))
}

fn decode_responses(
    bytes: &[u8],
) -> Vec<(u64, Result<Response, paxos_ssh_interface::wire::error::Failure>)> {
    let mut decoder = FrameDecoder::new();
    let mut input = bytes;
    let mut responses = Vec::new();
    while let Some(frame) = decoder.next(&mut input).unwrap() {
        if frame.kind == FrameKind::Hello {
            continue;
        }
        assert_eq!(frame.kind, FrameKind::Answer);
        responses.push(decode_response(&frame.body).unwrap());
    }
    responses
}

fn rpc_subsystem() -> ExecRequest {
    ExecRequest::Subsystem("paxos-rpc-2".into())
}

#[tokio::test]
async fn a_blocked_request_does_not_delay_later_requests() {
    let node = FakeNode::new();
    let (mut client, _server) = open_session(&node, admin(), rpc_subsystem());
    let mut input = Vec::new();
    // The fake node blocks a write to the key `held` until it gets a permit.
    input.extend_from_slice(&rpc_put(1, "held"));
    for id in 2..=5000 {
        input.extend_from_slice(&rpc_put(id, &format!("k{id}")));
    }
    // Send the input in chunks that split frames at arbitrary points.
    let (input_stream, mut output_stream) = client.streams();
    let send = async {
        for chunk in input.chunks(1009) {
            input_stream.push(chunk).await;
        }
    };
    let receive = async {
        let mut stdout = Vec::new();
        let mut responses = Vec::new();
        while responses.len() < 4999 {
            match output_stream.next().await.unwrap() {
                OutputEvent::Stdout(bytes) => stdout.extend_from_slice(&bytes),
                other => panic!("{other:?}"),
            }
            responses = decode_responses(&stdout);
        }
        responses
    };
    let ((), responses) = tokio::join!(send, receive);
    let mut ids: Vec<u64> = responses.iter().map(|(id, _)| *id).collect();
    ids.sort_unstable();
    assert_eq!(
        ids,
        (2..=5000).collect::<Vec<_>>(),
        "every request except the blocked write has a response"
    );
    assert!(responses.iter().all(|(_, response)| matches!(response, Ok(Response::Written { .. }))));
    assert!((2..=1024).contains(&node.peak_running()), "{}", node.peak_running());
    // Release the blocked write, and add one read.
    node.gate.add_permits(1);
    client.push(&rpc_get(6000, "k7")).await;
    client.end();
    let output = wait_for_exit(&mut client).await;
    let rest = decode_responses(&output.stdout);
    assert_eq!((output.exit, rest.len()), (0, 2));
    assert!(rest.iter().any(|(id, response)| *id == 6000
        && matches!(response, Ok(Response::Value(KeyValue { value, .. })) if value == "v")));
}

#[tokio::test]
async fn a_failed_request_gets_an_error_response_and_the_session_continues() {
    let node = FakeNode::new();
    let mut input = rpc_put(1, "").to_vec();
    input.extend_from_slice(&rpc_get(2, "missing"));
    input.extend_from_slice(&rpc_get(3, &"k".repeat(5000)));
    input.extend_from_slice(&rpc_put(4, "/elsewhere"));
    let output = run_as(&node, user(&["read", "write:/app1/"]), rpc_subsystem(), &input).await;
    let mut responses = decode_responses(&output.stdout);
    responses.sort_by_key(|(id, _)| *id);
    let codes: Vec<Code> =
        responses.into_iter().map(|(_, response)| response.unwrap_err().code).collect();
    assert_eq!(codes, [Code::Usage, Code::NotFound, Code::TooLarge, Code::Denied]);
    assert_eq!((output.exit, node.proposed()), (0, 0));
}

#[tokio::test]
async fn a_malformed_stream_ends_the_session() {
    let node = FakeNode::new();
    // Not a frame, a frame of the wrong kind, and a request that cannot be decoded.
    for garbage in
        [&b"GET / HTTP/1.1\r\n"[..], b"\0\0\0\x05\x01\x02abc", b"\0\0\0\x05\x01\x03\x01\x01\xc1"]
    {
        let output = run_as(&node, admin(), rpc_subsystem(), garbage).await;
        assert_eq!(output.exit, EXIT_CORRUPT, "{output:?}");
        assert!(output.stderr.contains("cannot read the request stream"), "{output:?}");
    }
}

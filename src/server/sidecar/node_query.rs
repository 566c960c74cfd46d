//! Runs a short command such as `status` on a node, and parses its JSON response.

use crate::client::Client;
use crate::client::command::Command;
use crate::client::endpoint::{AskError, ChannelEvent};
use crate::wire::error::{Code, Failure};
use crate::wire::words::line::ParsedCommand;
use crate::wire::words::request::{Format, Verb};
use bytes::{Bytes, BytesMut};
use serde_json::Value;
use std::time::Duration;

/// The size limit for a node's response to a cluster query. It is large enough for `members` with
/// thousands of nodes.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A node's JSON response.
pub struct Told {
    /// The response exactly as the node sent it.
    pub text: Bytes,
    /// The parsed response.
    pub json: Value,
}

/// Runs a command on a node. The command must take no input and have a short response. If the node
/// reports that it has no quorum, later requests go to another node.
///
/// # Errors
/// The node's error, or `no_quorum` or `denied` if no node responds.
pub(super) async fn query_node(
    client: &Client,
    verb: Verb,
    timeout: Duration,
) -> Result<Told, Failure> {
    query_json(
        client,
        &ParsedCommand { verb, timeout, format: Some(Format::Json) }.to_line(),
        timeout,
    )
    .await
}

/// Runs a command line on a node and parses the response. The command line must request JSON
/// output.
pub(crate) async fn query_json(
    client: &Client,
    line: &[u8],
    timeout: Duration,
) -> Result<Told, Failure> {
    let call = async {
        let mut command = client.command(line, timeout).await.map_err(command_failure)?;
        let reply = read_response(&mut command).await?;
        if reply.json["health"] == "no_quorum" {
            client.fail_over_from(&command);
        }
        Ok::<Told, Failure>(reply)
    };
    let late = |_| no_response("timed out");
    let reply = tokio::time::timeout(timeout, call).await.map_err(late)??;
    match reply.json.get("error") {
        None => Ok(reply),
        Some(error) => Err(serde_json::from_value(error.clone())
            .unwrap_or_else(|_| no_response("unknown error type"))),
    }
}

async fn read_response(command: &mut Command) -> Result<Told, Failure> {
    let mut text = BytesMut::new();
    loop {
        match command.channel.next().await {
            ChannelEvent::Stdout(bytes) if text.len() + bytes.len() <= RESPONSE_BYTES_MAX => {
                text.extend_from_slice(&bytes);
            }
            ChannelEvent::Stdout(_) => return Err(no_response("the response is too large")),
            ChannelEvent::Stderr(_) => {}
            ChannelEvent::Exit(_) => break,
            ChannelEvent::Closed(reason) => return Err(no_response(&reason)),
        }
    }
    let json =
        serde_json::from_slice(&text).map_err(|_| no_response("the response is not valid JSON"))?;
    Ok(Told { text: text.freeze(), json })
}

fn no_response(reason: &str) -> Failure {
    let message = format!("cannot query the node: {reason}");
    Failure::new(Code::NoQuorum, message, "try again")
}

/// Builds the error for a command that no node accepted.
pub(crate) fn command_failure(error: AskError) -> Failure {
    match error {
        AskError::Denied(reason) => Failure::new(
            Code::Denied,
            format!("no node accepts the sidecar's key: {reason}"),
            "\"paxos-ctl keys diagnose KEYFILE\" explains why; put a new certificate into the \
             sidecar's Secret",
        ),
        AskError::Unsendable(reason) => Failure::usage(reason, "use a shorter command"),
        AskError::Unreachable(reason) | AskError::Broken(reason) => Failure::new(
            Code::NoQuorum,
            format!("no node can be reached: {reason}"),
            "check that the nodes are running and reachable from this machine",
        ),
    }
}

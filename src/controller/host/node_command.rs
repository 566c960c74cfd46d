//! Runs one command on a node and collects its output, within a deadline and a size limit.

use super::reach::run::CommandOutput;
use paxos_ssh_client::endpoint::{ChannelEvent, NodeEndpoint, OpenEndpoint};
use std::time::Duration;

/// The size limit for a response. It is large enough for the status of a thousand members, or for
/// all the events that a node has recorded.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Runs one command and returns its output. The timeout `limit` applies separately to connecting
/// and to receiving the response.
pub(crate) async fn run_on_node(
    endpoint: &NodeEndpoint,
    command: &str,
    limit: Duration,
) -> Result<CommandOutput, String> {
    run_on_connection(connect(endpoint, limit).await?, command, limit).await
}

pub(crate) async fn connect(
    endpoint: &NodeEndpoint,
    limit: Duration,
) -> Result<OpenEndpoint, String> {
    endpoint.open(endpoint.with_start_time(limit)).await.map_err(|error| error.to_string())
}

/// Runs one command on an open connection, and returns its output. Fails if the output exceeds the
/// size limit, or is not complete within the timeout `limit`.
pub(crate) async fn run_on_connection(
    open: OpenEndpoint,
    command: &str,
    limit: Duration,
) -> Result<CommandOutput, String> {
    let stream = async {
        let stream =
            open.ask(command.as_bytes(), limit).await.map_err(|error| error.to_string())?;
        let mut input = stream.input;
        let mut output = stream.output;
        // Ignore the error. If the connection has closed, reading the output below reports it.
        let _gone = input.end().await;
        let mut collected = CommandOutput::default();
        loop {
            match output.next().await {
                ChannelEvent::Stdout(bytes) => collected.stdout.extend_from_slice(&bytes),
                ChannelEvent::Stderr(bytes) => collected.stderr.extend_from_slice(&bytes),
                ChannelEvent::Exit(status) => collected.exit = Some(status.cast_signed()),
                ChannelEvent::Closed(reason) => match collected.exit {
                    Some(_) => return Ok(collected),
                    None => return Err(reason),
                },
            }
            if collected.stdout.len() + collected.stderr.len() > RESPONSE_BYTES_MAX {
                return Err(format!("the response is larger than {RESPONSE_BYTES_MAX} bytes"));
            }
        }
    };
    match tokio::time::timeout(limit, stream).await {
        Ok(result) => result,
        Err(_elapsed) => Err(format!(
            "it did not respond within {}",
            paxos_ssh_interface::advice::rounded(limit)
        )),
    }
}

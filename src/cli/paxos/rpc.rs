//! `paxos rpc` relays the binary client protocol between standard input and output and a node. A
//! client that logs in to a host's sshd runs it, because it cannot request the node's subsystem.

use super::{relay, stdin};
use crate::{exit, output};
use paxos_ssh_client::endpoint::{AskError, ChannelEvent, CommandStream, NodeEndpoint};
use paxos_ssh_client::node_errors;
use paxos_ssh_interface::command::words::request::TIMEOUT_DEFAULT;
use paxos_ssh_interface::transport::RPC_SUBSYSTEM;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::api::RPC_COMMAND;

/// The only argument of the command.
pub(super) const RPC: &[u8] = b"rpc";

/// Serves the protocol through the first endpoint that accepts it, and returns the exit status.
pub(super) fn run(endpoints: &[NodeEndpoint]) -> Result<u8, Failure> {
    relay::runtime()?.block_on(async {
        let CommandStream { mut input, mut output } = connect(endpoints).await?;
        let mut chunks = stdin::bytes();
        let sending = async {
            while let Some(chunk) = chunks.recv().await {
                let _may_be_closed = input.send(chunk?).await;
            }
            let _may_be_closed = input.end().await;
            std::future::pending::<Result<u8, Failure>>().await
        };
        let receiving = async {
            loop {
                match output.next().await {
                    ChannelEvent::Stdout(bytes) => {
                        if !matches!(output::stdout(&bytes), output::Written::Done) {
                            return Ok(exit::DONE);
                        }
                    }
                    ChannelEvent::Stderr(bytes) => output::stderr(&bytes),
                    ChannelEvent::Exit(status) => {
                        return Ok(u8::try_from(status).unwrap_or(Code::Internal.exit()));
                    }
                    ChannelEvent::Closed(reason) => {
                        let message = format!("the connection closed: {reason}");
                        return Err(Failure::new(Code::UnknownOutcome, message, "connect again"));
                    }
                }
            }
        };
        tokio::select! {
            result = sending => result,
            result = receiving => result,
        }
    })
}

async fn connect(endpoints: &[NodeEndpoint]) -> Result<CommandStream, Failure> {
    let mut errors = Vec::new();
    let mut code = Code::NoQuorum;
    for endpoint in endpoints {
        let is_socket = matches!(endpoint, NodeEndpoint::Socket(_));
        let command = if is_socket { RPC_SUBSYSTEM } else { RPC_COMMAND };
        match endpoint.ask(command.as_bytes(), TIMEOUT_DEFAULT).await {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                if matches!(error, AskError::Denied(_)) {
                    code = Code::Denied;
                }
                errors.push(format!("{}: {error}", endpoint.name()));
            }
        }
    }
    let message = format!("no node can be reached: {}", node_errors::combine(&errors));
    Err(Failure::new(code, message, paxos_hint!("\"{}\" shows what is wrong", "status")))
}

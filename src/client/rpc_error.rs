//! The error of a call on one RPC channel.

use paxos_ssh_interface::wire::error::Failure;
use thiserror::Error;

/// The reason why an RPC call failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RpcError {
    /// The cluster returned an error.
    #[error("{} ({})", .0.message, .0.code.name())]
    Failed(Failure),
    /// The channel broke or the call timed out. The node may have received the request.
    #[error("the node may have received the request, but did not respond: {0}")]
    Lost(String),
    /// The channel was already broken, so the request was never sent.
    #[error("the request was not sent: {0}")]
    NotSent(String),
}

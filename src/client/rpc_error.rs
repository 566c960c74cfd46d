//! The error of a call on one RPC channel.

use crate::wire::error::Failure;
use thiserror::Error;

/// Why a call has no answer of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RpcError {
    /// The cluster answered no.
    #[error("{} ({})", .0.message, .0.code.name())]
    Failed(Failure),
    /// The channel broke, or the node fell silent; the call may have been heard.
    #[error("the node may have received the call, but did not answer: {0}")]
    Lost(String),
    /// The channel was broken already; the call was never heard.
    #[error("the call was not sent: {0}")]
    NotSent(String),
}

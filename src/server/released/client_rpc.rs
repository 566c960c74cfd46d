//! The type `client::rpc::CallError` as earlier releases published it. It is kept for backward
//! compatibility.

use super::wire_failure::Failure;
use crate::client::rpc_error::RpcError;
use thiserror::Error;

/// The reason why an RPC failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CallError {
    /// The cluster returned an error.
    #[error("{} ({})", .0.message, .0.code.name())]
    Failed(Failure),
    /// The channel broke or the node stopped responding. The node may have received the request.
    #[error("the node may have received the request, but did not respond: {0}")]
    Lost(String),
    /// The request was not sent because the channel was already broken.
    #[error("the request was not sent: {0}")]
    NotSent(String),
}

impl From<RpcError> for CallError {
    fn from(error: RpcError) -> CallError {
        match error {
            RpcError::Failed(failure) => CallError::Failed(failure.into()),
            RpcError::Lost(why) => CallError::Lost(why),
            RpcError::NotSent(why) => CallError::NotSent(why),
        }
    }
}

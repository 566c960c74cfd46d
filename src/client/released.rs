//! The methods `call` of earlier releases, and their error type. They are kept for backward
//! compatibility.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

use crate::cluster::{Cluster, Opens};
use crate::rpc::RpcClient;
use crate::rpc_error::RpcError;
use paxos_ssh_protocol::released::wire_failure::Failure;
use paxos_ssh_protocol::released::wire_rpc::{Call, Reply};
use std::time::Duration;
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

impl<N: Opens> Cluster<N> {
    /// Sends the call to the cluster, retrying on other nodes until `timeout` expires.
    pub async fn call(&self, call: Call, timeout: Duration) -> Result<Reply, Failure> {
        Reply::of(self.send(&call.into(), timeout).await?)
    }
}

impl RpcClient {
    /// Sends the call and waits for the response.
    pub async fn call(&self, call: Call, timeout: Duration) -> Result<Reply, CallError> {
        Reply::of(self.send(&call.into(), timeout).await?).map_err(CallError::Failed)
    }
}

//! Lets tests send an arbitrary request through the lower layers of the client library.

use crate::cluster::{Cluster, Opens};
use crate::rpc::RpcClient;
use crate::rpc_error::RpcError;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use std::time::Duration;

/// A destination for requests: either an RPC channel to one node, or a client of the whole cluster.
pub trait Submit {
    /// The error returned when a request fails.
    type Error;

    /// Sends the request and waits for its response.
    fn submit(
        &self,
        request: ClientRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response, Self::Error>> + Send;
}

impl Submit for RpcClient {
    type Error = RpcError;

    async fn submit(
        &self,
        request: ClientRequest,
        timeout: Duration,
    ) -> Result<Response, RpcError> {
        self.send(&request, timeout).await
    }
}

impl<N: Opens> Submit for Cluster<N> {
    type Error = Failure;

    async fn submit(&self, request: ClientRequest, timeout: Duration) -> Result<Response, Failure> {
        self.send(&request, timeout).await
    }
}

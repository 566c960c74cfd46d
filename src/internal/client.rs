//! Sends any request through the lower layers of the client.

use crate::client::cluster::{Cluster, Opens};
use crate::client::rpc::RpcClient;
use crate::store::request::Response;
use crate::wire::client_request::ClientRequest;
use crate::wire::error::Failure;
use std::time::Duration;

pub use crate::client::rpc_error::RpcError;

/// A channel to one node, or a cluster.
pub trait Submit {
    /// Why there is no response.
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
        self.ask(&request, timeout).await
    }
}

impl<N: Opens> Submit for Cluster<N> {
    type Error = Failure;

    async fn submit(&self, request: ClientRequest, timeout: Duration) -> Result<Response, Failure> {
        self.ask(&request, timeout).await
    }
}

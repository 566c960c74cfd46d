//! Keeps a slow lease renewal running while the client retries it on another node.
//!
//! The client divides a request's timeout among the nodes. If a node does not respond within its
//! part of the timeout, the client retries on the next node. But if the whole cluster is slow,
//! every attempt would be abandoned in this way. For a renewal, the earlier attempts therefore keep
//! running, and the first successful response is used.
//!
//! Accepting a late response is safe. The lease's holder computes the expiry time by adding the TTL
//! to a timestamp taken before the first attempt. Whichever attempt succeeded, the cluster renewed
//! the lease after that timestamp, so the lease lasts at least as long as the holder assumes.

use super::rpc::RpcClient;
use super::rpc_error::RpcError;
use crate::transport::client::Connection;
use crate::wire::client_request::{ClientRequest, Response};
use crate::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The background attempts of one renewal. They are cancelled when this is dropped.
pub(super) struct SlowRenewals {
    attempts: JoinSet<()>,
    renewed: mpsc::Sender<Response>,
}

impl SlowRenewals {
    /// Creates an empty set, and a receiver for the first successful background attempt.
    pub(super) fn new() -> (SlowRenewals, mpsc::Receiver<Response>) {
        let (renewed, receiver) = mpsc::channel(1);
        (SlowRenewals { attempts: JoinSet::new(), renewed }, receiver)
    }

    /// Returns whether it is worth waiting for the earlier attempts, which run in the background.
    /// `failure` is the error of the latest attempt.
    pub(super) fn may_succeed_after(&self, failure: &Failure) -> bool {
        !self.attempts.is_empty() && matches!(failure.code, Code::NoQuorum | Code::Busy)
    }

    /// Sends the renewal, and waits for the response. If no response has arrived at the instant
    /// `until`, returns an error so that the caller can retry. The attempt then keeps running in
    /// the background, and times out at `deadline`.
    pub(super) async fn attempt(
        &mut self,
        client: RpcClient,
        connection: Option<Arc<Connection>>,
        call: ClientRequest,
        until: Instant,
        deadline: Instant,
    ) -> Result<Response, RpcError> {
        let mut attempt = Box::pin(async move {
            let _kept_open = connection;
            client.send(&call, deadline.saturating_duration_since(Instant::now())).await
        });
        if until >= deadline {
            return attempt.await;
        }
        if let Ok(reply) = tokio::time::timeout_at(until.into(), &mut attempt).await {
            return reply;
        }
        let renewed = self.renewed.clone();
        self.attempts.spawn(async move {
            if let Ok(response) = attempt.await {
                let _another_was_first = renewed.try_send(response);
            }
        });
        Err(RpcError::Lost("timed out waiting for this node to respond".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Cluster, Open, Opens};
    use crate::rpc::{Receives, Sends};
    use crate::transport::client::ChannelEvent;
    use crate::wire::client_request::{LeaseId, LeaseInfo, Request};
    use crate::wire::rpc::{Dialect, put_response};
    use bytes::Bytes;
    use std::time::Duration;
    use tokio::sync::watch;

    /// A fake node. If `responds` is false, it never responds. Otherwise it delays its first
    /// response until the client has sent a retry, to this node or to another.
    #[derive(Clone)]
    struct Node {
        responds: bool,
        requests: watch::Sender<usize>,
    }

    fn lease() -> Response {
        Response::Lease(LeaseInfo::fresh(LeaseId(7), 5))
    }

    impl Sends for Node {
        async fn send(&mut self, _request: Bytes) -> bool {
            self.requests.send_modify(|requests| *requests += 1);
            true
        }
    }

    impl Receives for Node {
        async fn next(&mut self) -> ChannelEvent {
            let is_due = |requests: &usize| self.responds && *requests > 1;
            self.requests.subscribe().wait_for(is_due).await.unwrap();
            self.responds = false;
            let mut reply = Vec::new();
            put_response(1, Ok(&lease()), Dialect::Second, &mut reply);
            ChannelEvent::Stdout(reply.into())
        }
    }

    impl Opens for Node {
        async fn open(&self, _limit: Duration) -> Result<Open, String> {
            Ok(Open { client: RpcClient::start(self.clone(), self.clone()), connection: None })
        }

        fn name(&self) -> &str {
            "node"
        }
    }

    #[tokio::test]
    async fn a_slow_renewal_is_sent_again_and_still_counts() {
        for nodes in [&[true, false, false][..], &[true]] {
            let requests = watch::Sender::new(0);
            let nodes = nodes
                .iter()
                .map(|responds| Node { responds: *responds, requests: requests.clone() });
            let (cluster, renewal) =
                (Cluster::new(nodes.collect()), Request::RenewLease(LeaseId(7)));
            assert_eq!(cluster.send(&renewal.into(), Duration::from_secs(6)).await, Ok(lease()));
        }
    }
}

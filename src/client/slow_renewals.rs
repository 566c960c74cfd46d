//! Renewals that a node has not answered within its share of the time.
//!
//! The next node is asked then, as for any call. But the node may be sound and the whole cluster
//! slow, so that the next one takes as long again. So the first attempt goes on, and the first
//! success counts: a holder counts from a time before all of them.

use super::rpc::RpcClient;
use super::rpc_error::RpcError;
use crate::transport::client::Connection;
use crate::wire::client_request::{ClientRequest, Response};
use crate::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The attempts of one renewal that go on. They end when this is dropped.
pub(super) struct SlowRenewals {
    attempts: JoinSet<()>,
    renewed: mpsc::Sender<Response>,
}

impl SlowRenewals {
    /// The receiver gets the first success of an attempt that took more than its share.
    pub(super) fn new() -> (SlowRenewals, mpsc::Receiver<Response>) {
        let (renewed, receiver) = mpsc::channel(1);
        (SlowRenewals { attempts: JoinSet::new(), renewed }, receiver)
    }

    /// Whether an attempt goes on that may succeed although the later ones ended in this failure.
    pub(super) fn may_succeed_after(&self, failure: &Failure) -> bool {
        !self.attempts.is_empty() && matches!(failure.code, Code::NoQuorum | Code::Busy)
    }

    /// Gives the node up to `deadline` for the renewal, but waits for its answer only `until`.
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
            client.ask(&call, deadline.saturating_duration_since(Instant::now())).await
        });
        if until >= deadline {
            return attempt.await;
        }
        if let Ok(answer) = tokio::time::timeout_at(until.into(), &mut attempt).await {
            return answer;
        }
        let renewed = self.renewed.clone();
        self.attempts.spawn(async move {
            if let Ok(response) = attempt.await {
                let _another_was_first = renewed.try_send(response);
            }
        });
        Err(RpcError::Lost("no answer within its share of the time".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::cluster::{Cluster, Open, Opens};
    use crate::client::rpc::{Receives, Sends};
    use crate::transport::client::ChannelEvent;
    use crate::wire::client_request::{LeaseId, LeaseInfo, Request};
    use crate::wire::rpc::{Dialect, put_response};
    use bytes::Bytes;
    use std::time::Duration;
    use tokio::sync::watch;

    /// The first node answers its first call once it or another was asked again. No other answers.
    #[derive(Clone)]
    struct Node {
        answers: bool,
        asked: watch::Sender<usize>,
    }

    fn lease() -> Response {
        Response::Lease(LeaseInfo::fresh(LeaseId(7), 5))
    }

    impl Sends for Node {
        async fn send(&mut self, _request: Bytes) -> bool {
            self.asked.send_modify(|asked| *asked += 1);
            true
        }
    }

    impl Receives for Node {
        async fn next(&mut self) -> ChannelEvent {
            let is_due = |asked: &usize| self.answers && *asked > 1;
            self.asked.subscribe().wait_for(is_due).await.unwrap();
            self.answers = false;
            let mut answer = Vec::new();
            put_response(1, Ok(&lease()), Dialect::Second, &mut answer);
            ChannelEvent::Stdout(answer.into())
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
            let asked = watch::Sender::new(0);
            let nodes =
                nodes.iter().map(|answers| Node { answers: *answers, asked: asked.clone() });
            let (cluster, renewal) =
                (Cluster::new(nodes.collect()), Request::RenewLease(LeaseId(7)));
            assert_eq!(cluster.ask(&renewal.into(), Duration::from_secs(6)).await, Ok(lease()));
        }
    }
}

//! Adds a *date* to writes: the cluster's replicated time, taken from the node's latest greeting
//! (its `Hello` frame).
//!
//! Every attempt of a write carries the same date: the time that the client knew before the first
//! attempt. The cluster can then recognize a duplicate that was delayed on the network, or in this
//! process, for longer than the cluster remembers request ids.

use super::RpcClient;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::rpc::ClusterTime;
use std::sync::OnceLock;
use std::time::Duration;

/// The time in a greeting that is older than this is not used, because it would make a new write
/// look delayed. Nodes repeat their greeting every ten seconds.
const TIME_AGE_MAX: Duration = Duration::from_secs(30);

impl RpcClient {
    /// Returns a copy of `call` that carries the date stored in `sent_after`. If no earlier attempt
    /// has stored a date there, the time from the latest greeting is stored first. Waits up to
    /// `limit` for the server's greeting. Returns `None` if no time is known.
    pub(crate) async fn dated(
        &self,
        call: &ClientRequest,
        sent_after: &OnceLock<ClusterTime>,
        limit: Duration,
    ) -> Option<Box<ClientRequest>> {
        if !self.is_greeted_within(limit).await {
            return None;
        }
        let greeting_time = self.shared.lock().time;
        if let Some((time, arrived)) = greeting_time
            && arrived.elapsed() < TIME_AGE_MAX
        {
            sent_after.get_or_init(|| time);
        }
        Some(Box::new(ClientRequest { sent_after: Some(*sent_after.get()?), ..call.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Cluster, Open, Opens};
    use crate::rpc::{Receives, Sends};
    use bytes::Bytes;
    use paxos_ssh_interface::transport::client::ChannelEvent;
    use paxos_ssh_interface::wire::client_request::{Condition, Request};
    use paxos_ssh_interface::wire::frame::FrameDecoder;
    use paxos_ssh_interface::wire::rpc::{self, ClusterId};
    use tokio::sync::mpsc;

    /// A node that reports the date of each request that it gets, and never responds.
    #[derive(Clone)]
    struct Node {
        time: u64,
        dates: mpsc::Sender<Option<u64>>,
    }

    impl Sends for Node {
        async fn send(&mut self, bytes: Bytes) -> bool {
            let frame = FrameDecoder::new().next(&mut &bytes[..]).unwrap().unwrap();
            let request = rpc::decode_framed(&frame.body).unwrap().client_request;
            self.dates.send(request.sent_after.map(|time| time.0)).await.is_ok()
        }
    }

    impl Receives for Node {
        async fn next(&mut self) -> ChannelEvent {
            std::future::pending().await
        }
    }

    impl Opens for Node {
        async fn open(&self, _limit: Duration) -> Result<Open, String> {
            let time = Some(ClusterTime(self.time));
            let greeting = rpc::greeting(Some(ClusterId(1)), Some(0), time);
            let client = RpcClient::start(self.clone(), self.clone()).greeted_by(&greeting);
            Ok(Open { client, connection: None })
        }

        fn name(&self) -> &str {
            "node"
        }
    }

    #[tokio::test]
    async fn a_hedge_keeps_the_first_date() {
        let (dates, mut received) = mpsc::channel(8);
        let node = |time| Node { time, dates: dates.clone() };
        let cluster = Cluster::new([5, 6, 9].map(node).into());
        let delete = Request::Delete { key: "k".into(), condition: Condition::Always };
        let call = ClientRequest { request_id: Some("id".to_owned()), ..delete.into() };
        let three_attempts = async {
            [received.recv().await, received.recv().await, received.recv().await]
                .map(Option::unwrap)
        };
        tokio::select! {
            result = cluster.send(&call, Duration::from_secs(4)) => panic!("{result:?}"),
            dates = three_attempts => assert_eq!(dates, [Some(5); 3]),
        }
    }

    #[tokio::test]
    async fn a_repeat_through_another_client_keeps_the_first_date() {
        let (dates, mut received) = mpsc::channel(8);
        let delete = Request::Delete { key: "k".into(), condition: Condition::Always };
        let call = ClientRequest { request_id: Some("id".to_owned()), ..delete.into() };
        let first = OnceLock::new();
        for time in [5, 9] {
            let cluster = Cluster::new(vec![Node { time, dates: dates.clone() }]);
            let sending = cluster.send_dated(&call, &first, Duration::from_secs(60));
            tokio::select! {
                result = sending => panic!("{result:?}"),
                date = received.recv() => assert_eq!(date, Some(Some(5))),
            }
        }
    }
}

//! Runs `failover_cases.txt`, which `python/tests/test_hedging.py` runs with the Python client.

use super::{From, To, put};
use bytes::Bytes;
use paxos_ssh_client::cluster::{Cluster, Open, Opens};
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::RpcClient;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::transport::client::ChannelEvent;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::frame::FrameDecoder;
use paxos_ssh_interface::wire::rpc;
use std::time::Duration;
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_secs(6);

/// Longer than the client waits for the first of two nodes.
const SLOW: Duration = Duration::from_secs(4);

/// A node that behaves as its name says.
struct NamedNode(&'static str);

async fn serve(name: &str, mut input: mpsc::Receiver<Bytes>, output: mpsc::Sender<ChannelEvent>) {
    let _gone = output.send(ChannelEvent::Stdout(rpc::greeting(None, None, None))).await;
    let mut decoder = FrameDecoder::new();
    while let Some(bytes) = input.recv().await {
        let mut unread = &bytes[..];
        while let Some(frame) = decoder.next(&mut unread).unwrap() {
            let result = match name {
                "hung" => continue,
                "breaks" => return,
                "well" => Ok(Response::Written { revision: 1 }),
                "slow" => {
                    tokio::time::sleep(SLOW).await;
                    Ok(Response::Written { revision: 1 })
                }
                code => Err(Failure::new(Code::from_name(code).unwrap(), "refused", "none")),
            };
            let id = rpc::decode_framed(&frame.body).unwrap().id;
            let mut response = Vec::new();
            rpc::put_response(id, result.as_ref(), &mut response);
            let _gone = output.send(ChannelEvent::Stdout(response.into())).await;
        }
    }
}

impl Opens for NamedNode {
    async fn open(&self, _limit: Duration) -> Result<Open, String> {
        let (to, input) = mpsc::channel(4);
        let (output, from) = mpsc::channel(4);
        tokio::spawn(serve(self.0, input, output));
        Ok(Open { client: RpcClient::start(To(to), From(from)), connection: None })
    }

    fn name(&self) -> &str {
        self.0
    }
}

#[tokio::test]
async fn the_rust_client_gives_the_results_that_both_clients_share() {
    let run = async |case: &'static str| {
        let mut nodes = Vec::from_iter(case.split_whitespace());
        let expected = nodes.pop().unwrap();
        let cluster = Cluster::new(nodes.into_iter().map(NamedNode).collect());
        let result = cluster.submit(put("key", "value", Some("id")), TIMEOUT).await;
        assert_eq!(result.map_or_else(|failure| failure.code.name(), |_| "ok"), expected, "{case}");
    };
    let lines = include_str!("failover_cases.txt").lines();
    let cases = lines.filter(|line| line.starts_with(char::is_alphabetic));
    futures::future::join_all(cases.map(run)).await;
}

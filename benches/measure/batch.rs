//! Clients that send lines to `paxos batch`, as scripts and the Python client do.

use crate::measure::{NodeClient, VALUE, key};
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::transport::client::{ChannelEvent, ExecChannel};
use paxos_ssh_interface::wire::error::Failure;
use serde_json::Value;

pub struct BatchClient {
    channel: ExecChannel,
    _connection: NodeClient,
}

impl BatchClient {
    pub async fn beside(client: NodeClient) -> BatchClient {
        let channel = client.connection.exec("paxos batch").await.expect("the channel opens");
        BatchClient { channel, _connection: client }
    }

    async fn ask(&mut self, line: String) -> Value {
        self.channel.send((line + "\n").into()).await.expect("the channel is open");
        let mut text = Vec::new();
        while !text.ends_with(b"\n") {
            match self.channel.next().await {
                ChannelEvent::Stdout(bytes) => text.extend(bytes),
                other => panic!("the batch has ended: {other:?}"),
            }
        }
        let answer: Value = serde_json::from_slice(&text).expect("a batch answers in JSON");
        assert_eq!(answer["ok"], true, "{answer}");
        answer
    }
}

impl Client for BatchClient {
    async fn request(&mut self, kind: Kind, number: u64) -> Result<(), Failure> {
        let line = match kind {
            Kind::Put => format!("put {} {}", key(number), String::from_utf8_lossy(VALUE)),
            Kind::Get => format!("get {}", key(number)),
        };
        self.ask(line).await;
        Ok(())
    }
}

/// A batch client whose every request renews its lease.
pub struct Holder(BatchClient, String);

impl Holder {
    pub async fn beside(client: NodeClient) -> Holder {
        let mut client = BatchClient::beside(client).await;
        let granted = client.ask("lease grant 1h".to_owned()).await;
        Holder(client, format!("lease renew {}", granted["lease"].as_str().expect("an id")))
    }
}

impl Client for Holder {
    async fn request(&mut self, _: Kind, _: u64) -> Result<(), Failure> {
        self.0.ask(self.1.clone()).await;
        Ok(())
    }
}

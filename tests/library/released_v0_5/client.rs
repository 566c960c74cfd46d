//! The shapes of the items in `client` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::{client, transport};

functions! {
    identity(client::endpoint::ChannelEvent) -> ChannelEvent;
    identity(transport::client::ChannelEvent) -> ChannelEvent;
    identity(client::endpoint::ChannelGone) -> ChannelGone;
    identity(transport::client::ChannelGone) -> ChannelGone;
    identity(client::door::AskError) -> AskError;
    identity(client::door::Talk) -> CommandStream;
    identity(client::door::Door) -> NodeEndpoint;
    identity(client::door::Opened) -> OpenEndpoint;
    identity(client::door::TalkInput) -> StreamInput;
    identity(client::door::TalkOutput) -> StreamOutput;
}

traits! {
    BlockingView: [Deref<Target = ClientView>];
}

implementations! {
    [T] ClientWatch<T>: [Debug + FuturesStream<Item = Result<T, ClientError>> + Send];
    [T] BlockingWatch<T>: [Iterator<Item = Result<T, ClientError>> + Send];
    [T: Debug] BlockingWatch<T>: [Debug];
    [N: Sync + Send] ClientClusterCluster<N>: [Send + Sync];
    [This: Opens] This: ['static + Send + Sync];
    [T: Send, E: Send] First<T, E>: [Send];
    [T: Sync, E: Sync] First<T, E>: [Sync];
    [This: Receives] This: ['static + Send];
    [This: Sends] This: ['static + Send];
}

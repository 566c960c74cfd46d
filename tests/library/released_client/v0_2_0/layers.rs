//! The documented modules below the client: `backoff`, `cluster`, `endpoint`, `first`, `rpc` and
//! `ssh_config`.

use bytes::Bytes;
use paxos_ssh::client::backoff::Backoff;
use paxos_ssh::client::cluster::{Cluster, Open, Opens};
use paxos_ssh::client::endpoint::{
    AskError, ChannelEvent, ChannelGone, CommandStream, NodeEndpoint, OpenEndpoint, StreamInput,
    StreamOutput,
};
use paxos_ssh::client::first::{First, first};
use paxos_ssh::client::rpc::{self, CallError, RpcClient};
use paxos_ssh::client::ssh_config::{ConfigError, HostBlock, Node, SshConfig};
use paxos_ssh::transport::client::{
    ChannelError, ChannelReceiver, ChannelSender, ClientIdentity, Connection, Endpoint,
};
use paxos_ssh::transport::credentials::CredentialsError;
use paxos_ssh::wire::failure::Failure;
use paxos_ssh::wire::rpc::{Call, Reply};
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{error, io};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc::Receiver;

implements! { Backoff: Debug, Default, Send, Sync, Unpin }
functions! { Backoff:
    fn next_wait(this: &mut Backoff) -> Duration;
}

implements! { Cluster<Node>: Send, Sync, Unpin }
async_functions! { Cluster<Node>:
    fn call(this: &Cluster<Node>, call: Call, timeout: Duration) -> Result<Reply, Failure>;
}

async fn cluster_of_any<N: Opens>(nodes: Vec<N>, call: Call) -> Result<Reply, Failure> {
    Cluster::<N>::new(nodes).call(call, Duration::ZERO).await
}

exhaustive_struct! { Open { client: RpcClient, connection: Option<Arc<Connection>> } }
implements! { Open: Send, Sync, Unpin }

exhaustive_enum! { AskError {
    Unreachable(String), Denied(String), Broken(String), Unsendable(String)
} }
implements! { AskError: Debug, Display, Send, Sync, Unpin, error::Error }

exhaustive_enum! { ChannelEvent { Stdout(Bytes), Stderr(Bytes), Exit(u32), Closed(String) } }
implements! { ChannelEvent: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

const _: ChannelGone = ChannelGone;
implements! { ChannelGone:
    Clone, Copy, Debug, Display, Eq, PartialEq, Send, Sync, Unpin, error::Error
}

exhaustive_struct! { CommandStream { input: StreamInput, output: StreamOutput } }
implements! { CommandStream: Send, Sync, Unpin }

exhaustive_enum! { NodeEndpoint { Node(Box<Node>), Socket(PathBuf) } }
implements! { NodeEndpoint: Clone, Send, Sync, Unpin }
functions! { NodeEndpoint:
    fn name(this: &NodeEndpoint) -> String;
}
async_functions! { NodeEndpoint:
    fn open(this: &NodeEndpoint, limit: Duration) -> Result<OpenEndpoint, AskError>;
    fn ask(this: &NodeEndpoint, command: &[u8], limit: Duration) -> Result<CommandStream, AskError>;
}

exhaustive_enum! { OpenEndpoint { Node(Box<Connection>), Socket(PathBuf, UnixStream) } }
implements! { OpenEndpoint: Send, Sync, Unpin }
async_functions! { OpenEndpoint:
    fn ask(this: OpenEndpoint, command: &[u8], limit: Duration) -> Result<CommandStream, AskError>;
}

exhaustive_enum! { StreamInput { Ssh(ChannelSender), Socket(OwnedWriteHalf) } }
implements! { StreamInput: Send, rpc::Sends, Sync, Unpin }
async_functions! { StreamInput:
    fn send(this: &mut StreamInput, bytes: Bytes) -> Result<(), ChannelGone>;
    fn end(this: &mut StreamInput) -> Result<(), ChannelGone>;
    fn interrupt(this: &mut StreamInput) -> Result<(), ChannelGone>;
}

exhaustive_enum! { StreamOutput {
    Ssh(ChannelReceiver, Box<Connection>), Socket(Receiver<ChannelEvent>)
} }
implements! { StreamOutput: rpc::Receives, Send, Sync, Unpin }
async_functions! { StreamOutput:
    fn next(this: &mut StreamOutput) -> ChannelEvent;
}

exhaustive_struct! { First<u8, i8> { opened: Option<(usize, u8)>, closed: Vec<(usize, i8)> } }
implements! { First<u8, i8>: Send, Sync, Unpin }

async fn first_of_any<T, E, F>(endpoints: impl IntoIterator<Item = F>) -> First<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    first::<T, E, F>(endpoints).await
}

fn first_in_a_task(endpoints: Vec<impl Future<Output = Result<u8, i8>> + Send>) -> impl Send {
    first(endpoints)
}

exhaustive_enum! { CallError { Failed(Failure), Lost(String), NotSent(String) } }
implements! { CallError: Clone, Debug, Display, Eq, PartialEq, Send, Sync, Unpin, error::Error }

implements! { RpcClient: Clone, Debug, Send, Sync, Unpin }
functions! { RpcClient:
    fn start<A: rpc::Sends, B: rpc::Receives>(sender: A, receiver: B) -> RpcClient;
    fn is_open(this: &RpcClient) -> bool;
}
async_functions! { RpcClient:
    fn open(connection: &Connection) -> Result<RpcClient, ChannelError>;
    fn call(this: &RpcClient, call: Call, timeout: Duration) -> Result<Reply, CallError>;
}

exhaustive_enum! { ConfigError {
    Read { path: PathBuf, source: io::Error }, Line { path: PathBuf, line: usize, reason: String },
    Unknown { path: PathBuf, name: String, known: String },
    Missing { path: PathBuf, name: String, option: &'static str },
    Unusable { path: PathBuf, name: String, option: &'static str },
    Expansion { path: PathBuf, name: String, option: &'static str, text: String, reason: String },
    Credentials { name: String, source: CredentialsError }
} }
implements! { ConfigError: Debug, Display, Send, Sync, Unpin, error::Error }

fields! { HostBlock { name: String } }
implements! { HostBlock: Clone, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

fields! { Node { name: String, endpoint: Endpoint, identity: ClientIdentity } }
implements! { Node: Clone, Opens, Send, Sync, Unpin }
functions! { Node:
    fn new(name: String, endpoint: Endpoint, identity: ClientIdentity) -> Node;
    fn reread(this: &Node) -> Node;
}

fields! { SshConfig { hosts: Vec<HostBlock> } }
implements! { SshConfig: Debug, Send, Sync, Unpin }
functions! { SshConfig:
    fn load(path: &Path) -> Result<SshConfig, ConfigError>;
    fn node(this: &SshConfig, name: &str, agent: Option<&Path>) -> Result<Node, ConfigError>;
}

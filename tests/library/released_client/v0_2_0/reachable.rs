//! Types of hidden modules that the signatures in `layers` name, and the types of their fields.

use bytes::Bytes;
use paxos_ssh::client::endpoint::{ChannelEvent, ChannelGone};
use paxos_ssh::client::rpc;
use paxos_ssh::store::command::Condition;
use paxos_ssh::transport::certify::{Certificate, PrivateKey, PublicKey};
use paxos_ssh::transport::client::{
    ChannelError, ChannelReceiver, ChannelSender, ClientIdentity, Connection, Endpoint,
    ExecChannel, HostCheck,
};
use paxos_ssh::transport::credentials::CredentialsError;
use paxos_ssh::transport::live::LiveTrust;
use paxos_ssh::wire::answer::{Page, Record};
use paxos_ssh::wire::failure::Failure;
use paxos_ssh::wire::request::{Consistency, Verb};
use paxos_ssh::wire::rpc::{Call, Reply};
use serde::Serialize;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::PathBuf;
use std::sync::Arc;
use std::{error, io};

exhaustive_enum! { Condition { Always, Absent, Value(Bytes), Revision(u64) } }
implements! { Condition: Clone, Debug, Eq, Hash, PartialEq, Send, Sync, Unpin }

exhaustive_enum! { ChannelError {
    Gone { target: String, reason: String }, Refused { target: String, what: String }
} }
implements! { ChannelError: Debug, Display, Send, Sync, Unpin, error::Error }

implements! { ChannelReceiver: rpc::Receives, Send, Sync, Unpin }
async_functions! { ChannelReceiver:
    fn next(this: &mut ChannelReceiver) -> ChannelEvent;
}

implements! { ChannelSender: Clone, Send, rpc::Sends, Sync, Unpin }
async_functions! { ChannelSender:
    fn send(this: &ChannelSender, bytes: Bytes) -> Result<(), ChannelGone>;
    fn eof(this: &ChannelSender) -> Result<(), ChannelGone>;
    fn interrupt(this: &ChannelSender) -> Result<(), ChannelGone>;
}

exhaustive_enum! { ClientIdentity {
    Certificate { key: Arc<PrivateKey>, certificate: Box<Certificate> }, Key(Arc<PrivateKey>),
    Agent { socket: PathBuf, key: Option<PublicKey>, certificate: Option<Box<Certificate>> }
} }
implements! { ClientIdentity: Clone, Send, Sync, Unpin }

implements! { Connection: Send, Sync, Unpin }
functions! { Connection:
    fn cut(this: &Connection);
}
async_functions! { Connection:
    fn exec<A: AsRef<[u8]>>(this: &Connection, command: A) -> Result<ExecChannel, ChannelError>;
    fn subsystem(this: &Connection, name: &str) -> Result<ExecChannel, ChannelError>;
    fn close(this: &Connection) -> ();
    fn closed(this: &Connection) -> String;
}

exhaustive_struct! { Endpoint {
    host: String, port: u16, host_principal: String, check: HostCheck,
    by_way_of: Option<Vec<String>>
} }
implements! { Endpoint: Clone, Display, Send, Sync, Unpin }

exhaustive_struct! { ExecChannel { sender: ChannelSender, receiver: ChannelReceiver } }
implements! { ExecChannel: Send, Sync, Unpin }
async_functions! { ExecChannel:
    fn send(this: &ExecChannel, bytes: Bytes) -> Result<(), ChannelGone>;
    fn eof(this: &ExecChannel) -> Result<(), ChannelGone>;
    fn next(this: &mut ExecChannel) -> ChannelEvent;
}

exhaustive_enum! { HostCheck {
    Trust(Arc<LiveTrust>), Authorities { believed: Vec<PublicKey>, revoked: Vec<PublicKey> }
} }
implements! { HostCheck: Clone, Send, Sync, Unpin }
functions! { HostCheck:
    fn by(believed: Vec<PublicKey>) -> HostCheck;
}

exhaustive_enum! { CredentialsError {
    Read { what: &'static str, path: PathBuf, source: io::Error },
    Malformed { what: &'static str, path: PathBuf, reason: String },
    Exposed { path: PathBuf, mode: u32 }, Encrypted { path: PathBuf }, NoKey,
    NoCa { path: PathBuf, host: String }
} }
implements! { CredentialsError: Debug, Display, Send, Sync, Unpin, error::Error }

implements! { LiveTrust: Debug, Send, Sync, Unpin }

exhaustive_struct! { Page { revision: u64, items: Vec<Record>, more: bool } }
implements! { Page: Clone, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_struct! { Record {
    key: Bytes, value: Option<Bytes>, revision: u64, create_revision: u64, version: u64
} }
implements! { Record: Clone, Debug, Eq, PartialEq, Send, Serialize, Sync, Unpin }

exhaustive_enum! { Consistency { Local, Linearizable } }
implements! { Consistency: Clone, Copy, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_enum! { Call {
    Put { key: Bytes, value: Bytes, condition: Condition, request_id: Option<String> },
    Delete { key: Bytes, condition: Condition, request_id: Option<String> },
    Get { key: Bytes, consistency: Consistency },
    List {
        prefix: Bytes, after: Option<Bytes>, limit: Option<u64>, keys_only: bool,
        consistency: Consistency
    }
} }
implements! { Call: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
functions! { Call:
    fn put(key: Bytes, value: Bytes) -> Call;
    fn delete(key: Bytes) -> Call;
    fn into_verb(this: Call) -> Result<Verb, Failure>;
    fn is_repeatable(this: &Call) -> bool;
}

exhaustive_enum! { Reply {
    Written { revision: u64 },
    Value { value: Bytes, revision: u64, create_revision: u64, version: u64 }, Listed(Page)
} }
implements! { Reply: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

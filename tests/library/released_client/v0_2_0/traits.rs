//! The traits that programs implement and call. A new required method or supertrait does not
//! compile.

use bytes::Bytes;
use paxos_ssh::client::cluster::{Open, Opens};
use paxos_ssh::client::endpoint::ChannelEvent;
use paxos_ssh::client::rpc::{Receives, Sends};
use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

struct Dialler;

impl Opens for Dialler {
    async fn open(&self, _: Duration) -> Result<Open, String> {
        pending().await
    }

    fn name(&self) -> &str {
        ""
    }
}

/// The cell keeps it from being `Sync`, which these two traits do not require.
struct Pipe(Cell<u8>);

impl Sends for Pipe {
    async fn send(&mut self, _: Bytes) -> bool {
        pending().await
    }
}

impl Receives for Pipe {
    async fn next(&mut self) -> ChannelEvent {
        pending().await
    }
}

fn open(node: &impl Opens, limit: Duration) -> impl Future<Output = Result<Open, String>> + Send {
    let _: (&str, bool) = (node.name(), node.refused_key());
    node.open(limit)
}

fn send(sender: &mut impl Sends, bytes: Bytes) -> impl Future<Output = bool> + Send {
    sender.send(bytes)
}

fn next(receiver: &mut impl Receives) -> impl Future<Output = ChannelEvent> + Send {
    receiver.next()
}

fn supertraits(all: (impl Opens, impl Sends, impl Receives)) -> Box<dyn Send> {
    let _: &dyn Sync = &all.0;
    Box::new(all)
}

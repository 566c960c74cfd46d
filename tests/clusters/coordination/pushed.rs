//! Tests pushed watch events between the client's RPC layer and real nodes, by counting frames.

use super::{one_node, with_edge};
use crate::permit;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use paxos_ssh::client::KeyRange;
use paxos_ssh::client::rpc::{Receives, RpcClient, Sends};
use paxos_ssh::client::ssh_config::SshConfig;
use paxos_ssh::internal::client::{RpcError, Submit};
use paxos_ssh::internal::wire::ClientRequest;
use paxos_ssh::store::events::{Poll, Position};
use paxos_ssh::store::request::{Request, Response};
use paxos_ssh::transport::client::{
    ChannelEvent, ChannelReceiver, ChannelSender, Connection, dial,
};
use paxos_ssh::transport::settings::Settings;
use paxos_ssh::wire::frame::{FrameDecoder, FrameKind, put_frame};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use support::{Cluster, WAIT_TIMEOUT};

/// The kinds of the requests and responses that watches use.
const POLL: usize = 5;
const POLL_WITH_CREDIT: usize = 6;
const LAST_PAGE: usize = 6;
const CONTINUED_PAGE: usize = 8;

/// The number of frames of each kind.
type Counts = Arc<[AtomicUsize; 9]>;

/// One direction of a channel.
struct Counted<T> {
    stream: T,
    decoder: FrameDecoder,
    counts: Counts,
    /// Whether to replace the greeting with that of release 0.4.0.
    is_old: bool,
}

impl<T> Counted<T> {
    fn new(stream: T, is_old: bool) -> Counted<T> {
        Counted { stream, decoder: FrameDecoder::new(), counts: Counts::default(), is_old }
    }

    fn pass(&mut self, mut bytes: &[u8]) -> Bytes {
        let mut out = BytesMut::new();
        while let Some(mut frame) = self.decoder.next(&mut bytes).unwrap() {
            if frame.kind != FrameKind::Hello {
                self.counts[usize::from(frame.body[1])].fetch_add(1, Relaxed);
            } else if self.is_old {
                frame.body = Bytes::from_static(b"\0\x06");
            }
            put_frame(&mut out, frame.kind, &frame.body);
        }
        out.freeze()
    }
}

impl Sends for Counted<ChannelSender> {
    async fn send(&mut self, bytes: Bytes) -> bool {
        let bytes = self.pass(&bytes);
        self.stream.send(bytes).await.is_ok()
    }
}

impl Receives for Counted<ChannelReceiver> {
    async fn next(&mut self) -> ChannelEvent {
        match self.stream.next().await {
            ChannelEvent::Stdout(bytes) => ChannelEvent::Stdout(self.pass(&bytes)),
            other => other,
        }
    }
}

/// A client that writes keys, and checks each page of its watch against those writes.
struct Watcher {
    client: RpcClient,
    sent: Counts,
    received: Counts,
    poll: Poll,
    written: Vec<(u64, &'static str)>,
    _connection: Connection,
}

impl Watcher {
    async fn open(cluster: &Cluster, node: &str, is_old: bool) -> Watcher {
        let node = SshConfig::load(&cluster.ssh_config()).unwrap().node(node, None).unwrap();
        let connection = dial(&node.endpoint, &node.identity, &Settings::default()).await.unwrap();
        let channel = connection.subsystem("paxos-rpc-2").await.unwrap();
        let to = Counted::new(channel.sender, is_old);
        let from = Counted::new(channel.receiver, is_old);
        let (sent, received) = (to.counts.clone(), from.counts.clone());
        let (client, written) = (RpcClient::start(to, from), Vec::new());
        let (watcher, keys, from) = (rand::random(), KeyRange::prefix("a"), Position::at(0));
        let poll = Poll { watcher, keys, from, previous: false, wait_millis: 10_000 };
        let mut watcher =
            Watcher { client, sent, received, poll, written, _connection: connection };
        watcher.put("other", 1).await;
        watcher.poll.from = Position::at(watcher.written[0].0);
        watcher
    }

    async fn put(&mut self, key: &'static str, bytes: usize) {
        let put = ClientRequest::put(key.into(), vec![0; bytes].into());
        let response = self.client.submit(put, WAIT_TIMEOUT).await;
        let Ok(Response::Written { revision }) = response else { panic!("{response:?}") };
        self.written.push((revision, key));
    }

    /// Returns the revisions that the watch has yet to deliver.
    fn unread(&self) -> impl Iterator<Item = u64> {
        let watched = self.written.iter().filter(|it| KeyRange::prefix(it.1) == self.poll.keys);
        watched.map(|it| it.0).filter(|revision| *revision >= self.poll.from.revision)
    }

    async fn read_page(&mut self) {
        let response =
            self.client.submit(Request::Watch(self.poll.clone()).into(), WAIT_TIMEOUT).await;
        let Ok(Response::Events(page)) = response else { panic!("{response:?}") };
        let expected: Vec<_> = self.unread().filter(|it| *it < page.next.revision).collect();
        assert_eq!(page.events.iter().map(|it| it.revision).collect::<Vec<_>>(), expected);
        assert!(page.next >= self.poll.from);
        self.poll.from = page.next;
    }

    async fn read_all(&mut self) {
        while self.unread().next().is_some() {
            self.read_page().await;
        }
    }

    async fn write_and_read(&mut self, pages: usize) {
        for _ in 0..pages {
            self.put("a", 1).await;
            self.read_all().await;
        }
    }

    fn requests(&self) -> [usize; 2] {
        [POLL, POLL_WITH_CREDIT].map(|kind| self.sent[kind].load(Relaxed))
    }

    fn pages(&self) -> usize {
        self.received[LAST_PAGE].load(Relaxed) + self.received[CONTINUED_PAGE].load(Relaxed)
    }
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Runtime::new().unwrap().block_on(test);
}

#[test]
fn no_event_is_lost_repeated_or_reordered() {
    let _permit = permit::ordinary();
    let (cluster, seed) = (with_edge(), rand::random());
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    block_on(async {
        for node in ["node2", "edge"] {
            let mut watcher = Watcher::open(&cluster, node, false).await;
            for _ in 0..600 {
                let key = ["a", "b"][random.random_range(0..2)];
                let (earlier, _) = watcher.written[random.random_range(0..watcher.written.len())];
                match random.random_range(0..64) {
                    0 => watcher.poll.keys = KeyRange::prefix(key),
                    1 => watcher.poll.from = Position::at(earlier),
                    2 => watcher.poll.wait_millis = random.random_range(1..200),
                    3 => watcher.put(key, random.random_range(0..400_000)).await,
                    4..8 => _ = watcher.read_page().now_or_never(),
                    8..12 => _ = tokio::time::timeout(Duration::ZERO, watcher.read_page()).await,
                    12..32 if watcher.unread().next().is_some() => watcher.read_page().await,
                    _ => watcher.put(key, 1).await,
                }
            }
            watcher.read_all().await;
            assert!(watcher.received[CONTINUED_PAGE].load(Relaxed) > 0);
        }
    });
}

#[test]
fn only_a_busy_watch_at_a_new_node_gets_several_pages_per_request() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    block_on(async {
        let mut old = Watcher::open(&cluster, "node1", true).await;
        old.write_and_read(10).await;
        assert_eq!(old.requests(), [old.pages(), 0]);

        let mut new = Watcher::open(&cluster, "node1", false).await;
        new.write_and_read(1).await;
        assert_eq!(new.requests(), [new.pages(), 0]);
        new.write_and_read(99).await;
        println!("{:?} requests for {} pages", new.requests(), new.pages());
        assert!(new.requests().iter().sum::<usize>() < new.pages());
    });
}

#[test]
fn a_stalled_client_gets_no_more_than_its_credit() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    block_on(async {
        for (bytes, pages_max) in [(1, 32), (100 << 10, 4), (300 << 10, 2)] {
            let mut watcher = Watcher::open(&cluster, "node1", false).await;
            watcher.write_and_read(1).await;
            let before = watcher.pages();
            watcher.write_and_read(1).await;
            for _ in 0..3 * pages_max {
                watcher.put("a", bytes).await;
            }
            let pages = watcher.pages() - before;
            println!("{pages} pages with values of {bytes} bytes");
            assert!(pages <= pages_max);
            watcher.read_all().await;
        }
    });
}

#[test]
fn a_poll_that_waits_for_a_pushed_page_detects_a_hung_node() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    block_on(async {
        let mut watcher = Watcher::open(&cluster, "node1", false).await;
        watcher.poll.wait_millis = 500;
        watcher.write_and_read(3).await;
        cluster.signal("node1", Signal::STOP);
        let poll = ClientRequest::from(Request::Watch(watcher.poll.clone()));
        let poll = || watcher.client.submit(poll.clone(), Duration::from_millis(500));
        // On a slow machine, the node may have sent an empty page before it stopped.
        let result = match poll().await {
            Ok(_) => poll().await,
            failed => failed,
        };
        cluster.signal("node1", Signal::CONT);
        assert!(matches!(result, Err(RpcError::Lost(_))), "{result:?}");
    });
}

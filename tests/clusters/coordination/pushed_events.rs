//! Tests how a node pushes watch events to the client's RPC layer.
//!
//! A watch *polls* for one *page* of events at a time. When a watch is busy, its poll carries
//! *credit*: a number of pages and bytes that the node may send without waiting for another poll.
//! The tests count the frames on the SSH channel to see how many polls and pages were sent.

use super::{one_node, with_edge};
use crate::permit;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use paxos_ssh_client::KeyRange;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::rpc::{Receives, RpcClient, Sends};
use paxos_ssh_client::rpc_error::RpcError;
use paxos_ssh_client::ssh_config::SshConfig;
use paxos_ssh_core::store::events::{Poll, Position};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::transport::client::{
    ChannelEvent, ChannelReceiver, ChannelSender, Connection, dial,
};
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::frame::{FrameDecoder, FrameKind, put_frame};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use support::{Cluster, WAIT_TIMEOUT};

/// The kind numbers of watch requests in the wire format.
const POLL: usize = 5;
const POLL_WITH_CREDIT: usize = 6;
/// The kind numbers of the responses: the last page for a poll, and a page that others follow.
const LAST_PAGE: usize = 6;
const CONTINUED_PAGE: usize = 8;

/// A greeting (first frame) that does not offer to push events, as a sidecar sends it.
const PLAIN_GREETING: &[u8] = b"\0\x07";

/// What the greetings offer. For `Plain`, the test rewrites them.
#[derive(Clone, Copy, PartialEq)]
enum Greeting {
    Plain,
    Unchanged,
}

/// The number of frames of each kind.
type Counts = Arc<[AtomicUsize; 9]>;

/// Wraps one direction of an SSH channel, and counts the frames that pass through it.
struct FrameCounter<T> {
    stream: T,
    decoder: FrameDecoder,
    counts: Counts,
    greeting: Greeting,
}

impl<T> FrameCounter<T> {
    fn new(stream: T, greeting: Greeting) -> FrameCounter<T> {
        FrameCounter { stream, decoder: FrameDecoder::new(), counts: Counts::default(), greeting }
    }

    /// Counts the complete frames in `bytes`, and returns the bytes to forward.
    fn forward(&mut self, mut bytes: &[u8]) -> Bytes {
        let mut out = BytesMut::new();
        while let Some(mut frame) = self.decoder.next(&mut bytes).unwrap() {
            if frame.kind != FrameKind::Hello {
                // The second byte of the body is the kind.
                self.counts[usize::from(frame.body[1])].fetch_add(1, Relaxed);
            } else if self.greeting == Greeting::Plain {
                frame.body = Bytes::from_static(PLAIN_GREETING);
            }
            put_frame(&mut out, frame.kind, &frame.body);
        }
        out.freeze()
    }
}

impl Sends for FrameCounter<ChannelSender> {
    async fn send(&mut self, bytes: Bytes) -> bool {
        let bytes = self.forward(&bytes);
        self.stream.send(bytes).await.is_ok()
    }
}

impl Receives for FrameCounter<ChannelReceiver> {
    async fn next(&mut self) -> ChannelEvent {
        match self.stream.next().await {
            ChannelEvent::Stdout(bytes) => ChannelEvent::Stdout(self.forward(&bytes)),
            other => other,
        }
    }
}

/// A client that writes keys, and checks each page of its watch against those writes.
struct Watcher {
    client: RpcClient,
    sent: Counts,
    received: Counts,
    /// The next poll to send.
    poll: Poll,
    /// The revision and key of each write.
    written: Vec<(u64, &'static str)>,
    _connection: Connection,
}

impl Watcher {
    /// Connects to `node`, and prepares a watch of the prefix `a` that starts at a new revision.
    async fn open(cluster: &Cluster, node: &str, greeting: Greeting) -> Watcher {
        let node = SshConfig::load(&cluster.ssh_config()).unwrap().node(node, None).unwrap();
        let connection = dial(&node.endpoint, &node.identity, &Settings::default()).await.unwrap();
        let channel = connection.subsystem("paxos-rpc-2").await.unwrap();
        let to = FrameCounter::new(channel.sender, greeting);
        let from = FrameCounter::new(channel.receiver, greeting);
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
    fn unread_revisions(&self) -> impl Iterator<Item = u64> {
        let watched =
            self.written.iter().filter(|(_, key)| KeyRange::prefix(*key) == self.poll.keys);
        watched
            .map(|(revision, _)| *revision)
            .filter(|revision| *revision >= self.poll.from.revision)
    }

    /// Polls once, and asserts that the page has exactly the expected events.
    async fn read_page(&mut self) {
        let response =
            self.client.submit(Request::Watch(self.poll.clone()).into(), WAIT_TIMEOUT).await;
        let Ok(Response::Events(page)) = response else { panic!("{response:?}") };
        let expected: Vec<_> =
            self.unread_revisions().filter(|revision| *revision < page.next.revision).collect();
        assert_eq!(page.events.iter().map(|event| event.revision).collect::<Vec<_>>(), expected);
        assert!(page.next >= self.poll.from);
        self.poll.from = page.next;
    }

    async fn read_all(&mut self) {
        while self.unread_revisions().next().is_some() {
            self.read_page().await;
        }
    }

    async fn write_and_read(&mut self, pages: usize) {
        for _ in 0..pages {
            self.put("a", 1).await;
            self.read_all().await;
        }
    }

    /// Returns how many polls were sent without credit, and how many with credit.
    fn poll_counts(&self) -> [usize; 2] {
        [POLL, POLL_WITH_CREDIT].map(|kind| self.sent[kind].load(Relaxed))
    }

    /// Returns how many pages were received.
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
        // node2 stores data, and `edge` does not.
        for node in ["node2", "edge"] {
            let mut watcher = Watcher::open(&cluster, node, Greeting::Unchanged).await;
            for _ in 0..600 {
                let key = ["a", "b"][random.random_range(0..2)];
                let (earlier, _) = watcher.written[random.random_range(0..watcher.written.len())];
                match random.random_range(0..64) {
                    // Change the watch, which makes the pages that were already pushed obsolete.
                    0 => watcher.poll.keys = KeyRange::prefix(key),
                    1 => watcher.poll.from = Position::at(earlier),
                    2 => watcher.poll.wait_millis = random.random_range(1..200),
                    // Write a large value, which may use up the credit.
                    3 => watcher.put(key, random.random_range(0..400_000)).await,
                    // Start a poll and cancel it.
                    4..8 => _ = watcher.read_page().now_or_never(),
                    8..12 => _ = tokio::time::timeout(Duration::ZERO, watcher.read_page()).await,
                    12..32 if watcher.unread_revisions().next().is_some() => {
                        watcher.read_page().await
                    }
                    _ => watcher.put(key, 1).await,
                }
            }
            watcher.read_all().await;
            assert!(watcher.received[CONTINUED_PAGE].load(Relaxed) > 0, "no page was pushed");
        }
    });
}

#[test]
fn pages_are_pushed_only_to_a_busy_watch_and_only_if_the_greeting_offers_it() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    block_on(async {
        let mut old = Watcher::open(&cluster, "node1", Greeting::Plain).await;
        old.write_and_read(10).await;
        assert_eq!(old.poll_counts(), [old.pages(), 0]);

        let mut new = Watcher::open(&cluster, "node1", Greeting::Unchanged).await;
        new.write_and_read(1).await;
        assert_eq!(new.poll_counts(), [new.pages(), 0]);
        new.write_and_read(99).await;
        println!("{:?} requests for {} pages", new.poll_counts(), new.pages());
        assert!(new.poll_counts().iter().sum::<usize>() < new.pages());
    });
}

#[test]
fn a_stalled_client_gets_no_more_than_its_credit() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    block_on(async {
        // The credit limits both pages and bytes, so larger values allow fewer pages.
        for (bytes, pages_max) in [(1, 32), (100 << 10, 4), (300 << 10, 2)] {
            let mut watcher = Watcher::open(&cluster, "node1", Greeting::Unchanged).await;
            watcher.write_and_read(1).await;
            let before = watcher.pages();
            // The second poll carries credit. After it, the client writes without reading.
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
        let mut watcher = Watcher::open(&cluster, "node1", Greeting::Unchanged).await;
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

//! Tests RPC and batch channels under load, using a fake node that responds only when the test
//! tells it to.

use crate::api::node::{Backend, Reads};
use crate::api::server::Api;
use crate::config::live::LiveSettings;
use crate::formats::peer::store_call::Found;
use crate::network::keyring::SignedBundle;
use crate::network::server::Sessions;
use crate::network::server::session::{Attachment, ExecRequest, ExecSession, OutputEvent};
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::recorder::Recalled;
use crate::node::observe::trace::Traced;
use crate::node::runtime::handle::{SnapshotStream, Stored};
use crate::node::state::caller::Caller;
use crate::node::state::events::{CallResult, Reply, RequestError};
use crate::telemetry::metrics::Metrics;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::{At, Consistency, Request, Response, Scan};
use paxos_ssh_core::store::txn::{Op, Txn};
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_interface::transport::RPC_SUBSYSTEM;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::frame::{FrameDecoder, FrameKind};
use paxos_ssh_interface::wire::rpc;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 512 << 10;

type PendingRequest = (Request, Reply<CallResult>);
type Read = Box<dyn FnOnce(Stored) + Send>;

#[derive(Clone, Default)]
struct Node {
    /// The pending requests in arrival order, except for single-key reads, which are in `reads`.
    requests: Arc<Mutex<Vec<PendingRequest>>>,
    reads: Arc<Mutex<Vec<Read>>>,
}

/// A fake store view with an unlimited number of four-byte keys.
struct ShortKeys;

impl Reads for ShortKeys {
    async fn get(&self, _: &Bytes) -> Result<Option<Record>, RequestError> {
        Ok(None)
    }

    async fn list(
        &self,
        _: &Bytes,
        _: Option<&Bytes>,
        limit: usize,
        _: bool,
    ) -> Result<Found, RequestError> {
        let records = vec![Record::new("abcd".into(), stored(Bytes::new())); limit];
        Ok(Found { revision: 1, records, ended: false })
    }
}

fn stored(value: Bytes) -> KeyValue {
    KeyValue { value, create_revision: 100_000, mod_revision: 100_000, version: 1 }
}

impl Backend for Node {
    type View = ShortKeys;

    fn start_request(
        &self,
        _: &Caller,
        request: ClientRequest,
        _: Instant,
        reply: impl FnOnce(Result<CallResult, RequestError>) + Send + 'static,
    ) {
        self.requests.lock().unwrap().push((request.request, Box::new(reply)));
    }

    fn start_read(
        &self,
        _: &Caller,
        _: Bytes,
        _: Consistency,
        _: Instant,
        reply: impl FnOnce(Stored) + Send + 'static,
    ) {
        self.reads.lock().unwrap().push(Box::new(reply));
    }

    async fn view(&self, _: Consistency, _: Instant) -> Result<ShortKeys, RequestError> {
        Ok(ShortKeys)
    }

    fn start_write(
        &self,
        _: &Caller,
        _: ClientRequest,
        _: Instant,
        _: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        unreachable!()
    }

    fn settings(&self) -> Option<Arc<LiveSettings>> {
        None
    }

    async fn replicate(&self, _: &str, _: Operation, _: Instant) -> Result<Outcome, RequestError> {
        unreachable!()
    }

    async fn take_snapshot(
        &self,
        _: Consistency,
        _: Instant,
    ) -> Result<Option<SnapshotStream>, RequestError> {
        unreachable!()
    }

    fn status(&self) -> Arc<NodeStatus> {
        unreachable!()
    }

    async fn transfer(&self, _: Option<NodeId>, _: Instant) -> Result<NodeId, RequestError> {
        unreachable!()
    }

    async fn change_members(
        &self,
        _: MemberChange,
        _: Instant,
    ) -> Result<Result<MembersChanged, Failure>, RequestError> {
        unreachable!()
    }

    async fn recall(&self, _: u64) -> Result<Recalled, RequestError> {
        unreachable!()
    }

    async fn trace(&self, _: u64, _: Instant) -> Result<Traced, RequestError> {
        unreachable!()
    }

    async fn find_slot(&self, _: u64, _: Instant) -> Result<Option<Slot>, RequestError> {
        unreachable!()
    }

    fn metrics(&self) -> String {
        unreachable!()
    }

    fn bundle(&self) -> Option<Arc<SignedBundle>> {
        None
    }
}

impl Node {
    async fn open(&self, command: &str) -> Attachment {
        let metrics = Arc::new(Metrics::new("local", "node1"));
        let source = ([127, 0, 0, 1], 0).into();
        let request = ExecRequest::Exec(command.into());
        let (session, client) = ExecSession::detached(Principal::Local, source, request);
        Api::new(self.clone(), metrics, "/nonexistent/paxos.log".into()).start(session);
        settle().await;
        client
    }

    /// Completes each pending read with a separately allocated value, as if the key were
    /// overwritten between reads. Returns weak references, with which a test can count the values
    /// that are still in memory.
    fn complete_reads(&self) -> Vec<Weak<[u8]>> {
        let reads = std::mem::take(&mut *self.reads.lock().unwrap());
        let complete = |reply: Read| {
            let value: Arc<[u8]> = vec![b'v'; VALUE_BYTES].into();
            reply(Ok(Some(stored(Bytes::from_owner(Arc::clone(&value))))));
            Arc::downgrade(&value)
        };
        reads.into_iter().map(complete).collect()
    }

    /// Closes the input and collects all output, completing reads as they arrive.
    async fn output(&self, client: &mut Attachment) -> Vec<u8> {
        let mut out = Vec::new();
        client.end();
        loop {
            self.complete_reads();
            match tokio::time::timeout(Duration::from_millis(1), client.next()).await {
                Ok(Some(OutputEvent::Stdout(bytes))) => out.extend_from_slice(&bytes),
                Ok(other) => break assert_eq!(other, Some(OutputEvent::Exit(0))),
                Err(_nothing_yet) => {}
            }
        }
        out
    }
}

/// Lets the other tasks on this thread run until they block.
async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

fn frames(requests: impl IntoIterator<Item = Request>) -> Vec<u8> {
    let mut out = Vec::new();
    for (id, request) in (0..).zip(requests) {
        rpc::put_request(id, Duration::from_secs(3600), &request.into(), None, &mut out);
    }
    out
}

fn responses(mut bytes: &[u8]) -> Vec<Response> {
    let mut decoder = FrameDecoder::new();
    let frames = std::iter::from_fn(|| decoder.next(&mut bytes).unwrap());
    let responses = frames.filter(|frame| frame.kind != FrameKind::Hello);
    responses.map(|frame| rpc::decode_response(&frame.body).unwrap().1.unwrap()).collect()
}

fn put(value: &[u8]) -> Request {
    Request::txn(Txn::of(vec![Op::put("k", value)]))
}

#[tokio::test]
async fn a_renewal_passes_the_requests_that_wait_in_a_full_channel() {
    let node = Node::default();
    let client = node.open(RPC_SUBSYSTEM).await;
    let renewal = Request::RenewLease(LeaseId(i64::MAX));
    client.push(&frames((0..2000).map(|_| put(b"")).chain([renewal.clone()]))).await;
    settle().await;
    let requests = node.requests.lock().unwrap();
    assert_eq!((requests.len(), &requests.last().unwrap().0), (1025, &renewal));
}

#[tokio::test]
async fn a_large_frame_is_not_decoded_where_it_arrives_and_keeps_its_place() {
    let node = Node::default();
    let client = node.open(RPC_SUBSYSTEM).await;
    let sent = [put(&vec![0; 100_000]), put(b"small")];
    client.push(&frames(sent.clone())).await;
    assert!(node.requests.lock().unwrap().is_empty());
    while node.requests.lock().unwrap().len() < 2 {
        tokio::task::yield_now().await;
    }
    assert!(node.requests.lock().unwrap().iter().map(|(request, _)| request).eq(&sent));
}

/// Sends `input`, which must contain 100 reads, and starts reading the output only after the node
/// has completed them all. Returns the output.
async fn read_late(command: &str, input: &[u8]) -> Vec<u8> {
    let node = Node::default();
    let mut client = node.open(command).await;
    client.push(input).await;
    settle().await;
    let values = node.complete_reads();
    settle().await;
    let kept = values.iter().filter(|value| value.strong_count() > 0).count();
    assert_eq!(values.len(), 100);
    assert!(kept * VALUE_BYTES <= 9 << 20, "{kept} values are kept");
    node.output(&mut client).await
}

#[tokio::test]
async fn unread_answers_to_frames_keep_few_values_and_all_arrive() {
    let consistency = Consistency::Linearizable;
    let get = Request::Get { key: "k".into(), consistency, at: At::Newest };
    let out = read_late(RPC_SUBSYSTEM, &frames(vec![get; 100])).await;
    assert!(responses(&out).iter().map(Response::bytes).eq([VALUE_BYTES; 100]));
}

#[tokio::test]
async fn unread_answers_of_a_batch_keep_few_values_and_all_arrive_in_order() {
    let out = read_late("paxos batch --window 100", "get k\n".repeat(100).as_bytes()).await;
    let lines: Vec<&str> = std::str::from_utf8(&out).unwrap().lines().collect();
    assert_eq!(lines.len(), 100);
    for (number, line) in (1..).zip(lines) {
        assert!(line.starts_with(&format!("{{\"id\":{number},")) && line.len() > VALUE_BYTES);
    }
}

#[tokio::test]
async fn a_page_of_short_keys_fits_into_a_frame() {
    let node = Node::default();
    let mut client = node.open(RPC_SUBSYSTEM).await;
    client.push(&frames([Request::List(Scan::default())])).await;
    let responses = responses(&node.output(&mut client).await);
    let [Response::Listed(page)] = &responses[..] else { panic!("expected a list") };
    assert_eq!((page.items.len(), page.more), (128 * 1024, true));
}

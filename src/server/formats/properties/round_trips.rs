//! Tests that decoding an encoded value returns the same value. Where a format deliberately drops
//! information, the test removes exactly that information from the expected value.

use super::generate::{Generate, for_all};
use super::written;
use crate::formats::log::record::{
    decode_checkpoint, decode_record, encode_checkpoint, encode_record,
};
use crate::formats::log::snapshot_head::{decode_head, encode_head};
use crate::formats::peer::call_back::{decode_offer, encode_offer};
use crate::formats::peer::envelope::{PeerMessage, decode_peer, encode_peer};
use crate::formats::peer::gossip::{decode_gossip, encode_gossip};
use crate::formats::peer::message::{decode_message, encode_message};
use crate::formats::peer::snapshot_call::SnapshotMessage;
use crate::formats::peer::store_call::{StoreAnswer, StoreCall};
use crate::formats::peer::store_claim::StoreClaim;
use bytes::Bytes;
use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::codec::command::{decode_command, encode_command, request_number};
use paxos_ssh_core::codec::marks::*;
use paxos_ssh_core::paxos::proposer::mark::Mark;
use paxos_ssh_core::store::answer::{Answer, Purpose, Question};
use paxos_ssh_core::store::command::{
    Condition, LARGE_VALUE_BYTES_MAX, SessionId, VALUE_BYTES_MAX,
};
use paxos_ssh_core::store::events::{Events, Poll};
use paxos_ssh_core::store::leases::Renewal;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::leases::scope::Requester;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::outcome::code::OutcomeCode;
use paxos_ssh_core::store::range::{Item, Items, KeyRange, RangeRead};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::{Attach, Op, OpResult, TXN_DEPTH_MAX, Txn, TxnResult};
use paxos_ssh_core::store::versions::NEWEST;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::frame::HEADER_BYTES;
use paxos_ssh_interface::wire::rpc::{
    Credit, RequestFrame, decode_framed, decode_response, encode_framed, encode_response,
    is_continued, put_continued, put_request,
};
use paxos_ssh_interface::wire::rpc_size;
use proptest::prelude::*;
use std::fmt::Debug;
use std::time::Duration;

type Decode<T> = fn(&Bytes) -> Result<T, DecodeError>;

/// Checks that `bytes` decodes to `expected`, that a truncated or extended copy is rejected, and
/// that a corrupted copy causes no panic.
#[track_caller]
fn check_decoding<T: Debug + PartialEq>(bytes: &Bytes, decode: Decode<T>, expected: &T) {
    assert_eq!(decode(bytes).as_ref(), Ok(expected));
    // Use the checksum as a reproducible random number.
    let random = crc32c::crc32c(bytes);
    let at = (random >> 8) as usize % bytes.len();
    let byte = random as u8;
    for end in [at, bytes.len() - 1] {
        assert!(decode(&bytes.slice(..end)).is_err(), "decodes when cut at {end}: {expected:?}");
    }
    let extended = [&bytes[..], &[byte]].concat();
    assert!(decode(&extended.into()).is_err(), "decodes with {byte} appended: {expected:?}");
    let mut corrupted = bytes.to_vec();
    corrupted[at] = byte;
    let _any_result = decode(&corrupted.into());
}

fn round_trip<T: Generate + Debug + PartialEq>(
    seed: u64,
    encode: fn(&T) -> Bytes,
    decode: Decode<T>,
) {
    for_all(seed, |value, _| check_decoding(&encode(&value), decode, &value));
}

fn check_request(mut framed: RequestFrame) {
    let bytes =
        written(|out| encode_framed(framed.id, framed.timeout, &framed.client_request, out));
    assert_eq!(rpc_size::refusal(&bytes), Ok(None));
    // Reads that existed in the first release use that release's encoding, unless `sent_after` is
    // set. That encoding has no request id, and decodes an empty `after` as `None`.
    if framed.client_request.request.properties().is_plain
        && !framed.client_request.writes()
        && framed.client_request.sent_after.is_none()
    {
        framed.client_request.request_id = None;
        if let Request::List(scan) = &mut framed.client_request.request {
            scan.after.take_if(|after| after.is_empty());
        }
    }
    check_decoding(&bytes, decode_framed, &framed);
}

fn check_credit(id: u64, poll: Poll, credit: Option<Credit>) {
    let timeout = Duration::from_secs(1);
    let client_request = Request::Watch(poll).into();
    let frame = written(|out| put_request(id, timeout, &client_request, credit, out));
    let expected = RequestFrame { id, timeout, client_request, credit };
    check_decoding(&frame.slice(HEADER_BYTES..), decode_framed, &expected);
}

/// Checks that a page of watch events that more pages will follow decodes like a last page, and can
/// be distinguished from one.
fn check_continued(id: u64, page: Events) {
    let continued = written(|out| put_continued(id, &page, out)).slice(HEADER_BYTES..);
    let response = Response::Events(page);
    let last = written(|out| encode_response(id, Ok(&response), out));
    assert!(is_continued(&continued) && !is_continued(&last));
    check_decoding(&continued, decode_response, &decode_response(&last).expect("a page decodes"));
}

fn check_response(id: u64, mut response: Result<Response, Failure>) {
    let bytes = written(|out| encode_response(id, response.as_ref(), out));
    // The encoding drops a lease holder's login name.
    let leases = match &mut response {
        Ok(Response::Lease(lease)) => std::slice::from_mut(lease),
        Ok(Response::Leases { leases, .. }) => &mut leases[..],
        _ => &mut [],
    };
    for holder in leases.iter_mut().filter_map(|lease| lease.holder.as_mut()) {
        holder.login = None;
    }
    check_decoding(&bytes, decode_response, &(id, response));
}

/// Checks a command as it is sent to the leader, and as it is stored in the log. In the log it may
/// be wrapped in a `Mark`, which identifies the leader that proposed it.
fn check_command(mut command: Command, left: Option<Duration>, mark: Option<Mark>) {
    let forwarded = encode_command(&command, left);
    let (decoded_left, bare) = split_time_left(&forwarded);
    assert_eq!(decoded_left, left);
    let logged = mark.map_or_else(|| forwarded.slice_ref(bare), |mark| marked(mark, bare));
    assert_eq!(split_mark(&logged), (mark, bare));
    let facts = command.operation.properties();
    if facts.is_some_and(|facts| !facts.writes()) {
        assert!(decode_command(&logged).is_err(), "a read is accepted: {command:?}");
        return;
    }
    // The requester (the user who sent the command) is expected after decoding only for a client
    // request in one of the newer encodings. The first release's encoding has no field for it.
    let requester = command.requester.take().unwrap_or_default();
    let is_newer = left.is_some() || requester.scope.is_some() || requester.login.is_some();
    command.requester = facts.filter(|it| is_newer || !it.is_plain).map(|_| requester);
    for bytes in [mark_exclusive(forwarded.clone()), forwarded, logged] {
        check_decoding(&bytes, decode_command, &command);
        if !matches!(command.operation, Operation::OpenSession { .. }) {
            assert_eq!(request_number(&bytes), Some((command.session.0, command.sequence)));
        }
    }
}

fn check_peer_message(message: &PeerMessage) {
    check_decoding(&encode_peer(message), decode_peer, message);
}

// Proptest picks the seed, and stores it after a failure. Each seed gives thousands of values.
proptest! {
    #![proptest_config(ProptestConfig { cases: 1, max_shrink_iters: 0, ..Default::default() })]

    #[test]
    fn requests(seed: u64) {
        for_all(seed, |framed, _| check_request(framed));
    }

    #[test]
    fn pushed_events(seed: u64) {
        for_all(seed, |(id, poll, credit), _| check_credit(id, poll, credit));
        for_all(seed, |(id, page), _| check_continued(id, page));
    }

    #[test]
    fn responses(seed: u64) {
        for_all(seed, |(id, response), _| check_response(id, response));
    }

    #[test]
    fn commands(seed: u64) {
        for_all(seed, |(command, left, mark), _| check_command(command, left, mark));
        round_trip(seed, |upkeep| encode_upkeep(*upkeep), |bytes| decode_upkeep(bytes));
        for_all(seed, |(renewal, left): (Renewal, _), _| {
            let decode: Decode<Renewal> =
                |bytes| decode_renewal(bytes).ok_or(DecodeError::Short { what: "renewal" });
            check_decoding(&encode_renewal(&renewal, left), decode, &renewal);
        });
    }

    #[test]
    fn outcomes(seed: u64) {
        for_all(seed, |outcome: Outcome, _| {
            assert_eq!(OutcomeCode::of(outcome, NEWEST).read(None), outcome);
        });
    }

    #[test]
    fn peer_messages(seed: u64) {
        for_all(seed, |message, _| check_peer_message(&message));
        round_trip(seed, encode_message, decode_message);
        round_trip(seed, encode_gossip, decode_gossip);
        round_trip(seed, encode_offer, decode_offer);
        for_all(seed, |claim: StoreClaim, _| {
            let SnapshotMessage::Held { slot, digest } = claim.message() else { panic!() };
            assert_eq!(StoreClaim::of(slot, digest), claim);
        });
    }

    #[test]
    fn log_records(seed: u64) {
        round_trip(seed, |record| written(|out| encode_record(record, out)), decode_record);
        round_trip(seed, |point| written(|out| encode_checkpoint(point, out)), decode_checkpoint);
        round_trip(seed, |head| written(|out| encode_head(head, out)), |bytes| decode_head(bytes));
    }
}

/// Checks a write in all three encodings: RPC frame, log command and forwarded peer request.
fn check_everywhere(request: Request) {
    let timeout = Duration::from_secs(1);
    let requester = Requester::default();
    let client_request = request.clone().into();
    check_request(RequestFrame { id: 1, timeout, client_request, credit: None });
    let command = Command {
        session: SessionId(1),
        sequence: 1,
        acknowledged_below: 0,
        principal: "n1".into(),
        requester: None,
        request_id: None,
        operation: Operation::Request(request.clone()),
    };
    check_command(command.clone(), None, None);
    check_command(command, Some(timeout), None);
    let question = Question::new(request, Purpose::Respond, requester, Visibility::Nothing);
    check_peer_message(&PeerMessage::Call(StoreCall::Ask {
        token: 1,
        patience: timeout,
        question,
    }));
}

#[test]
fn the_largest_values() {
    for bytes in [0xffff, 0x1_0000, VALUE_BYTES_MAX, VALUE_BYTES_MAX + 1, LARGE_VALUE_BYTES_MAX] {
        let value = vec![b'v'; bytes].into();
        let condition = Condition::Always;
        check_everywhere(Request::Put { key: "k".into(), value, condition, lease: Attach::None });
    }
}

#[test]
fn the_deepest_transaction_and_its_results() {
    let read = Op::Get(RangeRead::new(KeyRange::Between("a".into(), "z".into())));
    let mut txn = Txn { then: vec![Op::put("k", "v"), read], ..Txn::default() };
    let key = "k".into();
    let value = "v".into();
    let item = Item { key, value, revision: 1, create_revision: 1, version: 1, lease: None };
    let mut results = vec![OpResult::Get(Items { items: vec![item], count: 1, more: false })];
    for _ in 1..TXN_DEPTH_MAX {
        txn = Txn { then: vec![Op::Txn(txn)], ..Txn::default() };
        results = vec![OpResult::Txn { succeeded: true, results }];
    }
    check_everywhere(Request::txn(txn));
    let response =
        Response::Txn(TxnResult { succeeded: true, revision: 1, results: Some(results) });
    check_response(1, Ok(response.clone()));
    let answer = Answer::Response(response);
    check_peer_message(&PeerMessage::Answer(StoreAnswer::Answered { token: 1, answer }));
}

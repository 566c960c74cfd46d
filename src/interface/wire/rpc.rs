//! The binary client protocol, which runs on the SSH subsystem `paxos-rpc-2`.
//!
//! Each request and each response is one frame (see `wire/frame.rs`). Many requests can be in
//! flight, and responses may arrive in any order. To match them up, each request starts with a
//! number, `id`, which the client chooses and the response repeats.
//!
//! A watch poll that carries `Credit` is the only request that can have several responses.
//!
//! A write may also have a *request id*. This is a separate string, which lets the cluster
//! recognize a retry and apply the write only once.
//!
//! The protocol covers only frequent operations, such as reading and writing keys. For anything
//! else, a client runs a text command on an exec channel of the same connection.
//!
//! The server first sends a `Hello` frame, called the [`greeting`].
//!
//! The body of a request or a response is a version byte, a kind byte, and a MessagePack array of
//! fields. The `…Fields` structs below define these arrays.

use super::client_request::{self, At, Attach, ClientRequest, Consistency, Detail, Response, Scan};
use super::error::{Code, Failure};
use super::event_frame::EventsFields;
use super::frame::{FrameKind, HEADER_BYTES, frame_header};
use crate::command::words::request::TIMEOUT_MAX;
use bytes::Bytes;
use paxos_ssh_core::codec::condition::WireCondition;
use paxos_ssh_core::codec::flat::{self, flat_struct};
use paxos_ssh_core::codec::mirrors::{PollMirror, RequestMirror, ResponseMirror};
use paxos_ssh_core::codec::{DecodeError, decode, encode, share, split};
pub use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime};
use paxos_ssh_core::store::events::{Events, Poll};
use paxos_ssh_core::store::request::{Page, Record};
use paxos_ssh_core::store::versions::NEWEST;
use paxos_ssh_core::store::view::KeyValue;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(crate) const REQUEST: &str = "rpc request";
const RESPONSE: &str = "rpc response";

/// The format version of requests and responses. There is only one so far.
pub(crate) const RPC_VERSION: u8 = 1;

// The kinds of requests.
const PUT: u8 = 1;
const DELETE: u8 = 2;
const GET: u8 = 3;
const LIST: u8 = 4;
pub(crate) const ANY_REQUEST: u8 = 5;
const POLL_WITH_CREDIT: u8 = 6;
/// Any request, together with its `ClientRequest::sent_after`. It may be sent only to a server
/// whose greeting announces cluster version 8 or later.
pub(crate) const DATED_REQUEST: u8 = 7;

// The kinds of responses. Kind 4 is retired.
const WRITTEN: u8 = 1;
const VALUE: u8 = 2;
const LISTED: u8 = 3;
const ANY_RESPONSE: u8 = 5;
const EVENTS: u8 = 6;
const FAILED: u8 = 7;
const CONTINUED_EVENTS: u8 = 8;

/// The flag in a greeting by which a server offers to push watch events; see [`Credit`].
pub const OFFERS_PUSH: u8 = 1;

/// Returns the frame that a server sends first. It holds:
///
/// * the newest *cluster version* (feature level) that the server supports. The server closes the
///   channel if it receives a request type of a newer version;
/// * the cluster's ID, if the server knows it. If the cluster behind a sidecar is replaced, the
///   sidecar sends another greeting with the new ID;
/// * a byte of `flags`, if given;
/// * the replicated time (the cluster-wide clock), but only together with the ID and the flags.
pub fn greeting(cluster: Option<ClusterId>, flags: Option<u8>, time: Option<ClusterTime>) -> Bytes {
    let mut out = Vec::new();
    put_frame(FrameKind::Hello, &mut out, |out| {
        out.extend(NEWEST.to_be_bytes());
        out.extend(cluster.iter().flat_map(|id| id.0.to_be_bytes()));
        out.extend(flags);
        if let (Some(_), Some(_), Some(time)) = (cluster, flags, time) {
            out.extend(time.0.to_be_bytes());
        }
    });
    out.into()
}

/// Returns the cluster ID in the body of a greeting, if there is one.
pub fn greeted_cluster(body: &[u8]) -> Option<ClusterId> {
    let bytes = body.get(size_of::<u16>()..)?.first_chunk()?;
    Some(ClusterId(u128::from_be_bytes(*bytes)))
}

/// Returns whether the body of a greeting has the flag [`OFFERS_PUSH`].
pub fn offers_push(body: &[u8]) -> bool {
    let at = size_of::<u16>() + greeted_cluster(body).map_or(0, |_| size_of::<u128>());
    body.get(at).is_some_and(|flags| flags & OFFERS_PUSH != 0)
}

/// Returns the replicated time in the body of a greeting, if there is one.
pub fn greeted_time(body: &[u8]) -> Option<ClusterTime> {
    let at = size_of::<u16>() + size_of::<u128>() + size_of::<u8>();
    Some(ClusterTime(u64::from_be_bytes(*body.get(at..)?.first_chunk()?)))
}

/// How much a server may send in response to one watch poll. The page that reaches either limit is
/// the last. The server may also stop earlier; [`is_continued`] tells the client whether it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Credit {
    pub pages: u16,
    pub bytes: u32,
}

impl Credit {
    /// Returns the credit that is left after a page of `bytes`, or `None` if it is used up.
    pub fn after_page(self, bytes: usize) -> Option<Credit> {
        let pages = self.pages.saturating_sub(1);
        let bytes = self.bytes.saturating_sub(u32::try_from(bytes).ok()?);
        (pages > 0 && bytes > 0).then_some(Credit { pages, bytes })
    }
}

/// A decoded request frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestFrame {
    /// An id that the client chooses and the response echoes.
    pub id: u64,
    pub timeout: Duration,
    pub client_request: ClientRequest,
    /// Set only for a watch poll.
    pub credit: Option<Credit>,
}

/// Fields: id, timeout in milliseconds, credit in pages, credit in bytes, poll.
#[derive(Serialize, Deserialize)]
struct CreditFields(u64, u32, u16, u32, #[serde(with = "PollMirror")] Poll);

/// Fields: id, timeout in milliseconds, request id, request.
#[derive(Serialize, Deserialize)]
struct AnyRequestFields<'a>(
    u64,
    u32,
    Option<&'a str>,
    #[serde(with = "RequestMirror")] client_request::Request,
);

/// Fields: id, timeout in milliseconds, request id, request, `ClientRequest::sent_after`.
#[derive(Serialize, Deserialize)]
struct DatedFields<'a>(
    u64,
    u32,
    Option<&'a str>,
    #[serde(with = "RequestMirror")] client_request::Request,
    u64,
);

/// Fields: id, response.
#[derive(Serialize, Deserialize)]
struct AnyResponseFields(u64, #[serde(with = "ResponseMirror")] Response);

/// Fields: id, timeout in milliseconds, key, value, condition, request id.
#[derive(Deserialize)]
struct PutFields<'a>(
    u64,
    u32,
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(borrow)] WireCondition<'a>,
    Option<&'a str>,
);
flat_struct!(PutFields<'a>: 0 1 2 3 4 5);

/// Fields: id, timeout in milliseconds, key, condition, request id.
#[derive(Serialize, Deserialize)]
struct DeleteFields<'a>(
    u64,
    u32,
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(borrow)] WireCondition<'a>,
    Option<&'a str>,
);

/// Fields: id, timeout in milliseconds, key, whether a local (possibly stale) read is allowed.
#[derive(Deserialize)]
struct GetFields<'a>(u64, u32, #[serde(with = "serde_bytes")] &'a [u8], bool);
flat_struct!(GetFields<'a>: 0 1 2 3);

/// Fields: id, timeout in milliseconds, prefix, key to start after (empty if none), limit, whether
/// to omit values, whether a local (possibly stale) read is allowed.
#[derive(Serialize, Deserialize)]
struct ListFields<'a>(
    u64,
    u32,
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(with = "serde_bytes")] &'a [u8],
    Option<u64>,
    bool,
    bool,
);

/// Fields: id, revision.
#[derive(Deserialize)]
struct WrittenFields(u64, u64);
flat_struct!(WrittenFields: 0 1);

/// Fields: id, value, revision, create revision, version.
#[derive(Deserialize)]
struct ValueFields<'a>(u64, #[serde(with = "serde_bytes")] &'a [u8], u64, u64, u64);
flat_struct!(ValueFields<'a>: 0 1 2 3 4);

/// Fields: id, revision, whether more keys follow, items.
#[derive(Serialize, Deserialize)]
struct ListedFields<'a>(u64, u64, bool, #[serde(borrow)] Vec<ItemFields<'a>>);

/// Fields: key, value, revision, create revision, version.
#[derive(Serialize, Deserialize)]
struct ItemFields<'a>(
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(with = "serde_bytes")] Option<&'a [u8]>,
    u64,
    u64,
    u64,
);

/// Fields: id, code, message, hint, revision.
#[derive(Serialize, Deserialize)]
struct FailedFields<'a>(u64, &'a str, &'a str, &'a str, Option<u64>);

/// Appends a complete request frame to `out`.
pub fn put_request(
    id: u64,
    timeout: Duration,
    client_request: &ClientRequest,
    credit: Option<Credit>,
    out: &mut Vec<u8>,
) {
    put_frame(FrameKind::Request, out, |out| match (credit, &client_request.request) {
        (Some(Credit { pages, bytes }), client_request::Request::Watch(poll)) => {
            let fields = CreditFields(id, millis(timeout), pages, bytes, poll.clone());
            encode(RPC_VERSION, POLL_WITH_CREDIT, &fields, out);
        }
        _ => encode_framed(id, timeout, client_request, out),
    });
}

fn millis(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX)
}

/// Appends a complete frame with a page of watch events. The frame tells the client that another
/// response to the same request will follow.
pub fn put_continued(id: u64, page: &Events, out: &mut Vec<u8>) {
    put_frame(FrameKind::Answer, out, |out| {
        flat::encode(RPC_VERSION, CONTINUED_EVENTS, &EventsFields::of(id, page), out);
    });
}

/// Returns whether another response to the same request follows the response with this body.
pub fn is_continued(body: &[u8]) -> bool {
    body.starts_with(&[RPC_VERSION, CONTINUED_EVENTS])
}

/// Returns the id of a response, given the start of its body. The id follows the version, the kind
/// and the marker of an array.
pub fn response_id(start: &[u8]) -> Option<u64> {
    flat::Flat::unpack(&mut start.get(3..)?)
}

/// Appends a complete response frame to `out`.
pub fn put_response(id: u64, result: Result<&Response, &Failure>, out: &mut Vec<u8>) {
    put_frame(FrameKind::Answer, out, |out| encode_response(id, result, out));
}

fn put_frame(kind: FrameKind, out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    body(out);
    let header = frame_header(kind, out.len() - start - HEADER_BYTES);
    out[start..start + HEADER_BYTES].copy_from_slice(&header);
}

/// Returns the failure for a response whose type does not match the request.
pub fn mismatch() -> Failure {
    let hint = "use a client of the same version as the node";
    Failure::new(Code::Internal, "the node's response does not match the request type", hint)
}

/// Appends a request's body.
pub fn encode_framed(
    id: u64,
    timeout: Duration,
    client_request: &ClientRequest,
    out: &mut Vec<u8>,
) {
    use client_request::Request::{Delete, Get, List, Put};
    let timeout = millis(timeout);
    let request_id = client_request.request_id.as_deref();
    if let Some(sent_after) = client_request.sent_after {
        let request = client_request.request.clone();
        let fields = DatedFields(id, timeout, request_id, request, sent_after.0);
        return encode(RPC_VERSION, DATED_REQUEST, &fields, out);
    }
    match &client_request.request {
        Put { key, value, condition, lease: Attach::None } => {
            let fields = PutFields(id, timeout, key, value, condition.into(), request_id);
            flat::encode(RPC_VERSION, PUT, &fields, out);
        }
        Delete { key, condition } => {
            let fields = DeleteFields(id, timeout, key, condition.into(), request_id);
            encode(RPC_VERSION, DELETE, &fields, out);
        }
        Get { key, consistency, at: At::Newest } => {
            let local = *consistency == Consistency::Local;
            flat::encode(RPC_VERSION, GET, &GetFields(id, timeout, key, local), out);
        }
        List(Scan { prefix, after, limit, detail, consistency, at: At::Newest })
            if *detail != Detail::Count =>
        {
            let local = *consistency == Consistency::Local;
            let after = after.as_deref().unwrap_or_default();
            let fields =
                ListFields(id, timeout, prefix, after, *limit, *detail == Detail::Keys, local);
            encode(RPC_VERSION, LIST, &fields, out);
        }
        // A request that has no dedicated format.
        other => {
            let fields = AnyRequestFields(id, timeout, request_id, other.clone());
            encode(RPC_VERSION, ANY_REQUEST, &fields, out);
        }
    }
}

/// Decodes a request's body. Size limits are checked later, so that an oversized request gets its
/// own error response. An error from this function would close the whole channel.
pub fn decode_framed(body: &Bytes) -> Result<RequestFrame, DecodeError> {
    use client_request::Request::{Delete, Get, List, Put};
    let (kind, fields) = split(REQUEST, RPC_VERSION, body)?;
    let mut credit = None;
    let mut sent_after = None;
    let AnyRequestFields(id, timeout, request_id, request) = match kind {
        PUT => {
            let PutFields(id, timeout, key, value, condition, request_id) =
                flat::decode(REQUEST, fields)?;
            let condition = condition.check(body)?;
            let key = share(body, key);
            let value = share(body, value);
            AnyRequestFields(
                id,
                timeout,
                request_id,
                Put { key, value, condition, lease: Attach::None },
            )
        }
        DELETE => {
            let DeleteFields(id, timeout, key, condition, request_id) = decode(REQUEST, fields)?;
            let condition = condition.check(body)?;
            let key = share(body, key);
            AnyRequestFields(id, timeout, request_id, Delete { key, condition })
        }
        GET => {
            let GetFields(id, timeout, key, local) = flat::decode(REQUEST, fields)?;
            let key = share(body, key);
            let consistency = consistency(local);
            AnyRequestFields(id, timeout, None, Get { key, consistency, at: At::Newest })
        }
        LIST => {
            let ListFields(id, timeout, prefix, after, limit, keys_only, local) =
                decode(REQUEST, fields)?;
            let after = (!after.is_empty()).then(|| share(body, after));
            let prefix = share(body, prefix);
            let consistency = consistency(local);
            let detail = Detail::of(keys_only);
            let at = At::Newest;
            let scan = Scan { prefix, after, limit, detail, consistency, at };
            AnyRequestFields(id, timeout, None, List(scan))
        }
        POLL_WITH_CREDIT => {
            let CreditFields(id, timeout, pages, bytes, poll) = decode(REQUEST, fields)?;
            credit = Some(Credit { pages, bytes });
            AnyRequestFields(id, timeout, None, client_request::Request::Watch(poll))
        }
        ANY_REQUEST => decode(REQUEST, fields)?,
        DATED_REQUEST => {
            let DatedFields(id, timeout, request_id, request, nanos) = decode(REQUEST, fields)?;
            sent_after = Some(ClusterTime(nanos));
            AnyRequestFields(id, timeout, request_id, request)
        }
        found => return Err(DecodeError::Kind { what: REQUEST, found }),
    };
    let timeout = Duration::from_millis(u64::from(timeout)).min(TIMEOUT_MAX);
    let request_id = request_id.map(str::to_owned);
    let client_request = ClientRequest { request, request_id, sent_after };
    Ok(RequestFrame { id, timeout, client_request, credit })
}

fn consistency(local: bool) -> Consistency {
    if local { Consistency::Local } else { Consistency::Linearizable }
}

/// Appends a response's body.
pub fn encode_response(id: u64, result: Result<&Response, &Failure>, out: &mut Vec<u8>) {
    match result {
        Ok(Response::Written { revision }) => {
            flat::encode(RPC_VERSION, WRITTEN, &WrittenFields(id, *revision), out);
        }
        Ok(Response::Value(KeyValue { value, create_revision, mod_revision, version })) => {
            let fields = ValueFields(id, value, *mod_revision, *create_revision, *version);
            flat::encode(RPC_VERSION, VALUE, &fields, out);
        }
        Ok(Response::Listed(page)) => {
            let items = page.items.iter().map(item_fields).collect();
            encode(RPC_VERSION, LISTED, &ListedFields(id, page.revision, page.more, items), out);
        }
        Ok(Response::Events(page)) => {
            flat::encode(RPC_VERSION, EVENTS, &EventsFields::of(id, page), out);
        }
        Err(Failure { code, message, hint, revision, .. }) => {
            let fields = FailedFields(id, code.exact_name(), message, hint, *revision);
            encode(RPC_VERSION, FAILED, &fields, out);
        }
        Ok(other) => {
            let mut response = other.clone();
            let leases = match &mut response {
                Response::Lease(lease) => std::slice::from_mut(lease),
                Response::Leases { leases, .. } => &mut leases[..],
                _ => &mut [],
            };
            // A holder's login name is not part of this protocol.
            for lease in leases {
                lease.holder.iter_mut().for_each(|holder| holder.login = None);
            }
            encode(RPC_VERSION, ANY_RESPONSE, &AnyResponseFields(id, response), out);
        }
    }
}

fn item_fields(record: &Record) -> ItemFields<'_> {
    let Record { key, value, revision, create_revision, version } = record;
    ItemFields(key, value.as_deref(), *revision, *create_revision, *version)
}

/// Decodes a response's body into its id and result. Values share the buffer of `body`.
pub fn decode_response(body: &Bytes) -> Result<(u64, Result<Response, Failure>), DecodeError> {
    let (kind, fields) = split(RESPONSE, RPC_VERSION, body)?;
    match kind {
        WRITTEN => {
            let WrittenFields(id, revision) = flat::decode(RESPONSE, fields)?;
            Ok((id, Ok(Response::Written { revision })))
        }
        VALUE => {
            let ValueFields(id, value, mod_revision, create_revision, version) =
                flat::decode(RESPONSE, fields)?;
            let value = share(body, value);
            Ok((
                id,
                Ok(Response::Value(KeyValue { value, create_revision, mod_revision, version })),
            ))
        }
        LISTED => {
            let ListedFields(id, revision, more, items) = decode(RESPONSE, fields)?;
            let item = |ItemFields(key, value, revision, create_revision, version)| Record {
                key: share(body, key),
                value: value.map(|value| share(body, value)),
                revision,
                create_revision,
                version,
            };
            let items = items.into_iter().map(item).collect();
            Ok((id, Ok(Response::Listed(Page { revision, items, more }))))
        }
        FAILED => {
            let FailedFields(id, code, message, hint, revision) = decode(RESPONSE, fields)?;
            // A newer node may send an unknown error code, which must still count as a failure.
            let code = Code::from_exact_name(code).unwrap_or(Code::Internal);
            let message = message.to_owned();
            let hint = hint.to_owned();
            Ok((id, Err(Failure::decoded(code, message, hint, revision))))
        }
        EVENTS | CONTINUED_EVENTS => {
            let (id, page) = flat::decode::<EventsFields<'_>>(RESPONSE, fields)?.into_page(body);
            Ok((id, Ok(Response::Events(page))))
        }
        ANY_RESPONSE => {
            decode(RESPONSE, fields).map(|AnyResponseFields(id, found)| (id, Ok(found)))
        }
        found => Err(DecodeError::Kind { what: RESPONSE, found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::command::Condition;

    #[test]
    fn a_failure_arrives_unchanged() {
        let codes = [Code::Compacted, Code::FutureRevision, Code::Lost, Code::NoLease, Code::Busy];
        for code in codes {
            let failure = Failure::new(code, "the lease or lock is lost, says a key", "go on");
            let mut body = Vec::new();
            encode_response(7, Err(&failure), &mut body);
            assert_eq!(decode_response(&body.into()), Ok((7, Err(failure))));
        }
    }

    #[test]
    fn a_greeting_has_a_fixed_layout() {
        let header = b"\0\0\0\x04\x01\x01";
        assert_eq!(greeting(None, None, None), [&header[..], &NEWEST.to_be_bytes()].concat());
        for cluster in [None, Some(ClusterId(7))] {
            let body = greeting(cluster, None, None).slice(HEADER_BYTES..);
            assert_eq!(greeted_cluster(&body), cluster);
            assert!(!offers_push(&body));
            assert_eq!(greeted_time(&body), None);
            let time = Some(ClusterTime(9));
            let body = greeting(cluster, Some(OFFERS_PUSH), time).slice(HEADER_BYTES..);
            assert_eq!(greeted_cluster(&body), cluster);
            assert!(offers_push(&body));
            assert_eq!(greeted_time(&body), cluster.and(time));
        }
    }

    #[test]
    fn any_request_and_response_can_come_in_the_general_layout() {
        let body = Bytes::from_static(
            b"\x01\x05\x94\x07\x64\xa1r\x81\xa6Delete\x92\xc4\x01k\x81\xa8Revision\x09",
        );
        let request =
            client_request::Request::Delete { key: "k".into(), condition: Condition::Revision(9) };
        let client_request =
            ClientRequest { request, request_id: Some("r".to_owned()), sent_after: None };
        let timeout = Duration::from_millis(100);
        assert_eq!(
            decode_framed(&body),
            Ok(RequestFrame { id: 7, timeout, client_request, credit: None })
        );
        let body = Bytes::from_static(b"\x01\x05\x92\x07\x81\xa7Written\x91\x03");
        assert_eq!(decode_response(&body), Ok((7, Ok(Response::Written { revision: 3 }))));
    }
}

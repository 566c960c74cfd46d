//! The encoding of commands, the payloads of log entries that the key-value store applies.
//!
//! A command consists of a version byte, a kind byte that selects the operation, and MessagePack
//! fields. The fields begin with an *envelope*, which identifies the session and the request. Newer
//! kinds require a minimum *cluster version*, which is raised once all nodes have been upgraded.
//!
//! Decoding enforces all limits of `store::command`, so the store does not check them again.
//! [`super::marks`] may put a header with metadata in front of a command. Every decoder in this
//! file skips that header.

use super::marks::{WRAPPER_BYTES_MAX, begin_dated, begin_timed, unwrapped};
use crate::codec::condition::WireCondition;
use crate::codec::flat::{self, Flat, flat_struct};
use crate::codec::mirrors::RequestMirror;
use crate::codec::{DecodeError, decode, encode, share, split};
use crate::paxos::ballot::ClusterTime;
use crate::store::command::{LARGE_VALUE_BYTES_MAX, SessionId, VALUE_BYTES_MAX};
use crate::store::leases::scope::{LoginName, Requester, Scope, Span};
use crate::store::operation::{Command, Operation};
use crate::store::request::Request;
use crate::store::txn::Attach;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const COMMAND: &str = "command";

/// The format version of client commands.
const COMMAND_VERSION: u8 = 1;

const OPEN_SESSION: u8 = 0;
const CLOSE_SESSION: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;
const RAISE_VERSION: u8 = 4;
const PUBLISH_BUNDLE: u8 = 5;
/// A write request of any type. Requires cluster version 4.
const ANY_REQUEST: u8 = 6;
/// `Operation::RefuseId`, whose only field is the envelope. Requires cluster version 4.
const REFUSE_ID: u8 = 7;
/// A put and a delete that also record the user. Both require cluster version 4.
const PUT_BY: u8 = 8;
const DELETE_BY: u8 = 9;
/// A write request of any type, with the client's login name and the key ranges that the client may
/// write. Requires cluster version 5.
const SCOPED_REQUEST: u8 = 10;

/// The first byte of an envelope: MessagePack's marker for an array of five elements.
const ENVELOPE_MARKER: u8 = 0x95;

/// An estimate of the size of a command's small fields, used to size its buffer.
const OVERHEAD_BYTES: usize = 64;

/// Fields: session id, sequence number, `acknowledged_below`, principal, request id.
#[derive(Serialize, Deserialize)]
struct Envelope<'a>(u64, u64, u64, &'a str, Option<&'a str>);
flat_struct!(Envelope<'a>: 0 1 2 3 4);

impl Envelope<'_> {
    fn with(self, requester: Option<Requester>, operation: Operation) -> Command {
        let Envelope(session, sequence, acknowledged_below, principal, request_id) = self;
        Command {
            session: SessionId(session),
            sequence,
            acknowledged_below,
            principal: principal.to_owned(),
            request_id: request_id.map(str::to_owned),
            requester,
            operation,
        }
    }
}

/// Fields: envelope, nonce (big-endian).
#[derive(Serialize, Deserialize)]
struct OpenSession<'a>(#[serde(borrow)] Envelope<'a>, #[serde(with = "serde_bytes")] [u8; 16]);

/// Fields: envelope, key, value, condition.
#[derive(Serialize, Deserialize)]
struct Put<'a>(
    #[serde(borrow)] Envelope<'a>,
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(borrow)] WireCondition<'a>,
);

/// Fields: envelope, key, condition.
#[derive(Serialize, Deserialize)]
struct Delete<'a>(
    #[serde(borrow)] Envelope<'a>,
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(borrow)] WireCondition<'a>,
);

/// Fields: envelope, key, value, condition, user. A delete has an empty value.
#[derive(Serialize, Deserialize)]
struct WriteBy<'a>(
    #[serde(borrow)] Envelope<'a>,
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(with = "serde_bytes")] &'a [u8],
    #[serde(borrow)] WireCondition<'a>,
    &'a str,
);
flat_struct!(WriteBy<'a>: 0 1 2 3 4);

/// Fields: envelope, new cluster version.
#[derive(Serialize, Deserialize)]
struct RaiseVersion<'a>(#[serde(borrow)] Envelope<'a>, u16);

/// Publishes a trust bundle, the signed list of CAs. Fields: envelope, bundle version, bundle.
#[derive(Serialize, Deserialize)]
struct PublishBundle<'a>(
    #[serde(borrow)] Envelope<'a>,
    u64,
    #[serde(with = "serde_bytes")] &'a [u8],
);

/// Fields: envelope, user, request.
#[derive(Serialize, Deserialize)]
struct AnyRequest<'a>(
    #[serde(borrow)] Envelope<'a>,
    &'a str,
    #[serde(with = "RequestMirror")] Request,
);

/// Fields: envelope, user, request, key ranges that the user may write, login name.
#[derive(Serialize, Deserialize)]
struct ScopedRequest<'a>(
    #[serde(borrow)] Envelope<'a>,
    &'a str,
    #[serde(with = "RequestMirror")] Request,
    Option<Vec<Span>>,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<String>,
);

/// Encodes a command to be proposed.
///
/// `left` is the time until the client's deadline. It also selects the format: with `Some`, puts
/// and deletes use the newer formats that record the user. Callers must pass `None` below cluster
/// version 4, which introduced those formats.
pub fn encode_command(command: &Command, left: Option<Duration>) -> Bytes {
    encode_dated_command(command, left, None)
}

/// Like [`encode_command`], and also records `sent_after`: the write was first sent at or
/// after this time. The store needs it to refuse a delayed retry whose request ID it may have
/// forgotten. Callers must pass `None` below cluster version 8.
pub fn encode_dated_command(
    command: &Command,
    left: Option<Duration>,
    sent_after: Option<ClusterTime>,
) -> Bytes {
    let envelope = Envelope(
        command.session.0,
        command.sequence,
        command.acknowledged_below,
        &command.principal,
        command.request_id.as_deref(),
    );
    let mut out = Vec::with_capacity(WRAPPER_BYTES_MAX + estimated_size(command));
    if let Some(left) = left {
        begin_timed(left, &mut out);
    }
    if let Some(sent_after) = sent_after {
        begin_dated(sent_after, &mut out);
    }
    match &command.operation {
        Operation::OpenSession { nonce } => {
            let fields = OpenSession(envelope, nonce.to_be_bytes());
            encode(COMMAND_VERSION, OPEN_SESSION, &fields, &mut out);
        }
        Operation::CloseSession => {
            encode(COMMAND_VERSION, CLOSE_SESSION, &envelope, &mut out);
        }
        Operation::Request(request) => {
            let user = user_of(command);
            match command.requester.as_ref().filter(|it| it.scope.is_some() || it.login.is_some()) {
                Some(Requester { scope, login, .. }) => {
                    let spans = scope.as_ref().map(|scope| scope.spans().to_vec());
                    let login = login.as_ref().map(|login| login.as_str().to_owned());
                    let fields = ScopedRequest(envelope, user, request.clone(), spans, login);
                    encode(COMMAND_VERSION, SCOPED_REQUEST, &fields, &mut out);
                }
                None => encode_request(envelope, request, user, left.is_some(), &mut out),
            }
        }
        Operation::RefuseId => encode(COMMAND_VERSION, REFUSE_ID, &(envelope,), &mut out),
        Operation::RaiseVersion { to } => {
            let fields = RaiseVersion(envelope, *to);
            encode(COMMAND_VERSION, RAISE_VERSION, &fields, &mut out);
        }
        Operation::PublishBundle { epoch, signed } => {
            let fields = PublishBundle(envelope, *epoch, signed);
            encode(COMMAND_VERSION, PUBLISH_BUNDLE, &fields, &mut out);
        }
    }
    Bytes::from(out)
}

fn user_of(command: &Command) -> &str {
    command.requester.as_ref().map_or("", |client| &client.user)
}

/// Encodes a write. `is_new_cluster` means that the cluster version is at least 4.
fn encode_request(
    envelope: Envelope<'_>,
    request: &Request,
    user: &str,
    is_new_cluster: bool,
    out: &mut Vec<u8>,
) {
    // A *plain* request is one that cluster version 1 already supported. Only plain requests can
    // use the dedicated put and delete formats, which have that version's size limits. Other
    // requests, such as a put with a larger value, use `ANY_REQUEST`.
    let is_plain = request.properties().is_plain;
    match request {
        Request::Put { key, value, condition, .. } if is_plain && is_new_cluster => {
            let fields = WriteBy(envelope, key, value, condition.into(), user);
            flat::encode(COMMAND_VERSION, PUT_BY, &fields, out);
        }
        Request::Delete { key, condition } if is_plain && is_new_cluster => {
            let fields = WriteBy(envelope, key, &[], condition.into(), user);
            flat::encode(COMMAND_VERSION, DELETE_BY, &fields, out);
        }
        Request::Put { key, value, condition, .. } if is_plain => {
            encode(COMMAND_VERSION, PUT, &Put(envelope, key, value, condition.into()), out);
        }
        Request::Delete { key, condition } if is_plain => {
            encode(COMMAND_VERSION, DELETE, &Delete(envelope, key, condition.into()), out);
        }
        newer => {
            encode(COMMAND_VERSION, ANY_REQUEST, &AnyRequest(envelope, user, newer.clone()), out);
        }
    }
}

/// Returns the client request in a command, regardless of the cluster version that the request
/// needs. Returns `None` for any other command.
pub fn request_in(input: &Bytes) -> Option<Request> {
    decode_command(input).ok()?.operation.request().cloned()
}

/// Returns whether the input is a command that publishes a trust bundle. Only the header is read,
/// so this is cheap enough for scanning thousands of entries.
pub fn publishes_bundle(input: &Bytes) -> bool {
    matches!(split(COMMAND, COMMAND_VERSION, unwrapped(input)), Ok((PUBLISH_BUNDLE, _)))
}

/// Returns whether the command is `Operation::RefuseId`. A node proposes that operation instead of
/// a write when the store has no space to record the write's request id.
pub fn refuses_request_id(input: &Bytes) -> bool {
    decode_command(input).is_ok_and(|command| command.operation == Operation::RefuseId)
}

/// Returns the key of a command that has one of the dedicated put or delete formats. Does not check
/// size limits.
pub fn written_key(input: &[u8]) -> Option<&[u8]> {
    match split(COMMAND, COMMAND_VERSION, unwrapped(input)).ok()? {
        (PUT, fields) => decode(COMMAND, fields).ok().map(|Put(_, key, ..)| key),
        (DELETE, fields) => decode(COMMAND, fields).ok().map(|Delete(_, key, _)| key),
        (PUT_BY | DELETE_BY, fields) => {
            flat::decode(COMMAND, fields).ok().map(|WriteBy(_, key, ..)| key)
        }
        _ => None,
    }
}

/// Returns a command's session id and sequence number without decoding the rest, or `None` if the
/// input is not a command.
///
/// A command that opens a session has no session id or sequence number yet. It is identified
/// instead by `SessionId::NONE` and its 128-bit nonce, reduced to 64 bits with XOR.
pub fn request_number(input: &[u8]) -> Option<(u64, u64)> {
    let (kind, fields) = split(COMMAND, COMMAND_VERSION, unwrapped(input)).ok()?;
    let envelope = match kind {
        OPEN_SESSION if planted!(SessionOpenedTwice) => return None,
        OPEN_SESSION => {
            let OpenSession(_, nonce) = decode(COMMAND, fields).ok()?;
            let nonce = u128::from_be_bytes(nonce);
            return Some((SessionId::NONE.0, (nonce >> 64) as u64 ^ nonce as u64));
        }
        CLOSE_SESSION => fields,
        // The envelope is the first element of an array, so skip the array's marker byte.
        _ => fields.get(1..)?,
    };
    let [ENVELOPE_MARKER, numbers @ ..] = envelope else { return None };
    let mut numbers = numbers;
    Some((u64::unpack(&mut numbers)?, u64::unpack(&mut numbers)?))
}

/// Decodes a command. The key and value of a plain write share the buffer of `input`.
///
/// # Errors
/// Fails if the input is malformed, has an unknown version, or exceeds a limit.
pub fn decode_command(input: &Bytes) -> Result<Command, DecodeError> {
    let mut requester = None;
    let lease = Attach::None;
    let (kind, fields) = split(COMMAND, COMMAND_VERSION, unwrapped(input))?;
    let (envelope, operation) = match kind {
        OPEN_SESSION => {
            let OpenSession(envelope, nonce) = decode(COMMAND, fields)?;
            (envelope, Operation::OpenSession { nonce: u128::from_be_bytes(nonce) })
        }
        CLOSE_SESSION => (decode(COMMAND, fields)?, Operation::CloseSession),
        PUT => {
            let Put(envelope, key, value, condition) = decode(COMMAND, fields)?;
            let condition = condition.check(input)?;
            let key = share(input, key);
            let value = share(input, value);
            (envelope, Operation::Request(Request::Put { key, value, condition, lease }))
        }
        DELETE => {
            let Delete(envelope, key, condition) = decode(COMMAND, fields)?;
            let condition = condition.check(input)?;
            (envelope, Operation::Request(Request::Delete { key: share(input, key), condition }))
        }
        PUT_BY | DELETE_BY => {
            let WriteBy(envelope, key, value, condition, name) = flat::decode(COMMAND, fields)?;
            let key = share(input, key);
            let condition = condition.check(input)?;
            requester = Some(Requester { user: name.into(), ..Requester::default() });
            let request = match kind {
                PUT_BY => Request::Put { key, value: share(input, value), condition, lease },
                _ => Request::Delete { key, condition },
            };
            (envelope, Operation::Request(request))
        }
        REFUSE_ID => (decode::<(Envelope<'_>,)>(COMMAND, fields)?.0, Operation::RefuseId),
        RAISE_VERSION => {
            let RaiseVersion(envelope, to) = decode(COMMAND, fields)?;
            (envelope, Operation::RaiseVersion { to })
        }
        PUBLISH_BUNDLE => {
            let PublishBundle(envelope, epoch, signed) = decode(COMMAND, fields)?;
            (envelope, Operation::PublishBundle { epoch, signed: share(input, signed) })
        }
        ANY_REQUEST => {
            let AnyRequest(envelope, name, request) = decode(COMMAND, fields)?;
            check_write(&request)?;
            requester = Some(Requester { user: name.into(), ..Requester::default() });
            (envelope, Operation::Request(request))
        }
        SCOPED_REQUEST => {
            let ScopedRequest(envelope, name, request, spans, login) = decode(COMMAND, fields)?;
            check_write(&request)?;
            let login = login.and_then(|login| LoginName::new(login.as_bytes()));
            requester = Some(Requester { user: name.into(), scope: spans.map(Scope::new), login });
            (envelope, Operation::Request(request))
        }
        found => return Err(DecodeError::Kind { what: COMMAND, found }),
    };
    let command = envelope.with(requester, operation);
    // The dedicated put and delete formats keep the smaller value limit of cluster version 1.
    let value_bytes_max = if matches!(kind, ANY_REQUEST | SCOPED_REQUEST) {
        LARGE_VALUE_BYTES_MAX
    } else {
        VALUE_BYTES_MAX
    };
    command.check_limits(value_bytes_max).map_err(|error| DecodeError::invalid(COMMAND, error))?;
    Ok(command)
}

fn check_write(request: &Request) -> Result<(), DecodeError> {
    match request {
        _ if !request.properties().writes() => {
            Err(DecodeError::invalid(COMMAND, "it contains a read"))
        }
        Request::Txn { txn, .. } if txn.check().is_err() => {
            Err(DecodeError::invalid(COMMAND, "its transaction is invalid"))
        }
        _ => Ok(()),
    }
}

fn estimated_size(command: &Command) -> usize {
    let names = command.principal.len() + command.request_id.as_ref().map_or(0, String::len);
    OVERHEAD_BYTES + names + user_of(command).len() + command.operation.bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::command::Condition;

    #[test]
    fn the_general_layout_names_the_user_and_holds_no_read() {
        let head = b"\x01\x06\x93\x95\x08\x02\x01\xa4node\xc0\xa5alice\x81";
        let with = |request: &[u8]| Bytes::from([head, request].concat());
        let delete = with(b"\xa6Delete\x92\xc4\x01k\xa6Always");
        let command = decode_command(&delete).unwrap();
        assert_eq!((user_of(&command), &command.principal[..]), ("alice", "node"));
        let request = Request::Delete { key: "k".into(), condition: Condition::Always };
        assert_eq!(command.operation, Operation::Request(request));
        assert_eq!(request_number(&delete), Some((8, 2)));
        let get = decode_command(&with(b"\xa3Get\x93\xc4\x01k\xa5Local\xa6Newest"));
        assert_eq!(get, Err(DecodeError::invalid(COMMAND, "it contains a read")));
    }

    #[test]
    fn a_request_is_known_by_its_first_bytes() {
        let command = |operation| Command {
            session: SessionId(1 << 40),
            sequence: 200,
            acknowledged_below: 3,
            principal: "p".to_owned(),
            requester: None,
            request_id: Some("r".to_owned()),
            operation,
        };
        let key = Bytes::from_static(b"k");
        let value = Bytes::from_static(b"v");
        for operation in [
            Operation::Request(Request::Put {
                key: key.clone(),
                value,
                condition: Condition::Always,
                lease: Attach::None,
            }),
            Operation::Request(Request::Delete { key, condition: Condition::Revision(7) }),
            Operation::CloseSession,
            Operation::RaiseVersion { to: 2 },
            Operation::PublishBundle { epoch: 2, signed: Bytes::from_static(b"s") },
        ] {
            let encoded = encode_command(&command(operation), None);
            assert_eq!(request_number(&encoded), Some((1 << 40, 200)), "{encoded:?}");
        }
        let opens = encode_command(&command(Operation::OpenSession { nonce: 4 << 64 | 1 }), None);
        assert_eq!(request_number(&opens), Some((0, 5)));
        for other in [&b""[..], b"\x01\x02", b"\x01\x02\x94\x95", b"\x01\x02\x94\x95\x01"] {
            assert_eq!(request_number(other), None, "{other:?}");
        }
    }
}

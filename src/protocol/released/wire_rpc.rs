//! The backward-compatible version of `wire::rpc`, the binary client protocol.

use super::wire_request::verb_of;
use super::wire_verb::Verb;
use crate::released::wire_failure::Failure;
use crate::store::request::Page;
use crate::store::view::KeyValue;
use crate::wire::DecodeError;
use crate::wire::client_request::{
    self, At, Attach, ClientRequest, Condition, Consistency, Detail, Response, Scan,
};
use crate::wire::rpc::{self, RequestFrame};
use bytes::Bytes;
use std::time::Duration;

/// A key-value operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Store a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The condition that the key must satisfy.
        condition: Condition,
        /// An idempotency key, which prevents a retry from being applied twice.
        request_id: Option<String>,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: Bytes,
        /// The condition that the key must satisfy.
        condition: Condition,
        /// An idempotency key, which prevents a retry from being applied twice.
        request_id: Option<String>,
    },
    /// Read a value.
    Get {
        /// The key to read.
        key: Bytes,
        /// The consistency level of the read.
        consistency: Consistency,
    },
    /// List the keys under a prefix.
    List {
        /// The prefix that the keys must start with.
        prefix: Bytes,
        /// If set, only keys that sort after this key are listed.
        after: Option<Bytes>,
        /// The maximum number of keys to return.
        limit: Option<u64>,
        /// Whether to omit the values.
        keys_only: bool,
        /// The consistency level of the read.
        consistency: Consistency,
    },
}

/// An operation together with its id and timeout, as sent to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// An id that the client chooses and the response echoes.
    pub id: u64,
    /// The request's timeout.
    pub timeout: Duration,
    /// The requested operation.
    pub call: Call,
}

/// The response to a successful call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The result of a put or a delete.
    Written {
        /// The store's revision after the write.
        revision: u64,
    },
    /// The result of a get.
    Value {
        /// The key's value.
        value: Bytes,
        /// The revision at which the key was last modified.
        revision: u64,
        /// The revision at which the key was created.
        create_revision: u64,
        /// The number of writes to the key since it was created.
        version: u64,
    },
    /// The result of a list, in key order.
    Listed(Page),
}

impl Call {
    /// Creates an unconditional put.
    pub fn put(key: Bytes, value: Bytes) -> Call {
        Call::Put { key, value, condition: Condition::Always, request_id: None }
    }

    /// Creates an unconditional delete.
    pub fn delete(key: Bytes) -> Call {
        Call::Delete { key, condition: Condition::Always, request_id: None }
    }

    /// Validates the call and converts it to the equivalent command-line subcommand.
    ///
    /// # Errors
    /// Returns a `usage` or `too_large` error.
    pub fn into_verb(self) -> Result<Verb, Failure> {
        let asked = ClientRequest::from(self);
        asked.check()?;
        verb_of(asked, false)
    }

    /// Returns whether the call can be retried on another node without taking effect twice.
    pub fn is_repeatable(&self) -> bool {
        ClientRequest::from(self.clone()).is_retryable()
    }

    pub(super) fn of(ClientRequest { request, request_id, .. }: ClientRequest) -> Option<Call> {
        use client_request::Request::{Delete, Get, List, Put};
        Some(match request {
            Put { key, value, condition, lease: Attach::None } => {
                Call::Put { key, value, condition, request_id }
            }
            Delete { key, condition } => Call::Delete { key, condition, request_id },
            Get { key, consistency, at: At::Newest } => Call::Get { key, consistency },
            List(Scan { prefix, after, limit, detail, consistency, at: At::Newest })
                if detail != Detail::Count =>
            {
                let keys_only = detail == Detail::Keys;
                Call::List { prefix, after, limit, keys_only, consistency }
            }
            _ => return None,
        })
    }
}

impl From<Call> for ClientRequest {
    fn from(call: Call) -> ClientRequest {
        use client_request::Request::{Delete, Get, List, Put};
        let (request, request_id) = match call {
            Call::Put { key, value, condition, request_id } => {
                (Put { key, value, condition, lease: Attach::None }, request_id)
            }
            Call::Delete { key, condition, request_id } => (Delete { key, condition }, request_id),
            Call::Get { key, consistency } => (Get { key, consistency, at: At::Newest }, None),
            Call::List { prefix, after, limit, keys_only, consistency } => {
                let (detail, at) = (Detail::of(keys_only), At::Newest);
                (List(Scan { prefix, after, limit, detail, consistency, at }), None)
            }
        };
        ClientRequest { request, request_id, sent_after: None }
    }
}

impl Reply {
    /// Converts a `Response`, the type that the client uses today, to a `Reply`. Fails for a kind
    /// of response that no [`Call`] can produce.
    #[doc(hidden)] // Internal.
    pub fn of(response: Response) -> Result<Reply, Failure> {
        Ok(match response {
            Response::Written { revision } => Reply::Written { revision },
            Response::Value(KeyValue { value, create_revision, mod_revision, version }) => {
                Reply::Value { value, revision: mod_revision, create_revision, version }
            }
            Response::Listed(page) => Reply::Listed(page),
            _ => return Err(rpc::mismatch().into()),
        })
    }
}

impl From<Reply> for Response {
    fn from(reply: Reply) -> Response {
        match reply {
            Reply::Written { revision } => Response::Written { revision },
            Reply::Value { value, revision, create_revision, version } => {
                Response::Value(KeyValue {
                    value,
                    create_revision,
                    mod_revision: revision,
                    version,
                })
            }
            Reply::Listed(page) => Response::Listed(page),
        }
    }
}

/// Appends the body of a request frame to `out`.
pub fn encode_request(request: &Request, out: &mut Vec<u8>) {
    rpc::encode_framed(request.id, request.timeout, &request.call.clone().into(), out);
}

/// Decodes the body of a request frame. The key and value are slices of `body` and are not copied.
///
/// A request that exceeds the size limits is still decoded, because the caller needs its id to send
/// an error response. [`Call::into_verb`] checks the limits.
///
/// # Errors
/// Fails if the body is malformed or has an unknown version.
pub fn decode_request(body: &Bytes) -> Result<Request, DecodeError> {
    let RequestFrame { id, timeout, client_request: asked, .. } = rpc::decode_framed(body)?;
    let newer = DecodeError::Kind { what: rpc::REQUEST, found: rpc::ANY_REQUEST };
    Ok(Request { id, timeout, call: Call::of(asked).ok_or(newer)? })
}

/// Appends the body of a response frame to `out`.
pub fn encode_answer(id: u64, answer: Result<&Reply, &Failure>, out: &mut Vec<u8>) {
    let response = answer.map(|reply| Response::from(reply.clone()));
    rpc::encode_response(id, response.map_err(Failure::current).as_ref(), rpc::Dialect::First, out);
}

/// Decodes the body of a response frame into its request's id and the result. Values are slices of
/// `body` and are not copied.
///
/// # Errors
/// Fails if the body is malformed or has an unknown version.
pub fn decode_answer(body: &Bytes) -> Result<(u64, Result<Reply, Failure>), DecodeError> {
    let (id, response) = rpc::decode_response(body)?;
    Ok((id, response.map_err(Failure::from).and_then(Reply::of)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::released::wire_failure::Code;
    use crate::store::request::Record;
    use proptest::prelude::*;

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
    }

    fn condition() -> impl Strategy<Value = Condition> {
        prop_oneof![
            Just(Condition::Always),
            Just(Condition::Absent),
            bytes().prop_map(Condition::Value),
            any::<u64>().prop_map(Condition::Revision),
        ]
    }

    fn call() -> impl Strategy<Value = Call> {
        let id = || proptest::option::of("[a-z]{1,8}");
        let consistency = || prop_oneof![Just(Consistency::Local), Just(Consistency::Linearizable)];
        let after = || proptest::option::of(bytes().prop_filter("not none", |b| !b.is_empty()));
        prop_oneof![
            (bytes(), bytes(), condition(), id()).prop_map(
                |(key, value, condition, request_id)| {
                    Call::Put { key, value, condition, request_id }
                }
            ),
            (bytes(), condition(), id()).prop_map(|(key, condition, request_id)| Call::Delete {
                key,
                condition,
                request_id
            }),
            (bytes(), consistency()).prop_map(|(key, consistency)| Call::Get { key, consistency }),
            (bytes(), after(), any::<Option<u64>>(), any::<bool>(), consistency()).prop_map(
                |(prefix, after, limit, keys_only, consistency)| Call::List {
                    prefix,
                    after,
                    limit,
                    keys_only,
                    consistency
                }
            ),
        ]
    }

    fn reply() -> impl Strategy<Value = Result<Reply, Failure>> {
        let record = (bytes(), proptest::option::of(bytes()), any::<[u64; 3]>()).prop_map(
            |(key, value, [revision, create_revision, version])| Record {
                key,
                value,
                revision,
                create_revision,
                version,
            },
        );
        let page = (any::<u64>(), proptest::collection::vec(record, 0..4), any::<bool>())
            .prop_map(|(revision, items, more)| Page { revision, items, more });
        prop_oneof![
            any::<u64>().prop_map(|revision| Ok(Reply::Written { revision })),
            (bytes(), any::<[u64; 3]>()).prop_map(
                |(value, [revision, create_revision, version])| Ok(Reply::Value {
                    value,
                    revision,
                    create_revision,
                    version
                })
            ),
            page.prop_map(|page| Ok(Reply::Listed(page))),
            ("[a-z]{0,9}", any::<Option<u64>>()).prop_map(|(message, revision)| {
                Err(Failure { revision, ..Failure::new(Code::Busy, message, "wait") })
            }),
        ]
    }

    #[test]
    fn the_layout_is_the_one_that_was_agreed() {
        let request = Request {
            id: 7,
            timeout: Duration::from_secs(5),
            call: Call::Put {
                key: Bytes::from_static(b"k"),
                value: Bytes::from_static(b"v"),
                condition: Condition::Always,
                request_id: None,
            },
        };
        let mut out = Vec::new();
        encode_request(&request, &mut out);
        let hex: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "01019607cd1388c4016bc401769300c40000c0");
        let mut out = Vec::new();
        encode_answer(7, Ok(&Reply::Written { revision: 9 }), &mut out);
        assert_eq!(out, [1, 1, 0x92, 7, 9]);
    }

    #[test]
    fn another_version_and_unknown_kinds_are_told_apart() {
        let decode = |bytes: &'static [u8]| decode_request(&Bytes::from_static(bytes)).unwrap_err();
        assert!(matches!(decode(&[1]), DecodeError::Short { .. }));
        assert!(matches!(decode(&[2, 1, 0x90]), DecodeError::Version { found: 2, .. }));
        assert!(matches!(decode(&[1, 99, 0x90]), DecodeError::Kind { found: 99, .. }));
    }

    #[test]
    fn limits_are_failures_that_can_be_answered() {
        let get = |bytes: usize| {
            let key = Bytes::from(vec![b'k'; bytes]);
            Call::Get { key, consistency: Consistency::Local }.into_verb()
        };
        assert_eq!(get(0).unwrap_err().code, Code::Usage);
        assert!(get(4096).is_ok());
        assert_eq!(get(4097).unwrap_err().code, Code::TooLarge);
    }

    proptest! {
        #[test]
        fn requests_round_trip(id: u64, call in call()) {
            let request = Request { id, timeout: Duration::from_millis(250), call };
            let mut out = Vec::new();
            encode_request(&request, &mut out);
            prop_assert_eq!(decode_request(&out.into()).unwrap(), request);
        }

        #[test]
        fn responses_round_trip(id: u64, reply in reply()) {
            let mut out = Vec::new();
            encode_answer(id, reply.as_ref(), &mut out);
            prop_assert_eq!(decode_answer(&out.into()).unwrap(), (id, reply));
        }

        #[test]
        fn no_bytes_make_it_panic(
            kind in 0u8..6,
            body in proptest::collection::vec(any::<u8>(), 0..60),
        ) {
            let mut input = vec![rpc::RPC_VERSION, kind];
            input.extend(body);
            let input = Bytes::from(input);
            if let Ok(request) = decode_request(&input) {
                let _verb = request.call.into_verb();
            }
            let _answer = decode_answer(&input);
        }
    }
}

//! The released types and functions of [`super::rpc`], as adapters for the program's own
//! [`ClientRequest`] and [`Response`]. They get no new variants.

use super::DecodeError;
use super::client_request::{
    self, At, Attach, ClientRequest, Condition, Consistency, Detail, Response, Scan,
};
use super::failure::Failure;
use super::rpc::{self, Framed};
use super::words::line::verb_of;
use super::words::verb::Verb;
use crate::store::request::Page;
use crate::store::view::KeyValue;
use bytes::Bytes;
use std::time::Duration;

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Store a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// Its new value.
        value: Bytes,
        /// What must hold of the key.
        condition: Condition,
        /// Makes a retry apply once.
        request_id: Option<String>,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: Bytes,
        /// What must hold of the key.
        condition: Condition,
        /// Makes a retry apply once.
        request_id: Option<String>,
    },
    /// Read a value.
    Get {
        /// The key to read.
        key: Bytes,
        /// How fresh the answer must be.
        consistency: Consistency,
    },
    /// Read many keys.
    List {
        /// What they start with.
        prefix: Bytes,
        /// Only keys behind this one.
        after: Option<Bytes>,
        /// At most so many.
        limit: Option<u64>,
        /// Without values.
        keys_only: bool,
        /// How fresh the answer must be.
        consistency: Consistency,
    },
}

/// A call on its way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Chosen by the client; the answer carries it.
    pub id: u64,
    /// Give up after this long.
    pub timeout: Duration,
    /// What is asked for.
    pub call: Call,
}

/// What a call gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The store's revision with the change in it.
    Written {
        /// That revision.
        revision: u64,
    },
    /// What is stored.
    Value {
        /// The bytes.
        value: Bytes,
        /// When the key was last changed.
        revision: u64,
        /// When it came into being.
        create_revision: u64,
        /// How often it was written since.
        version: u64,
    },
    /// Keys in order.
    Listed(Page),
}

impl Call {
    /// Stores a value, whatever the key holds.
    pub fn put(key: Bytes, value: Bytes) -> Call {
        Call::Put { key, value, condition: Condition::Always, request_id: None }
    }

    /// Removes a key, whatever it holds.
    pub fn delete(key: Bytes) -> Call {
        Call::Delete { key, condition: Condition::Always, request_id: None }
    }

    /// The verb that it stands for, if it is within the limits.
    ///
    /// # Errors
    /// `usage` or `too_large`.
    pub fn into_verb(self) -> Result<Verb, Failure> {
        let asked = ClientRequest::from(self);
        asked.check()?;
        verb_of(asked, false)
    }

    /// Whether it can be asked again, elsewhere, without anything happening twice.
    pub fn is_repeatable(&self) -> bool {
        ClientRequest::from(self.clone()).is_repeatable()
    }

    pub(crate) fn of(ClientRequest { request, request_id }: ClientRequest) -> Option<Call> {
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
        ClientRequest { request, request_id }
    }
}

impl Reply {
    /// The reply that a response to a [`Call`] stands for.
    pub(crate) fn of(response: Response) -> Result<Reply, Failure> {
        Ok(match response {
            Response::Written { revision } => Reply::Written { revision },
            Response::Value(KeyValue { value, create_revision, mod_revision, version }) => {
                Reply::Value { value, revision: mod_revision, create_revision, version }
            }
            Response::Listed(page) => Reply::Listed(page),
            _ => return Err(rpc::mismatch()),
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

/// Appends a request's body.
pub fn encode_request(request: &Request, out: &mut Vec<u8>) {
    rpc::encode_framed(request.id, request.timeout, &request.call.clone().into(), out);
}

/// Reads a request's body. Key and value stay slices of it.
///
/// # Errors
/// When the bytes are no request of a known version. Limits are not looked at: [`Call::into_verb`]
/// does, and its failure can be answered.
pub fn decode_request(body: &Bytes) -> Result<Request, DecodeError> {
    let Framed { id, timeout, asked } = rpc::decode_framed(body)?;
    let newer = DecodeError::Kind { what: rpc::REQUEST, found: rpc::ANY_REQUEST };
    Ok(Request { id, timeout, call: Call::of(asked).ok_or(newer)? })
}

/// Appends an answer's body.
pub fn encode_answer(id: u64, answer: Result<&Reply, &Failure>, out: &mut Vec<u8>) {
    let response = answer.map(|reply| Response::from(reply.clone()));
    rpc::encode_response(id, response.as_ref().map_err(|failure| *failure), out);
}

/// Reads an answer's body: the id it carries, and the answer. Values stay slices of it.
///
/// # Errors
/// When the bytes are no answer of a known version.
pub fn decode_answer(body: &Bytes) -> Result<(u64, Result<Reply, Failure>), DecodeError> {
    let (id, response) = rpc::decode_response(body)?;
    Ok((id, response.and_then(Reply::of)))
}

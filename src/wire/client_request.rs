//! A client's request as all interfaces hand it on, and the one encoding of requests and responses.
//!
//! Frames ([`super::rpc`]) and commands ([`super::log::command`]) have released layouts for put,
//! get, delete and list, and keep writing those. Everything newer is carried by both as the mirrors
//! here encode it. A mirror lists every variant, so a new request does not compile without its
//! encoding. Variants are encoded by name; their fields keep their order.

use super::failure::Failure;
use super::words::request::{check_key_length, check_value_length};
pub(crate) use crate::store::command::Condition;
use crate::store::command::REQUEST_ID_BYTES_MAX;
use crate::store::request::Page;
pub(crate) use crate::store::request::{Consistency, Kind, Request, Response, Scan};
use crate::store::view::KeyValue;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A request, and the id under which a write can be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClientRequest {
    pub(crate) request: Request,
    pub(crate) request_id: Option<String>,
}

impl From<Request> for ClientRequest {
    fn from(request: Request) -> ClientRequest {
        ClientRequest { request, request_id: None }
    }
}

impl ClientRequest {
    pub(crate) fn writes(&self) -> bool {
        self.request.facts().writes()
    }

    /// Whether it can be asked again, elsewhere, without anything happening twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.request_id.is_some() || !self.writes()
    }

    /// Refuses what is beyond a limit, with `usage` or `too_large`.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let facts = self.request.facts();
        match facts.scan() {
            None if facts.key().is_empty() => return Err(empty_key()),
            None => {}
            Some(scan) => check_key_length(scan.after.as_ref().map_or(0, Bytes::len))?,
        }
        check_key_length(facts.key().len())?;
        check_value_length(facts.adds().map_or(0, Bytes::len))?;
        check_value_length(facts.compares().map_or(0, Bytes::len))?;
        let id = self.request_id.as_deref();
        if id.is_some_and(|id| id.is_empty() || id.len() > REQUEST_ID_BYTES_MAX) {
            return Err(Failure::usage(
                "the request id is empty or too long",
                format!("use 1 to {REQUEST_ID_BYTES_MAX} bytes"),
            ));
        }
        Ok(())
    }
}

pub(crate) fn empty_key() -> Failure {
    Failure::usage("the key is empty", "a key holds at least one byte")
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Request")]
pub(super) enum RequestMirror {
    Put {
        key: Bytes,
        value: Bytes,
        #[serde(with = "ConditionMirror")]
        condition: Condition,
    },
    Get {
        key: Bytes,
        #[serde(with = "ConsistencyMirror")]
        consistency: Consistency,
    },
    Delete {
        key: Bytes,
        #[serde(with = "ConditionMirror")]
        condition: Condition,
    },
    List(#[serde(with = "ScanMirror")] Scan),
}

/// The skipped ones have released layouts.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Response")]
pub(super) enum ResponseMirror {
    Written {
        revision: u64,
    },
    #[serde(skip)]
    Value(KeyValue),
    #[serde(skip)]
    Listed(Page),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Condition")]
enum ConditionMirror {
    Always,
    Absent,
    Value(Bytes),
    Revision(u64),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Consistency")]
enum ConsistencyMirror {
    Local,
    Linearizable,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Scan")]
struct ScanMirror {
    prefix: Bytes,
    after: Option<Bytes>,
    limit: Option<u64>,
    keys_only: bool,
    #[serde(with = "ConsistencyMirror")]
    consistency: Consistency,
}

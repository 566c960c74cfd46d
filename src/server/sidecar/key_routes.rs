//! Translates HTTP requests under `/v1/kv` into get, put, delete and list requests.
//!
//! Standard headers are used where possible: `If-Match` and `If-None-Match` make a request
//! conditional, and `Idempotency-Key` is the request id that deduplicates retries.

use super::conditions::Revisions;
use super::target::Query;
use bytes::Bytes;
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::words::operands::{parse_lease, parse_ttl};
use paxos_ssh_interface::command::words::request::{
    Consistency, LIST_LIMIT_MAX, number, parse_id, parse_timeout,
};
use paxos_ssh_interface::wire::client_request::{At, Attach, ClientRequest, Detail, Request, Scan};
use paxos_ssh_interface::wire::error::Failure;
use std::time::Duration;

/// The unparsed values of the headers that affect a key request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Headers<'a> {
    /// `If-Match`.
    pub if_match: Option<&'a [u8]>,
    /// `If-None-Match`.
    pub if_none_match: Option<&'a [u8]>,
    /// `Idempotency-Key`.
    pub idempotency_key: Option<&'a [u8]>,
}

/// The parts of an HTTP request that a route needs.
pub(crate) struct Parts<'a> {
    /// The key from the path. Empty if the route has no key.
    pub(crate) key: Bytes,
    pub(crate) body: Bytes,
    pub(crate) query: &'a str,
    pub(crate) headers: Headers<'a>,
    /// The timeout to use if the request does not specify one.
    pub(crate) timeout: Duration,
}

/// A cluster request translated from HTTP, with the options for its response.
pub(crate) struct HttpCall {
    pub(crate) request: ClientRequest,
    pub(crate) timeout: Duration,
    /// Whether the write has an `If-Match` or `If-None-Match` header.
    pub(crate) has_precondition: bool,
    /// Whether to return the value as raw bytes, regardless of the `Accept` header.
    pub(crate) is_raw: bool,
}

impl HttpCall {
    pub(crate) fn new(request: ClientRequest, timeout: Duration) -> HttpCall {
        HttpCall { request, timeout, has_precondition: false, is_raw: false }
    }
}

pub(crate) fn read_get(parts: Parts<'_>) -> Result<HttpCall, Failure> {
    let query = Query::read(parts.query, &["revision", "consistency", "raw", "timeout"])?;
    let consistency = consistency(&query)?;
    let at = at(&query)?;
    let request = Request::Get { key: parts.key, consistency, at }.into();
    Ok(HttpCall {
        is_raw: query.switch("raw")?,
        ..HttpCall::new(request, limit(&query, parts.timeout)?)
    })
}

/// Returns the revision to read at: the parameter `revision`, or else the newest.
fn at(query: &Query) -> Result<At, Failure> {
    let revision = query.get("revision").map(|text| number(text, "revision", 1, u64::MAX >> 1));
    Ok(revision.transpose()?.map_or(At::Newest, At::Revision))
}

pub(crate) fn read_put(parts: Parts<'_>) -> Result<HttpCall, Failure> {
    let query = Query::read(parts.query, &["revision", "lease", "ttl", "keep_lease", "timeout"])?;
    let lease = match (query.get("lease"), query.get("ttl"), query.switch("keep_lease")?) {
        (Some(id), None, false) => Attach::Lease(parse_lease(id)?),
        (None, Some(ttl), false) => Attach::Ttl(parse_ttl(ttl, "ttl")?),
        (None, None, true) => Attach::Keep,
        (None, None, false) => Attach::None,
        _ => {
            let message = "keep_lease, lease and ttl cannot be used together";
            return Err(Failure::usage(message, "give one of them"));
        }
    };
    let value = parts.body.clone();
    read_write(parts, &query, |key, condition| Request::Put { key, value, condition, lease })
}

pub(crate) fn read_delete(parts: Parts<'_>) -> Result<HttpCall, Failure> {
    let query = Query::read(parts.query, &["revision", "timeout"])?;
    read_write(parts, &query, |key, condition| Request::Delete { key, condition })
}

fn read_write(
    parts: Parts<'_>,
    query: &Query,
    request: impl FnOnce(Bytes, Condition) -> Request,
) -> Result<HttpCall, Failure> {
    let precondition = Revisions::for_write(parts.headers)?;
    let has_precondition = precondition.is_some();
    let request = match (precondition, query.get("revision")) {
        (Some(_), Some(_)) => {
            let message = "revision cannot be used together with a conditional header";
            return Err(Failure::usage(message, "remove one of them"));
        }
        (None, Some(revision)) => {
            let revision = number(revision, "revision", 0, u64::MAX)?;
            request(parts.key, Condition::unchanged_since(revision))
        }
        (Some(revisions), None) => revisions.guard(parts.key, request)?,
        (None, None) => request(parts.key, Condition::Always),
    };
    let request_id = parts.headers.idempotency_key.map(request_id).transpose()?;
    let call =
        HttpCall::new(ClientRequest { request_id, ..request.into() }, limit(query, parts.timeout)?);
    Ok(HttpCall { has_precondition, ..call })
}

pub(crate) fn read_list(parts: Parts<'_>) -> Result<HttpCall, Failure> {
    let known =
        ["prefix", "limit", "after", "keys_only", "count", "revision", "consistency", "timeout"];
    let query = Query::read(parts.query, &known)?;
    let bytes = |name| query.get(name).map(Bytes::copy_from_slice).filter(|text| !text.is_empty());
    let limit_of_keys = query.get("limit").map(|text| number(text, "limit", 1, LIST_LIMIT_MAX));
    let limit_of_keys = limit_of_keys.transpose()?;
    let detail =
        if query.switch("count")? { Detail::Count } else { Detail::of(query.switch("keys_only")?) };
    let mut scan =
        Scan::new(bytes("prefix").unwrap_or_default(), bytes("after"), limit_of_keys, detail);
    scan.consistency = consistency(&query)?;
    scan.at = at(&query)?;
    let request = Request::List(scan).into();
    Ok(HttpCall::new(request, limit(&query, parts.timeout)?))
}

/// Parses a query string whose only allowed parameter is `timeout=DURATION`, and returns that
/// duration. This function's `timeout` argument is the default.
///
/// # Errors
/// `usage` if the query string is invalid.
pub fn timeout_alone(query: &str, timeout: Duration) -> Result<Duration, Failure> {
    limit(&Query::read(query, &["timeout"])?, timeout)
}

/// Parses the revision in an ETag.
pub fn revision_of(tag: &[u8]) -> Option<u64> {
    let digits = tag.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    number(digits, "an ETag", 1, u64::MAX).ok()
}

/// Parses an `Idempotency-Key` value. The header's specification puts the value in double quotes,
/// but an unquoted value is accepted too.
pub(crate) fn request_id(given: &[u8]) -> Result<String, Failure> {
    let inner = given.strip_prefix(b"\"").and_then(|given| given.strip_suffix(b"\""));
    parse_id(inner.unwrap_or(given), "Idempotency-Key")
}

fn consistency(query: &Query) -> Result<Consistency, Failure> {
    match query.get("consistency") {
        None | Some(b"linearizable") => Ok(Consistency::Linearizable),
        Some(b"local") => Ok(Consistency::Local),
        Some(other) => Err(Failure::usage(
            format!("invalid consistency \"{}\"", printable(other)),
            "use linearizable (the default) or local",
        )),
    }
}

/// Returns the request's time limit: the parameter `timeout`, or `otherwise` if it is absent.
pub(crate) fn limit(query: &Query, otherwise: Duration) -> Result<Duration, Failure> {
    let Some(text) = query.get("timeout") else { return Ok(otherwise) };
    match parse_timeout(text) {
        Ok(timeout) if timeout <= TIMEOUT_MAX => Ok(timeout),
        // Do not pass on the error of `parse_timeout`. Its hint states the maximum timeout of the
        // command line, which is higher than the maximum over HTTP.
        _ => Err(Failure::usage(
            format!("invalid timeout \"{}\"", printable(text)),
            format!(
                "use a positive duration of at most {}s, such as 5s or 500ms",
                TIMEOUT_MAX.as_secs()
            ),
        )),
    }
}

//! Requests that read and write keys, from a verb to its answer, for both interfaces.
//!
//! They go as calls over the open connection. Every write has a request id, so that it is sent
//! again where a node dies, and applied once.

use crate::client::{Client, TIMEOUT_MAX};
use crate::wire::failure::Failure;
use crate::wire::rpc::{Call, Reply};
use crate::wire::show::answer::{Answer, Record};
use crate::wire::words::request::{Request, ValueSource, Verb};
use bytes::Bytes;
use std::time::Duration;

/// Whether the request is answered here. One with a longer timeout is for a node: calls are sent
/// again until their deadline, and the cluster keeps request ids no longer than that needs.
pub fn is_call(request: &Request) -> bool {
    let is_about_a_key =
        matches!(request.verb, Verb::Put { .. } | Verb::Get { .. } | Verb::Delete { .. });
    is_about_a_key && request.timeout <= TIMEOUT_MAX
}

/// Runs `put` with its value, `get`, `delete` or `list`, in at most [`TIMEOUT_MAX`].
///
/// # Errors
/// The cluster's answer, `no_quorum`, `busy` or `denied` if nothing was written, and
/// `unknown_outcome` if it may have been.
pub async fn run(client: &Client, verb: Verb, timeout: Duration) -> Result<Answer, Failure> {
    let id = |given: Option<String>| {
        Some(given.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>())))
    };
    let (call, key, raw) = match verb {
        Verb::Put { key, value: ValueSource::Given(value), condition, request_id } => {
            let request_id = id(request_id);
            (Call::Put { key: key.clone(), value, condition, request_id }, key, false)
        }
        Verb::Delete { key, condition, request_id } => {
            let request_id = id(request_id);
            (Call::Delete { key: key.clone(), condition, request_id }, key, false)
        }
        Verb::Get { key, raw, consistency } => {
            (Call::Get { key: key.clone(), consistency }, key, raw)
        }
        Verb::List { prefix, after, limit, keys_only, consistency } => {
            let call = Call::List { prefix, after, limit, keys_only, consistency };
            (call, Bytes::new(), false)
        }
        other => unreachable!("{} is no call", other.name()),
    };
    match client.call(call, timeout).await? {
        Reply::Written { revision } => Ok(Answer::Written { key, revision }),
        Reply::Value { value, revision, create_revision, version } => {
            let value = Some(value);
            let record = Record { key, value, revision, create_revision, version };
            Ok(Answer::Value { record, raw })
        }
        Reply::Listed(page) => Ok(Answer::Listed(page)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::words::request::parse_command;

    #[test]
    fn requests_with_a_long_timeout_are_left_to_a_node() {
        for (line, expected) in [
            ("paxos get k", true),
            ("paxos --timeout 60s put k v", true),
            ("paxos --timeout 61s put k v", false),
            ("paxos --timeout 1h get k", false),
            ("paxos list", false),
        ] {
            let request = parse_command(line.as_bytes()).unwrap();
            assert_eq!(is_call(&request), expected, "{line}");
        }
    }
}

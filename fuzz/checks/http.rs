//! Targets and headers of HTTP requests, as an application sends them to its sidecar.
//!
//! No text makes the readers panic. A key that was read, percent-encoded again, is read as the same
//! key. A request that is accepted means the same when it arrives at a node.
//! What is refused is told in words that leave the reader's terminal alone.

use bytes::Bytes;
use paxos_ssh::internal::fuzzing::{Headers, decode_request, http_requests, http_resource};
use paxos_ssh::internal::wire::encode_request;
use paxos_ssh::sidecar::target::Resource;
use paxos_ssh::sidecar::{header_refusals, refusals};
use paxos_ssh::wire::error::Failure;

/// Input: the target on a line, then `If-Match`, `If-None-Match` and `Idempotency-Key` on a line
/// each; an empty or missing line is no header. All lines after the first are also taken as the
/// body, which a transaction and an import read, and as headers with their names.
///
/// # Panics
/// When something does not hold.
pub fn check(data: &[u8]) {
    let mut lines = data.split(|byte| *byte == b'\n');
    let Ok(target) = std::str::from_utf8(lines.next().unwrap_or_default()) else { return };
    let mut header = || lines.next().filter(|line| !line.is_empty());
    let headers =
        Headers { if_match: header(), if_none_match: header(), idempotency_key: header() };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let body = data.get(target.len() + 1..).unwrap_or_default();
    for failure in refusals(path, query, body).into_iter().chain(header_refusals(body)) {
        check_failure(&failure);
    }
    match http_resource(path) {
        Ok(Resource::Key(key)) => {
            let encoded: String = key.iter().map(|byte| format!("%{byte:02X}")).collect();
            assert_eq!(http_resource(&format!("/v1/kv/{encoded}")), Ok(Resource::Key(key.clone())));
            check_requests(&key.into(), query, headers);
        }
        Ok(Resource::Keys) => check_requests(&Bytes::new(), query, headers),
        Ok(_) => {}
        Err(failure) => check_failure(&failure),
    }
}

fn check_requests(key: &Bytes, query: &str, headers: Headers<'_>) {
    for parsed in http_requests(key, query, headers) {
        let Ok((request, timeout)) = parsed.inspect_err(check_failure) else { continue };
        assert!(!timeout.is_zero());
        let mut body = Vec::new();
        encode_request(1, timeout, &request, &mut body);
        let (_, _, received) = decode_request(&body.into()).expect("a node can decode it");
        assert_eq!(received, request, "at the node, it means something else");
    }
}

fn check_failure(failure: &Failure) {
    for text in [&failure.message, &failure.hint] {
        assert!(!text.is_empty() && !text.contains(char::is_control), "{text:?}");
    }
}

//! Fuzzes the targets and headers of HTTP requests to a sidecar.
//!
//! Parsing must never panic. Keys must round-trip through percent-encoding, and an accepted request
//! must keep its meaning when it is sent to a node. Error messages must be free of terminal control
//! characters.

use bytes::Bytes;
use paxos_ssh_interface::internal::wire::encode_request;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_server::internal::fuzzing::{decode_request, http_requests, http_resource};
use paxos_ssh_server::sidecar::key_routes::Headers;
use paxos_ssh_server::sidecar::target::Resource;
use paxos_ssh_server::sidecar::{header_refusals, refusals};

/// Input: one line each for the target, `If-Match`, `If-None-Match` and `Idempotency-Key`. An empty
/// or missing line omits the header. The lines after the first are also parsed as the body of a
/// transaction or import, and as raw header lines.
///
/// # Panics
/// If a checked property is violated.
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
    for text in [&failure.message, &super::grammar::on_one_line(&failure.hint)] {
        assert!(!text.is_empty() && !text.contains(char::is_control), "{text:?}");
    }
}

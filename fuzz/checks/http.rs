//! Targets and headers of HTTP requests, as an application sends them to its sidecar.
//!
//! No text makes the readers panic. A key that was read, percent-encoded again, is read as the same
//! key. What a request means is understood as the same when it is spelt in the words of `paxos`.
//! What is refused is told in words that leave the reader's terminal alone.

use paxos_ssh::sidecar::ask::{Action, Ask, Headers, about_key, about_keys};
use paxos_ssh::sidecar::target::{Resource, place};
use paxos_ssh::sidecar::{header_refusals, refusals};
use paxos_ssh::wire::failure::Failure;
use paxos_ssh::wire::request::{Request, parse};
use std::time::Duration;

/// What a request gets that names no timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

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
        check_failure(&failure.into());
    }
    match place(path) {
        Ok(Resource::Key(key)) => {
            let encoded: String = key.iter().map(|byte| format!("%{byte:02X}")).collect();
            assert_eq!(place(&format!("/v1/kv/{encoded}")), Ok(Resource::Key(key.clone())));
            for action in [Action::Read, Action::Delete] {
                check_ask(about_key(key.clone(), action, query, headers, TIMEOUT));
            }
        }
        Ok(Resource::Keys) => check_ask(about_keys(query, TIMEOUT)),
        Ok(_) => {}
        Err(failure) => check_failure(&failure),
    }
}

fn check_ask(asked: Result<Ask, Failure>) {
    let Ask { verb, timeout, .. } = match asked {
        Ok(ask) => ask,
        Err(failure) => return check_failure(&failure),
    };
    assert!(!timeout.is_zero());
    let request = Request { verb, timeout, format: None };
    // Only a key over its limit is refused there and not here, where the call refuses it.
    if let Ok(again) = parse(&request.to_words()) {
        assert_eq!(again, request, "in words, it means something else");
    }
}

fn check_failure(failure: &Failure) {
    for text in [&failure.message, &failure.hint] {
        assert!(!text.is_empty() && !text.contains(char::is_control), "{text:?}");
    }
}

//! The backward-compatible version of `sidecar::ask`, which parses the key-value requests of the
//! sidecar's HTTP API.

use super::wire_request::verb_of;
use super::wire_verb::Verb;
use crate::released::wire_failure::Failure;
use crate::sidecar::key_routes::{
    self, HttpCall, Parts, read_delete, read_get, read_list, read_put,
};
pub use crate::sidecar::key_routes::{Headers, revision_of};
use bytes::Bytes;
use std::time::Duration;

/// The HTTP operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// GET and HEAD.
    Read,
    /// PUT, with the body.
    Write(Bytes),
    /// DELETE.
    Delete,
}

/// A parsed key-value request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ask {
    /// The requested operation.
    pub verb: Verb,
    /// The request's timeout.
    pub timeout: Duration,
    /// Whether the request has a precondition header, such as `If-Match`. If so, a failed condition
    /// is reported with HTTP status 412 instead of 409.
    pub has_precondition: bool,
}

/// Parses a GET, PUT or DELETE request for one key.
///
/// # Errors
/// Returns a `usage` error that identifies the invalid parameter or header.
pub fn about_key(
    key: Vec<u8>,
    action: Action,
    query: &str,
    headers: Headers<'_>,
    timeout: Duration,
) -> Result<Ask, Failure> {
    let parts = |body| Parts { key: key.into(), body, query, headers, timeout };
    released(match action {
        Action::Read => read_get(parts(Bytes::new())),
        Action::Write(value) => read_put(parts(value)),
        Action::Delete => read_delete(parts(Bytes::new())),
    }?)
}

/// Parses a GET request that lists keys.
///
/// # Errors
/// Returns a `usage` error that identifies the invalid parameter.
pub fn about_keys(query: &str, timeout: Duration) -> Result<Ask, Failure> {
    let (key, body, headers) = Default::default();
    released(read_list(Parts { key, body, query, headers, timeout })?)
}

fn released(
    HttpCall { request: asked, timeout, has_precondition, .. }: HttpCall,
) -> Result<Ask, Failure> {
    Ok(Ask { verb: verb_of(asked, true)?, timeout, has_precondition })
}

/// Returns the timeout that the query string specifies, with `timeout` as the default. Fails if the
/// query string has any other parameter.
pub fn timeout_alone(query: &str, timeout: Duration) -> Result<Duration, Failure> {
    Ok(key_routes::timeout_alone(query, timeout)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::released::wire_failure::Code;
    use crate::store::command::Condition;

    const SECOND: Duration = Duration::from_secs(1);

    fn write(query: &str, headers: Headers<'_>) -> Result<Ask, Failure> {
        about_key(b"k".to_vec(), Action::Delete, query, headers, SECOND)
    }

    fn condition(query: &str, headers: Headers<'_>) -> (Condition, bool) {
        let ask = write(query, headers).unwrap();
        let Verb::Delete { condition, .. } = ask.verb else { panic!("{ask:?}") };
        (condition, ask.has_precondition)
    }

    #[test]
    fn conditions_come_from_a_header_or_from_the_query() {
        let none = Headers::default();
        let matching = Headers { if_match: Some(b"\"7\""), ..none };
        let absent = Headers { if_none_match: Some(b"*"), ..none };
        assert_eq!(condition("", none), (Condition::Always, false));
        assert_eq!(condition("revision=7", none), (Condition::Revision(7), false));
        assert_eq!(condition("revision=0", none), (Condition::Absent, false));
        assert_eq!(condition("", matching), (Condition::Revision(7), true));
        assert_eq!(condition("", absent), (Condition::Absent, true));
        for (query, headers) in [
            ("revision=7", matching),
            ("revision=-1", none),
            ("", Headers { if_match: Some(b"7"), ..none }),
            ("", Headers { idempotency_key: Some(b"a b"), ..none }),
            ("", Headers { idempotency_key: Some(b""), ..none }),
            ("timeout=61s", none),
            ("timeout=0", none),
            ("limit=1", none),
        ] {
            assert_eq!(write(query, headers).unwrap_err().code, Code::Usage, "{query} {headers:?}");
        }
    }

    #[test]
    fn every_wrong_timeout_is_refused_with_the_limit_of_http() {
        for query in ["timeout=61s", "timeout=99h", "timeout=soon"] {
            let hint = timeout_alone(query, SECOND).unwrap_err().hint;
            assert!(hint.contains("at most 60s,"), "{query}: {hint}");
        }
    }

    #[test]
    fn an_idempotency_key_is_the_request_id() {
        for key in [&b"order-17"[..], b"\"order-17\""] {
            let headers = Headers { idempotency_key: Some(key), ..Headers::default() };
            let Verb::Delete { request_id, .. } = write("timeout=2s", headers).unwrap().verb else {
                panic!("no delete")
            };
            assert_eq!(request_id.as_deref(), Some("order-17"));
        }
    }

    #[test]
    fn a_list_has_a_prefix_and_a_page() {
        let ask = about_keys("prefix=%2Fa&after=%FF&limit=2&keys_only", SECOND).unwrap();
        let Verb::List { prefix, after, limit, keys_only, .. } = ask.verb else {
            panic!("no list")
        };
        assert_eq!((&prefix[..], after.as_deref()), (&b"/a"[..], Some(&b"\xFF"[..])));
        assert_eq!((limit, keys_only, ask.timeout), (Some(2), true, SECOND));
        assert!(about_keys("limit=0", SECOND).is_err());
        assert!(about_keys("keys_only=2", SECOND).is_err());
    }

    #[test]
    fn a_switch_takes_all_usual_truth_values() {
        for (values, expected) in
            [("1 true True TRUE yes on ", true), ("0 false False no Off", false)]
        {
            for value in values.split(' ') {
                let verb = about_keys(&format!("keys_only={value}"), SECOND).unwrap().verb;
                assert!(matches!(verb, Verb::List { keys_only, .. } if keys_only == expected));
            }
        }
    }
}

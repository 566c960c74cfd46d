//! The encoding of `Question` and `Answer`. A node that stores no data forwards a client request as
//! a `Question` to a node that does store the data, and receives an `Answer`.
//!
//! Versions 1 and 2 of the peer protocol have no messages for these types. Peers on those versions
//! use a *legacy form*, which wraps the two types in the existing messages for listing keys:
//!
//! * The question is embedded in the key prefix of a `List` query with a limit of 0.
//! * The answer is embedded in the value of a record with an empty key. A peer that is too old to
//!   recognize the question treats it as an ordinary `List`, and returns no records.
//! * The user's identity is not sent.
//! * The legacy form has no equivalent of `Purpose::Check`, which validates a write before it is
//!   proposed. An empty transaction is sent instead. This does not validate the write. It only
//!   confirms that the cluster version is at least 4, because transactions fail at lower versions.

use super::store_call::{Found, Query};
use crate::store::answer::{Answer, Purpose, Question};
use crate::store::leases::holders::Visibility;
use crate::store::leases::scope::{LoginName, Requester, Scope, Span};
use crate::store::outcome::{Refusal, TxnOutcome};
use crate::store::request::{Record, Request, Response};
use crate::store::txn::Txn;
use crate::store::usage::LeaseUsage;
use crate::wire::frame::{HEALTH_PROTOCOL, TENANTS_PROTOCOL};
use crate::wire::mirrors::{RequestMirror, ResponseMirror};
use crate::wire::{DecodeError, decode, encode, split};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const WHAT: &str = "store query";

/// The version and kind bytes of a question or answer in the legacy form.
const VERSION: u8 = 1;
const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const REFUSED: u8 = 2;

/// The encoding of a `Question`. The fields are:
///
/// 1. The request.
/// 2. The purpose of the question.
/// 3. The name of the user who sent the request.
/// 4. The key ranges that the user may write.
/// 5. The user's permission to see who holds a lease (`Visibility`).
/// 6. The login name that the client reported.
#[derive(Serialize, Deserialize)]
pub(super) struct WireQuery(
    #[serde(with = "RequestMirror")] Request,
    WirePurpose,
    String,
    Option<Vec<Span>>,
    WireVisibility,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<String>,
);

#[derive(Serialize, Deserialize)]
enum WireVisibility {
    Nothing,
    Reader(Option<Vec<Span>>),
    Admin,
}

#[derive(Serialize, Deserialize)]
enum WirePurpose {
    Respond,
    Results { revision: u64, succeeded: bool, wrote: bool },
    Check { request_id: Option<String> },
}

impl WireQuery {
    pub(super) fn new(question: &Question, protocol: u16) -> WireQuery {
        let Question { request, purpose, requester, visibility, .. } = question;
        let purpose = match purpose.clone() {
            Purpose::Respond => WirePurpose::Respond,
            Purpose::Results(TxnOutcome { revision, succeeded, wrote }) => {
                WirePurpose::Results { revision, succeeded, wrote }
            }
            Purpose::Check { request_id } => WirePurpose::Check { request_id },
        };
        let spans = |scope: &Option<Scope>| scope.as_ref().map(|scope| scope.spans().to_vec());
        let visibility = match visibility {
            Visibility::Nothing => WireVisibility::Nothing,
            Visibility::Reader(scope) => WireVisibility::Reader(spans(scope)),
            Visibility::Admin => WireVisibility::Admin,
        };
        let (user, scope) = (requester.user.to_string(), spans(&requester.scope));
        let login = requester.login.as_ref().filter(|_| protocol >= TENANTS_PROTOCOL);
        let login = login.map(|login| login.as_str().to_owned());
        WireQuery(request.clone(), purpose, user, scope, visibility, login)
    }
}

impl From<WireQuery> for Question {
    fn from(WireQuery(request, purpose, user, spans, visibility, login): WireQuery) -> Question {
        let purpose = match purpose {
            WirePurpose::Respond => Purpose::Respond,
            WirePurpose::Results { revision, succeeded, wrote } => {
                Purpose::Results(TxnOutcome { revision, succeeded, wrote })
            }
            WirePurpose::Check { request_id } => Purpose::Check { request_id },
        };
        let login = login.and_then(|login| LoginName::new(login.as_bytes()));
        let requester = Requester { user: user.into(), scope: spans.map(Scope::new), login };
        let visibility = match visibility {
            WireVisibility::Nothing => Visibility::Nothing,
            WireVisibility::Reader(spans) => Visibility::Reader(spans.map(Scope::new)),
            WireVisibility::Admin => Visibility::Admin,
        };
        Question::new(request, purpose, requester, visibility)
    }
}

// The encoding of an `Answer`.
#[derive(Serialize, Deserialize)]
pub(super) enum WireResponse {
    Response(#[serde(with = "ResponseMirror")] Response),
    Refused {
        kind: u8,
        number: u64,
    },
    Passed {
        cluster_version: u16,
    },
    NoSpace(String),
    /// A storage usage report, followed by the number of leases and the bytes that they occupy.
    /// Requires [`HEALTH_PROTOCOL`].
    WithLeases(#[serde(with = "ResponseMirror")] Response, u64, u64),
}

impl WireResponse {
    pub(super) fn new(answer: &Answer, protocol: u16) -> WireResponse {
        if let Answer::Response(response @ Response::Usage(usage)) = answer
            && let Some(leases) = usage.leases.filter(|_| protocol >= HEALTH_PROTOCOL)
        {
            return WireResponse::WithLeases(response.clone(), leases.count, leases.bytes);
        }
        match answer.clone() {
            Answer::Response(response) => WireResponse::Response(response),
            Answer::Refused(refusal) => {
                let (kind, number) = refusal.numbers();
                WireResponse::Refused { kind, number }
            }
            Answer::Passed { cluster_version } => WireResponse::Passed { cluster_version },
            Answer::NoSpace(why) => WireResponse::NoSpace(why),
        }
    }

    pub(super) fn check(self) -> Result<Answer, DecodeError> {
        match self {
            WireResponse::Response(response) => Ok(Answer::Response(response)),
            WireResponse::Refused { kind, number } => Refusal::from_numbers(kind, number)
                .map(Answer::Refused)
                .ok_or(DecodeError::Kind { what: "refusal", found: kind }),
            WireResponse::Passed { cluster_version } => Ok(Answer::Passed { cluster_version }),
            WireResponse::NoSpace(why) => Ok(Answer::NoSpace(why)),
            WireResponse::WithLeases(mut response, count, bytes) => {
                if let Response::Usage(usage) = &mut response {
                    usage.leases = Some(LeaseUsage { count, bytes });
                }
                Ok(Answer::Response(response))
            }
        }
    }
}

/// A question in the legacy form. The first field is the request. The second is set only for
/// `Purpose::Results`, and holds the `TxnOutcome` encoded as one number.
#[derive(Serialize, Deserialize)]
struct LegacyQuery(#[serde(with = "RequestMirror")] Request, Option<u64>);

#[derive(Serialize, Deserialize)]
struct LegacyResponse(#[serde(with = "ResponseMirror")] Response);

fn encoded(kind: u8, fields: &impl Serialize) -> Bytes {
    let mut out = Vec::new();
    encode(VERSION, kind, fields, &mut out);
    out.into()
}

pub(crate) fn to_legacy_query(question: &Question) -> Query {
    let listed = match &question.purpose {
        Purpose::Respond => LegacyQuery(question.request.clone(), None),
        Purpose::Results(outcome) => LegacyQuery(question.request.clone(), Some(outcome.number())),
        Purpose::Check { .. } => LegacyQuery(Request::txn(Txn::default()), None),
    };
    Query::List { prefix: encoded(REQUEST, &listed), after: None, limit: 0, keys_only: true }
}

/// Extracts a question in the legacy form. Returns `None` for an ordinary query.
pub(super) fn from_legacy_query(query: &Query) -> Option<Question> {
    let Query::List { prefix, limit: 0, .. } = query else { return None };
    let (REQUEST, fields) = split(WHAT, VERSION, prefix).ok()? else { return None };
    let LegacyQuery(request, applied) = decode(WHAT, fields).ok()?;
    let results = |number| Purpose::Results(TxnOutcome::from_number(number));
    let purpose = applied.map_or(Purpose::Respond, results);
    Some(Question::new(request, purpose, Requester::default(), Visibility::Nothing))
}

pub(crate) fn to_legacy_result(answer: &Answer) -> Found {
    let value = Some(match answer {
        Answer::Response(response) => encoded(RESPONSE, &LegacyResponse(response.clone())),
        // These answers only result from `Purpose::Check`, which the legacy form cannot express.
        Answer::Passed { .. } | Answer::NoSpace(_) => {
            return Found { ended: true, ..Found::default() };
        }
        Answer::Refused(refusal) => encoded(REFUSED, &refusal.packed()),
    });
    let record = Record { key: Bytes::new(), value, revision: 0, create_revision: 0, version: 0 };
    Found { revision: 0, records: vec![record], ended: true }
}

/// Extracts an answer in the legacy form. Returns `None` for ordinary records.
pub(super) fn from_legacy_result(found: &Found) -> Option<Answer> {
    let [Record { key, value: Some(value), .. }] = &found.records[..] else { return None };
    match split(WHAT, VERSION, value).ok().filter(|_| key.is_empty())? {
        (RESPONSE, fields) => {
            decode(WHAT, fields).ok().map(|LegacyResponse(response)| Answer::Response(response))
        }
        (REFUSED, fields) => Refusal::unpacked(decode(WHAT, fields).ok()?).map(Answer::Refused),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::usage::Usage;

    #[test]
    fn an_older_peer_gets_a_usage_report_without_the_leases() {
        let sent = |leases: Option<LeaseUsage>, protocol: u16| {
            let usage = Box::new(Usage { leases, ..Usage::default() });
            encoded(
                RESPONSE,
                &WireResponse::new(&Answer::Response(Response::Usage(usage)), protocol),
            )
        };
        let leases = Some(LeaseUsage { count: 1, bytes: 500 });
        assert_eq!(sent(leases, HEALTH_PROTOCOL - 1), sent(None, HEALTH_PROTOCOL - 1));
        assert_ne!(sent(leases, HEALTH_PROTOCOL), sent(None, HEALTH_PROTOCOL));
    }

    #[test]
    fn a_usage_report_with_leases_keeps_its_layout() {
        let leases = Some(LeaseUsage { count: 2, bytes: 9 });
        let usage = Box::new(Usage { revision: 7, leases, ..Usage::default() });
        let answer = Answer::Response(Response::Usage(usage));
        let layout: &[u8] = b"\x81\xaaWithLeases\x93\x81\xa5Usage\
                              \x93\x07\x93\xc4\0\0\0\x90\x02\x09";
        let sent = WireResponse::new(&answer, HEALTH_PROTOCOL);
        assert_eq!(rmp_serde::to_vec(&sent).unwrap(), layout);
        let received: WireResponse = decode(WHAT, layout).unwrap();
        assert_eq!(received.check(), Ok(answer));
    }
}

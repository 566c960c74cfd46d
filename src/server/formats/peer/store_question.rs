//! The encoding of `Question` and `Answer`. A node that stores no data forwards a client request as
//! a `Question` to a node that does store the data, and receives an `Answer`.

use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::codec::mirrors::{RequestMirror, ResponseMirror};
use paxos_ssh_core::store::answer::{Answer, Purpose, Question};
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::leases::scope::{LoginName, Requester, Scope, Span};
use paxos_ssh_core::store::outcome::{Refusal, TxnOutcome};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::usage::LeaseUsage;
use serde::{Deserialize, Serialize};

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
    pub(super) fn new(question: &Question) -> WireQuery {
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
        let user = requester.user.to_string();
        let scope = spans(&requester.scope);
        let login = requester.login.as_ref().map(|login| login.as_str().to_owned());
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
    /// The answer to a `Check` question if the write is allowed.
    Passed {
        cluster_version: u16,
    },
    NoSpace(String),
    /// A storage usage report, followed by the number of leases and the bytes that they occupy.
    WithLeases(#[serde(with = "ResponseMirror")] Response, u64, u64),
}

impl WireResponse {
    pub(super) fn new(answer: &Answer) -> WireResponse {
        if let Answer::Response(response @ Response::Usage(usage)) = answer
            && let Some(leases) = usage.leases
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

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::usage::Usage;

    #[test]
    fn a_usage_report_with_leases_keeps_its_layout() {
        let leases = Some(LeaseUsage { count: 2, bytes: 9 });
        let usage = Box::new(Usage { revision: 7, leases, ..Usage::default() });
        let answer = Answer::Response(Response::Usage(usage));
        let layout: &[u8] = b"\x81\xaaWithLeases\x93\x81\xa5Usage\
                              \x93\x07\x93\xc4\0\0\0\x90\x02\x09";
        let sent = WireResponse::new(&answer);
        assert_eq!(rmp_serde::to_vec(&sent).unwrap(), layout);
        let received: WireResponse = rmp_serde::from_slice(layout).unwrap();
        assert_eq!(received.check(), Ok(answer));
    }
}

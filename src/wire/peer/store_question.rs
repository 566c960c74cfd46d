//! Layout of the questions that a node without a store passes on, and of their answers.
//!
//! Below protocol 3 they have no messages of their own. A question travels as a list of no keys
//! whose prefix holds it, and the answer as the value of a record without a key. A program that
//! knows no questions answers with no record.

use super::store_call::{Found, Query};
use crate::store::answer::Question;
use crate::store::outcome::{Refusal, TxnOutcome};
use crate::store::request::{Record, Request, Response};
use crate::wire::mirrors::{RequestMirror, ResponseMirror};
use crate::wire::{DecodeError, decode, encode, split};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const QUESTION: &str = "question to a store";

/// The layout and the kinds of what lists and records hold.
const VERSION: u8 = 1;
const ASKED: u8 = 0;
const ANSWERED: u8 = 1;
const REFUSED: u8 = 2;

/// request, and if it is a write that was applied: revision, succeeded, wrote.
#[derive(Serialize, Deserialize)]
pub(super) struct WireQuestion(#[serde(with = "RequestMirror")] Request, Option<(u64, bool, bool)>);

impl From<&Question> for WireQuestion {
    fn from(question: &Question) -> WireQuestion {
        let applied = question.applied.map(|it| (it.revision, it.succeeded, it.wrote));
        WireQuestion(question.request.clone(), applied)
    }
}

impl From<WireQuestion> for Question {
    fn from(WireQuestion(request, applied): WireQuestion) -> Question {
        let outcome = |(revision, succeeded, wrote)| TxnOutcome { revision, succeeded, wrote };
        Question { request, applied: applied.map(outcome) }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum WireAnswer {
    Response(#[serde(with = "ResponseMirror")] Response),
    /// kind, number.
    Refused(u8, u64),
}

impl From<&Result<Response, Refusal>> for WireAnswer {
    fn from(answer: &Result<Response, Refusal>) -> WireAnswer {
        match answer {
            Ok(response) => WireAnswer::Response(response.clone()),
            Err(refusal) => {
                let (kind, number) = refusal.numbers();
                WireAnswer::Refused(kind, number)
            }
        }
    }
}

impl WireAnswer {
    pub(super) fn check(self) -> Result<Result<Response, Refusal>, DecodeError> {
        match self {
            WireAnswer::Response(response) => Ok(Ok(response)),
            WireAnswer::Refused(found, number) => Refusal::from_numbers(found, number)
                .map(Err)
                .ok_or(DecodeError::Kind { what: "refusal", found }),
        }
    }
}

/// request, the number in its outcome.
#[derive(Serialize, Deserialize)]
struct Listed(#[serde(with = "RequestMirror")] Request, Option<u64>);

#[derive(Serialize, Deserialize)]
struct Recorded(#[serde(with = "ResponseMirror")] Response);

fn encoded(kind: u8, fields: &impl Serialize) -> Bytes {
    let mut out = Vec::new();
    encode(VERSION, kind, fields, &mut out);
    out.into()
}

pub(crate) fn as_list(question: &Question) -> Query {
    let listed = Listed(question.request.clone(), question.applied.map(TxnOutcome::number));
    Query::List { prefix: encoded(ASKED, &listed), after: None, limit: 0, keys_only: true }
}

/// None for an ordinary look-up.
pub(super) fn in_list(query: &Query) -> Option<Question> {
    let Query::List { prefix, limit: 0, .. } = query else { return None };
    let (ASKED, fields) = split(QUESTION, VERSION, prefix).ok()? else { return None };
    let Listed(request, applied) = decode(QUESTION, fields).ok()?;
    Some(Question { request, applied: applied.map(TxnOutcome::from_number) })
}

pub(crate) fn as_record(answer: &Result<Response, Refusal>) -> Found {
    let value = Some(match answer {
        Ok(response) => encoded(ANSWERED, &Recorded(response.clone())),
        Err(refusal) => encoded(REFUSED, &refusal.packed()),
    });
    let record = Record { key: Bytes::new(), value, revision: 0, create_revision: 0, version: 0 };
    Found { revision: 0, records: vec![record], ended: true }
}

/// None for ordinary records.
pub(super) fn in_record(found: &Found) -> Option<Result<Response, Refusal>> {
    let [Record { key, value: Some(value), .. }] = &found.records[..] else { return None };
    match split(QUESTION, VERSION, value).ok().filter(|_| key.is_empty())? {
        (ANSWERED, fields) => decode(QUESTION, fields).ok().map(|Recorded(response)| Ok(response)),
        (REFUSED, fields) => Refusal::unpacked(decode(QUESTION, fields).ok()?).map(Err),
        _ => None,
    }
}

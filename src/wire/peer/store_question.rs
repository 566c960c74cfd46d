//! Any request of cluster version 4 that a node without a store passes on, and its answer.
//!
//! The calls of `store_call` are released and get no new variants. So a question travels as a list
//! of no keys whose prefix holds it, and the answer as the value of one record. It is repeated and
//! moved to other nodes like any look-up. An older program answers with no record.

use super::store_call::{Found, Query};
use crate::store::answer::Question;
use crate::store::refusal::Refusal;
use crate::store::request::{Record, Request, Response};
use crate::wire::mirrors::{RequestMirror, ResponseMirror};
use crate::wire::{decode, encode, split};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const QUESTION: &str = "question to a store";

const VERSION: u8 = 1;

const ASKED: u8 = 0;
const ANSWERED: u8 = 1;
const REFUSED: u8 = 2;

/// The last cluster version that older programs run.
const OLDER_PROGRAMS_VERSION: u16 = 3;

/// request, the number in its outcome.
#[derive(Serialize, Deserialize)]
struct Asked(#[serde(with = "RequestMirror")] Request, Option<u64>);

#[derive(Serialize, Deserialize)]
struct Answered(#[serde(with = "ResponseMirror")] Response);

fn encoded(kind: u8, fields: &impl Serialize) -> Bytes {
    let mut out = Vec::new();
    encode(VERSION, kind, fields, &mut out);
    out.into()
}

pub(crate) fn wrap_question(Question { request, applied }: Question) -> Query {
    let prefix = encoded(ASKED, &Asked(request, applied));
    Query::List { prefix, after: None, limit: 0, keys_only: true }
}

/// None for an ordinary look-up.
pub(crate) fn unwrap_question(query: &Query) -> Option<Question> {
    let Query::List { prefix, limit: 0, .. } = query else { return None };
    let (ASKED, fields) = split(QUESTION, VERSION, prefix).ok()? else { return None };
    let Asked(request, applied) = decode(QUESTION, fields).ok()?;
    Some(Question { request, applied })
}

pub(crate) fn wrap_answer(answer: Result<Response, Refusal>) -> Found {
    let value = Some(match answer {
        Ok(response) => encoded(ANSWERED, &Answered(response)),
        Err(refusal) => encoded(REFUSED, &refusal.number()),
    });
    let record = Record { key: Bytes::new(), value, revision: 0, create_revision: 0, version: 0 };
    Found { revision: 0, records: vec![record], ended: true }
}

/// None if it cannot be read.
pub(crate) fn unwrap_answer(mut found: Found) -> Option<Result<Response, Refusal>> {
    let Some(record) = found.records.pop() else {
        return Some(Err(Refusal::Version(OLDER_PROGRAMS_VERSION)));
    };
    match split(QUESTION, VERSION, &record.value?).ok()? {
        (ANSWERED, fields) => decode(QUESTION, fields).ok().map(|Answered(response)| Ok(response)),
        (REFUSED, fields) => Refusal::from_number(decode(QUESTION, fields).ok()?).map(Err),
        _ => None,
    }
}

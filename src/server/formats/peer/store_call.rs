//! The encoding of *calls* to a learner, and of the learner's responses. A *learner* is a node that
//! applies the log to its own copy of the key-value store.
//!
//! Calls allow a node without a store to serve clients. The node forwards reads to a learner. For
//! each write, it asks a learner for the *outcome*, which is the result of applying the write. For
//! a paginated read, the learner keeps a snapshot of the store open, which is called a *view*.
//!
//! These messages are not part of Paxos, and may be lost or duplicated. Outcomes are determined by
//! the log, so every learner reports the same outcome. A learner serves a forwarded read by the
//! same rules as its own reads.

use super::store_question::{WireQuery, WireResponse};
use bytes::Bytes;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::answer::{Answer, Question};
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::outcome::code::OutcomeCode;
use paxos_ssh_interface::command::show::answer::Record;
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The maximum number of sequence numbers in `AskOutcomes`; a longer list is rejected.
///
/// A node can have four times this many writes pending, so it cannot always list them all. It still
/// receives the outcomes of the unlisted writes, because `AskOutcomes` also subscribes it to all
/// future outcomes of its session.
pub const SEQUENCES_MAX: usize = 1024;

/// The maximum number of keys in one response, whatever limit was requested. It is the page size of
/// a `list` request.
pub const LISTED_MAX: usize = 256;

const STORE_CALL: &str = "call to a store";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

// The *kind* byte identifies a message's type. Its values must be unique among all peer messages.
// Paxos messages use lower values than these.
const GET_OUTCOMES: u8 = 32;
const READ: u8 = 33;
const RELEASE: u8 = 34;
const OUTCOMES: u8 = 35;
const FOUND: u8 = 36;
const UNREADABLE: u8 = 37;
const KEEP: u8 = 38;
pub(super) const REQUEST: u8 = 80;
pub(super) const RESPONSE: u8 = 81;
pub(super) const GET_TIME: u8 = 46;
pub(super) const TIME: u8 = 47;

/// This module decodes the kinds from `FIRST_KIND` to [`LAST_KIND`], and also `REQUEST`,
/// `RESPONSE`, `GET_TIME` and `TIME`.
pub(super) const FIRST_KIND: u8 = GET_OUTCOMES;
pub(super) const LAST_KIND: u8 = KEEP;

/// A request to a learner from a node that stores no data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreCall {
    /// Requests the outcomes of the listed writes. The calling node proposes its writes within a
    /// *session*, in which each write has a sequence number.
    ///
    /// The call also subscribes the caller to the session's future outcomes. The subscription
    /// expires quickly, so the caller repeats this call while writes are pending.
    AskOutcomes {
        /// The random number that the caller chose when it opened the session. It identifies the
        /// session even before the session id is known.
        nonce: u128,
        /// The session id, or [`SessionId::NONE`] if the caller does not know it yet.
        session: SessionId,
        /// The sequence numbers of the commands whose outcomes are awaited.
        sequences: Vec<u64>,
    },
    /// Reads one key, or one page of keys.
    Read {
        /// Identifies the view to read. The response repeats `token` and `page`, so that the caller
        /// can match it to this request. A caller never reuses a token for another view, even after
        /// a restart.
        token: u64,
        /// The page number, counted from 0. All pages are read from the view that page 0 opened.
        page: u64,
        /// Whether the read must reflect every write that was acknowledged before the call.
        linearizable: bool,
        /// The caller's timeout.
        patience: Duration,
        /// The key or keys to read.
        query: Query,
    },
    /// Forwards any other type of request. As with `Read`, the caller retries it and fails over to
    /// other learners.
    Ask {
        /// A request id, which the learner copies into its response.
        token: u64,
        /// The caller's timeout.
        patience: Duration,
        /// The forwarded request.
        question: Question,
    },
    /// Keeps a view open, because a slow client is still reading it.
    Keep {
        /// The view's token.
        token: u64,
    },
    /// Releases a view.
    Leave {
        /// The view's token.
        token: u64,
    },
    /// Requests the replicated time, which a node without a log cannot read from log entries.
    AskTime,
}

/// The key or keys that a `StoreCall::Read` requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// One key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// A page of keys, in key order. The learner keeps the view open for further pages.
    List {
        /// The prefix of the keys.
        prefix: Bytes,
        /// List only keys after this one.
        after: Option<Bytes>,
        /// The maximum number of keys to return. It is capped at [`LISTED_MAX`].
        limit: u64,
        /// Whether to leave out the values.
        keys_only: bool,
    },
}

/// A learner's response to a `StoreCall`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreAnswer {
    /// Outcomes of the caller's session.
    Outcomes {
        /// The `nonce` from `AskOutcomes`.
        nonce: u128,
        /// The session that was opened with `nonce`, or [`SessionId::NONE`] if it is not open yet.
        session: SessionId,
        /// Sequence numbers and their outcomes.
        outcomes: Vec<(u64, OutcomeCode)>,
    },
    /// The result of a read.
    Found {
        /// The call's token.
        token: u64,
        /// The call's page.
        page: u64,
        /// The records that were read.
        found: Found,
    },
    /// The response to `StoreCall::Ask`.
    Answered {
        /// The call's token.
        token: u64,
        /// The result of the forwarded request.
        answer: Answer,
    },
    /// A `Read` or an `Ask` failed.
    Unreadable {
        /// The call's token.
        token: u64,
        /// The call's page.
        page: u64,
        /// True if the learner is overloaded, and false if no quorum confirmed the read in time.
        busy: bool,
        /// An error message for the user, including advice.
        why: String,
    },
    /// The response to `StoreCall::AskTime`.
    Time(TimeReport),
}

/// What a node without a log needs to know in order to give each write a *date*: a lower bound on
/// when the write was sent. The store uses the date to refuse a write that was delayed for too long
/// (see `node::state::arrivals`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeReport {
    /// The replicated time.
    pub time: ClusterTime,
    /// The cluster version, which shows whether writes may be dated.
    pub cluster_version: u16,
}

/// The result of a `StoreCall::Read`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Found {
    /// The store's revision in the view that was read.
    pub revision: u64,
    /// The records, in key order.
    pub records: Vec<Record>,
    /// Whether this is the last page.
    pub ended: bool,
}

/// The `kind` and `number` fields of an `OutcomeCode`.
#[derive(Serialize, Deserialize)]
struct WireOutcome(u8, u64);

impl From<&OutcomeCode> for WireOutcome {
    fn from(code: &OutcomeCode) -> WireOutcome {
        WireOutcome(code.kind, code.number)
    }
}

impl WireOutcome {
    fn check(self) -> Result<OutcomeCode, DecodeError> {
        let WireOutcome(kind, number) = self;
        let unknown = DecodeError::Kind { what: "outcome", found: kind };
        OutcomeCode::new(kind, number).ok_or(unknown)
    }
}

type Text<'a> = &'a serde_bytes::Bytes;

/// Fields: high and low halves of the nonce, session id, sequence numbers.
#[derive(Serialize, Deserialize)]
struct WireGetOutcomes(u64, u64, u64, #[serde(deserialize_with = "sequences")] Vec<u64>);

/// Deserializes at most `SEQUENCES_MAX` numbers, so that an oversized list is rejected before
/// memory is allocated for all of it.
fn sequences<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u64>, D::Error> {
    struct Sequences;

    impl<'de> Visitor<'de> for Sequences {
        type Value = Vec<u64>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {SEQUENCES_MAX} sequence numbers")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut numbers: A) -> Result<Vec<u64>, A::Error> {
            let mut sequences = Vec::new();
            while let Some(sequence) = numbers.next_element()? {
                if sequences.len() >= SEQUENCES_MAX {
                    return Err(A::Error::invalid_length(sequences.len() + 1, &self));
                }
                sequences.push(sequence);
            }
            Ok(sequences)
        }
    }

    from.deserialize_seq(Sequences)
}

/// Fields: token, page, linearizable, timeout in microseconds, key, prefix, after, limit, keys
/// only. The key is set for a `Get`. For a `List` it is `None`, and the last four fields apply.
#[derive(Serialize, Deserialize)]
struct WireRead<'a>(
    u64,
    u64,
    bool,
    u64,
    #[serde(borrow)] Option<Text<'a>>,
    #[serde(borrow)] Text<'a>,
    #[serde(borrow)] Option<Text<'a>>,
    u64,
    bool,
);

/// Fields: high and low halves of the nonce, session id, outcomes.
#[derive(Serialize, Deserialize)]
struct WireOutcomes(u64, u64, u64, Vec<(u64, WireOutcome)>);

/// Fields: key, value (if requested), revision, create revision, version.
#[derive(Serialize, Deserialize)]
struct WireRecord<'a>(#[serde(borrow)] Text<'a>, #[serde(borrow)] Option<Text<'a>>, u64, u64, u64);

/// Fields: token, page, revision, records, whether this is the last page.
#[derive(Serialize, Deserialize)]
struct WireFound<'a>(u64, u64, u64, #[serde(borrow)] Vec<WireRecord<'a>>, bool);

fn halves(nonce: u128) -> (u64, u64) {
    ((nonce >> 64) as u64, nonce as u64)
}

fn whole(high: u64, low: u64) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}

fn text(bytes: &Bytes) -> Text<'_> {
    serde_bytes::Bytes::new(bytes)
}

pub(super) fn encode_call(call: &StoreCall, out: &mut Vec<u8>) {
    match call {
        StoreCall::AskOutcomes { nonce, session, sequences } => {
            let (high, low) = halves(*nonce);
            let fields = WireGetOutcomes(high, low, session.0, sequences.clone());
            encode(VERSION, GET_OUTCOMES, &fields, out);
        }
        StoreCall::Read { token, page, linearizable, patience, query } => {
            let micros = u64::try_from(patience.as_micros()).unwrap_or(u64::MAX);
            let empty = serde_bytes::Bytes::new(&[]);
            let (key, prefix, after, limit, keys_only) = match query {
                Query::Get { key } => (Some(text(key)), empty, None, 0, false),
                Query::List { prefix, after, limit, keys_only } => {
                    (None, text(prefix), after.as_ref().map(text), *limit, *keys_only)
                }
            };
            let token = *token;
            let page = *page;
            let linearizable = *linearizable;
            let fields =
                WireRead(token, page, linearizable, micros, key, prefix, after, limit, keys_only);
            encode(VERSION, READ, &fields, out);
        }
        StoreCall::Ask { token, patience, question } => {
            let micros = u64::try_from(patience.as_micros()).unwrap_or(u64::MAX);
            encode(VERSION, REQUEST, &(token, micros, WireQuery::new(question)), out);
        }
        StoreCall::Keep { token } => encode(VERSION, KEEP, token, out),
        StoreCall::Leave { token } => encode(VERSION, RELEASE, token, out),
        StoreCall::AskTime => encode(VERSION, GET_TIME, &(), out),
    }
}

pub(crate) fn encode_response(answer: &StoreAnswer, out: &mut Vec<u8>) {
    match answer {
        StoreAnswer::Outcomes { nonce, session, outcomes } => {
            let (high, low) = halves(*nonce);
            let outcomes = outcomes.iter().map(|(sequence, outcome)| (*sequence, outcome.into()));
            let fields = WireOutcomes(high, low, session.0, outcomes.collect());
            encode(VERSION, OUTCOMES, &fields, out);
        }
        StoreAnswer::Found { token, page, found } => {
            let records = found.records.iter().map(|record| {
                let value = record.value.as_ref().map(text);
                let revision = record.revision;
                let created = record.create_revision;
                WireRecord(text(&record.key), value, revision, created, record.version)
            });
            let fields = WireFound(*token, *page, found.revision, records.collect(), found.ended);
            encode(VERSION, FOUND, &fields, out);
        }
        StoreAnswer::Answered { token, answer } => {
            encode(VERSION, RESPONSE, &(token, WireResponse::new(answer)), out);
        }
        StoreAnswer::Unreadable { token, page, busy, why } => {
            encode(VERSION, UNREADABLE, &(token, page, busy, why), out);
        }
        StoreAnswer::Time(TimeReport { time, cluster_version }) => {
            encode(VERSION, TIME, &(time.0, cluster_version), out);
        }
    }
}

/// A decoded request or response.
pub(crate) enum CallOrResponse {
    Call(StoreCall),
    Response(StoreAnswer),
}

/// Decodes a request or a response. Keys and values share the buffer of `input`.
pub(super) fn decode_either(input: &Bytes) -> Result<CallOrResponse, DecodeError> {
    let (kind, fields) = split(STORE_CALL, VERSION, input)?;
    Ok(match kind {
        GET_OUTCOMES => {
            let WireGetOutcomes(high, low, session, sequences) = decode(STORE_CALL, fields)?;
            let nonce = whole(high, low);
            let session = SessionId(session);
            CallOrResponse::Call(StoreCall::AskOutcomes { nonce, session, sequences })
        }
        READ => CallOrResponse::Call(decode::<WireRead<'_>>(STORE_CALL, fields)?.check(input)),
        REQUEST => {
            let (token, micros, question): (u64, u64, WireQuery) = decode(STORE_CALL, fields)?;
            let patience = Duration::from_micros(micros);
            let question = question.into();
            CallOrResponse::Call(StoreCall::Ask { token, patience, question })
        }
        RESPONSE => {
            let (token, answer): (u64, WireResponse) = decode(STORE_CALL, fields)?;
            CallOrResponse::Response(StoreAnswer::Answered { token, answer: answer.check()? })
        }
        KEEP => CallOrResponse::Call(StoreCall::Keep { token: decode(STORE_CALL, fields)? }),
        RELEASE => CallOrResponse::Call(StoreCall::Leave { token: decode(STORE_CALL, fields)? }),
        OUTCOMES => {
            let WireOutcomes(high, low, session, outcomes) = decode(STORE_CALL, fields)?;
            let outcomes = outcomes
                .into_iter()
                .map(|(sequence, outcome)| outcome.check().map(|outcome| (sequence, outcome)));
            CallOrResponse::Response(StoreAnswer::Outcomes {
                nonce: whole(high, low),
                session: SessionId(session),
                outcomes: outcomes.collect::<Result<_, _>>()?,
            })
        }
        FOUND => {
            let WireFound(token, page, revision, records, ended) = decode(STORE_CALL, fields)?;
            let records = records.into_iter().map(|record| record.check(input)).collect();
            let found = Found { revision, records, ended };
            CallOrResponse::Response(StoreAnswer::Found { token, page, found })
        }
        UNREADABLE => {
            let (token, page, busy, why) = decode(STORE_CALL, fields)?;
            CallOrResponse::Response(StoreAnswer::Unreadable { token, page, busy, why })
        }
        GET_TIME => {
            decode::<()>(STORE_CALL, fields)?;
            CallOrResponse::Call(StoreCall::AskTime)
        }
        TIME => {
            let (nanos, cluster_version) = decode(STORE_CALL, fields)?;
            let time = ClusterTime(nanos);
            CallOrResponse::Response(StoreAnswer::Time(TimeReport { time, cluster_version }))
        }
        found => return Err(DecodeError::Kind { what: STORE_CALL, found }),
    })
}

impl WireRead<'_> {
    fn check(self, input: &Bytes) -> StoreCall {
        let WireRead(token, page, linearizable, micros, key, prefix, after, limit, keys_only) =
            self;
        let share = |part: Text<'_>| paxos_ssh_core::codec::share(input, part);
        let query = match key {
            Some(key) => Query::Get { key: share(key) },
            None => {
                Query::List { prefix: share(prefix), after: after.map(share), limit, keys_only }
            }
        };
        let patience = Duration::from_micros(micros);
        StoreCall::Read { token, page, linearizable, patience, query }
    }
}

impl WireRecord<'_> {
    fn check(self, input: &Bytes) -> Record {
        let WireRecord(key, value, revision, create_revision, version) = self;
        let value = value.map(|value| paxos_ssh_core::codec::share(input, value));
        Record {
            key: paxos_ssh_core::codec::share(input, key),
            value,
            revision,
            create_revision,
            version,
        }
    }
}

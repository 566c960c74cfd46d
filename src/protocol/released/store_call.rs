//! Backward-compatible versions of the messages for querying another node's store. The *caller* is
//! a node that stores no data. It sends its queries to a *learner*, a node that has a store.
//!
//! The current message types have two variants, `Ask` and `Answered`, that the types in this file
//! lack. When converting to these older types, an `Ask` is wrapped in a `Read`, and an `Answered`
//! in a `Found`.

use super::store_command::Outcome;
use crate::store::command::SessionId;
use crate::wire::peer::store_call as new;
use crate::wire::peer::store_question::{to_legacy_query, to_legacy_result};
use std::time::Duration;

pub use new::{Found, LISTED_MAX, Query, SEQUENCES_MAX};

/// A request to a learner from a node that stores no data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreCall {
    /// Requests the outcomes of the listed writes. Each write has a sequence number within the
    /// caller's *session*, which ensures that the write is applied only once.
    ///
    /// The request also subscribes the caller to later outcomes in that session. The subscription
    /// expires quickly, so the caller repeats this request while writes are pending.
    AskOutcomes {
        /// The random number that the caller chose to identify the session when opening it.
        nonce: u128,
        /// The session's id, or [`SessionId::NONE`] if the caller does not know the id yet.
        session: SessionId,
        /// The sequence numbers of the commands whose outcomes are awaited.
        sequences: Vec<u64>,
    },
    /// Reads from an immutable view of the store.
    Read {
        /// Identifies the view. Together with `page`, it matches a response to its request. A
        /// caller never reuses a token for a different view, even across restarts.
        token: u64,
        /// The number of pages already received for this token. All pages are read from the same
        /// view.
        page: u64,
        /// Whether the view must include every write acknowledged before this request.
        linearizable: bool,
        /// The caller's timeout.
        patience: Duration,
        /// The key or keys to read.
        query: Query,
    },
    /// Keeps a view alive for a slow reader.
    Keep {
        /// The token that identifies the view.
        token: u64,
    },
    /// Releases a view.
    Leave {
        /// The token that identifies the view.
        token: u64,
    },
}

/// A learner's response to a `StoreCall`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreAnswer {
    /// The outcomes of commands in the caller's session.
    Outcomes {
        /// The random number that the caller chose to identify the session when opening it.
        nonce: u128,
        /// The id of the session opened with `nonce`, or [`SessionId::NONE`] if the session is not
        /// open yet.
        session: SessionId,
        /// Sequence numbers and their outcomes.
        outcomes: Vec<(u64, Outcome)>,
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
    /// The read failed.
    Unreadable {
        /// The call's token.
        token: u64,
        /// The call's page.
        page: u64,
        /// The cause of the failure: true if the learner is overloaded, and false if no quorum
        /// confirmed the read in time.
        busy: bool,
        /// The error message, including a suggested fix.
        why: String,
    },
}

impl From<StoreCall> for new::StoreCall {
    fn from(call: StoreCall) -> Self {
        match call {
            StoreCall::AskOutcomes { nonce, session, sequences } => {
                Self::AskOutcomes { nonce, session, sequences }
            }
            StoreCall::Read { token, page, linearizable, patience, query } => {
                Self::Read { token, page, linearizable, patience, query }.unwrapped()
            }
            StoreCall::Keep { token } => Self::Keep { token },
            StoreCall::Leave { token } => Self::Leave { token },
        }
    }
}

impl From<new::StoreCall> for StoreCall {
    fn from(call: new::StoreCall) -> Self {
        match call {
            new::StoreCall::AskOutcomes { nonce, session, sequences } => {
                Self::AskOutcomes { nonce, session, sequences }
            }
            new::StoreCall::Read { token, page, linearizable, patience, query } => {
                Self::Read { token, page, linearizable, patience, query }
            }
            new::StoreCall::Ask { token, patience, question } => Self::Read {
                token,
                page: 0,
                linearizable: true,
                patience,
                query: to_legacy_query(&question),
            },
            new::StoreCall::Keep { token } => Self::Keep { token },
            new::StoreCall::Leave { token } => Self::Leave { token },
            // This type has no such call, so use one that has no effect.
            new::StoreCall::AskTime => Self::Keep { token: 0 },
        }
    }
}

impl From<StoreAnswer> for new::StoreAnswer {
    fn from(answer: StoreAnswer) -> Self {
        match answer {
            StoreAnswer::Outcomes { nonce, session, outcomes } => {
                let outcomes = outcomes.iter().map(|(at, outcome)| (*at, outcome.into())).collect();
                Self::Outcomes { nonce, session, outcomes }
            }
            StoreAnswer::Found { token, page, found } => Self::found(token, page, found),
            StoreAnswer::Unreadable { token, page, busy, why } => {
                Self::Unreadable { token, page, busy, why }
            }
        }
    }
}

impl From<new::StoreAnswer> for StoreAnswer {
    fn from(answer: new::StoreAnswer) -> Self {
        match answer {
            new::StoreAnswer::Outcomes { nonce, session, outcomes } => {
                let outcomes = outcomes.into_iter().map(|(at, code)| (at, code.into())).collect();
                Self::Outcomes { nonce, session, outcomes }
            }
            new::StoreAnswer::Found { token, page, found } => Self::Found { token, page, found },
            new::StoreAnswer::Answered { token, answer } => {
                Self::Found { token, page: 0, found: to_legacy_result(&answer) }
            }
            // This type has no such response, so use one that has no effect.
            new::StoreAnswer::Time(_) => {
                Self::Outcomes { nonce: 0, session: SessionId::NONE, outcomes: Vec::new() }
            }
            new::StoreAnswer::Unreadable { token, page, busy, why } => {
                Self::Unreadable { token, page, busy, why }
            }
        }
    }
}

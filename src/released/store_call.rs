//! Calls to a node with a store, and its answers, as they were released: without questions.

use super::store_command::Outcome;
use crate::store::command::SessionId;
use crate::wire::peer::store_call as new;
use crate::wire::peer::store_question::{as_list, as_record};
use std::time::Duration;

pub use new::{Found, LISTED_MAX, Query, SEQUENCES_MAX};

/// A call from a node without a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreCall {
    /// Subscribes to the outcomes of the caller's session, and asks for those of the listed
    /// commands. The subscription is short, so the caller repeats it while it awaits any.
    AskOutcomes {
        /// The nonce under which the session was opened.
        nonce: u128,
        /// The session, once it is known to be open; [`SessionId::NONE`] before.
        session: SessionId,
        /// The sequence numbers of the commands whose outcomes are awaited.
        sequences: Vec<u64>,
    },
    /// Look something up.
    Read {
        /// Names the view that is read, and with the page matches the answer to the question. No
        /// two of a caller's views have one token, even across restarts.
        token: u64,
        /// How many answers under this token came before. All pages come from the view of the
        /// first.
        page: u64,
        /// Whether the store must first be as new as anything acknowledged before the call.
        linearizable: bool,
        /// How long the caller waits.
        patience: Duration,
        /// What to look up.
        query: Query,
    },
    /// Keep the view of this token: its reader is slow, and not gone.
    Keep {
        /// The token.
        token: u64,
    },
    /// Let go of the view that was kept for this token.
    Leave {
        /// The token.
        token: u64,
    },
}

/// What a node with a store answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreAnswer {
    /// Outcomes of the caller's session.
    Outcomes {
        /// The nonce under which the session was opened.
        nonce: u128,
        /// The session of that nonce; [`SessionId::NONE`] if there is none so far.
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
        /// What was found.
        found: Found,
    },
    /// The read failed.
    Unreadable {
        /// The call's token.
        token: u64,
        /// The call's page.
        page: u64,
        /// Whether the node is overloaded; otherwise no quorum confirmed the read in time.
        busy: bool,
        /// What went wrong, and what to do.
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
                query: as_list(&question),
            },
            new::StoreCall::Keep { token } => Self::Keep { token },
            new::StoreCall::Leave { token } => Self::Leave { token },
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
                Self::Found { token, page: 0, found: as_record(&answer) }
            }
            new::StoreAnswer::Unreadable { token, page, busy, why } => {
                Self::Unreadable { token, page, busy, why }
            }
        }
    }
}

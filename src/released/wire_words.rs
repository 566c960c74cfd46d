//! `wire::grammar` and `wire::member_words` as they were released.

use super::wire_failure::Failure;
use crate::paxos::members::change::ChangeError;
use crate::wire::words;

/// The verbs and their flags.
pub mod grammar {
    use super::*;

    pub use words::grammar::{
        COMMON_FLAGS, FlagSpec, Sorted, VERBS, VerbSpec, asks_for_json, forms, nearest, verb,
    };

    /// The verb that a user asks about.
    pub fn named(name: &[u8]) -> Result<&'static VerbSpec, Failure> {
        Ok(words::grammar::named(name)?)
    }

    /// Sorts words (without the leading `paxos`) into verb, flags and operands.
    pub fn sort(words: &[Vec<u8>]) -> Result<Sorted, Failure> {
        Ok(words::grammar::sort(words)?)
    }
}

/// Changes of the members in words.
pub mod member_words {
    use super::*;

    /// The error that a client gets for a change of the members that is refused.
    pub fn refusal(error: &ChangeError) -> Failure {
        words::member_words::refusal(error).into()
    }
}

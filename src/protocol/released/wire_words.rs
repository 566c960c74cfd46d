//! Backward-compatible versions of `wire::grammar` and `wire::member_words`, which are parts of the
//! `paxos` command-line parser.

use super::wire_failure::Failure;
use crate::paxos::members::change::ChangeError;
use crate::wire::words;

/// The subcommands ("verbs") and their flags.
pub mod grammar {
    use super::*;

    pub use words::grammar::{
        COMMON_FLAGS, FlagSpec, Sorted, VERBS, VerbSpec, asks_for_json, forms, nearest, verb,
    };

    /// Looks up a subcommand by name.
    pub fn named(name: &[u8]) -> Result<&'static VerbSpec, Failure> {
        Ok(words::grammar::named(name)?)
    }

    /// Splits the arguments after `paxos` into the subcommand, flags and operands.
    pub fn sort(words: &[Vec<u8>]) -> Result<Sorted, Failure> {
        Ok(words::grammar::sort(words)?)
    }
}

/// Command-line support for membership changes.
pub mod member_words {
    use super::*;

    /// Converts a rejected membership change to the error that the client receives.
    pub fn refusal(error: &ChangeError) -> Failure {
        words::member_words::refusal(error).into()
    }
}

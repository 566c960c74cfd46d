//! Maps each kind of data request, such as `put` or `lock`, to the syntax and the parser of its
//! subcommand (*verb*). The `match` in `verb` has no wildcard arm, so adding a kind of request
//! without a subcommand causes a compile error.

#![deny(clippy::wildcard_enum_match_arm)]

use super::grammar::VerbSpec;
use super::operands::Arguments;
use super::recipe::RequestOrRecipe;
use super::{coordination, history, keys, register, txn};
use crate::wire::error::Failure;
use paxos_ssh_core::store::request::Kind;

/// The syntax and the parser of one data subcommand.
pub struct DataVerb {
    pub spec: VerbSpec,
    pub(super) input: Option<Input>,
    pub parse: fn(&Arguments<'_>) -> Result<RequestOrRecipe, Failure>,
}

/// The operand that is read from standard input if it is given as `-`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Input {
    /// The operand's index.
    pub(super) operand: usize,
    /// A placeholder value, used to parse the command before standard input has been read.
    pub(super) placeholder: &'static [u8],
}

pub const fn verb(kind: Kind) -> DataVerb {
    const fn of(
        spec: VerbSpec,
        parse: fn(&Arguments<'_>) -> Result<RequestOrRecipe, Failure>,
    ) -> DataVerb {
        DataVerb { spec, input: None, parse }
    }
    match kind {
        Kind::Put => DataVerb {
            input: Some(Input { operand: 1, placeholder: b"" }),
            ..of(keys::PUT, |args| keys::parse_put(args).map(RequestOrRecipe::from))
        },
        Kind::Get => of(keys::GET, |args| keys::parse_get(args).map(RequestOrRecipe::from)),
        Kind::Delete => of(keys::DELETE, keys::parse_delete),
        Kind::List => of(keys::LIST, |args| keys::parse_list(args).map(RequestOrRecipe::from)),
        Kind::Txn => DataVerb {
            input: Some(Input { operand: 0, placeholder: b"{}" }),
            ..of(txn::TXN, |args| txn::parse(args).map(RequestOrRecipe::from))
        },
        Kind::Watch => of(coordination::WATCH, coordination::parse_watch),
        Kind::History => of(history::HISTORY, history::parse_history),
        Kind::Undo => of(history::UNDO, history::parse_undo),
        Kind::Lease => of(coordination::LEASE, coordination::parse_lease_verb),
        Kind::Compact => {
            of(keys::COMPACT, |args| keys::parse_compact(args).map(RequestOrRecipe::from))
        }
        Kind::Lock => of(coordination::LOCK, coordination::parse_lock),
        Kind::Elect => of(coordination::ELECT, coordination::parse_elect),
        Kind::Register => of(register::REGISTER, register::parse),
        Kind::Export => of(coordination::EXPORT, coordination::parse_export),
        Kind::Import => of(coordination::IMPORT, coordination::parse_import),
    }
}

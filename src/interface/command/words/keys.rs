//! The syntax, help text and argument parsing of the subcommands `put`, `get`, `delete`, `list` and
//! `compact`.

use super::grammar::{CONSISTENCY, FlagSpec, VerbSpec, option, switch};
use super::operands::{
    Arguments, LIST_LIMIT_MAX, check_conflicts, number, operand, parse_consistency, parse_key,
    parse_lease, parse_prefix, parse_ttl, parse_value,
};
use super::recipe::{Recipe, RequestOrRecipe};
use super::usage::EMPTY_PREFIX;
use crate::wire::error::Failure;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::range::{Detail, KeyRange};
use paxos_ssh_core::store::request::{At, Request, Scan};
use paxos_ssh_core::store::txn::Attach;

const IF_VALUE: FlagSpec =
    option("--if-value", "VALUE", "only if the current value is exactly VALUE");
const IF_REVISION: FlagSpec = option(
    "--if-revision",
    "N",
    "only if the key was last changed at revision N (0: if it does not exist)",
);
pub(super) const REQUEST_ID: FlagSpec =
    option("--request-id", "ID", "make retries safe: requests with the same ID are applied once");
pub(super) const REVISION: FlagSpec = option("--revision", "R", "read the data as of revision R");
const MIN_REVISION: FlagSpec =
    option("--min-revision", "R", "with --consistency local: read revision R or later");

pub(super) const PUT: VerbSpec = VerbSpec {
    name: "put",
    forms: &["KEY VALUE", "KEY -"],
    summary: "store a value; with - it is read from standard input, byte for byte",
    flags: &[
        switch("--if-absent", "only if the key does not exist"),
        IF_VALUE,
        IF_REVISION,
        option("--lease", "ID", "delete the key when this lease expires or is revoked"),
        option("--ttl", "DURATION", "delete the key after this long, using a new lease"),
        switch("--keep-lease", "keep the lease of an existing key, so that it still expires"),
        REQUEST_ID,
    ],
    operands: (2, 2),
    details: "A key can have 1 to 4096 bytes. A value can have up to 1.5 MiB.\n\
              Without --lease, --ttl or --keep-lease, the key is permanent. If it had a lease,\n\
              a warning is printed.",
};

pub(super) const GET: VerbSpec = VerbSpec {
    name: "get",
    forms: &["KEY"],
    summary: "print the value of a key, followed by a newline",
    flags: &[
        switch("--raw", "print the exact bytes, without a trailing newline"),
        REVISION,
        CONSISTENCY,
        MIN_REVISION,
    ],
    operands: (1, 1),
    details: "On a terminal, control characters other than line feeds and tabs are escaped,\n\
              unless --raw is given. Exit status 3 if there is no such key.",
};

pub(super) const DELETE: VerbSpec = VerbSpec {
    name: "delete",
    forms: &["KEY", "--prefix PREFIX"],
    summary: "remove a key, or all keys under a prefix",
    flags: &[
        IF_VALUE,
        IF_REVISION,
        switch("--prefix", "delete all keys that start with PREFIX, in one revision"),
        switch("--all", "with --prefix '': confirm deleting every key in the cluster"),
        switch("--dry-run", "with --prefix: only count the keys, and show if undo would work"),
        REQUEST_ID,
    ],
    operands: (1, 1),
    details: "Exit status 3 if the key does not exist. With --prefix, the exit status is 0\n\
              even if no key matches.",
};

pub(super) const LIST: VerbSpec = VerbSpec {
    name: "list",
    forms: &["[PREFIX]"],
    summary: "list the keys that start with PREFIX, in order, with their values",
    flags: &[
        option("--limit", "N", "list at most N keys"),
        option("--after", "KEY", "start after KEY, to get the next page of a list"),
        switch("--keys-only", "print only the keys"),
        switch("--count", "print only the number of keys"),
        REVISION,
        CONSISTENCY,
        MIN_REVISION,
    ],
    operands: (0, 1),
    details: "Requires read permission for PREFIX. Each row has a key and its value,\n\
              separated by a tab. Unprintable characters are escaped as for printf '%b'. JSON\n\
              output has the exact data.",
};

pub(super) const COMPACT: VerbSpec = VerbSpec {
    name: "compact",
    forms: &["REVISION"],
    summary: "drop the history before a revision",
    flags: &[REQUEST_ID],
    operands: (1, 1),
    details: "Requires the compact permission. Afterwards, reads and watches before REVISION\n\
              are refused. Nodes automatically compact changes older than history_keep.",
};

pub(super) fn parse_put(args: &Arguments<'_>) -> Result<Request, Failure> {
    let key = parse_key(operand(args, 0))?;
    let value = parse_value(operand(args, 1))?;
    check_conflicts(args, "--lease", &["--ttl"])?;
    let keeps_lease = args.has("--keep-lease");
    if keeps_lease {
        check_conflicts(args, "--keep-lease", &["--lease", "--ttl", "--if-absent"])?;
    }
    let lease = match (args.value("--lease"), args.value("--ttl")) {
        (Some(id), _) => Attach::Lease(parse_lease(id)?),
        (None, Some(ttl)) => Attach::Ttl(parse_ttl(ttl, "--ttl")?),
        (None, None) if keeps_lease => Attach::Keep,
        (None, None) => Attach::None,
    };
    Ok(Request::Put { key, value, condition: parse_condition(args)?, lease })
}

pub(super) fn parse_get(args: &Arguments<'_>) -> Result<Request, Failure> {
    let key = parse_key(operand(args, 0))?;
    let at = parse_at(args)?;
    Ok(Request::Get { key, consistency: parse_consistency(args)?, at })
}

pub(super) fn parse_delete(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    match (delete_request(args)?, args.has("--dry-run")) {
        (request, false) => Ok(request.into()),
        (Request::DeleteRange(keys), true) => Ok(Recipe::Delete { keys, is_dry: true }.into()),
        (_, true) => Err(Failure::usage("--dry-run requires --prefix", "leave it out")),
    }
}

pub(super) fn delete_request(args: &Arguments<'_>) -> Result<Request, Failure> {
    let word = operand(args, 0);
    check_conflicts(args, "--prefix", &["--if-value", "--if-revision"])?;
    let hint = || format!("to delete every key, add {}", (args.spelling)("--all"));
    // `--all` is required for an empty prefix, and is invalid in every other case.
    match (args.has("--prefix"), args.has("--all"), word.is_empty()) {
        (false, false, _) => {
            Ok(Request::Delete { key: parse_key(word)?, condition: parse_condition(args)? })
        }
        (true, false, true) => Err(Failure::usage(EMPTY_PREFIX, hint())),
        (true, true, true) | (true, false, false) => {
            Ok(Request::DeleteRange(KeyRange::Prefix(parse_prefix(word)?)))
        }
        (_, true, _) => {
            let all = (args.spelling)("--all");
            Err(Failure::usage(
                format!("{all} requires an empty prefix"),
                format!("leave {all} out"),
            ))
        }
    }
}

pub(super) fn parse_list(args: &Arguments<'_>) -> Result<Request, Failure> {
    check_conflicts(args, "--count", &["--limit", "--after", "--keys-only"])?;
    let detail = Detail::of(args.has("--keys-only"));
    Ok(Request::List(Scan {
        prefix: parse_prefix(operand(args, 0))?,
        after: args.value("--after").map(parse_key).transpose()?,
        limit: args.number("--limit", 1, LIST_LIMIT_MAX)?,
        detail: if args.has("--count") { Detail::Count } else { detail },
        consistency: parse_consistency(args)?,
        at: parse_at(args)?,
    }))
}

pub(super) fn parse_compact(args: &Arguments<'_>) -> Result<Request, Failure> {
    number(operand(args, 0), "a revision", 1, i64::MAX.cast_unsigned()).map(Request::Compact)
}

fn parse_at(args: &Arguments<'_>) -> Result<At, Failure> {
    check_conflicts(args, "--revision", &["--min-revision"])?;
    let exactly = args.revision("--revision")?.map(At::Revision);
    Ok(exactly.or(args.revision("--min-revision")?.map(At::AtLeast)).unwrap_or_default())
}

fn parse_condition(args: &Arguments<'_>) -> Result<Condition, Failure> {
    let mut conditions = Vec::new();
    if args.has("--if-absent") {
        conditions.push(Condition::Absent);
    }
    if let Some(value) = args.value("--if-value") {
        conditions.push(Condition::Value(parse_value(value)?));
    }
    if let Some(revision) = args.number("--if-revision", 0, u64::MAX)? {
        conditions.push(Condition::unchanged_since(revision));
    }
    match conditions.len() {
        0 => Ok(Condition::Always),
        1 => Ok(conditions.remove(0)),
        _ => Err(Failure::usage(
            "more than one condition is given",
            "use one of --if-absent, --if-value and --if-revision",
        )),
    }
}

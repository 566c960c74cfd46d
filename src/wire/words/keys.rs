//! The syntax, help text and argument parsing of the subcommands `put`, `get`, `delete`, `list` and
//! `compact`.

use super::grammar::{CONSISTENCY, FlagSpec, VerbSpec, option, switch};
use super::operands::{
    Arguments, LIST_LIMIT_MAX, check_conflicts, number, operand, parse_consistency, parse_key,
    parse_lease, parse_prefix, parse_ttl, parse_value,
};
use super::recipe::{Recipe, RequestOrRecipe};
use crate::store::command::Condition;
use crate::store::range::{Detail, KeyRange};
use crate::store::request::{At, Request, Scan};
use crate::store::txn::Attach;
use crate::wire::error::Failure;

const IF_VALUE: FlagSpec = option("--if-value", "V", "only if the key holds exactly V");
const IF_REVISION: FlagSpec = option(
    "--if-revision",
    "N",
    "only if the key was last changed at revision N (0: if it does not exist)",
);
pub(super) const REQUEST_ID: FlagSpec =
    option("--request-id", "ID", "makes a retry safe: a request with the same ID is applied once");
pub(super) const REVISION: FlagSpec = option("--revision", "R", "as it was at revision R");
const MIN_REVISION: FlagSpec =
    option("--min-revision", "R", "with --consistency local: not older than revision R");

pub(super) const PUT: VerbSpec = VerbSpec {
    name: "put",
    forms: &["KEY VALUE", "KEY -"],
    summary: "store a value; with - it is read from standard input, byte for byte",
    flags: &[
        switch("--if-absent", "only if the key does not exist"),
        IF_VALUE,
        IF_REVISION,
        option("--lease", "ID", "delete the key when this lease ends"),
        option("--ttl", "DURATION", "delete the key after this long, by a lease of its own"),
        REQUEST_ID,
    ],
    operands: (2, 2),
    details: "A key holds 1 to 4096 bytes, a value at most 1.5 MiB; 1 MiB below cluster\n\
              version 4.",
};

pub(super) const GET: VerbSpec = VerbSpec {
    name: "get",
    forms: &["KEY"],
    summary: "print a value and a newline",
    flags: &[
        switch("--raw", "without the newline: the exact bytes"),
        REVISION,
        CONSISTENCY,
        MIN_REVISION,
    ],
    operands: (1, 1),
    details: "Exit status 3 if there is no such key.",
};

pub(super) const DELETE: VerbSpec = VerbSpec {
    name: "delete",
    forms: &["KEY", "--prefix PREFIX"],
    summary: "remove a key, or all keys under a prefix",
    flags: &[
        IF_VALUE,
        IF_REVISION,
        switch("--prefix", "all keys that start with the operand, in one revision"),
        switch("--all", "with --prefix '': every key of the cluster"),
        switch("--dry-run", "with --prefix: only count them, and say whether undo could help"),
        REQUEST_ID,
    ],
    operands: (1, 1),
    details: "Exit status 3 if there is no such key; with --prefix, 0 also for none.",
};

pub(super) const LIST: VerbSpec = VerbSpec {
    name: "list",
    forms: &["[PREFIX]"],
    summary: "keys that start with PREFIX, in order, with their values",
    flags: &[
        option("--limit", "N", "at most N keys"),
        option("--after", "KEY", "only keys after KEY: continue a limited list"),
        switch("--keys-only", "without values"),
        switch("--count", "only how many there are"),
        REVISION,
        CONSISTENCY,
        MIN_REVISION,
    ],
    operands: (0, 1),
    details: "Needs the right to read PREFIX. Table rows are KEY, a tab, VALUE. What does\n\
                  not show is escaped, as for a shell's printf '%b'. JSON is exact.",
};

pub(super) const COMPACT: VerbSpec = VerbSpec {
    name: "compact",
    forms: &["REVISION"],
    summary: "drop the history before a revision",
    flags: &[REQUEST_ID],
    operands: (1, 1),
    details: "Needs the right compact. Nodes drop what is older than history_keep by themselves.\n\
              Reads and watches from before REVISION are then refused.",
};

pub(super) fn parse_put(args: &Arguments<'_>) -> Result<Request, Failure> {
    let (key, value) = (parse_key(operand(args, 0))?, parse_value(operand(args, 1))?);
    check_conflicts(args, "--lease", &["--ttl"])?;
    let lease = match (args.value("--lease"), args.value("--ttl")) {
        (Some(id), _) => Attach::Lease(parse_lease(id)?),
        (None, Some(ttl)) => Attach::Ttl(parse_ttl(ttl, "--ttl")?),
        (None, None) => Attach::None,
    };
    Ok(Request::Put { key, value, condition: parse_condition(args)?, lease })
}

pub(super) fn parse_get(args: &Arguments<'_>) -> Result<Request, Failure> {
    let (key, at) = (parse_key(operand(args, 0))?, parse_at(args)?);
    Ok(Request::Get { key, consistency: parse_consistency(args)?, at })
}

pub(super) fn parse_delete(args: &Arguments<'_>) -> Result<RequestOrRecipe, Failure> {
    match (delete_request(args)?, args.has("--dry-run")) {
        (request, false) => Ok(request.into()),
        (Request::DeleteRange(keys), true) => Ok(Recipe::Delete { keys, is_dry: true }.into()),
        (_, true) => Err(Failure::usage("--dry-run goes with --prefix", "leave it out")),
    }
}

pub(super) fn delete_request(args: &Arguments<'_>) -> Result<Request, Failure> {
    let word = operand(args, 0);
    check_conflicts(args, "--prefix", &["--if-value", "--if-revision"])?;
    let hint = || paxos_hint!("to delete every key, write: {}", "delete --prefix '' --all");
    match (args.has("--prefix"), args.has("--all"), word.is_empty()) {
        (false, false, _) => {
            Ok(Request::Delete { key: parse_key(word)?, condition: parse_condition(args)? })
        }
        (true, false, true) => Err(Failure::usage("an empty prefix means every key", hint())),
        (true, true, true) | (true, false, false) => {
            Ok(Request::DeleteRange(KeyRange::Prefix(parse_prefix(word)?)))
        }
        (_, true, _) => {
            let all = (args.spelling)("--all");
            Err(Failure::usage(
                format!("{all} goes with an empty prefix"),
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

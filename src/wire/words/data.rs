//! The verbs about keys: their help, how their words become a [`Request`], and how a [`Response`]
//! is shown. Both matches are exhaustive, so a new request does not compile without its words.

#![deny(clippy::wildcard_enum_match_arm)]

use super::grammar::{CONSISTENCY, FlagSpec, Sorted, VerbSpec, option, switch};
use super::request::{
    LIST_LIMIT_MAX, check_key_length, check_value_length, parse_consistency, parse_number,
};
use crate::store::request::Record;
use crate::wire::client_request::{Condition, Kind, Request, Response, Scan, empty_key};
use crate::wire::failure::Failure;
use crate::wire::show::answer::Answer;
use bytes::Bytes;

const IF_VALUE: FlagSpec = option("--if-value", "V", "only if the key holds exactly V");
const IF_REVISION: FlagSpec = option(
    "--if-revision",
    "N",
    "only if the key was last changed at revision N (0: if it does not exist)",
);
const REQUEST_ID: FlagSpec =
    option("--request-id", "ID", "makes a retry safe: a request with the same ID is applied once");

const PUT: VerbSpec = VerbSpec {
    name: "put",
    forms: &["KEY VALUE", "KEY -"],
    summary: "store a value; with - it is read from standard input, byte for byte",
    flags: &[
        switch("--if-absent", "only if the key does not exist"),
        IF_VALUE,
        IF_REVISION,
        REQUEST_ID,
    ],
    operands: (2, 2),
    details: "A key holds 1 to 4096 bytes, a value at most 1 MiB.",
};

const GET: VerbSpec = VerbSpec {
    name: "get",
    forms: &["KEY"],
    summary: "print a value and a newline",
    flags: &[switch("--raw", "without the newline: the exact bytes"), CONSISTENCY],
    operands: (1, 1),
    details: "Exit status 3 if there is no such key.",
};

const DELETE: VerbSpec = VerbSpec {
    name: "delete",
    forms: &["KEY"],
    summary: "remove a key",
    flags: &[IF_VALUE, IF_REVISION, REQUEST_ID],
    operands: (1, 1),
    details: "Exit status 3 if there is no such key.",
};

const LIST: VerbSpec = VerbSpec {
    name: "list",
    forms: &["[PREFIX]"],
    summary: "keys that start with PREFIX, in order, with their values",
    flags: &[
        option("--limit", "N", "at most N keys"),
        option("--after", "KEY", "only keys after KEY: continue a limited list"),
        switch("--keys-only", "without values"),
        CONSISTENCY,
    ],
    operands: (0, 1),
    details: "Takes the right to read PREFIX. Table rows are KEY, a tab, VALUE. What does\n\
                  not show is escaped, as for a shell's printf '%b'. JSON is exact.",
};

/// The words of one kind of request.
pub(crate) struct DataVerb {
    pub(crate) spec: VerbSpec,
    /// The operand that is a value, for which `-` stands for standard input.
    pub(super) value_operand: Option<usize>,
    pub(super) parse: fn(&Sorted) -> Result<Request, Failure>,
}

pub(crate) const fn verb(kind: Kind) -> DataVerb {
    match kind {
        Kind::Put => DataVerb { spec: PUT, value_operand: Some(1), parse: parse_put },
        Kind::Get => DataVerb { spec: GET, value_operand: None, parse: parse_get },
        Kind::Delete => DataVerb { spec: DELETE, value_operand: None, parse: parse_delete },
        Kind::List => DataVerb { spec: LIST, value_operand: None, parse: parse_list },
    }
}

/// What is shown of the response to a request about this key. `raw` leaves out a value's newline.
pub(crate) fn answer(response: Response, key: Bytes, raw: bool) -> Answer {
    match response {
        Response::Written { revision } => Answer::Written { key, revision },
        Response::Value(stored) => Answer::Value { record: Record::new(key, stored), raw },
        Response::Listed(page) => Answer::Listed(page),
    }
}

fn parse_put(sorted: &Sorted) -> Result<Request, Failure> {
    let (key, value) = (parse_key(operand(sorted, 0))?, parse_value(operand(sorted, 1))?);
    Ok(Request::Put { key, value, condition: parse_condition(sorted)? })
}

fn parse_get(sorted: &Sorted) -> Result<Request, Failure> {
    Ok(Request::Get {
        key: parse_key(operand(sorted, 0))?,
        consistency: parse_consistency(sorted)?,
    })
}

fn parse_delete(sorted: &Sorted) -> Result<Request, Failure> {
    Ok(Request::Delete { key: parse_key(operand(sorted, 0))?, condition: parse_condition(sorted)? })
}

fn parse_list(sorted: &Sorted) -> Result<Request, Failure> {
    let prefix = operand(sorted, 0);
    Ok(Request::List(Scan {
        prefix: if prefix.is_empty() { Bytes::new() } else { parse_key(prefix)? },
        after: sorted.value("--after").map(parse_key).transpose()?,
        limit: parse_number(sorted, "--limit", 1, LIST_LIMIT_MAX)?,
        keys_only: sorted.has("--keys-only"),
        consistency: parse_consistency(sorted)?,
    }))
}

/// Empty if it is not given.
fn operand(sorted: &Sorted, at: usize) -> &[u8] {
    sorted.operands.get(at).map_or(&[], Vec::as_slice)
}

fn parse_key(word: &[u8]) -> Result<Bytes, Failure> {
    if word.is_empty() {
        return Err(empty_key());
    }
    check_key_length(word.len())?;
    Ok(Bytes::copy_from_slice(word))
}

fn parse_value(word: &[u8]) -> Result<Bytes, Failure> {
    check_value_length(word.len())?;
    Ok(Bytes::copy_from_slice(word))
}

fn parse_condition(sorted: &Sorted) -> Result<Condition, Failure> {
    let mut conditions = Vec::new();
    if sorted.has("--if-absent") {
        conditions.push(Condition::Absent);
    }
    if let Some(value) = sorted.value("--if-value") {
        conditions.push(Condition::Value(parse_value(value)?));
    }
    if let Some(revision) = parse_number(sorted, "--if-revision", 0, u64::MAX)? {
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

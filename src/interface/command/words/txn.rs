//! The subcommand `txn`, and the parser for transactions that are written as `if …`, `then …` and
//! `else …` lines. Transactions written as JSON are parsed by `txn_json`.

use super::grammar::{self, CONSISTENCY, Sorted, VerbSpec};
use super::keys::{self, REQUEST_ID};
use super::operands::Arguments;
use super::operands::{
    BOM, number, operand, parse_consistency, parse_key, parse_lease, parse_value,
};
use super::txn_json;
use crate::command::show::escape::printable;
use crate::files::encoding;
use crate::wire::error::{Code, Failure};
use paxos_ssh_core::store::range::{KeyRange, LeaseId, RangeRead};
use paxos_ssh_core::store::request::{At, Request, TXN_BYTES_MAX};
use paxos_ssh_core::store::txn::{Compare, Op, TXN_OPERATIONS_MAX, Target, Txn};
use std::sync::Arc;

/// The maximum size of a transaction's text. Quoting and base64 make the text larger than the
/// parsed transaction, so this is twice the size limit for the parsed transaction.
pub const TXN_TEXT_BYTES_MAX: usize = 2 * TXN_BYTES_MAX;

/// The maximum number of words on a line. The longest valid line has about a dozen.
const LINE_WORDS_MAX: usize = 32;

pub(super) const TXN: VerbSpec = VerbSpec {
    name: "txn",
    forms: &["< FILE", "JSON"],
    summary: "run a transaction: compare keys, then read and write atomically",
    flags: &[CONSISTENCY, REQUEST_ID],
    operands: (0, 1),
    details: "Standard input holds one JSON object, or lines such as these:\n\
              \x20 if revision KEY = 7        also create-revision, version, value, lease;\n\
              \x20 if absent KEY              also exists. Operators: = != < >\n\
              \x20 then put KEY VALUE         also get, delete and list, with their flags\n\
              \x20 else get KEY\n\
              If all comparisons are true, the \"then\" lines are applied in one revision.\n\
              Otherwise the \"else\" lines are applied, and the exit status is 3.\n\
              A transaction can have at most 128 lines of each kind. Unless the local\n\
              command reads a regular file, a last line that decides what is deleted must\n\
              have a line end.",
};

const COMPARES: &str =
    "use one of: if revision KEY = N, if value KEY = V, if absent KEY, if exists KEY";

pub(crate) fn text_too_large(bytes: &str) -> Failure {
    let message =
        format!("the transaction's text has {bytes} bytes, more than {TXN_TEXT_BYTES_MAX}");
    Failure::new(Code::TooLarge, message, "split it into several requests")
}

pub(super) fn parse(sorted: &Sorted) -> Result<Request, Failure> {
    let txn = Arc::new(parse_text(operand(sorted, 0))?);
    Ok(Request::Txn { txn, consistency: parse_consistency(sorted)? })
}

/// Returns the error for input in an unsupported encoding.
pub fn encoding_failure(error: encoding::TextError) -> Failure {
    Failure::usage(error.to_string(), "save the file as UTF-8")
}

fn parse_text(input: &[u8]) -> Result<Txn, Failure> {
    if input.len() > TXN_TEXT_BYTES_MAX {
        return Err(text_too_large(&input.len().to_string()));
    }
    let text = encoding::decode_if_marked(input).map_err(encoding_failure)?;
    if is_json(&text) {
        return txn_json::parse(&text);
    }
    let mut txn = Txn::default();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        add_line(&mut txn, line).map_err(|failure| at(&format!("line {number}"), failure))?;
    }
    if txn == Txn::default() {
        return Err(Failure::usage(
            "the transaction is empty",
            paxos_hint!("\"{}\" shows the syntax", "help txn"),
        ));
    }
    Ok(txn)
}

/// Refuses piped text whose last line has no line end, if that line decides what is deleted. A JSON
/// transaction needs no line end, because it is invalid if it is cut off.
pub(super) fn check_last_line(input: &[u8], txn: &Txn) -> Result<(), Failure> {
    if !deletes(txn) {
        return Ok(());
    }
    let text = encoding::decode_if_marked(input).map_err(encoding_failure)?;
    if is_json(&text) {
        return Ok(());
    }
    let mut last = Txn::default();
    add_line(&mut last, text.rsplit(|byte| *byte == b'\n').next().unwrap_or_default())?;
    if deletes(&last) || !last.compares.is_empty() { Err(unterminated_removal()) } else { Ok(()) }
}

fn is_json(text: &[u8]) -> bool {
    text.trim_ascii_start().starts_with(b"{")
}

/// Returns whether either branch of a transaction deletes keys.
pub fn deletes(txn: &Txn) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(|operation| match operation {
        Op::Delete { .. } => true,
        Op::Txn(nested) => deletes(nested),
        Op::Put { .. } | Op::Get(_) => false,
    })
}

/// Returns the error for a removal on the last line of a batch or a transaction, if that line has
/// no line end.
pub fn unterminated_removal() -> Failure {
    Failure::usage(
        "the last line has no line end, so it may have been cut off; it removed nothing",
        "end the line with a line feed, and check that the program that wrote it succeeded",
    )
}

/// Prefixes the failure's message with a location, such as a line number.
pub fn at(location: &str, failure: Failure) -> Failure {
    Failure { message: format!("{location}: {}", failure.message), ..failure }
}

fn add_line(txn: &mut Txn, line: &[u8]) -> Result<(), Failure> {
    let line = super::trim_line(line.strip_prefix(BOM).unwrap_or(line));
    // With CR-only line endings, a comment would hide the rest of the file. Such a line is passed
    // on to `split_words`, which rejects it.
    if line.starts_with(b"#") && !line.contains(&b'\r') {
        return Ok(());
    }
    let words = super::split_words(line, false, LINE_WORDS_MAX).map_err(|error| {
        Failure::usage(format!("invalid syntax: {error}"), error.hint_for_line())
    })?;
    let Some((first, rest)) = words.split_first() else { return Ok(()) };
    if words.len() > LINE_WORDS_MAX {
        return Err(Failure::usage("too many arguments", "put quotes around keys and values"));
    }
    match &first.to_ascii_lowercase()[..] {
        b"if" => txn.compares.push(parse_compare(rest)?),
        b"then" => txn.then.push(parse_operation(rest)?),
        b"else" => txn.otherwise.push(parse_operation(rest)?),
        _ => {
            let message = format!("unknown keyword \"{}\"", printable(first));
            let lookalike = super::other_tools::lookalike_hint([&first[..]]);
            let hint = lookalike.unwrap_or("begin each line with if, then or else".to_owned());
            return Err(Failure::usage(message, hint));
        }
    }
    if txn.compares.len().max(txn.then.len()).max(txn.otherwise.len()) > TXN_OPERATIONS_MAX {
        let message = format!("there are more than {TXN_OPERATIONS_MAX} lines with this keyword");
        return Err(Failure::new(Code::TooLarge, message, "split the transaction into several"));
    }
    Ok(())
}

fn parse_compare(words: &[Vec<u8>]) -> Result<Compare, Failure> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let whole = |word| number(word, "a comparison", 0, u64::MAX);
    // A missing key has create revision 0, and a key without a lease has lease 0.
    let (key, relation, target) = match words[..] {
        [b"absent", key] => (key, &b"="[..], Target::CreateRevision(0)),
        [b"exists", key] => (key, &b">"[..], Target::CreateRevision(0)),
        [b"revision", key, relation, n] => (key, relation, Target::Revision(whole(n)?)),
        [b"create-revision", key, relation, n] => {
            (key, relation, Target::CreateRevision(whole(n)?))
        }
        [b"version", key, relation, n] => (key, relation, Target::Version(whole(n)?)),
        [b"value", key, relation, value] => (key, relation, Target::Value(parse_value(value)?)),
        [b"lease", key, relation, b"0"] => (key, relation, Target::Lease(LeaseId(0))),
        [b"lease", key, relation, id] => (key, relation, Target::Lease(parse_lease(id)?)),
        _ => return Err(Failure::usage("invalid comparison", COMPARES)),
    };
    let relation = txn_json::parse_relation(relation)?;
    Ok(Compare { keys: KeyRange::Key(parse_key(key)?), relation, target })
}

fn parse_operation(words: &[Vec<u8>]) -> Result<Op, Failure> {
    const FLAGS: [&str; 10] = [
        "--lease",
        "--ttl",
        "--keep-lease",
        "--revision",
        "--prefix",
        "--all",
        "--limit",
        "--after",
        "--keys-only",
        "--count",
    ];
    // Parse the line like a subcommand, but allow only `FLAGS`.
    let sorted = grammar::sort(words)?;
    if let Some((flag, _)) = sorted.flags.iter().find(|(flag, _)| !FLAGS.contains(&flag.long)) {
        let hint = paxos_hint!(
            "write conditions as \"if\" lines, and pass other flags to {} itself",
            "txn"
        );
        return Err(Failure::usage(
            format!("{} cannot be used inside a transaction", flag.long),
            hint,
        ));
    }
    let revision = |at| if let At::Revision(revision) = at { Some(revision) } else { None };
    let args = Arguments::from_cli(&sorted);
    let request = match sorted.verb.map(|verb| verb.name) {
        Some("put") => Some(keys::parse_put(&args)?),
        Some("get") => Some(keys::parse_get(&args)?),
        Some("delete") => Some(keys::delete_request(&args)?),
        Some("list") => Some(keys::parse_list(&args)?),
        _ => None,
    };
    Ok(match request {
        Some(Request::Put { key, value, lease, .. }) => {
            Op::Put { key, value: Some(value), lease, previous: false }
        }
        Some(Request::Get { key, at, .. }) => {
            Op::Get(RangeRead { revision: revision(at), ..RangeRead::new(KeyRange::Key(key)) })
        }
        Some(Request::Delete { key, .. }) => {
            Op::Delete { keys: KeyRange::Key(key), previous: false }
        }
        Some(Request::DeleteRange(keys)) => Op::Delete { keys, previous: false },
        Some(Request::List(scan)) => Op::Get(RangeRead {
            after: scan.after,
            revision: revision(scan.at),
            limit: scan.limit,
            detail: scan.detail,
            ..RangeRead::new(KeyRange::Prefix(scan.prefix))
        }),
        _ => {
            let hint = "use put, get, delete or list; nested transactions require JSON";
            return Err(Failure::usage("invalid operation in a transaction", hint));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::txn::Relation;

    fn expected() -> Txn {
        let newer = Compare { relation: Relation::Greater, ..Compare::revision("a", 7) };
        let delete = Op::Delete { keys: KeyRange::prefix("p/"), previous: false };
        Txn {
            compares: vec![newer, Compare::absent("b c")],
            then: vec![Op::put("a", "é"), delete],
            otherwise: vec![Op::get("a")],
        }
    }

    const LINES: &str = "# a comment\nif revision a > 7\nif absent 'b c'\n\n\
                         then put a é\nthen delete --prefix p/\nelse get a\n";

    const JSON: &str = r#"{"if": [{"key": "a", "is": ">", "revision": 7},
        {"key_base64": "YiBj", "absent": true}], "else": [{"op": "get", "key": "a"}],
        "then": [{"op": "put", "key": "a", "value": "é"}, {"op": "delete", "prefix": "p/"}]}"#;

    #[test]
    fn lines_and_json_mean_the_same_however_they_were_saved() {
        for text in [LINES, JSON] {
            let windows = text.replace('\n', "\r\n");
            let wide =
                format!("\u{feff}{windows}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [text.into(), [BOM, windows.as_bytes()].concat(), wide] {
                assert_eq!(parse_text(&saved), Ok(expected()));
            }
        }
    }

    #[test]
    fn text_with_more_values_or_words_than_any_request_is_refused_before_they_are_built() {
        let values = format!("{{\"if\":[{}0]}}", "0,".repeat(TXN_TEXT_BYTES_MAX / 4));
        assert_eq!(parse_text(values.as_bytes()).unwrap_err().code, Code::TooLarge);
        // The line ends in an unclosed quote. Getting "too many arguments" instead of an error
        // about that quote proves that the parser stopped early.
        let words = format!("then {}'", "a ".repeat(100_000));
        assert!(parse_text(words.as_bytes()).unwrap_err().message.contains("too many arguments"));
        let line =
            super::super::line::parse_batch_entry(words.as_bytes(), std::time::Duration::ZERO);
        assert!(line.unwrap().1.unwrap_err().message.contains("too many arguments"));
    }

    #[test]
    fn a_mistake_is_refused_with_its_place() {
        for (text, expected_text) in [
            ("", "empty"),
            ("if absent a\nput a 1", "line 2: unknown keyword \"put\""),
            ("if revision a == x", "line 1: invalid number \"x\""),
            ("if revision a >= 1", "line 1: invalid comparison operator \">=\""),
            ("then put a 1 --if-absent", "--if-absent cannot be used"),
            (r#"then put a {"b":1}"#, "line 1: invalid syntax: an argument mixes quotes"),
            ("i\0f\0 \0", "UTF-16 without a byte-order mark"),
            ("then status", "invalid operation"),
            ("# old Mac\rthen put a 1", "carriage return"),
            (r#"{"then": [{"op": "put", "key": "a"}]}"#, "then[0]: \"value\" is missing"),
            (r#"{"then": [{"op": "get", "key": "a", "value": ""}]}"#, "unexpected field \"value\""),
            (r#"{"then": [{"op": "delete", "prefix": ""}]}"#, "every key"),
            (r#"{"if": [], "if": []}"#, "twice"),
            (r#"{"then": 1}"#, "must be a list"),
        ] {
            let message = parse_text(text.as_bytes()).unwrap_err().message;
            assert!(message.contains(expected_text), "{text}: {message}");
        }
    }
}

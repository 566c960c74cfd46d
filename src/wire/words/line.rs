//! One command of `paxos`, parsed: from `ssh node paxos …`, the local program, or a line of a
//! batch.
//!
//! A command is about keys, and then holds the program's one request type or a recipe of several,
//! or it is about a node.
//! The released parsers at the end of this file are adapters.

use super::backup::{self, BackupVerb};
use super::grammar::{self, COMMON_FLAGS, Sorted};
use super::operands::large_value;
use super::recipe::{Meaning, Recipe};
use super::request::{
    BatchLine, MARK, Request, TIMEOUT_DEFAULT, check_value_length, parse_format, parse_id,
    parse_timeout, parse_verb, split_id,
};
use super::top::{self, TopQuery};
use super::txn::{TXN_TEXT_BYTES_MAX, text_too_large};
use super::verb::{Consistency, Format, SnapshotVerb, ValueSource, Verb};
use super::{WORDS_MAX, WordsError, data, spelling};
use crate::store::command::LARGE_VALUE_BYTES_MAX;
use crate::wire::calls::Call;
use crate::wire::client_request::{self, ClientRequest, Detail, Kind, Scan};
use crate::wire::failure::Failure;
use crate::wire::show::escape::printable;
use bytes::Bytes;
use std::time::Duration;

/// The operand that stands for standard input.
const STDIN: &[u8] = b"-";

/// A well-formed command.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) subject: Subject,
    pub(crate) timeout: Duration,
    /// How to answer; none if the words do not say.
    pub(crate) format: Option<Format>,
}

/// What a command is about.
#[derive(Debug)]
pub(crate) enum Subject {
    Data(DataWords),
    Recipe(Recipe, Sorted),
    Backup(BackupVerb, Sorted),
    Top(TopQuery, Sorted),
    /// Never one of the verbs about keys.
    Node(Verb),
}

/// A request about keys, and the words that it was made of.
#[derive(Debug)]
pub(crate) struct DataWords {
    pub(crate) asked: ClientRequest,
    /// A value is shown without a newline.
    pub(crate) raw: bool,
    sorted: Sorted,
    /// The value is still to be read from standard input.
    reads_stdin: bool,
}

/// Parses the words of a verb about keys.
pub(crate) fn of_kind(kind: Kind, mut sorted: Sorted) -> Result<Subject, Failure> {
    let verb = data::verb(kind);
    if verb.input.is_some_and(|input| input.operand == sorted.operands.len()) {
        sorted.operands.push(STDIN.to_vec());
    }
    let stdin = verb.input.filter(|input| sorted.operands[input.operand] == STDIN);
    stdin.iter().for_each(|input| sorted.operands[input.operand] = input.stand_in.to_vec());
    let meaning = (verb.parse)(&sorted)?;
    stdin.iter().for_each(|input| sorted.operands[input.operand] = STDIN.to_vec());
    let request = match meaning {
        Meaning::Request(request) => request,
        Meaning::Recipe(recipe) => return Ok(Subject::Recipe(recipe, sorted)),
    };
    let id = sorted.value("--request-id").map(|word| parse_id(word, "--request-id"));
    let asked = ClientRequest { request, request_id: id.transpose()? };
    let (raw, reads_stdin) = (sorted.has("--raw"), stdin.is_some());
    Ok(Subject::Data(DataWords { asked, raw, sorted, reads_stdin }))
}

/// The verb with its own flags and its operands.
fn to_words(sorted: &Sorted) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = sorted.verb.iter().map(|verb| verb.name.into()).collect();
    for (flag, value) in &sorted.flags {
        if !COMMON_FLAGS.contains(flag) {
            words.push(flag.long.into());
            words.extend(flag.value.map(|_| value.clone()));
        }
    }
    words.push(b"--".to_vec());
    words.extend(sorted.operands.iter().cloned());
    words
}

impl DataWords {
    fn kind(&self) -> Kind {
        self.asked.request.facts().kind
    }

    fn value_mut(&mut self) -> Option<&mut Vec<u8>> {
        let input = data::verb(self.kind()).input?;
        self.sorted.operands.get_mut(input.operand)
    }

    pub(crate) fn reads_stdin(&self) -> bool {
        self.reads_stdin
    }

    /// The most that standard input may hold.
    pub(crate) fn stdin_bytes_max(&self) -> usize {
        if self.kind() == Kind::Txn { TXN_TEXT_BYTES_MAX } else { LARGE_VALUE_BYTES_MAX }
    }

    /// The list that it prints, which may have any length.
    pub(crate) fn listing(&self) -> Option<&Scan> {
        let client_request::Request::List(scan) = &self.asked.request else { return None };
        (scan.detail != Detail::Count).then_some(scan)
    }

    /// This is what standard input held, or its beginning if that is too long already.
    pub(crate) fn set_value(&mut self, value: Vec<u8>) -> Result<(), Failure> {
        if value.len() > self.stdin_bytes_max() {
            let too_large = if self.kind() == Kind::Txn { text_too_large } else { large_value };
            return Err(too_large(&format!("at least {}", value.len())));
        }
        if let Some(operand) = self.value_mut() {
            *operand = value;
        }
        if let Meaning::Request(request) = (data::verb(self.kind()).parse)(&self.sorted)? {
            self.asked.request = request;
        }
        self.reads_stdin = false;
        Ok(())
    }

    /// Takes the value out of the words, to be sent as standard input, unless it `fits` there.
    pub(crate) fn take_value(&mut self, fits: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        let value = self.value_mut().filter(|value| **value == STDIN || !fits(value))?;
        Some(std::mem::replace(value, STDIN.to_vec()).into())
    }
}

impl Subject {
    /// Whether it may change anything.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Subject::Data(words) => words.asked.writes(),
            Subject::Recipe(..) => true,
            Subject::Backup(..) | Subject::Top(..) => false,
            Subject::Node(verb) => verb.is_write(),
        }
    }

    /// Whether it can be asked again, elsewhere, without anything happening twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        match self {
            Subject::Data(words) => words.asked.is_repeatable(),
            Subject::Recipe(..) => false,
            Subject::Backup(..) | Subject::Top(..) => true,
            Subject::Node(verb) => verb.is_repeatable(),
        }
    }

    /// Whether it is worth waiting for until a node is there.
    pub(crate) fn wants_keys(&self) -> bool {
        match self {
            Subject::Data(_) | Subject::Recipe(..) => true,
            Subject::Backup(..) | Subject::Top(..) => false,
            Subject::Node(verb) => verb.wants_keys(),
        }
    }

    /// Whether it is for any node that has a quorum, and certainly fails at one that has none.
    pub(crate) fn needs_quorum(&self) -> bool {
        match self {
            Subject::Data(words) => {
                words.asked.writes() || words.sorted.value("--consistency") != Some(b"local")
            }
            Subject::Node(Verb::Snapshot(SnapshotVerb::Save { consistency })) => {
                *consistency != Consistency::Local
            }
            Subject::Node(verb) => verb.is_write() && !self.is_batch(),
            Subject::Recipe(..) | Subject::Backup(..) | Subject::Top(..) => false,
        }
    }

    /// Whether it goes on for as long as its client reads, whatever its timeout is.
    pub(crate) fn is_endless(&self) -> bool {
        match self {
            Subject::Data(_) | Subject::Backup(..) | Subject::Top(..) => false,
            Subject::Recipe(..) => true,
            Subject::Node(verb) => verb.is_endless(),
        }
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self, Subject::Node(Verb::Batch { .. }))
    }

    fn reads_stdin(&self) -> bool {
        match self {
            Subject::Data(words) => words.reads_stdin(),
            Subject::Recipe(..) | Subject::Backup(..) | Subject::Top(..) => false,
            Subject::Node(verb) => verb.reads_stdin(),
        }
    }
}

impl Line {
    /// The whole command line, as ssh sends it.
    pub(crate) fn to_line(&self) -> Vec<u8> {
        let words = match &self.subject {
            Subject::Data(DataWords { sorted, .. })
            | Subject::Recipe(_, sorted)
            | Subject::Backup(_, sorted)
            | Subject::Top(_, sorted) => to_words(sorted),
            Subject::Node(verb) => spelling::of_verb(verb),
        };
        spelling::line(&[spelling::common_flags(self.timeout, self.format), words].concat())
    }
}

/// Parses the words after `paxos`.
pub(crate) fn of_words(words: &[Vec<u8>]) -> Result<Line, Failure> {
    parse_within(words, TIMEOUT_DEFAULT)
}

fn parse_within(words: &[Vec<u8>], timeout_default: Duration) -> Result<Line, Failure> {
    let sorted = grammar::sort(words)?;
    let timeout = match sorted.value("--timeout") {
        Some(text) => parse_timeout(text)?,
        None => timeout_default,
    };
    let format = parse_format(&sorted)?;
    let subject = if sorted.has("--help") {
        Subject::Node(Verb::Help(sorted.verb))
    } else if let Some(spec) = sorted.verb {
        match Kind::ALL.iter().find(|kind| data::verb(**kind).spec.name == spec.name) {
            Some(kind) => of_kind(*kind, sorted)?,
            None if spec.name == "snapshot"
                && let Some(verb) = backup::parse(&sorted)? =>
            {
                Subject::Backup(verb, sorted)
            }
            None if spec.name == "top" => Subject::Top(top::parse(&sorted)?, sorted),
            None => Subject::Node(parse_verb(spec, &sorted)?),
        }
    } else {
        return Err(Failure::usage("no verb is given", "\"paxos help\" lists the verbs"));
    };
    Ok(Line { subject, timeout, format })
}

/// Parses a whole command line, as ssh brings it: `paxos put k v`.
///
/// `usage` or `too_large`, and the format in which the client asked for its answer.
pub(crate) fn of_command(line: &[u8]) -> Result<Line, (Failure, Format)> {
    let words = super::cut(line, true, WORDS_MAX).map_err(|error| {
        let hint = "close it, or put a backslash before it";
        (Failure::usage(format!("cannot cut the command into words: {error}"), hint), Format::Table)
    })?;
    let format = if grammar::asks_for_json(&words) { Format::Json } else { Format::Table };
    match words.split_first() {
        Some((program, words)) if names_program(program) => {
            check_count(words).and_then(|()| of_words(words)).map_err(|failure| (failure, format))
        }
        Some((program, _)) => {
            let message = format!("\"{}\" is no command here", printable(program));
            let hint = "commands start with the word paxos, as in: paxos status";
            Err((Failure::usage(message, hint), format))
        }
        None => {
            let failure = Failure::usage("the command is empty", "try: paxos status");
            Err((failure, format))
        }
    }
}

fn check_count(words: &[Vec<u8>]) -> Result<(), Failure> {
    if words.len() < WORDS_MAX {
        return Ok(());
    }
    let message = format!("the command has {WORDS_MAX} words or more");
    Err(Failure::usage(message, "put quotes around keys and values"))
}

/// `paxos`, or a path to it: what an operator's alias or a forced command may say.
fn names_program(word: &[u8]) -> bool {
    word.rsplit(|&byte| byte == b'/').next() == Some(b"paxos")
}

/// Parses a line of a batch; none if it is blank or a comment.
///
/// `timeout` is what a line gets that names none of its own.
pub(crate) fn of_batch(
    line: &[u8],
    timeout: Duration,
) -> Option<(Option<String>, Result<Line, Failure>)> {
    // Files that were put together have a mark in their middle, too.
    let line = line.strip_prefix(MARK).unwrap_or(line).trim_ascii();
    let is_blank = || std::str::from_utf8(line).is_ok_and(|text| text.trim().is_empty());
    match line.first() {
        // With the line ends of old Macs everything would be part of the comment.
        Some(b'#') if line.contains(&b'\r') => {
            return Some((None, Err(not_cut(WordsError::Return))));
        }
        Some(b'#') => return None,
        _ if is_blank() => return None,
        _ => {}
    }
    let (id, rest) = match split_id(line) {
        Ok(parts) => parts,
        Err(failure) => return Some((None, Err(failure))),
    };
    Some((id, parse_batch_request(rest, timeout)))
}

fn not_cut(error: WordsError) -> Failure {
    let hint = match error {
        WordsError::Return => "save the file with Unix or Windows line ends",
        _ => "close it, or put a backslash before it; a request may not span lines",
    };
    Failure::usage(format!("cannot cut the line into words: {error}"), hint)
}

fn parse_batch_request(line: &[u8], timeout: Duration) -> Result<Line, Failure> {
    let words = super::cut(line.trim_ascii_end(), false, WORDS_MAX).map_err(not_cut)?;
    check_count(&words)?;
    let request = parse_within(&words, timeout)?;
    if request.format == Some(Format::Table) {
        return Err(Failure::usage("a batch answers in JSON only", "leave out -o table"));
    }
    let has_one_answer = matches!(&request.subject, Subject::Recipe(it, _) if !it.is_stream());
    let is_view = matches!(request.subject, Subject::Top(..));
    if is_view || (request.subject.is_endless() && !has_one_answer) {
        let message = "a line of a batch has one answer, and what is streamed has no such end";
        return Err(Failure::usage(message, "do this by itself, outside of the batch"));
    }
    if request.subject.reads_stdin() {
        let message = "standard input holds the batch itself, so a line of it cannot read there";
        return Err(Failure::usage(message, "write the value into the line, or do this one alone"));
    }
    Ok(request)
}

fn newer() -> Failure {
    Failure::usage("this request is newer than the type Verb", "use the Client")
}

/// The request as the released type, if that can say it.
pub(crate) fn verb_of(asked: ClientRequest, raw: bool) -> Result<Verb, Failure> {
    Ok(match Call::of(asked).ok_or_else(newer)? {
        Call::Put { key, value, condition, request_id } => {
            check_value_length(value.len())?;
            Verb::Put { key, value: ValueSource::Given(value), condition, request_id }
        }
        Call::Delete { key, condition, request_id } => Verb::Delete { key, condition, request_id },
        Call::Get { key, consistency } => Verb::Get { key, raw, consistency },
        Call::List { prefix, after, limit, keys_only, consistency } => {
            Verb::List { prefix, after, limit, keys_only, consistency }
        }
    })
}

fn released(Line { subject, timeout, format }: Line) -> Result<Request, Failure> {
    let reads_stdin = subject.reads_stdin();
    let mut verb = match subject {
        Subject::Data(words) => verb_of(words.asked, words.raw)?,
        Subject::Recipe(..) | Subject::Backup(..) | Subject::Top(..) => return Err(newer()),
        Subject::Node(verb) => verb,
    };
    if let (Verb::Put { value, .. }, true) = (&mut verb, reads_stdin) {
        *value = ValueSource::Stdin;
    }
    Ok(Request { verb, timeout, format })
}

/// Parses the words after `paxos`.
///
/// # Errors
/// `usage` or `too_large`.
pub fn parse(words: &[Vec<u8>]) -> Result<Request, Failure> {
    of_words(words).and_then(released)
}

/// Parses a whole command line, as ssh brings it: `paxos put k v`.
///
/// # Errors
/// `usage` or `too_large`, and the format in which the client asked for its answer.
pub fn parse_command(line: &[u8]) -> Result<Request, (Failure, Format)> {
    let line = of_command(line)?;
    let format = line.format.unwrap_or_default();
    released(line).map_err(|failure| (failure, format))
}

/// Parses a line of a batch; none if it is blank or a comment.
///
/// `timeout` is what a line gets that names none of its own.
pub fn parse_batch_line(line: &[u8], timeout: Duration) -> Option<BatchLine> {
    let (id, line) = of_batch(line, timeout)?;
    Some(BatchLine { id, request: line.and_then(released) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_about_keys_that_is_passed_on_means_the_same() {
        for typed in [
            &b"paxos put -o json --if-value='' --request-id r -- -k 'a b'"[..],
            b"paxos --timeout=2s GET k --raw --consistency local",
            b"paxos delete k --if-revision 0 --json",
            b"paxos list --after -a --limit 3 --keys-only",
            b"paxos put k -",
        ] {
            let passed_on = of_command(typed).unwrap().to_line();
            assert_eq!(parse_command(&passed_on), parse_command(typed));
        }
    }

    #[test]
    fn a_dash_from_standard_input_is_a_value_and_is_passed_on_there() {
        let Subject::Data(mut words) = of_command(b"paxos put k -").unwrap().subject else {
            panic!()
        };
        assert!(words.reads_stdin());
        words.set_value(b"-".to_vec()).unwrap();
        assert!(!words.reads_stdin());
        assert_eq!(words.take_value(|_| true).unwrap(), "-");
        words.set_value(b"v".to_vec()).unwrap();
        let request = &words.asked.request;
        assert!(matches!(request, client_request::Request::Put { value, .. } if value == "v"));
        assert_eq!(words.take_value(|_| true), None);
    }
}

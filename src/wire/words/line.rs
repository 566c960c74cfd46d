//! One command of `paxos`, parsed: from `ssh node paxos …`, the local program, or a line of a
//! batch.
//!
//! A command is about keys, and then holds the program's one request type, or it is about a node.
//! The released parsers at the end of this file are adapters.

use super::grammar::{self, COMMON_FLAGS, Sorted};
use super::request::{
    BatchLine, MARK, Request, TIMEOUT_DEFAULT, parse_format, parse_id, parse_timeout, parse_verb,
    split_id,
};
use super::verb::{Format, ValueSource, Verb};
use super::{WordsError, data, spelling};
use crate::wire::calls::Call;
use crate::wire::client_request::{ClientRequest, Kind};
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

impl DataWords {
    fn parse(kind: Kind, sorted: Sorted) -> Result<DataWords, Failure> {
        let verb = data::verb(kind);
        let request = (verb.parse)(&sorted)?;
        let id = sorted.value("--request-id").map(|word| parse_id(word, "--request-id"));
        let asked = ClientRequest { request, request_id: id.transpose()? };
        let value = verb.value_operand.and_then(|at| sorted.operands.get(at));
        let reads_stdin = value.is_some_and(|value| value == STDIN);
        Ok(DataWords { asked, raw: sorted.has("--raw"), sorted, reads_stdin })
    }

    fn verb(&self) -> data::DataVerb {
        data::verb(self.asked.request.facts().kind)
    }

    fn value_mut(&mut self) -> Option<&mut Vec<u8>> {
        let at = self.verb().value_operand?;
        self.sorted.operands.get_mut(at)
    }

    pub(crate) fn reads_stdin(&self) -> bool {
        self.reads_stdin
    }

    /// This is what standard input held.
    pub(crate) fn set_value(&mut self, value: Vec<u8>) -> Result<(), Failure> {
        if let Some(operand) = self.value_mut() {
            *operand = value;
        }
        self.asked.request = (self.verb().parse)(&self.sorted)?;
        self.reads_stdin = false;
        Ok(())
    }

    /// Takes the value out of the words, to be sent as standard input, unless it `fits` there.
    pub(crate) fn take_value(&mut self, fits: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        let value = self.value_mut().filter(|value| **value == STDIN || !fits(value))?;
        Some(std::mem::replace(value, STDIN.to_vec()).into())
    }

    /// The verb with its own flags and its operands.
    fn to_words(&self) -> Vec<Vec<u8>> {
        let mut words = vec![self.verb().spec.name.into()];
        for (flag, value) in &self.sorted.flags {
            if !COMMON_FLAGS.contains(flag) {
                words.push(flag.long.into());
                words.extend(flag.value.map(|_| value.clone()));
            }
        }
        words.push(b"--".to_vec());
        words.extend(self.sorted.operands.iter().cloned());
        words
    }
}

impl Subject {
    fn ask(&self, of_data: fn(&DataWords) -> bool, of_node: fn(&Verb) -> bool) -> bool {
        match self {
            Subject::Data(words) => of_data(words),
            Subject::Node(verb) => of_node(verb),
        }
    }

    /// Whether it may change anything.
    pub(crate) fn is_write(&self) -> bool {
        self.ask(|words| words.asked.writes(), Verb::is_write)
    }

    /// Whether it can be asked again, elsewhere, without anything happening twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.ask(|words| words.asked.is_repeatable(), Verb::is_repeatable)
    }

    /// Whether it is worth waiting for until a node is there.
    pub(crate) fn wants_keys(&self) -> bool {
        self.ask(|_| true, Verb::wants_keys)
    }

    /// Whether it goes on for as long as its client reads, whatever its timeout is.
    pub(crate) fn is_endless(&self) -> bool {
        self.ask(|_| false, Verb::is_endless)
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self, Subject::Node(Verb::Batch { .. }))
    }

    fn reads_stdin(&self) -> bool {
        self.ask(DataWords::reads_stdin, Verb::reads_stdin)
    }
}

impl Line {
    /// The whole command line, as ssh sends it.
    pub(crate) fn to_line(&self) -> Vec<u8> {
        let words = match &self.subject {
            Subject::Data(words) => words.to_words(),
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
            Some(kind) => Subject::Data(DataWords::parse(*kind, sorted)?),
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
    let words = super::split(line).map_err(|error| {
        let hint = "close it, or put a backslash before it";
        (Failure::usage(format!("cannot cut the command into words: {error}"), hint), Format::Table)
    })?;
    let format = if grammar::asks_for_json(&words) { Format::Json } else { Format::Table };
    match words.split_first() {
        Some((program, words)) if names_program(program) => {
            of_words(words).map_err(|failure| (failure, format))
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
    let words = super::split_line(line).map_err(not_cut)?;
    let request = parse_within(&words, timeout)?;
    if request.format == Some(Format::Table) {
        return Err(Failure::usage("a batch answers in JSON only", "leave out -o table"));
    }
    if request.subject.is_endless() {
        let message = "a line of a batch has one answer, and what is streamed has no such end";
        return Err(Failure::usage(message, "do this by itself, outside of the batch"));
    }
    if request.subject.reads_stdin() {
        let message = "standard input holds the batch itself, so a line of it cannot read there";
        return Err(Failure::usage(message, "write the value into the line, or do this one alone"));
    }
    Ok(request)
}

/// The request as the released type, if that can say it.
pub(crate) fn verb_of(asked: ClientRequest, raw: bool) -> Result<Verb, Failure> {
    let newer = || Failure::usage("this request is newer than the type Verb", "use the Client");
    Ok(match Call::of(asked).ok_or_else(newer)? {
        Call::Put { key, value, condition, request_id } => {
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
        assert_eq!(words.asked.request.facts().adds().unwrap(), "v");
        assert_eq!(words.take_value(|_| true), None);
    }
}

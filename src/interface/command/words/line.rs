//! Parses one `paxos` command, which may come from `ssh node paxos …`, from the local command line,
//! or from a line of `paxos batch`.
//!
//! A [`ParsedCommand`] is always valid: its keys are within their limits, its numbers are in range,
//! and its flags do not conflict. Parsing is pure, and does not read files, standard input or the
//! clock.

use super::data_command::{DataCommand, STDIN};
use super::grammar::{self, Sorted};
use super::operands::Arguments;
use super::operands::BOM;
use super::recipe::RequestOrRecipe;
use super::request::{TIMEOUT_DEFAULT, parse_format, parse_timeout, parse_verb, split_id};
use super::usage::{Reader, not_a_file};
use super::verb::{Format, Verb};
use super::{WORDS_MAX, WordsError, data, spelling, top};
use crate::command::show::escape::printable;
use crate::wire::client_request::Kind;
use crate::wire::error::Failure;
use std::time::Duration;

/// A parsed and validated command.
#[derive(Debug)]
pub struct ParsedCommand {
    pub verb: Verb,
    pub timeout: Duration,
    /// The output format, or `None` if the command does not specify one.
    pub format: Option<Format>,
}

impl ParsedCommand {
    /// Formats the command as a command line to send over SSH.
    pub fn to_line(&self) -> Vec<u8> {
        let args = spelling::of_verb(&self.verb);
        spelling::line(&[spelling::common_flags(self.timeout, self.format), args].concat())
    }
}

/// Parses the arguments of a data subcommand, such as `put` or `lock`.
pub(crate) fn parse_data_verb(kind: Kind, mut sorted: Sorted) -> Result<Verb, Failure> {
    let verb = data::verb(kind);
    // An omitted value, as in a bare `txn`, is read from standard input.
    if verb.input.is_some_and(|input| input.operand == sorted.operands.len()) {
        sorted.operands.push(STDIN.to_vec());
    }
    // Standard input has not been read yet. Parse with a placeholder, and then restore the `-`.
    let stdin = verb.input.filter(|input| sorted.operands[input.operand] == STDIN);
    if let Some(input) = stdin {
        sorted.operands[input.operand] = input.placeholder.to_vec();
    }
    let parsed = (verb.parse)(&Arguments::from_cli(&sorted))?;
    if let Some(input) = stdin {
        sorted.operands[input.operand] = STDIN.to_vec();
    }
    Ok(match parsed {
        RequestOrRecipe::Request(request) => {
            Verb::Data(DataCommand::new(request, sorted, stdin.is_some())?)
        }
        RequestOrRecipe::Recipe(recipe) => Verb::Recipe(recipe, sorted),
    })
}

/// Parses the arguments of the local `paxos` command.
pub fn parse_args(args: &[Vec<u8>]) -> Result<ParsedCommand, Failure> {
    parse_with_timeout(args, Reader::LocalCommand, TIMEOUT_DEFAULT)
}

fn parse_with_timeout(
    args: &[Vec<u8>],
    reader: Reader,
    timeout_default: Duration,
) -> Result<ParsedCommand, Failure> {
    let sorted = grammar::sort_for(reader, args)?;
    let timeout = match sorted.value("--timeout") {
        Some(text) => parse_timeout(text)?,
        None => timeout_default,
    };
    let format = parse_format(&sorted)?;
    let verb = if sorted.has("--help") {
        Verb::Help(sorted.verb)
    } else if let Some(spec) = sorted.verb {
        match Kind::ALL.iter().find(|kind| data::verb(**kind).spec.name == spec.name) {
            Some(Kind::Txn) if sorted.operands.first().is_some_and(|it| is_file_name(it)) => {
                return Err(not_a_file(spec, &sorted.operands[0]));
            }
            Some(kind) => parse_data_verb(*kind, sorted)?,
            None if spec.name == "top" => Verb::Top(top::parse(&sorted)?, sorted),
            None => parse_verb(spec, &sorted)?,
        }
    } else {
        return Err(Failure::usage(
            "no command specified",
            paxos_hint!("\"{}\" lists the commands", "help"),
        ));
    };
    Ok(ParsedCommand { verb, timeout, format })
}

/// Returns whether the operand of `txn` looks like a file name. The text of a transaction always
/// contains a brace or whitespace.
fn is_file_name(word: &[u8]) -> bool {
    !word.is_empty() && word != STDIN && !word.iter().any(|byte| b"{ \t\n".contains(byte))
}

/// Parses a whole command line as it arrives over SSH, such as `paxos put k v`.
///
/// On failure, returns a `usage` or `too_large` error, and the format in which to report it.
pub fn parse_command_line(line: &[u8]) -> Result<ParsedCommand, (Failure, Format)> {
    let args = super::split_words(line, true, WORDS_MAX).map_err(|error| {
        let hint = error.hint_for_command();
        (Failure::usage(format!("cannot parse the command: {error}"), hint), Format::Table)
    })?;
    let format = if grammar::asks_for_json(&args) { Format::Json } else { Format::Table };
    match args.split_first() {
        Some((program, args)) if is_paxos_binary(program) => {
            let parse = |()| parse_with_timeout(args, Reader::Server, TIMEOUT_DEFAULT);
            check_count(args).and_then(parse).map_err(|failure| (failure, format))
        }
        Some((program, _)) => {
            let message = format!("\"{}\": command not found", printable(program));
            let hint = paxos_hint!(
                "a node has no shell; commands start with the word paxos, as in: {}",
                "status"
            );
            Err((Failure::usage(message, hint), format))
        }
        None => {
            let failure = Failure::usage("the command is empty", paxos_hint!("try: {}", "status"));
            Err((failure, format))
        }
    }
}

fn check_count(args: &[Vec<u8>]) -> Result<(), Failure> {
    if args.len() < WORDS_MAX {
        return Ok(());
    }
    let message = format!("the command has too many arguments ({WORDS_MAX} or more)");
    Err(Failure::usage(message, "put quotes around keys and values"))
}

/// Returns whether `word` is `paxos`, or a path such as `/usr/bin/paxos`. Shell aliases and SSH
/// forced commands may use a path.
fn is_paxos_binary(word: &[u8]) -> bool {
    word.rsplit(|&byte| byte == b'/').next() == Some(b"paxos")
}

/// Parses one input line of `paxos batch`. Returns the line's optional label, written as `@ID` at
/// its start, and its command. Returns `None` for a blank line or a comment.
///
/// `timeout` applies unless the line has its own `--timeout`.
pub fn parse_batch_entry(
    line: &[u8],
    timeout: Duration,
) -> Option<(Option<String>, Result<ParsedCommand, Failure>)> {
    // Any line may start with a byte-order mark, because files may have been concatenated.
    let line = super::trim_line(line.strip_prefix(BOM).unwrap_or(line));
    let is_blank = || std::str::from_utf8(line).is_ok_and(|text| text.trim().is_empty());
    match line.first() {
        // A file with CR-only line endings arrives as one line. If it starts with `#`, the whole
        // file would be skipped as a comment, so report an error instead.
        Some(b'#') if line.contains(&b'\r') => {
            return Some((None, Err(split_error(WordsError::Return))));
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

/// Returns whether a line of a batch can be split into words. If it cannot, a quote may continue on
/// the following lines, so they must not run as requests.
pub fn can_split(line: &[u8]) -> bool {
    let mut line = super::trim_line(line.strip_prefix(BOM).unwrap_or(line));
    if line.starts_with(b"@") {
        line = &line[line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len())..];
    }
    super::split_words(line, false, WORDS_MAX).is_ok_and(|words| words.len() <= WORDS_MAX)
}

fn split_error(error: WordsError) -> Failure {
    Failure::usage(format!("cannot parse the line: {error}"), error.hint_for_line())
}

fn parse_batch_request(line: &[u8], timeout: Duration) -> Result<ParsedCommand, Failure> {
    let args = super::split_words(line, false, WORDS_MAX).map_err(split_error)?;
    check_count(&args)?;
    let request = parse_with_timeout(&args, Reader::Server, timeout)?;
    if request.format == Some(Format::Table) {
        return Err(Failure::usage("a batch supports only JSON output", "leave out -o table"));
    }
    // Of the multi-step commands (recipes), only those with a single response are allowed.
    let has_one_response = matches!(&request.verb, Verb::Recipe(it, _) if !it.is_stream());
    let is_view = matches!(request.verb, Verb::Top(..));
    if is_view || (request.verb.ignores_timeout() && !has_one_response) {
        let message = "commands that stream their output cannot run in a batch";
        return Err(Failure::usage(message, "run this command outside the batch"));
    }
    if request.verb.reads_stdin() {
        let message =
            "a command in a batch cannot read standard input, which contains the batch itself";
        return Err(Failure::usage(
            message,
            "put the value on the line, or run this command outside the batch",
        ));
    }
    Ok(request)
}

/// An optional prefix for a command sent over SSH. It tells the node to run the command only if the
/// node has a quorum. Otherwise, the command fails at once with the exit status for `no_quorum`,
/// and prints nothing.
pub const IF_QUORUM: &[u8] = b"paxos-if-quorum ";

/// The response to the `IF_QUORUM` prefix from a node that has a quorum. The node writes it to
/// standard error before it runs the command.
pub const HAS_QUORUM: &[u8] = b"\n";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::client_request;

    #[test]
    fn a_request_about_keys_that_is_passed_on_means_the_same() {
        let meaning = |line: &[u8]| {
            let ParsedCommand { verb: Verb::Data(args), timeout, format } =
                parse_command_line(line).unwrap()
            else {
                panic!("not about keys")
            };
            (args.reads_stdin(), args.client_request, args.raw, timeout, format)
        };
        for typed in [
            &b"paxos put -o json --if-value='' --request-id r -- -k 'a b'"[..],
            b"paxos --timeout=2s GET k --raw --consistency local",
            b"paxos delete k --if-revision 0 --json",
            b"paxos list --after -a --limit 3 --keys-only",
            b"paxos put k -",
        ] {
            let passed_on = parse_command_line(typed).unwrap().to_line();
            assert_eq!(meaning(&passed_on), meaning(typed));
        }
    }

    #[test]
    fn a_dash_from_standard_input_is_a_value_and_is_passed_on_there() {
        let Verb::Data(mut args) = parse_command_line(b"paxos put k -").unwrap().verb else {
            panic!()
        };
        assert!(args.reads_stdin());
        args.set_value(b"-".to_vec()).unwrap();
        assert!(!args.reads_stdin());
        assert_eq!(args.take_value(|_| true).unwrap(), "-");
        args.set_value(b"v".to_vec()).unwrap();
        let request = &args.client_request.request;
        assert!(matches!(request, client_request::Request::Put { value, .. } if value == "v"));
        assert_eq!(args.take_value(|_| true), None);
    }
}

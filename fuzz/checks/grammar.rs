//! Fuzzes the parser of untrusted `paxos` command lines and batch lines.
//!
//! The parser must never panic. A parsed request must round-trip through its command-line form.
//! Error messages must be free of terminal control characters.

use paxos_ssh_interface::command::show::answer::render_failure;
use paxos_ssh_interface::command::words;
use paxos_ssh_interface::command::words::grammar;
use paxos_ssh_interface::command::words::request::{Format, parse_timeout};
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_server::internal::fuzzing::CommandLine;

/// Input: a line.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    match CommandLine::parse(data) {
        Ok(request) => check_request(&request),
        Err((failure, format)) => check_failure(&failure, format),
    }
    if let Some(line) = CommandLine::parse_in_batch(data) {
        match line {
            Ok(request) => check_request(&request),
            Err(failure) => check_failure(&failure, Format::Json),
        }
    }
    if let Err(failure) = parse_timeout(data) {
        check_failure(&failure, Format::Table);
    }
    // Also parse the input as the body of a transaction.
    if let Err(failure) =
        CommandLine::parse_arguments(&[b"txn".to_vec(), b"--".to_vec(), data.to_vec()])
    {
        check_failure(&failure, Format::Table);
    }
    if let Ok(cut) = words::split(data) {
        check_words(&cut);
    }
}

fn check_words(cut: &[Vec<u8>]) {
    let joined = words::join(cut.iter().map(Vec::as_slice));
    assert_eq!(words::split(&joined).as_deref(), Ok(cut), "joined, the words are others");
    let _ = grammar::asks_for_json(cut);
    match CommandLine::parse_arguments(cut) {
        Ok(request) => check_request(&request),
        Err(failure) => check_failure(&failure, Format::Table),
    }
}

fn check_request(request: &CommandLine) {
    let Some(line) = request.forwarded() else { return };
    let again = CommandLine::parse(&line).expect("a forwarded request is valid");
    assert_eq!(again.meaning(), request.meaning(), "forwarded, it means something else");
}

/// Joins the lines of a list of usage forms, which contains none of the user's text. No other hint
/// may have several lines.
pub(super) fn on_one_line(hint: &str) -> String {
    if hint.starts_with("usage:") { hint.replace('\n', " ") } else { hint.to_owned() }
}

fn check_failure(failure: &Failure, format: Format) {
    assert!(!failure.message.is_empty() && !failure.hint.is_empty());
    for text in [&failure.message, &on_one_line(&failure.hint)] {
        assert!(!text.contains(char::is_control), "{text:?} moves the cursor");
    }
    assert_eq!(Failure::from_text(&failure.to_text()).as_ref(), Some(failure));
    assert!(!render_failure(failure, format).is_empty());
}

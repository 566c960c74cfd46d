//! Backward-compatible versions of the functions in `cli::output`.

use super::wire_answer::Answer;
use super::wire_failure::Failure;
use crate::cli::output;
use crate::wire::words::verb::Format;

/// Prints a response to standard output and returns the exit code.
pub fn answer(answer: &Answer, format: Format) -> u8 {
    output::print_response(&answer.current(), format)
}

/// Prints a failure (JSON to standard output, text to standard error) and returns the exit code.
pub fn failure(failure: &Failure, format: Format) -> u8 {
    output::print_failure(&failure.current(), format)
}

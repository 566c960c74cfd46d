//! Functions of `cli::output` as they were released.

use super::wire_answer::Answer;
use super::wire_failure::Failure;
use crate::cli::output;
use crate::wire::words::verb::Format;

/// Writes an answer to standard output and says how to exit.
pub fn answer(answer: &Answer, format: Format) -> u8 {
    output::print_answer(&answer.current(), format)
}

/// Writes a failure (JSON to standard output, text to standard error) and says how to exit.
pub fn failure(failure: &Failure, format: Format) -> u8 {
    output::print_failure(&failure.current(), format)
}

//! Functions of `cli::output` as they were released.

use super::wire_answer::Answer;
use crate::cli::output;
use crate::wire::words::verb::Format;

/// Writes an answer to standard output and says how to exit.
pub fn answer(answer: &Answer, format: Format) -> u8 {
    output::print_answer(&answer.current(), format)
}

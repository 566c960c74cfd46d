//! Converts between specific error codes and broad ones.
//!
//! Some formats carry only the *general* code, such as `ConditionFailed`, and not the *exact* code,
//! such as `Compacted`. The start of the message then tells the cases apart. Released clients
//! rely on these prefixes, so they must not change, even if the rest of a message is reworded.

use super::{Code, Failure};
use std::borrow::Cow;

const PREFIXES: [(Code, &str); 4] = [
    (Code::Compacted, "the history is compacted"),
    (Code::FutureRevision, "the revision is in the future"),
    (Code::Lost, "the lease or lock is lost"),
    (Code::NoLease, "there is no lease"),
];

/// Returns the failure's message for a format that has only general codes. If the failure has an
/// exact code, the returned message always starts with that code's prefix from `PREFIXES`.
pub fn message(Failure { code, message, .. }: &Failure) -> Cow<'_, str> {
    match PREFIXES.iter().find(|(exact, _)| exact == code) {
        Some((_, start)) if !message.starts_with(start) => format!("{start}: {message}").into(),
        _ => message.into(),
    }
}

/// Recovers the exact code from a general code and the prefix of its message.
pub fn exact(code: Code, message: &str) -> Code {
    let is_meant =
        |(exact, start): &&(Code, &str)| exact.general() == code && message.starts_with(start);
    PREFIXES.iter().find(is_meant).map_or(code, |(exact, _)| *exact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_survives_a_format_with_general_codes_whatever_its_message() {
        for code in Code::GENERAL.into_iter().chain(Code::EXACT) {
            let failure = Failure::new(code, "some other words", "go on");
            assert_eq!(exact(code.general(), &message(&failure)), code);
        }
    }
}

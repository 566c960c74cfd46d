//! Failures for programs that know only the general codes: those of cluster version 4 and before.
//!
//! They tell the exact codes by the start of the message. These words are frozen here, whatever the
//! message of a failure says today.

use super::{Code, Failure};
use std::borrow::Cow;

const STARTS: [(Code, &str); 4] = [
    (Code::Compacted, "the history is compacted"),
    (Code::FutureRevision, "the revision is in the future"),
    (Code::Lost, "the lease or lock is lost"),
    (Code::NoLease, "there is no lease"),
];

/// The message that goes with the general code of this failure.
pub(crate) fn message(Failure { code, message, .. }: &Failure) -> Cow<'_, str> {
    match STARTS.iter().find(|(exact, _)| exact == code) {
        Some((_, start)) if !message.starts_with(start) => format!("{start}: {message}").into(),
        _ => message.into(),
    }
}

/// The code that such a program means by this one and its message.
pub(crate) fn exact(code: Code, message: &str) -> Code {
    let is_meant =
        |(exact, start): &&(Code, &str)| exact.general() == code && message.starts_with(start);
    STARTS.iter().find(is_meant).map_or(code, |(exact, _)| *exact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_survives_the_way_through_an_older_program_whatever_its_message() {
        for code in Code::GENERAL.into_iter().chain(Code::EXACT) {
            let failure = Failure::new(code, "some other words", "go on");
            assert_eq!(exact(code.general(), &message(&failure)), code);
        }
    }
}

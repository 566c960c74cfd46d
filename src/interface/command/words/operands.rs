//! Parsers for the argument types that subcommands share: keys, values, numbers, ids and durations.

use super::grammar::Sorted;
use crate::command::show::escape::printable;
use crate::files::quantity;
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use paxos_ssh_core::store::command::REQUEST_ID_BYTES_MAX;
use paxos_ssh_core::store::command::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX};
use paxos_ssh_core::store::leases::TTL_SECONDS_MAX;
use paxos_ssh_core::store::leases::holders::NOTE_BYTES_MAX;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::Consistency;
use std::ops::Deref;
use std::time::Duration;

/// The maximum of `list --limit`. Without `--limit`, a list response is bounded by its size
/// instead.
pub const LIST_LIMIT_MAX: u64 = 1_000_000;

/// UTF-8's byte-order mark.
pub const BOM: &[u8] = b"\xEF\xBB\xBF";

/// The flags and operands of a subcommand, from a command line or from an HTTP request.
pub struct Arguments<'a> {
    pub sorted: &'a Sorted,
    /// Converts a flag's command-line name to the name that error messages should show. For an HTTP
    /// request, that is the name of the corresponding query parameter.
    pub spelling: fn(&str) -> String,
}

impl<'a> Arguments<'a> {
    pub(super) fn from_cli(sorted: &'a Sorted) -> Arguments<'a> {
        Arguments { sorted, spelling: str::to_owned }
    }

    pub(super) fn number(&self, flag: &str, least: u64, most: u64) -> Result<Option<u64>, Failure> {
        self.value(flag).map(|word| number(word, &(self.spelling)(flag), least, most)).transpose()
    }

    pub(super) fn revision(&self, flag: &str) -> Result<Option<u64>, Failure> {
        self.number(flag, 1, i64::MAX.cast_unsigned())
    }

    pub(super) fn duration(&self, flag: &str) -> Result<Option<Duration>, Failure> {
        self.value(flag).map(|word| parse_duration(word, &(self.spelling)(flag))).transpose()
    }
}

impl Deref for Arguments<'_> {
    type Target = Sorted;

    fn deref(&self) -> &Sorted {
        self.sorted
    }
}

/// Returns the operand at index `at`, or an empty slice if it is missing.
pub(super) fn operand(sorted: &Sorted, at: usize) -> &[u8] {
    sorted.operands.get(at).map_or(&[], Vec::as_slice)
}

pub(crate) fn empty_key() -> Failure {
    Failure::usage("the key is empty", "a key must have at least one byte")
}

pub fn parse_key(word: &[u8]) -> Result<Bytes, Failure> {
    if word.is_empty() {
        return Err(empty_key());
    }
    parse_prefix(word)
}

pub(super) fn parse_prefix(word: &[u8]) -> Result<Bytes, Failure> {
    check_key_length(word.len())?;
    Ok(Bytes::copy_from_slice(word))
}

pub(crate) fn parse_value(word: &[u8]) -> Result<Bytes, Failure> {
    if word.len() > LARGE_VALUE_BYTES_MAX {
        return Err(large_value(&word.len().to_string()));
    }
    Ok(Bytes::copy_from_slice(word))
}

/// Returns the error for a value that is larger than `LARGE_VALUE_BYTES_MAX`. `bytes` is the
/// value's size, as text.
pub(crate) fn large_value(bytes: &str) -> Failure {
    let message = format!("the value has {bytes} bytes, more than {LARGE_VALUE_BYTES_MAX}");
    Failure::new(Code::TooLarge, message, "split it over several keys, or store where it is kept")
}

/// Parses a lease id, which is hexadecimal and nonzero.
pub fn parse_lease(word: &[u8]) -> Result<LeaseId, Failure> {
    let digits =
        std::str::from_utf8(word).ok().filter(|t| t.bytes().all(|b| b.is_ascii_hexdigit()));
    match digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
        Some(id) if id != 0 => Ok(LeaseId(id.cast_signed())),
        _ => Err(Failure::usage(
            format!("invalid lease id \"{}\"", printable(word)),
            paxos_hint!("use the hexadecimal digits that \"{}\" prints", "lease grant 30s"),
        )),
    }
}

/// Parses a duration such as `30s`, `500ms` or `1h30m`, or a number of seconds. Zero is allowed.
pub(super) fn parse_duration(word: &[u8], what: &str) -> Result<Duration, Failure> {
    let text = std::str::from_utf8(word).unwrap_or_default();
    let span = if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        text.parse().ok().and_then(|seconds: f64| Duration::try_from_secs_f64(seconds).ok())
    } else {
        quantity::duration(text)
    };
    span.filter(|span| *span <= Duration::from_secs(TTL_SECONDS_MAX)).ok_or_else(|| {
        let usual =
            format!("write it as 30s, 5m, 1h30m or plain seconds; at most {TTL_SECONDS_MAX}s");
        Failure::usage(
            format!("invalid duration \"{}\" for {what}", printable(word)),
            quantity::ambiguity(text).unwrap_or(&usual),
        )
    })
}

/// Parses a lease's TTL, and rounds it up to whole seconds.
pub fn parse_ttl(word: &[u8], what: &str) -> Result<u64, Failure> {
    match whole_seconds(parse_duration(word, what)?) {
        0 => Err(Failure::usage(format!("{what} is zero"), "a lease lasts at least 2s")),
        seconds => Ok(seconds),
    }
}

/// Converts a duration to seconds, rounding up.
pub fn whole_seconds(span: Duration) -> u64 {
    span.as_secs().saturating_add(u64::from(span.subsec_nanos() > 0))
}

/// Fails if `flag` is combined with any of the flags in `others`.
pub(super) fn check_conflicts(sorted: &Sorted, flag: &str, others: &[&str]) -> Result<(), Failure> {
    match others.iter().find(|other| sorted.has(flag) && sorted.has(other)) {
        Some(other) => {
            Err(Failure::usage(format!("{flag} cannot be used with {other}"), "give one of them"))
        }
        None => Ok(()),
    }
}

pub(crate) fn check_note_length(bytes: usize) -> Result<(), Failure> {
    if bytes <= NOTE_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the note has {bytes} bytes, more than {NOTE_BYTES_MAX}");
    Err(Failure::new(Code::TooLarge, message, "shorten it"))
}

/// Checks the length of a key.
///
/// # Errors
/// Returns a `too_large` error if the key exceeds the limit.
pub fn check_key_length(bytes: usize) -> Result<(), Failure> {
    if bytes <= KEY_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the key has {bytes} bytes, more than {KEY_BYTES_MAX}");
    Err(Failure::new(Code::TooLarge, message, "use a shorter key, and put the rest into the value"))
}

pub(super) fn parse_consistency(sorted: &Sorted) -> Result<Consistency, Failure> {
    match sorted.value("--consistency") {
        None | Some(b"linearizable") => Ok(Consistency::Linearizable),
        Some(b"local") => Ok(Consistency::Local),
        Some(other) => Err(Failure::usage(
            format!("invalid consistency \"{}\"", printable(other)),
            "use --consistency linearizable (the default) or --consistency local",
        )),
    }
}

pub(super) fn parse_number(
    sorted: &Sorted,
    flag: &str,
    least: u64,
    most: u64,
) -> Result<Option<u64>, Failure> {
    sorted.value(flag).map(|word| number(word, flag, least, most)).transpose()
}

/// Parses an integer in `least..=most`. `what` describes the argument in the error message.
pub fn number(word: &[u8], what: &str, least: u64, most: u64) -> Result<u64, Failure> {
    // `parse` alone would let a leading plus sign through.
    let digits = std::str::from_utf8(word).ok().filter(|t| t.bytes().all(|b| b.is_ascii_digit()));
    match digits.and_then(|text| text.parse().ok()) {
        Some(number) if (least..=most).contains(&number) => Ok(number),
        _ => Err(Failure::usage(
            format!("invalid number \"{}\" for {what}", printable(word)),
            match most {
                u64::MAX => format!("use a whole number of at least {least}"),
                _ => format!("use a whole number from {least} to {most}"),
            },
        )),
    }
}

/// Parses a request id or the id of a batch line. Ids are stored, echoed and logged, so they must
/// be short and contain no whitespace or control characters.
pub fn parse_id(word: &[u8], what: &str) -> Result<String, Failure> {
    match std::str::from_utf8(word) {
        Ok(id)
            if (1..=REQUEST_ID_BYTES_MAX).contains(&id.len())
                && !id.chars().any(|c| c.is_control() || c.is_whitespace()) =>
        {
            Ok(id.to_owned())
        }
        _ => Err(Failure::usage(
            format!("invalid id \"{}\" ({what})", printable(word)),
            format!("use 1 to {REQUEST_ID_BYTES_MAX} printable characters without spaces"),
        )),
    }
}

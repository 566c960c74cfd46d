//! Parses the administrative subcommands, such as `status` and `config`, and the flags that all
//! subcommands share. Also defines the limits that apply to commands.

use super::grammar::{self, Sorted, VerbSpec};
use super::logs;
use super::member_words;
pub(super) use super::operands::{BOM, parse_consistency, parse_number};
pub use super::operands::{LIST_LIMIT_MAX, check_key_length};
pub use super::operands::{number, parse_id};
use super::usage::{unexpected_argument, usage};
pub use super::verb::{ConfigVerb, Consistency, Format, MetricsFormat};
pub use super::verb::{SaveTo, SnapshotCommand, Verb};
use crate::command::show::escape::printable;
use crate::command::show::probe::Probe;
use crate::files::quantity;
use crate::wire::error::Failure;
use bytes::Bytes;
use paxos_ssh_core::store::command::{REQUEST_ID_BYTES_MAX, VALUE_BYTES_MAX};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// The default request timeout. It is long enough for an election and a retry, and short enough for
/// interactive use.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The maximum request timeout. It prevents a client from making a request wait indefinitely.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// The maximum length of a request id or of the `@ID` that labels a line of `paxos batch` input. A
/// limit is needed because the node stores ids and repeats them in its responses.
pub const ID_BYTES_MAX: usize = REQUEST_ID_BYTES_MAX;

/// The maximum of `batch --window`. It equals the number of requests a client may have in flight.
pub const BATCH_WINDOW_MAX: usize = 1024;

/// The maximum length of a batch line. It fits a value of `VALUE_BYTES_MAX` bytes in which every
/// byte is escaped with a backslash, plus the other arguments.
pub const LINE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 64 * 1024;

/// The maximum size of the keys and values in a `list` response that is not streamed, such as a
/// response over HTTP. A truncated response has its `more` field set.
pub const LIST_ANSWER_BYTES_MAX: usize = 4 << 20;

/// Splits a batch line into its optional leading `@ID` and the rest of the line.
pub fn split_id(line: &[u8]) -> Result<(Option<String>, &[u8]), Failure> {
    let Some(tail) = line.strip_prefix(BOM).unwrap_or(line).trim_ascii_start().strip_prefix(b"@")
    else {
        return Ok((None, line));
    };
    let end = tail.iter().position(u8::is_ascii_whitespace).unwrap_or(tail.len());
    let id = parse_id(&tail[..end], "@ID")?;
    Ok((Some(id), &tail[end..]))
}

/// Parses an administrative subcommand.
pub(super) fn parse_verb(spec: &'static VerbSpec, sorted: &Sorted) -> Result<Verb, Failure> {
    let operand = |index: usize| sorted.operands.get(index).map(Vec::as_slice);
    // Only `usage` accepts an empty operand, which is the prefix of all keys.
    if spec.name != "usage" && sorted.operands.iter().any(Vec::is_empty) {
        return Err(Failure::usage(
            format!("an argument of `{}` is empty", spec.name),
            usage(spec),
        ));
    }
    Ok(match spec.name {
        "status" => Verb::Status,
        "users" => Verb::Users,
        "usage" => Verb::Usage(super::operands::parse_prefix(operand(0).unwrap_or_default())?),
        "health" => parse_health(sorted)?,
        "members" => member_words::parse(spec, sorted)?,
        "batch" => Verb::Batch {
            window: parse_number(sorted, "--window", 1, BATCH_WINDOW_MAX as u64)?.unwrap_or(1)
                as usize,
            raw: sorted.has("--raw"),
        },
        "leader" => parse_leader(spec, &sorted.operands)?,
        "metrics" => Verb::Metrics(parse_metrics_format(sorted)?),
        "logs" => Verb::Logs(logs::parse(sorted)?),
        "trace" => parse_trace(spec, sorted)?,
        "config" => Verb::Config(parse_config(spec, &sorted.operands)?),
        "snapshot" => Verb::Snapshot(parse_snapshot(spec, sorted)?),
        "version" => parse_version(spec, &sorted.operands)?,
        "trust" => parse_trust(spec, &sorted.operands)?,
        "help" => match operand(0) {
            None => Verb::Help(None),
            Some(name) => Verb::Help(Some(grammar::named(name)?)),
        },
        other => unreachable!("the command {other} is in the grammar but has no parser"),
    })
}

fn parse_health(sorted: &Sorted) -> Result<Verb, Failure> {
    let mut probes = Probe::ALL.into_iter().filter(|probe| sorted.has(probe.flag()));
    match (probes.next(), probes.next()) {
        (None, _) => Ok(Verb::Health),
        (Some(probe), None) => Ok(Verb::Probe(probe)),
        (Some(one), Some(other)) => Err(Failure::usage(
            format!("{} cannot be used with {}", one.flag(), other.flag()),
            "run one check at a time, because the exit status reports its result",
        )),
    }
}

fn parse_leader(spec: &VerbSpec, operands: &[Vec<u8>]) -> Result<Verb, Failure> {
    match operands {
        [] => Ok(Verb::Leader),
        [word] if word == b"resign" => Ok(Verb::Transfer { to: None }),
        [word] if word == b"transfer" => Ok(Verb::Transfer { to: None }),
        [word, node] if word == b"transfer" => match std::str::from_utf8(node) {
            Ok(name) if !name.is_empty() => Ok(Verb::Transfer { to: Some(name.to_owned()) }),
            _ => Err(Failure::usage(
                format!("invalid member name \"{}\"", printable(node)),
                paxos_hint!("\"{}\" lists the members", "members"),
            )),
        },
        [word, ..] => Err(unexpected_argument(spec, word)),
    }
}

fn parse_trace(spec: &VerbSpec, sorted: &Sorted) -> Result<Verb, Failure> {
    match (sorted.operands.first(), sorted.value("--key")) {
        (Some(slot), None) if !slot.iter().any(u8::is_ascii_alphabetic) => {
            Ok(Verb::Trace { slot: number(slot, "a slot", 1, u64::MAX)? })
        }
        (None, Some(key)) => Ok(Verb::TraceKey(super::operands::parse_key(key)?)),
        _ => Err(Failure::usage("trace needs either a slot number or --key", usage(spec))),
    }
}

fn parse_trust(spec: &VerbSpec, operands: &[Vec<u8>]) -> Result<Verb, Failure> {
    match operands {
        [] => Ok(Verb::Trust),
        [word] if word == b"publish" => Ok(Verb::PublishTrust),
        [word, ..] => Err(unexpected_argument(spec, word)),
    }
}

fn parse_config(spec: &VerbSpec, operands: &[Vec<u8>]) -> Result<ConfigVerb, Failure> {
    match operands {
        [] => Ok(ConfigVerb::Show),
        [word] if word == b"show" => Ok(ConfigVerb::Show),
        [word] if word == b"diff" => Ok(ConfigVerb::Diff),
        [word] if word == b"reload" => Ok(ConfigVerb::Reload),
        [word, key] if word == b"explain" => {
            Ok(ConfigVerb::Explain { key: String::from_utf8_lossy(key).into_owned() })
        }
        [word, file] if word == b"check" => {
            Ok(ConfigVerb::Check { file: Bytes::copy_from_slice(file) })
        }
        [word, ..] => Err(unexpected_argument(spec, word)),
    }
}

fn parse_snapshot(spec: &VerbSpec, sorted: &Sorted) -> Result<SnapshotCommand, Failure> {
    let verb = match &sorted.operands[..] {
        [word, path] if word == b"save" => {
            return Ok(SnapshotCommand::SaveTo(SaveTo {
                path: OsStr::from_bytes(path).into(),
                keep: parse_number(sorted, "--keep", 1, u64::MAX)?,
                consistency: parse_consistency(sorted)?,
            }));
        }
        _ if sorted.has("--keep") => {
            return Err(Failure::usage(
                "--keep applies only to snapshot save FOLDER/",
                "specify a folder",
            ));
        }
        [word] if word == b"confirm" => SnapshotCommand::Confirm,
        [word] if word == b"save" => {
            return Ok(SnapshotCommand::Save { consistency: parse_consistency(sorted)? });
        }
        [word] if word == b"info" => SnapshotCommand::Newest,
        [word, file] if word == b"info" => {
            SnapshotCommand::Check { file: Bytes::copy_from_slice(file) }
        }
        [word, ..] => return Err(unexpected_argument(spec, word)),
        [] => unreachable!("the grammar requires an operand"),
    };
    if sorted.has("--consistency") {
        Err(Failure::usage("--consistency applies only to snapshot save", "leave it out"))
    } else {
        Ok(verb)
    }
}

fn parse_version(spec: &VerbSpec, operands: &[Vec<u8>]) -> Result<Verb, Failure> {
    match operands {
        [] => Ok(Verb::Version),
        [word, to] if word == b"raise" => {
            let to = number(to, "a cluster version", 2, u64::from(u16::MAX))?;
            Ok(Verb::RaiseVersion { to: u16::try_from(to).unwrap_or(u16::MAX) })
        }
        [word, ..] => Err(unexpected_argument(spec, word)),
    }
}

fn parse_metrics_format(sorted: &Sorted) -> Result<MetricsFormat, Failure> {
    match sorted.value("--format") {
        None | Some(b"openmetrics") => Ok(MetricsFormat::OpenMetrics),
        Some(b"prometheus") => Ok(MetricsFormat::Prometheus),
        Some(other) => Err(Failure::usage(
            format!("invalid metrics format \"{}\"", printable(other)),
            "use --format openmetrics (the default) or --format prometheus",
        )),
    }
}

pub(super) fn parse_format(sorted: &Sorted) -> Result<Option<Format>, Failure> {
    let named = match sorted.value("--output") {
        None => None,
        Some(b"json") => Some(Format::Json),
        Some(b"table") => Some(Format::Table),
        Some(other) => {
            let message = format!("invalid output format \"{}\"", printable(other));
            return Err(Failure::usage(message, "use -o table or -o json"));
        }
    };
    match (named, sorted.has("--json")) {
        (Some(Format::Table), true) => {
            Err(Failure::usage("-o table and --json contradict each other", "give one of them"))
        }
        (None, true) => Ok(Some(Format::Json)),
        (named, _) => Ok(named),
    }
}

/// Parses a timeout such as `5s`, `500ms` or `1m30s`, or a number of seconds such as `5` or `0.5`.
///
/// # Errors
/// Returns a `usage` error if the timeout is malformed, zero or greater than [`TIMEOUT_MAX`].
pub fn parse_timeout(word: &[u8]) -> Result<Duration, Failure> {
    let text = std::str::from_utf8(word).unwrap_or_default();
    let plain_seconds = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let span = if plain_seconds {
        text.parse().ok().and_then(|s: f64| Duration::try_from_secs_f64(s).ok())
    } else {
        quantity::duration(text)
    };
    match span {
        Some(span) if !span.is_zero() && span <= TIMEOUT_MAX => Ok(span),
        _ => Err(Failure::usage(
            format!("invalid timeout \"{}\"", printable(word)),
            quantity::ambiguity(text).unwrap_or(
                "use 5s, 500ms, 1m30s or plain seconds; it must be above zero and at most 1h",
            ),
        )),
    }
}

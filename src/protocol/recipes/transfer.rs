//! Implements the data format of `paxos export` and `paxos import`, which is one JSON object per
//! line. For an import, this module also validates the lines and writes the keys to the cluster.

use super::paced::Paced;
use super::{KvClient, txn};
use crate::files::encoding::decode_if_marked;
use crate::wire::client_request::{Attach, Item, Op, TXN_OPERATIONS_MAX, Txn};
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::CommandResult;
use crate::wire::show::coordination::item_fields;
use crate::wire::show::escape::printable;
use crate::wire::show::fields::Fields;
use crate::wire::words::json::{Object, required};
use crate::wire::words::operands::{parse_key, parse_value};
use crate::wire::words::txn::{at, encoding_failure};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The size limit of one import transaction. An item that exceeds the limit is written in a
/// transaction of its own.
const BATCH_BYTES: usize = 512 << 10;

/// Formats each key as one line of JSON.
pub fn export_lines<'a>(items: impl IntoIterator<Item = &'a Item>) -> Vec<u8> {
    let mut out = Vec::new();
    items.into_iter().for_each(|item| item_fields(item, true).write_line(&mut out));
    out
}

/// Returns the hint for an export that found no key, because its prefix may have been meant as a
/// file name. Returns `None` if there is no prefix.
pub fn no_match_hint(prefix: &[u8]) -> Option<String> {
    let found = format!("no key starts with \"{}\"", printable(prefix));
    let hint = paxos_hint!("{found}; to write all keys to a file, run: {}", "export > FILE");
    (!prefix.is_empty()).then_some(hint)
}

/// The parsed contents of an export.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Import {
    keys: BTreeMap<Bytes, Bytes>,
    /// The number of keys skipped because they had a lease.
    skipped: u64,
}

impl Import {
    /// Parses an export. The revisions and versions in it are ignored.
    pub fn parse(input: &[u8], with_leased: bool) -> Result<Import, Failure> {
        if input.starts_with(b"PAXOSNAP") {
            let message = "nothing was written: the input is a backup, not an export";
            let hint = paxos_hint!("convert it, and import the result: {}", "export --from FILE");
            return Err(Failure::usage(message, hint));
        }
        let mut import = Import::default();
        let text = decode_if_marked(input).map_err(encoding_failure)?;
        for (number, line) in (1u64..).zip(text.split(|byte| *byte == b'\n')) {
            // Concatenated files can have a byte-order mark at the start of any line.
            let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
            if !line.is_empty() {
                let locate = |failure| at(&format!("nothing was written: line {number}"), failure);
                import.add(line, with_leased).map_err(locate)?;
            }
        }
        Ok(import)
    }

    fn add(&mut self, line: &[u8], with_leased: bool) -> Result<(), Failure> {
        let mut object = Object::parse(line)?;
        if object.flag("ok")? == Some(false) {
            return Err(Failure::usage("the export ended with an error here", "export again"));
        }
        let key = parse_key(&required("key", object.bytes("key")?)?)?;
        let value = parse_value(&required("value", object.bytes("value")?)?)?;
        // Consume the unused fields, because `end` rejects any field that is left over.
        for name in ["revision", "create_revision", "version"] {
            object.number(name)?;
        }
        let is_leased = object.text("lease")?.is_some();
        object.end()?;
        if is_leased && !with_leased {
            self.skipped += 1;
        } else if self.keys.insert(key.clone(), value).is_some() {
            let message = format!("duplicate key \"{}\"", printable(&key));
            return Err(Failure::usage(message, "remove one of the two"));
        }
        Ok(())
    }

    pub fn count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Splits the keys into groups that each fit in one transaction.
    fn batches(&self) -> impl Iterator<Item = Vec<(&Bytes, &Bytes)>> {
        let mut keys = self.keys.iter().peekable();
        std::iter::from_fn(move || {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(next) = keys.next_if(|(key, value)| {
                bytes += key.len() + value.len();
                batch.is_empty() || (bytes <= BATCH_BYTES && batch.len() < TXN_OPERATIONS_MAX)
            }) {
                batch.push(next);
            }
            (!batch.is_empty()).then_some(batch)
        })
    }

    /// Checks the write permission for all keys, then writes them.
    pub async fn write(&self, cluster: &dyn KvClient) -> Result<CommandResult, Failure> {
        let cluster = &Paced::new(cluster);
        let put = |key: &Bytes, value| Op::Put {
            key: key.clone(),
            value: Some(value),
            lease: Attach::None,
            previous: false,
        };
        for batch in self.batches() {
            let puts = batch.iter().map(|(key, _)| put(key, Bytes::new())).collect();
            let tried = txn(cluster, Txn::permission_check(batch[0].0.clone(), puts)).await;
            tried.map_err(|failure| self.stopped(0, failure))?;
        }
        let (mut written, mut revision) = (0, None);
        for batch in self.batches() {
            let puts = batch.iter().map(|(key, value)| put(key, (*value).clone())).collect();
            let result = txn(cluster, Txn::of(puts)).await;
            revision = Some(result.map_err(|failure| self.stopped(written, failure))?.revision);
            written += batch.len() as u64;
        }
        let mut line = format!("imported {written}");
        line.extend(revision.map(|revision| format!(", revision {revision}")));
        if self.skipped > 0 {
            line += &format!("; left out {} with a lease (see --with-leased)", self.skipped);
        }
        let fields = Fields::default().with("imported", written).with("skipped", self.skipped);
        Ok(CommandResult::Short(fields.with_some("revision", revision), line))
    }

    /// Adds the progress so far to the error that ended an import after `written` keys.
    fn stopped(&self, written: u64, failure: Failure) -> Failure {
        let message =
            format!("{} ({written} of {} keys written)", failure.message, self.keys.len());
        let hint = "run the same import again; it is safe to repeat".to_owned();
        match failure.code {
            // `NoQuorum` and `Busy` would tell the caller that nothing was changed. But earlier
            // transactions of this import have written keys, so report `UnknownOutcome` instead.
            Code::NoQuorum | Code::Busy if written > 0 => {
                Failure::new(Code::UnknownOutcome, message, hint)
            }
            Code::UnknownOutcome => Failure { message, hint, ..failure },
            _ => Failure { message, ..failure },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_bounded_by_keys_and_by_bytes() {
        let line =
            |key: usize, bytes| format!(r#"{{"key":"{key:03}","value":"{}"}}"#, "v".repeat(bytes));
        let lines: Vec<String> =
            (0..132).map(|key| line(key, if key == 130 { 1 << 20 } else { 1 })).collect();
        let import = Import::parse(lines.join("\r\n").as_bytes(), false).unwrap();
        assert_eq!(import.batches().map(|batch| batch.len()).collect::<Vec<_>>(), [128, 2, 1, 1]);
    }

    #[test]
    fn a_bad_line_is_named() {
        let good = r#"{"key":"a","value":"1"}"#;
        for (bad, expected) in [
            (good, "duplicate key"),
            (r#"{"key":"b","val"#, "invalid JSON"),
            (r#"{"key":"b"}"#, "\"value\" is missing"),
            (r#"{"key":"","value":""}"#, "the key is empty"),
            (r#"{"ok":false,"error":{}}"#, "ended with an error"),
        ] {
            let message =
                Import::parse(format!("{good}\n\n{bad}").as_bytes(), false).unwrap_err().message;
            assert!(message.contains("line 3") && message.contains(expected), "{message}");
        }
    }
}

//! Implements the data format of `paxos export` and `paxos import`, which is one JSON object per
//! line. For an import, this module also validates the lines and writes the keys to the cluster.
//!
//! An export has one line per key, between the lines [`EXPORT_BEGIN`] and [`EXPORT_END`]. An import
//! requires the closing line only if it has read the opening line. It can therefore detect a
//! truncated export, and still accept filtered and handwritten files, which have neither line.

use super::paced::Paced;
use super::tracked::{Tracked, repeat_to_finish};
use super::{KvClient, detached, is_transient, txn};
use crate::command::show::answer::CommandResult;
use crate::command::show::coordination::item_fields;
use crate::command::show::escape::printable;
use crate::command::show::fields::Fields;
use crate::command::words::json::{Object, required, usage_error};
use crate::command::words::operands::{parse_key, parse_value};
use crate::command::words::txn::{at, encoding_failure};
use crate::files::encoding::{Decoder, check_start};
use crate::wire::client_request::{Attach, Item, KeyRange, Op, TXN_OPERATIONS_MAX, Txn};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The size limit of one import transaction. An item that exceeds the limit is written in a
/// transaction of its own.
const BATCH_BYTES: usize = 512 << 10;

/// The first line of an export.
pub const EXPORT_BEGIN: &[u8] = b"{\"export\":\"begin\"}\n";

/// The last line of an export, which shows that it is complete.
pub const EXPORT_END: &[u8] = b"{\"export\":\"end\"}\n";

/// The maximum length of a line. It fits the largest key and value with every byte escaped.
const LINE_BYTES_MAX: usize = 16 << 20;

/// The memory that a parsed key uses in addition to its bytes and those of its value.
pub(super) const KEY_MEMORY: usize = 160;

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
    pub(super) keys: BTreeMap<Bytes, Bytes>,
    /// The keys that are skipped because they had a lease.
    pub(super) skipped: BTreeSet<Bytes>,
    /// Whether the input had a line that is not blank.
    has_lines: bool,
    /// Whether the last such line was [`EXPORT_END`].
    pub(super) has_end: bool,
}

/// Parses an export as it arrives, so that bad input is refused at its first bad line. The
/// revisions and versions in it are ignored.
#[derive(Default)]
pub struct ImportParser {
    import: Import,
    with_leased: bool,
    decoder: Decoder,
    /// The beginning of the next line.
    unparsed: Vec<u8>,
    /// The number of lines parsed so far.
    lines: u64,
    /// The line of an [`EXPORT_BEGIN`] whose end has not been read.
    begun_at: Option<u64>,
    memory: usize,
}

impl ImportParser {
    pub fn new(with_leased: bool) -> ImportParser {
        ImportParser { with_leased, ..ImportParser::default() }
    }

    /// Returns the approximate memory of the keys parsed so far.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    /// Parses the lines that `chunk` completes.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), Failure> {
        let mut text = std::mem::take(&mut self.unparsed);
        let searched = text.len();
        self.decoder.push(chunk, &mut text);
        if self.lines == 0 && text.starts_with(b"PAXOSNAP") {
            let message = "nothing was written: the input is a backup, not an export";
            let hint = paxos_hint!("convert it, and import the result: {}", "export --from FILE");
            return Err(Failure::usage(message, hint));
        }

        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &text[searched..]) {
            self.parse_line(&text[start..searched + end])?;
            start = searched + end + 1;
        }
        text.drain(..start);
        if text.len() > LINE_BYTES_MAX {
            let number = self.lines + 1;
            let most = LINE_BYTES_MAX >> 20;
            let message = format!("nothing was written: line {number} is longer than {most} MiB");
            return Err(Failure::new(Code::TooLarge, message, "write one key on each line"));
        }
        self.unparsed = text;
        Ok(())
    }

    /// Parses the last line, and checks that the export is complete.
    pub fn finish(mut self) -> Result<Import, Failure> {
        let mut text = std::mem::take(&mut self.unparsed);
        self.decoder.end(&mut text);
        text.split(|byte| *byte == b'\n').try_for_each(|line| self.parse_line(line))?;
        self.check_ended().map_err(|failure| at("nothing was written", failure))?;
        Ok(self.import)
    }

    fn check_ended(&self) -> Result<(), Failure> {
        let Some(line) = self.begun_at else { return Ok(()) };
        Err(Failure::usage(
            format!("the export that begins in line {line} lacks its end, so it is incomplete"),
            format!("export again; to import only these keys, delete line {line}"),
        ))
    }

    fn parse_line(&mut self, line: &[u8]) -> Result<(), Failure> {
        self.lines += 1;
        // Concatenated files can have a byte-order mark at the start of any line.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
        if line.is_empty() {
            return Ok(());
        }
        self.import.has_lines = true;
        let parsed = parse_object(line).and_then(|object| self.add(object));
        parsed.map_err(|failure| at(&format!("nothing was written: line {}", self.lines), failure))
    }

    fn add(&mut self, mut object: Object) -> Result<(), Failure> {
        if object.flag("ok")? == Some(false) {
            return Err(Failure::usage("the export ended with an error here", "export again"));
        }
        let marker = object.text("export")?;
        self.import.has_end = marker.as_deref() == Some("end");
        match marker.as_deref() {
            None => return self.add_key(object),
            Some("begin") => {
                self.check_ended()?;
                self.begun_at = Some(self.lines);
            }
            Some("end") => self.begun_at = None,
            Some(_) => return Err(usage_error("\"export\" must be \"begin\" or \"end\"")),
        }
        object.end()
    }

    fn add_key(&mut self, mut object: Object) -> Result<(), Failure> {
        let key = parse_key(&required("key", object.bytes("key")?)?)?;
        let value = parse_value(&required("value", object.bytes("value")?)?)?;
        // Consume the unused fields, because `end` rejects any field that is left over.
        for name in ["revision", "create_revision", "version"] {
            object.number(name)?;
        }
        let is_leased = object.text("lease")?.is_some();
        object.end()?;
        self.memory += KEY_MEMORY + key.len();
        if is_leased && !self.with_leased {
            self.import.skipped.insert(key);
            return Ok(());
        }
        self.memory += value.len();
        if self.import.keys.insert(key.clone(), value).is_some() {
            let message = format!("duplicate key \"{}\"", printable(&key));
            return Err(Failure::usage(message, "remove one of the two"));
        }
        Ok(())
    }
}

fn parse_object(line: &[u8]) -> Result<Object, Failure> {
    check_start(line).map_err(encoding_failure)?;
    Object::parse(line).map_err(|mut failure| {
        if line.contains(&b'\r') {
            failure.hint = "save the file with Unix or Windows line endings".to_owned();
        }
        failure
    })
}

impl Import {
    /// Parses a whole export.
    pub fn parse(input: &[u8], with_leased: bool) -> Result<Import, Failure> {
        let mut parser = ImportParser::new(with_leased);
        input.chunks(BATCH_BYTES).try_for_each(|chunk| parser.push(chunk))?;
        parser.finish()
    }

    /// Refuses input that was empty or blank. An export without keys is not, because it has its
    /// first and last lines.
    pub(super) fn check_not_blank(&self) -> Result<(), Failure> {
        if self.has_lines {
            return Ok(());
        }
        let hint = "check that the program that writes the input has succeeded";
        Err(Failure::usage("nothing was written: the input is empty", hint))
    }

    pub fn count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Splits the keys into groups that each fit in one transaction.
    fn batches(&self) -> impl Iterator<Item = Batch> {
        let mut keys = self.keys.iter().peekable();
        std::iter::from_fn(move || {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some((key, value)) = keys.next_if(|(key, value)| {
                bytes += key.len() + value.len();
                batch.is_empty() || (bytes <= BATCH_BYTES && batch.len() < TXN_OPERATIONS_MAX)
            }) {
                batch.push((key.clone(), value.clone()));
            }
            (!batch.is_empty()).then_some(batch)
        })
    }

    /// Writes the keys for a library call. A failure after the first write is an unknown outcome.
    pub async fn write(&self, cluster: &dyn KvClient) -> Result<(), Failure> {
        self.check_not_blank()?;
        let tracked = Tracked::new(cluster);
        let written = self.write_keys(&tracked).await;
        written.map(drop).map_err(|failure| tracked.report(failure, repeat_to_finish))
    }

    /// Checks the write permission for the keys, and returns those that have a lease now.
    async fn check_keys(&self, cluster: &Paced<'_>) -> Result<Vec<Bytes>, Failure> {
        let (mut is_permitted, mut are_all_new) = (false, false);
        // Most imports need no request for each batch.
        if self.batches().nth(1).is_some()
            && let Some(range) = range_around(self.keys.keys())
        {
            is_permitted = may_write_range(cluster, &range).await?;
            are_all_new = is_permitted && detached::has_no_keys(cluster, range).await;
        }
        let mut leased = Vec::new();
        if !are_all_new {
            let checks = self.batches().map(|batch| check_batch(cluster, batch, is_permitted));
            cluster.run_all(checks, |keys: Vec<Bytes>| leased.extend(keys)).await?;
        }
        Ok(leased)
    }

    /// Checks the write permission for all keys, then writes them.
    pub(super) async fn write_keys(&self, cluster: &Tracked<'_>) -> Result<CommandResult, Failure> {
        let cluster = &Paced::new(cluster);
        let checked = self.check_keys(cluster).await;
        let leased = checked.map_err(|failure| with_progress(failure, 0, self.keys.len()))?;

        let mut written = 0;
        let mut revision = None;
        let writes = self.batches().map(|batch| write_batch(cluster, batch));
        let on_written = |(keys, batch_revision): (u64, u64)| {
            written += keys;
            revision = revision.max(Some(batch_revision));
        };
        let result = cluster.run_all(writes, on_written).await;
        result.map_err(|failure| with_progress(failure, written, self.keys.len()))?;

        if let Some(warning) = detached::describe(&leased) {
            cluster.warn(&warning).await;
        }
        let mut line = format!("imported {written}");
        line.extend(revision.map(|revision| format!(", revision {revision}")));
        let skipped = self.skipped.len() as u64;
        if skipped > 0 {
            line += &format!("; left out {skipped} with a lease (see --with-leased)");
        }
        let fields = Fields::default().with("imported", written).with("skipped", skipped);
        Ok(CommandResult::Short(fields.with_some("revision", revision), line))
    }
}

/// Adds the progress so far to the error that ended an import or an undo.
pub(super) fn with_progress(failure: Failure, written: u64, total: usize) -> Failure {
    let message = format!("{} ({written} of {total} keys written)", failure.message);
    failure.with_message(message)
}

/// The keys and values of one transaction.
type Batch = Vec<(Bytes, Bytes)>;

pub(super) fn put(key: Bytes, value: Bytes) -> Op {
    Op::Put { key, value: Some(value), lease: Attach::None, previous: false }
}

/// Returns the smallest range that contains all of the `sorted` keys, if there are several.
pub(super) fn range_around<'a>(
    mut sorted: impl DoubleEndedIterator<Item = &'a Bytes>,
) -> Option<KeyRange> {
    let first = sorted.next()?.clone();
    let end = [sorted.next_back()?, &[0][..]].concat();
    Some(KeyRange::Between(first, end.into()))
}

/// Returns whether the user may write every key in `range`. If not, the user may still write the
/// keys that a command needs, so the caller must check them one by one.
pub(super) async fn may_write_range(
    cluster: &dyn KvClient,
    range: &KeyRange,
) -> Result<bool, Failure> {
    let delete = Op::Delete { keys: range.clone(), previous: false };
    match txn(cluster, Txn::permission_check(range.start().clone(), vec![delete])).await {
        Err(failure) if is_transient(&failure) => Err(failure),
        checked => Ok(checked.is_ok()),
    }
}

/// Returns the keys that have a lease now. Checks the write permission unless `is_permitted`.
async fn check_batch(
    cluster: &dyn KvClient,
    batch: Batch,
    is_permitted: bool,
) -> Result<Vec<Bytes>, Failure> {
    let keys: Vec<Bytes> = batch.into_iter().map(|(key, _)| key).collect();
    if !is_permitted {
        let puts = keys.iter().map(|key| put(key.clone(), Bytes::new())).collect();
        txn(cluster, Txn::permission_check(keys[0].clone(), puts)).await?;
    }
    let now = keys.into_iter().map(|key| (key, None)).collect();
    Ok(detached::leased_at(cluster, now).await.unwrap_or_default())
}

/// Returns the number of keys written, and their revision.
async fn write_batch(cluster: &dyn KvClient, batch: Batch) -> Result<(u64, u64), Failure> {
    let keys = batch.len() as u64;
    let puts = batch.into_iter().map(|(key, value)| put(key, value)).collect();
    Ok((keys, txn(cluster, Txn::of(puts)).await?.revision))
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

    const KEYS: &[u8] = b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n";

    #[test]
    fn an_export_that_is_cut_anywhere_is_refused() {
        let whole = [EXPORT_BEGIN, KEYS, EXPORT_END].concat();
        // Only the last line feed is optional.
        for end in 1..whole.len() - 1 {
            assert!(Import::parse(&whole[..end], false).is_err(), "{end}");
            let followed = [&whole[..end], EXPORT_BEGIN, EXPORT_END].concat();
            assert!(Import::parse(&followed, false).is_err(), "{end}");
        }
    }

    #[test]
    fn whole_exports_and_plain_keys_are_read_in_chunks_of_any_size() {
        let whole = [EXPORT_BEGIN, KEYS, EXPORT_END].concat();
        let marked = format!("\u{feff}{}", str::from_utf8(&whole).unwrap());
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let two = [EXPORT_BEGIN, EXPORT_END, &whole[..]].concat();
        for input in [KEYS, whole.trim_ascii(), &utf16[..], &two[..]] {
            for size in 1..input.len() {
                let mut parser = ImportParser::new(false);
                input.chunks(size).for_each(|chunk| parser.push(chunk).unwrap());
                assert_eq!(parser.finish().unwrap().count(), 2);
            }
        }
    }

    #[test]
    fn an_endless_line_is_refused() {
        let mut parser = ImportParser::new(false);
        let failure = (0..20).find_map(|_| parser.push(&vec![b'x'; 1 << 20]).err());
        assert_eq!(failure.unwrap().code, Code::TooLarge);
    }

    #[test]
    fn a_bad_line_is_named() {
        let good = r#"{"key":"a","value":"1"}"#;
        for (bad, expected) in [
            (good, "duplicate key"),
            (r#"{"key":"b","val"#, "invalid JSON"),
            ("{\0}\0", "UTF-16 without a byte-order mark"),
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

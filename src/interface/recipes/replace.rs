//! Implements `import --prune`, which makes the keys under a prefix equal to the input.
//!
//! It compares the input with the prefix at one revision, and writes only the differences. Each
//! transaction has comparisons that fail if the differences are outdated. The command then starts
//! again with a new comparison.

use super::command::Console;
use super::paced::Paced;
use super::transfer::{Import, KEY_MEMORY, put, with_progress};
use super::watch::Pages;
use super::{KvClient, txn};
use crate::command::show::answer::CommandResult;
use crate::command::show::escape::printable;
use crate::command::show::fields::Fields;
use crate::command::words::join_for_hint;
use crate::command::words::recipe::PrunePlan;
use crate::wire::client_request::{
    Compare, Detail, KeyRange, LARGE_VALUE_BYTES_MAX, LeaseId, Op, OpResult, RangeRead, Relation,
    TXN_OPERATIONS_MAX, Target, Txn,
};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use std::collections::BTreeSet;

/// How often the command starts again before it gives up.
const ATTEMPTS_MAX: u32 = 10;

/// In the first attempts, a single transaction requires that no key under the prefix has been
/// written since the comparison. Two concurrent imports then do not mix their keys. Later attempts
/// omit that condition, so that a busy key, such as a lock, cannot starve the import.
const STRICT_ATTEMPTS: u32 = 3;

/// That condition is also omitted for a prefix with more keys, because it would delay other writes.
const STRICT_KEYS_MAX: u64 = 100_000;

/// One key that differs from the input.
enum Difference {
    Add(Bytes, Bytes),
    Change(Bytes, Bytes),
    Delete(Bytes),
}

impl Difference {
    fn key(&self) -> &Bytes {
        let (Difference::Add(key, _) | Difference::Change(key, _) | Difference::Delete(key)) = self;
        key
    }

    fn name(&self) -> &'static str {
        match self {
            Difference::Add(..) => "add",
            Difference::Change(..) => "change",
            Difference::Delete(_) => "delete",
        }
    }

    fn operation(&self) -> Op {
        match self {
            Difference::Add(key, value) | Difference::Change(key, value) => {
                put(key.clone(), value.clone())
            }
            Difference::Delete(key) => Op::delete(key),
        }
    }

    /// Returns the size in a transaction, which has the key in a comparison too.
    fn bytes(&self) -> usize {
        match self {
            Difference::Add(key, value) | Difference::Change(key, value) => {
                2 * key.len() + value.len()
            }
            Difference::Delete(key) => 2 * key.len(),
        }
    }
}

/// The result of comparing the prefix with the input.
struct Comparison {
    /// The deletions come last, so that a renamed key is never missing under both names.
    differences: Vec<Difference>,
    revision: u64,
    /// The number of keys under the prefix.
    keys: u64,
    /// The number of keys that are left alone, because they have a lease here or in the input.
    leased: u64,
}

/// The changes that have been written, or that a dry run would write.
#[derive(Default)]
struct Tally {
    added: u64,
    changed: u64,
    deleted: u64,
    transactions: u64,
    /// The revision of the last transaction.
    revision: Option<u64>,
}

impl Tally {
    fn add(&mut self, part: &[Difference]) {
        self.transactions += 1;
        for difference in part {
            match difference {
                Difference::Add(..) => self.added += 1,
                Difference::Change(..) => self.changed += 1,
                Difference::Delete(_) => self.deleted += 1,
            }
        }
    }

    fn keys(&self) -> u64 {
        self.added + self.changed + self.deleted
    }
}

pub(super) async fn run(
    cluster: &dyn KvClient,
    import: &Import,
    plan: &PrunePlan,
    console: &dyn Console,
) -> Result<CommandResult, Failure> {
    check_input(import, &plan.prefix, console)?;
    let cluster = &Paced::new(cluster);
    let mut tally = Tally::default();
    for attempt in 0..ATTEMPTS_MAX {
        let comparison = compare(cluster, import, &plan.prefix, console).await?;
        let parts = parts(&comparison.differences);
        if plan.is_dry {
            parts.iter().for_each(|part| tally.add(part));
            return Ok(shown(plan, &comparison, &tally));
        }

        let is_strict =
            parts.len() == 1 && attempt < STRICT_ATTEMPTS && comparison.keys <= STRICT_KEYS_MAX;
        let unchanged_since = is_strict.then_some(comparison.revision);
        let total = tally.keys() as usize + comparison.differences.len();
        let written = write(cluster, &plan.prefix, parts, unchanged_since, &mut tally).await;
        let is_done = match written {
            Ok(true) if is_strict => has_expected_keys(cluster, plan, &comparison, &tally).await,
            other => other,
        };
        if is_done.map_err(|failure| with_progress(failure, tally.keys(), total))? {
            return Ok(shown(plan, &comparison, &tally));
        }
    }
    let message = "other clients keep attaching leases to the keys of this import";
    Err(Failure::new(Code::ConditionFailed, message, "stop those clients, or use another prefix"))
}

/// Returns whether the prefix had the expected number of keys after the last transaction. That
/// transaction's condition cannot detect that another client has deleted an unchanged key.
async fn has_expected_keys(
    cluster: &dyn KvClient,
    plan: &PrunePlan,
    comparison: &Comparison,
    tally: &Tally,
) -> Result<bool, Failure> {
    let mut expected = comparison.keys;
    for difference in &comparison.differences {
        match difference {
            Difference::Add(..) => expected += 1,
            Difference::Change(..) => {}
            Difference::Delete(_) => expected -= 1,
        }
    }
    let read = RangeRead::new(KeyRange::Prefix(plan.prefix.clone())).with_detail(Detail::Count);
    let read = RangeRead { revision: tally.revision, ..read };
    match txn(cluster, Txn::of(vec![Op::Get(read)])).await {
        Ok(result) => Ok(matches!(
            result.results.as_deref(),
            Some([OpResult::Get(found)]) if found.count == expected
        )),
        Err(failure) if failure.code == Code::Compacted => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Refuses input with which the command could delete keys by accident.
fn check_input(import: &Import, prefix: &Bytes, console: &dyn Console) -> Result<(), Failure> {
    const END: &str = r#"{"export":"end"}"#;
    if !import.has_end && !console.reads_file() {
        return Err(Failure::usage(
            format!(
                "nothing was written: the input does not end with {END}, so it may have been \
                 cut off"
            ),
            "have the program that writes the input print that line only if it succeeds, or read \
             from a file",
        ));
    }
    if let Some(key) = import.keys.keys().chain(&import.skipped).find(|it| !it.starts_with(prefix))
    {
        let (key, prefix) = (printable(key), printable(prefix));
        let message = format!("nothing was written: \"{key}\" does not start with \"{prefix}\"");
        return Err(Failure::usage(
            message,
            "correct the prefix, or remove the key from the input",
        ));
    }
    if import.keys.is_empty() {
        let all = if prefix.is_empty() { " --all" } else { "" };
        let prefix = join_for_hint([&prefix[..]]);
        let hint = paxos_hint!("to delete the keys, run: {}", "delete --prefix {prefix}{all}");
        return Err(Failure::usage("nothing was written: the input has no keys to import", hint));
    }
    Ok(())
}

async fn compare(
    cluster: &dyn KvClient,
    import: &Import,
    prefix: &Bytes,
    console: &dyn Console,
) -> Result<Comparison, Failure> {
    let mut differences = Vec::new();
    let mut deletions = Vec::new();
    let mut deletion_bytes = 0;
    let mut missing = BTreeSet::from_iter(import.keys.keys());
    let mut keys = 0;
    let mut leased = import.skipped.len() as u64;
    let mut pages = Pages::new(KeyRange::Prefix(prefix.clone()), None);
    while let Some(items) = pages.next(cluster).await? {
        let bytes_before = deletion_bytes;
        keys += items.len() as u64;
        for item in items {
            missing.remove(&item.key);
            match import.keys.get_key_value(&item.key) {
                None if import.skipped.contains(&item.key) => {}
                _ if item.lease.is_some() => leased += 1,
                Some((_, value)) if *value == item.value => {}
                Some((key, value)) => {
                    differences.push(Difference::Change(key.clone(), value.clone()))
                }
                None => {
                    deletion_bytes += KEY_MEMORY + item.key.len();
                    // Copy the key, because it shares its memory with the whole page.
                    deletions.push(Difference::Delete(Bytes::copy_from_slice(&item.key)));
                }
            }
        }
        if deletion_bytes > console.import_bytes_max() {
            let message = "nothing was written: the import would delete too many keys";
            let hint = paxos_hint!("first delete most of them: {}", "delete --prefix PREFIX");
            return Err(Failure::new(Code::TooLarge, message, hint));
        }
        console.reserve_memory(deletion_bytes - bytes_before).await;
    }
    let additions =
        missing.into_iter().map(|it| Difference::Add(it.clone(), import.keys[it].clone()));
    differences.extend(additions);
    differences.sort_by(|one, other| one.key().cmp(other.key()));
    differences.extend(deletions);
    Ok(Comparison { differences, revision: pages.revision, keys, leased })
}

/// Splits the differences into as few transactions as possible.
fn parts(mut differences: &[Difference]) -> Vec<&[Difference]> {
    let mut parts = Vec::new();
    while !differences.is_empty() {
        let mut bytes = 0;
        let fitting = differences.iter().take(TXN_OPERATIONS_MAX).take_while(|difference| {
            bytes += difference.bytes();
            bytes <= LARGE_VALUE_BYTES_MAX
        });
        let (part, rest) = differences.split_at(fitting.count().max(1));
        parts.push(part);
        differences = rest;
    }
    parts
}

/// Writes the `parts`, and returns whether all their conditions have held. With `unchanged_since`,
/// no key under the prefix may have been written after that revision. Otherwise, no key of a part
/// may have got a lease.
async fn write(
    cluster: &Paced<'_>,
    prefix: &Bytes,
    parts: Vec<&[Difference]>,
    unchanged_since: Option<u64>,
    tally: &mut Tally,
) -> Result<bool, Failure> {
    // Several transactions are not atomic, so check the permission before the first write.
    if let [first, _, ..] = parts[..] {
        let delete = Op::Delete { keys: KeyRange::Prefix(prefix.clone()), previous: false };
        txn(cluster, Txn::permission_check(first[0].key().clone(), vec![delete])).await?;
    }
    let has_no_lease = |difference: &Difference| Compare {
        keys: KeyRange::Key(difference.key().clone()),
        relation: Relation::Equal,
        target: Target::Lease(LeaseId(0)),
    };
    let mut is_complete = true;
    for part in parts {
        // Delete nothing while keys of the input are missing.
        if !is_complete && matches!(part.last(), Some(Difference::Delete(_))) {
            break;
        }
        let compares = match unchanged_since {
            Some(revision) => vec![Compare {
                keys: KeyRange::Prefix(prefix.clone()),
                relation: Relation::Less,
                target: Target::Revision(revision + 1),
            }],
            None => part.iter().map(has_no_lease).collect(),
        };
        let operations = part.iter().map(Difference::operation).collect();
        let result = txn(cluster, Txn { compares, ..Txn::of(operations) }).await?;
        if result.succeeded {
            tally.add(part);
            tally.revision = Some(result.revision);
        }
        is_complete &= result.succeeded;
    }
    Ok(is_complete)
}

/// Returns the command's output. That of a dry run also lists the keys.
fn shown(plan: &PrunePlan, comparison: &Comparison, tally: &Tally) -> CommandResult {
    let Tally { added, changed, deleted, transactions, revision } = *tally;
    let mut fields = Fields::default()
        .with("applied", !plan.is_dry)
        .with("added", added)
        .with("changed", changed)
        .with("deleted", deleted)
        .with("skipped", comparison.leased)
        .with("transactions", transactions)
        .with_some("revision", revision);
    let mut text = String::new();
    if plan.is_dry {
        let mut listed = Vec::new();
        for difference in &comparison.differences {
            text += &format!("{}\t{}\n", difference.name(), printable(difference.key()));
            let entry = Fields::default().with("type", difference.name());
            listed.push(entry.with("key", difference.key().clone()));
        }
        fields = fields.with("changes", listed);
    }

    text += &match (transactions, plan.is_dry) {
        (0, _) => "nothing to do".to_owned(),
        (_, true) => format!("would add {added}, change {changed} and delete {deleted} keys"),
        (_, false) => format!("added {added}, changed {changed} and deleted {deleted} keys"),
    };
    if transactions > 1 {
        text += &format!(", in {transactions} transactions (not atomic)");
    }
    text.extend(revision.map(|revision| format!(", revision {revision}")));
    if comparison.leased > 0 {
        text += &format!("; skipped {} with a lease", comparison.leased);
    }
    CommandResult::Short(fields, text)
}

//! Implements `undo`, which reverts past changes. It builds a complete plan from the change
//! history, checks permissions, and applies the plan in *parts* of one transaction each.

use super::command::Console;
use super::history::page;
use super::paced::Paced;
use super::transfer::{export_lines, may_write_range, range_around, with_progress};
use super::{KvClient, txn};
use crate::command::show::answer::CommandResult;
use crate::command::show::escape::printable;
use crate::command::show::fields::Fields;
use crate::command::show::history::user_text;
use crate::command::words::join_for_hint;
use crate::command::words::recipe::UndoPlan;
use crate::wire::client_request::{Goal, Op, Step, Txn, Undo, UndoPart as Part, Verdict};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;

/// The maximum number of keys listed in an error message.
const LISTED_MAX: usize = 10;

/// The number of keys with each outcome. In a preview, these are the expected outcomes.
#[derive(Default)]
struct Tally {
    restored: u64,
    deleted: u64,
    /// Keys that are already in the target state.
    done: u64,
    /// Keys that are skipped because they have or had a lease.
    leased: u64,
    /// Keys that are skipped because they have changed again.
    changed: u64,
    /// The number of transactions. `revision` is the revision of the last transaction.
    parts: u64,
    revision: Option<u64>,
}

impl Tally {
    fn count(&mut self, outcome: Verdict) {
        *match outcome {
            Verdict::Restore => &mut self.restored,
            Verdict::Delete => &mut self.deleted,
            Verdict::Done => &mut self.done,
            Verdict::Leased => &mut self.leased,
            Verdict::Changed => &mut self.changed,
        } += 1;
    }

    fn add(&mut self, part: &Part) {
        part.0.iter().for_each(|(_, step)| self.count(step.verdict));
        self.parts += 1;
    }

    fn written(&self) -> u64 {
        self.restored + self.deleted
    }
}

/// Plans an undo, and applies it if the user has confirmed it. Otherwise returns a preview.
pub(super) async fn run(
    cluster: &dyn KvClient,
    plan: &UndoPlan,
    console: &dyn Console,
) -> Result<CommandResult, Failure> {
    let cluster = &Paced::new(cluster);
    let undo = read(cluster, plan, console).await?;
    let steps_with = |verdict| undo.steps().iter().filter(move |(_, step)| step.verdict == verdict);
    let changed: Vec<Bytes> = steps_with(Verdict::Changed).map(|(key, _)| key.clone()).collect();
    if !changed.is_empty() && !plan.skips_changed {
        return Err(conflict(&changed));
    }

    let parts = undo.parts();
    let mut tally = Tally::default();
    for verdict in [Verdict::Done, Verdict::Leased, Verdict::Changed] {
        steps_with(verdict).for_each(|_| tally.count(verdict));
    }
    // Between two transactions, the undo's own writes may push the old values out of the history.
    let must_save = parts.len() > 1 && plan.save.is_none() && undo.may_compact_its_source();
    if !plan.is_confirmed {
        parts.iter().for_each(|part| tally.add(part));
        return Ok(shown(plan, &undo, &tally, must_save));
    }
    if must_save {
        let message = "nothing was written: this undo could push the old values out of the \
            history, so an interruption would lose those not yet restored";
        return Err(Failure::usage(message, "add --save FILE"));
    }

    // Several transactions are not atomic, so check all permissions before the first write.
    if parts.len() > 1
        && let Some(range) = range_around(parts.iter().flat_map(|it| &it.0).map(|(key, _)| key))
        && !may_write_range(cluster, &range).await?
    {
        let checks: Vec<_> = parts.iter().map(|part| check_permissions(cluster, part)).collect();
        cluster.run_all(checks.into_iter(), drop).await?;
    }
    if let Some(path) = &plan.save {
        // Save the values that the undo will restore. Also include the keys that already have those
        // values (`Verdict::Done`), because an earlier, interrupted run may have restored them.
        // Repeating the command then produces the same file.
        let is_kept = |step: &&Step| matches!(step.verdict, Verdict::Restore | Verdict::Done);
        let wanted = undo.steps().values().filter(is_kept).filter_map(|step| step.wanted.clone());
        console.save(path, export_lines(&wanted.collect::<Vec<_>>())).await?;
    }

    let total = parts.iter().map(|part| part.0.len()).sum();
    let writes = parts.into_iter().map(|part| write(cluster, part, plan.skips_changed));
    let on_written = |written: Written| {
        tally.changed += written.skipped;
        if written.revision.is_some() {
            tally.add(&written.part);
            tally.revision = tally.revision.max(written.revision);
        }
    };
    let result = cluster.run_all(writes, on_written).await;
    result.map_err(|failure| with_progress(failure, tally.written(), total))?;
    Ok(shown(plan, &undo, &tally, false))
}

/// Reads the history page by page, and builds the plan from it.
async fn read(
    cluster: &dyn KvClient,
    plan: &UndoPlan,
    console: &dyn Console,
) -> Result<Undo, Failure> {
    let mut undo = Undo::new(plan.goal, plan.prefix.clone());
    while let Some(query) = undo.read() {
        let before = undo.bytes();
        let found = page(cluster, query).await;
        undo.take(found.map_err(|failure| history_error(failure, plan))?);
        if undo.bytes() > console.import_bytes_max() {
            let most = console.import_bytes_max() >> 20;
            let message = format!("nothing was written: an undo is limited to {most} MiB here");
            return Err(Failure::new(Code::TooLarge, message, "undo one --prefix at a time"));
        }
        console.reserve_memory(undo.bytes() - before).await;
    }
    match plan.goal {
        Goal::Revision(revision) if undo.steps().is_empty() => {
            let under = if plan.prefix.is_empty() {
                String::new()
            } else {
                format!(" under \"{}\"", printable(&plan.prefix))
            };
            let message = format!("revision {revision} changed no keys{under}");
            let prefix = join_for_hint([&plan.prefix[..]]);
            let hint = paxos_hint!("{} lists the revisions", "history --prefix {prefix}");
            Err(Failure::new(Code::NotFound, message, hint))
        }
        _ => Ok(undo),
    }
}

/// Adds undo-specific advice to an error from reading the history.
fn history_error(failure: Failure, plan: &UndoPlan) -> Failure {
    match (failure.code, failure.revision) {
        (Code::Compacted, Some(first)) => {
            let message = format!("the history is too short: it begins at revision {first}");
            let is_unnamed = plan.prefix.is_empty() && matches!(plan.goal, Goal::Revision(_));
            let prefix = if is_unnamed { b"PREFIX" } else { &plan.prefix[..] };
            let prefix = join_for_hint([prefix]);
            let hint = paxos_hint!(
                "restore the keys from a backup: {} | {}",
                "export --from BACKUP {prefix}",
                "import"
            );
            Failure { message, hint, ..failure }
        }
        (Code::Denied, _) if plan.prefix.is_empty() => Failure {
            hint: "select keys that you may read with --prefix PREFIX".to_owned(),
            ..failure
        },
        _ => failure,
    }
}

/// Checks the write permission for a part without writing.
async fn check_permissions(cluster: &dyn KvClient, part: &Part) -> Result<(), Failure> {
    let writes = part.0.iter().map(|(key, _)| Op::delete(key)).collect();
    txn(cluster, Txn::permission_check(part.0[0].0.clone(), writes)).await.map(drop)
}

/// The result of writing one part.
struct Written {
    /// The steps that were written.
    part: Part,
    /// The number of keys that were left out because they have changed again.
    skipped: u64,
    /// The revision of the transaction, or `None` if every key was left out.
    revision: Option<u64>,
}

/// Writes one part. With `skips_changed`, retries without the keys that were modified concurrently.
/// The loop terminates because each retry has fewer keys.
async fn write(
    cluster: &dyn KvClient,
    mut part: Part,
    skips_changed: bool,
) -> Result<Written, Failure> {
    // Conflicts are rare, so the first attempt leaves out the reads that would identify them.
    let result = txn(cluster, part.txn_without_reads()).await?;
    if result.succeeded {
        return Ok(Written { part, skipped: 0, revision: Some(result.revision) });
    }
    let mut skipped = 0;
    while !part.0.is_empty() {
        let result = txn(cluster, part.txn()).await?;
        if result.succeeded {
            return Ok(Written { part, skipped, revision: Some(result.revision) });
        }
        let changed = part.remove_changed(&result.results.unwrap_or_default());
        if changed.is_empty() || !skips_changed {
            return Err(conflict(&changed));
        }
        skipped += changed.len() as u64;
    }
    Ok(Written { part, skipped, revision: None })
}

fn conflict(changed: &[Bytes]) -> Failure {
    let named = changed.iter().take(LISTED_MAX).map(|key| format!("\"{}\"", printable(key)));
    let mut names = named.collect::<Vec<_>>().join(", ");
    match changed.len() {
        0 => names += "a key",
        count if count > LISTED_MAX => names += &format!(" and {} more", count - LISTED_MAX),
        _ => {}
    }
    let hint = paxos_hint!(
        "{} shows who changed a key; --skip-changed undoes only the other keys",
        "history KEY"
    );
    Failure::new(Code::ConditionFailed, format!("changed in the meantime: {names}"), hint)
}

fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// Summarizes the changes, as "would restore …" for a preview or "restored …" for a result.
fn summary(plan: &UndoPlan, undo: &Undo, tally: &Tally) -> String {
    let (restore, delete) =
        if plan.is_confirmed { ("restored", "deleted") } else { ("would restore", "would delete") };
    let restored = keys(tally.restored);
    let deleted = keys(tally.deleted);
    let action = match (tally.restored, tally.deleted) {
        (0, 0) => return "nothing to do".to_owned(),
        (_, 0) => format!("{restore} {restored}"),
        (0, _) => format!("{delete} {deleted}"),
        _ => format!("{restore} {restored} and {delete} {deleted}"),
    };
    let mut restores = undo.steps().values().filter(|step| step.verdict == Verdict::Restore);
    let did = match (tally.restored, tally.deleted) {
        (0, _) => "created",
        (_, 0) if restores.all(|step| step.present.is_none()) => "deleted",
        _ => "changed",
    };
    match (plan.goal, undo.author()) {
        (Goal::Revision(_), Some((user, login))) if !user.is_empty() => {
            format!("{action} that {} {did}", user_text(user, login))
        }
        (Goal::To(revision), _) => format!("{action}, back to revision {revision}"),
        _ => action,
    }
}

/// Returns the command's output. `must_save` is whether the undo would require `--save`.
fn shown(plan: &UndoPlan, undo: &Undo, tally: &Tally, must_save: bool) -> CommandResult {
    let mut line = summary(plan, undo, tally);
    line.extend((tally.parts > 1).then(|| format!(", in {} transactions", tally.parts)));
    line.extend(tally.revision.map(|revision| format!(", revision {revision}")));
    let others = [
        (tally.done, "as wanted already"),
        (tally.leased, "with a lease left alone"),
        (tally.changed, "changed since, and skipped"),
    ];
    for (count, what) in others.into_iter().filter(|(count, _)| *count > 0) {
        line += &format!("; {} {what}", keys(count));
    }
    if !plan.is_confirmed && tally.written() > 0 {
        line += if must_save { "; repeat with --yes --save FILE" } else { "; repeat with --yes" };
    }
    let fields = Fields::default()
        .with("applied", plan.is_confirmed)
        .with("restored", tally.restored)
        .with("deleted", tally.deleted)
        .with("done", tally.done)
        .with("leased", tally.leased)
        .with("skipped", tally.changed)
        .with("transactions", tally.parts)
        .with("needs_save", must_save)
        .with_some("revision", tally.revision);
    CommandResult::Short(fields, line)
}

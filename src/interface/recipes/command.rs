//! Runs a recipe (an operation that takes several requests, such as a watch, lock or import) as a
//! command with standard input and output.

use super::lease::HeldLease;
use super::lock::{HeldLock, QueueEntry};
use super::observer::Observer;
use super::prune::prune;
use super::queue::{Queue, explained};
use super::tracked::{REPEAT, Tracked, after_write, repeat_to_finish};
use super::transfer::no_match_hint;
use super::transfer::{EXPORT_BEGIN, EXPORT_END, Import, ImportParser, export_lines};
use super::watch::{Batch, Pages, Watching};
use super::{KvClient, deletion, history, replace, undo};
use crate::command::show::answer::CommandResult;
use crate::command::show::coordination::{event_fields, event_row, event_type};
use crate::command::show::escape::visible_value;
use crate::command::show::fields::Fields;
use crate::command::words::recipe::{HoldPlan, LockPlan, Recipe, WatchPlan};
use crate::command::words::txn::at;
use crate::command::words::verb::Format;
use crate::wire::client_request::{KeyRange, LeaseId};
use crate::wire::error::{Code, Failure};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::path::Path;

/// The output format of a streaming command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// One line per event.
    Lines(Format),
    /// Server-sent events, with JSON as their data.
    Events,
}

/// The input, output and interrupt handling of a command.
pub trait Console: Sync {
    /// Returns the maximum size of an import, which is held entirely in memory during validation.
    fn import_bytes_max(&self) -> usize;

    /// Returns the maximum memory for the parsed keys of an import, or `None` if only
    /// `import_bytes_max` applies. Small keys need several times their input size in memory.
    fn import_memory_max(&self) -> Option<usize> {
        None
    }

    /// Returns whether an import may have no input. Normally that means that the program which
    /// writes the input has failed.
    fn expects_empty_import(&self) -> bool {
        false
    }

    /// Returns whether the input is a regular file. Any other input ends early if its writer fails.
    fn reads_file(&self) -> bool {
        false
    }

    /// Writes output, and returns false if the reader has disconnected. `bytes` may be empty: a
    /// streaming command uses an empty write to signal that the stream has started.
    fn print(&self, bytes: Bytes) -> BoxFuture<'_, bool>;

    /// Returns the next chunk of standard input, or `None` at the end of the input.
    fn read(&self) -> BoxFuture<'_, Result<Option<Bytes>, Failure>>;

    /// Resolves when the command is interrupted.
    fn stopped(&self) -> BoxFuture<'_, ()>;

    /// Reserves memory in which the `undo` command buffers the changes to revert. Waits until the
    /// memory is available.
    fn reserve_memory(&self, _bytes: usize) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Writes a file durably. If the file already exists, it is left unchanged, and the call fails
    /// unless the contents are identical.
    fn save<'a>(&'a self, _to: &'a Path, _text: Vec<u8>) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(std::future::ready(Err(local_only("cannot write files"))))
    }

    /// Returns the text that describes this client to other users while it holds a lock. It is used
    /// if the command does not specify a note.
    fn note(&self) -> String {
        String::new()
    }

    /// Returns whether the connection to the client is lost. The client may not have noticed yet.
    fn is_disconnected(&self) -> bool {
        false
    }

    /// Waits until an outage begins or ends, for a console that must report outages within the
    /// output of a stream. Returns the cause of an outage that has begun. Cancel safe.
    fn outage_changed(&self, _is_in_outage: bool) -> BoxFuture<'_, Option<String>> {
        Box::pin(std::future::pending())
    }
}

impl Style {
    fn format(self) -> Format {
        if let Style::Lines(format) = self { format } else { Format::Json }
    }

    /// Appends one event to `out`. If this is the last event of its revision, `id` holds that
    /// revision. A client that has received the event can then resume the stream at revision
    /// `id + 1`.
    pub(crate) fn write(
        self,
        out: &mut Vec<u8>,
        name: &str,
        id: Option<u64>,
        fields: impl FnOnce() -> Fields,
        row: impl FnOnce() -> String,
    ) {
        match self {
            Style::Lines(Format::Table) => out.extend_from_slice(row().as_bytes()),
            Style::Lines(Format::Json) => fields().write_line(out),
            Style::Events => {
                let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
                out.extend_from_slice(format!("{id}event: {name}\ndata: ").as_bytes());
                fields().write_line(out);
                out.push(b'\n');
            }
        }
    }
}

/// Runs a recipe to completion and returns the exit status. Recipes that start processes or read
/// files are rejected, so the caller must handle them itself.
///
/// An `async fn` would be compiled again in each crate that calls it, so this function returns a
/// boxed future.
pub fn run<'a>(
    cluster: &'a dyn KvClient,
    recipe: &'a Recipe,
    style: Style,
    console: &'a dyn Console,
) -> BoxFuture<'a, Result<u8, Failure>> {
    Box::pin(dispatch(cluster, recipe, style, console))
}

async fn dispatch(
    cluster: &dyn KvClient,
    recipe: &Recipe,
    style: Style,
    console: &dyn Console,
) -> Result<u8, Failure> {
    let tracked = Tracked::new(cluster);
    let mut exit = 0;
    let running = async {
        let cluster = &tracked;
        let shown = match recipe {
            Recipe::Watch(plan) => return watch(cluster, plan, style, console).await,
            Recipe::History(plan) => return history::print(cluster, plan, style, console).await,
            Recipe::Undo(plan) => Box::pin(undo::run(cluster, plan, console)).await?,
            Recipe::Delete { keys, is_dry: true } => deletion::dry_run(cluster, keys).await?,
            Recipe::Delete { keys, is_dry: false } => deletion::delete(cluster, keys).await?,
            Recipe::Keep(id) => return keep(cluster, *id).await,
            Recipe::Prune { filter, is_confirmed } => prune(cluster, filter, *is_confirmed).await?,
            Recipe::Observe { name, limit, vacancies } => {
                return observe(cluster, name, *limit, *vacancies, style, console).await;
            }
            Recipe::Export { prefix, revision, file: None } => {
                return export(cluster, prefix, *revision, style, console).await;
            }
            Recipe::Import { with_leased, prune } => {
                let import = read_import(console, *with_leased).await?;
                match prune {
                    Some(plan) => Box::pin(replace::run(cluster, &import, plan, console)).await?,
                    None => import.write_keys(cluster).await?,
                }
            }
            Recipe::Follow(_) | Recipe::Register(_) => {
                return Err(local_only("cannot run commands"));
            }
            Recipe::FromEtcd(_) | Recipe::ToEtcd(_) => {
                return Err(local_only("cannot connect to etcd"));
            }
            Recipe::Export { .. } => return Err(local_only("cannot read files")),
            Recipe::Show { name, is_election } => {
                let queue = Queue::read(cluster, name, *is_election).await?;
                exit = if queue.is_free() { Code::NotFound.exit() } else { 0 };
                queue.shown()
            }
            // The `match` below runs these two recipes, and never polls this future for them.
            Recipe::Hold(_) | Recipe::Take(..) => unreachable!("they clean up when interrupted"),
        };
        console.print(shown.render(style.format())).await;
        Ok(())
    };
    // The lock recipes handle errors and interrupts themselves, because they must leave the lock's
    // queue. Any other recipe is simply dropped.
    match recipe {
        Recipe::Hold(plan) if plan.command.is_empty() => hold(cluster, plan, style, console).await,
        Recipe::Hold(_) => Err(local_only("cannot run commands")),
        Recipe::Take(plan, lease) => match take(cluster, plan, *lease, console.stopped()).await? {
            Some(shown) => {
                console.print(shown.render(style.format())).await;
                Ok(0)
            }
            None => Ok(Code::Interrupted.exit()),
        },
        _ => tokio::select! {
            biased;
            () = console.stopped() => tracked.interrupted(REPEAT),
            ended = running => match ended {
                Ok(()) => Ok(exit),
                Err(failure) => Err(tracked.report(failure, repeat_to_finish)),
            },
        },
    }
}

fn local_only(what: &str) -> Failure {
    let hint = "run the command on your own machine: paxos -F SSH_CONFIG COMMAND ...";
    Failure::usage(format!("a node {what} for its clients"), hint)
}

/// Acquires a lock with a lease supplied by the client. Returns `None` if `stop` completes before
/// the lock is acquired.
pub async fn take(
    cluster: &dyn KvClient,
    plan: &LockPlan,
    lease: LeaseId,
    stop: impl Future<Output = ()>,
) -> Result<Option<CommandResult>, Failure> {
    let mut entry = QueueEntry::new(plan, lease);
    let taken = tokio::select! {
        biased;
        () = stop => None,
        taken = entry.take(cluster, plan) => Some(taken),
    };
    match taken {
        Some(Ok(())) => Ok(Some(entry.shown())),
        Some(Err(failure)) => Err(explained(cluster, plan, failure).await),
        // A key that has reached the front of the queue stays there.
        None if entry.leave(cluster).await? => {
            let message = "interrupted, but the lock had already been acquired";
            let hint = paxos_hint!("to release it, revoke its lease: {}", "lease revoke {lease}");
            Err(Failure::new(Code::UnknownOutcome, message, hint))
        }
        None => Ok(None),
    }
}

/// Acquires a lock, prints its fencing token, and holds the lock until standard input ends.
async fn hold(
    cluster: &dyn KvClient,
    plan: &HoldPlan,
    style: Style,
    console: &dyn Console,
) -> Result<u8, Failure> {
    let note = plan.note.clone().unwrap_or_else(|| console.note());
    let acquired =
        HeldLock::acquire(cluster, &plan.lock, plan.ttl_seconds, &note, console.stopped());
    let Some(mut holder) = acquired.await? else { return Ok(Code::Interrupted.exit()) };
    let token = holder.entry.shown().render(style.format());
    let until_input_ends = async {
        if console.print(token).await {
            while console.read().await?.is_some() {}
        }
        Ok(0)
    };
    let ended = tokio::select! {
        biased;
        lost = holder.keep(cluster) => Err(lost),
        () = console.stopped() => Ok(Code::Interrupted.exit()),
        ended = until_input_ends => ended.map_err(|failure: Failure| {
            let message = format!("{}; the lock is held until its TTL has passed", failure.message);
            failure.with_message(message)
        }),
    };
    // If the connection was lost or the input is unreadable, the client may still act as the lock's
    // holder. In that case, do not release the lock. It is freed when its lease expires.
    if ended.is_ok() && !console.is_disconnected() {
        holder.release(cluster, plan.at_least).await.map_err(|failure| {
            let failure = at("the lock was acquired, but could not be released", failure);
            after_write(&failure, "wait until its TTL has passed, which frees the lock")
        })?;
    }
    ended
}

/// Keeps renewing a lease. Returns only if that fails.
async fn keep(cluster: &dyn KvClient, id: LeaseId) -> Result<(), Failure> {
    Err(HeldLease::adopt(cluster, id).await?.renew(cluster).await)
}

async fn watch(
    cluster: &dyn KvClient,
    plan: &WatchPlan,
    style: Style,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut watching = Watching::open(cluster, plan).await?;
    let mut events_left = plan.limit.unwrap_or(u64::MAX);
    // Whether the watch is still listing the keys that existed at its start.
    let mut is_initial = plan.initial;
    // Include the cluster ID in the first line. A client that later resumes the watch can compare
    // IDs to detect that the cluster was replaced, for example by a restore.
    let mut cluster_id =
        if plan.progress { cluster.cluster_id().map(|id| id.to_string()) } else { None };
    let mut outage = None;
    let mut delivered_revision = None;
    while events_left > 0 {
        let render_outage = |warning: Option<&str>| {
            let mut out = Vec::new();
            if let Some(revision) = delivered_revision {
                write_progress(&mut out, style, revision, None, warning);
            }
            out
        };
        let next = watching.next(cluster);
        let Batch { events, reached } =
            reporting_outages(next, console, &mut outage, render_outage).await?;
        delivered_revision = reached;

        let mut out = Vec::new();
        for (index, event) in (0..events_left).zip(&events) {
            // A client can resume after this event only if it is the last one of its revision.
            let ends_revision = match events.get(index as usize + 1) {
                Some(following) => following.revision > event.revision,
                None => reached >= Some(event.revision),
            };
            let id = (ends_revision && !is_initial).then_some(event.revision);
            style.write(
                &mut out,
                event_type(event),
                id,
                || {
                    event_fields(event)
                        .with_some("whole", (plan.progress && id.is_some()).then_some(true))
                        .with_some("cluster_id", cluster_id.take())
                },
                || event_row(event),
            );
        }
        events_left = events_left.saturating_sub(events.len() as u64);

        // A progress line is needed only if no event of this batch carried a revision to resume at.
        let needs_progress = events.is_empty() || is_initial;
        if plan.progress
            && needs_progress
            && events_left > 0
            && let Some(revision) = reached
        {
            write_progress(&mut out, style, revision, cluster_id.take(), outage.as_deref());
        }
        is_initial &= reached.is_none();
        if !console.print(out.into()).await {
            break;
        }
    }
    Ok(())
}

fn write_progress(
    out: &mut Vec<u8>,
    style: Style,
    revision: u64,
    cluster_id: Option<String>,
    warning: Option<&str>,
) {
    let fields = || {
        Fields::default()
            .with("type", "progress")
            .with("revision", revision)
            .with_some("cluster_id", cluster_id)
            .with_some("warning", warning.map(str::to_owned))
    };
    style.write(out, "progress", Some(revision), fields, || format!("progress\t{revision}\n"));
}

/// Waits for the `next` item of a stream. Whenever an outage begins or ends in the meantime,
/// updates `outage`, and prints the line that `report` renders from it.
async fn reporting_outages<T>(
    next: impl Future<Output = T>,
    console: &dyn Console,
    outage: &mut Option<String>,
    report: impl Fn(Option<&str>) -> Vec<u8>,
) -> T {
    let mut next = std::pin::pin!(next);
    loop {
        *outage = tokio::select! {
            biased;
            changed = console.outage_changed(outage.is_some()) => changed,
            item = &mut next => return item,
        };
        let line = report(outage.as_deref());
        if !line.is_empty() {
            console.print(line.into()).await;
        }
    }
}

/// Prints each new leader of the election `name`. With `vacancies`, also prints a line whenever
/// there is no leader. Stops after `limit` lines.
async fn observe(
    cluster: &dyn KvClient,
    name: &Bytes,
    limit: Option<u64>,
    vacancies: bool,
    style: Style,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut observer = Observer::new(name.clone());
    let mut lines_left = limit.unwrap_or(u64::MAX);
    let mut outage = None;
    // The name and the fields of the latest event. An outage is reported by repeating that event.
    let mut latest: Option<(&str, Fields)> = None;
    while lines_left > 0 {
        let render_outage = |warning: Option<&str>| {
            let mut out = Vec::new();
            if let Some((event, fields)) = &latest {
                let fields = || fields.clone().with_some("warning", warning.map(str::to_owned));
                style.write(&mut out, event, None, fields, String::new);
            }
            out
        };
        let next = observer.next_or_vacancy(cluster);
        // `change` is `None` if the leader is unchanged, and `Some(None)` if there is no leader.
        let change = reporting_outages(next, console, &mut outage, render_outage).await?;

        let mut out = Vec::new();
        if change == Some(None) {
            latest = None;
        }
        if vacancies && change == Some(None) {
            let fields = || Fields::default().with("vacant", true);
            style.write(&mut out, "vacant", None, fields, || "\n".to_owned());
            latest = Some(("vacant", fields()));
            lines_left -= 1;
        } else if let Some(leader) = change.flatten() {
            let fields = || {
                let named = Fields::default().with("key", leader.key.clone());
                named.with("value", leader.value.clone()).with("token", leader.create_revision)
            };
            style.write(&mut out, "leader", None, fields, || visible_value(&leader.value) + "\n");
            latest = Some(("leader", fields()));
            lines_left -= 1;
        }
        if !console.print(out.into()).await {
            break;
        }
    }
    Ok(())
}

async fn export(
    cluster: &dyn KvClient,
    prefix: &Bytes,
    revision: Option<u64>,
    style: Style,
    console: &dyn Console,
) -> Result<(), Failure> {
    let mut pages = Pages::new(KeyRange::Prefix(prefix.clone()), revision);
    let mut is_empty = true;
    // Print the opening line first, so that an export that fails at once does not leave an empty
    // file, which would look like an export without keys. This is unnecessary for JSON output,
    // which includes any error. For JSON, the opening line is therefore held back until the first
    // page, so that an HTTP server can still send an error status.
    let mut unsent_opening = EXPORT_BEGIN;
    if style.format() == Format::Table {
        console.print(Bytes::from_static(std::mem::take(&mut unsent_opening))).await;
    }
    while let Some(items) = pages.next(cluster).await? {
        is_empty &= items.is_empty();
        let mut lines = export_lines(&items);
        lines.splice(..0, std::mem::take(&mut unsent_opening).iter().copied());
        if !console.print(lines.into()).await {
            return Ok(());
        }
    }
    console.print(Bytes::from_static(EXPORT_END)).await;
    if is_empty && let Some(hint) = no_match_hint(prefix) {
        cluster.notify(&hint).await;
    }
    Ok(())
}

async fn read_import(console: &dyn Console, with_leased: bool) -> Result<Import, Failure> {
    let mut parser = ImportParser::new(with_leased);
    let memory_max = console.import_memory_max().unwrap_or(usize::MAX);
    let mut bytes = 0;
    while let Some(chunk) = console.read().await? {
        bytes += chunk.len();
        if bytes > console.import_bytes_max() {
            let most = console.import_bytes_max() >> 20;
            let message = format!("nothing was written: an import is limited to {most} MiB here");
            let hint = r#"split it: grep -v '^{"export"' FILE | split -C 16m"#;
            return Err(Failure::new(Code::TooLarge, message, hint));
        }
        parser = on_other_thread(move || parser.push(&chunk).map(|()| parser)).await?;
        if parser.memory() > memory_max {
            let most = memory_max >> 20;
            let message =
                format!("nothing was written: the piped keys need more than {most} MiB of memory");
            let hint = paxos_hint!("save the input in a file, and run: {}", "import < FILE");
            return Err(Failure::new(Code::TooLarge, message, hint));
        }
    }
    let import = on_other_thread(move || parser.finish()).await?;
    if !console.expects_empty_import() {
        import.check_not_blank()?;
    }
    Ok(import)
}

/// Runs a parser. In a node's process, it could otherwise block the thread that runs the consensus
/// protocol.
async fn on_other_thread<T: Send + 'static>(parse: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(parse).await.expect("the parser does not panic")
}

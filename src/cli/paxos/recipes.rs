//! Runs recipes, which are commands that take several requests: watches, locks, undo, export and
//! import. They run in the local process on top of the client library, so they can fail over to
//! another node.

use super::signals::Signals;
use super::stdin::{self, Chunks};
use crate::backups::read::each_page;
use crate::output::{self, Written};
use crate::{exit, from_etcd, lock};
use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_ssh_client::Client;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::recipe::{ExitBehavior, Recipe};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::recipes::command::{self, Console, Style};
use paxos_ssh_interface::recipes::lease::note_of_this_program;
use paxos_ssh_interface::recipes::tracked::Tracked;
use paxos_ssh_interface::recipes::transfer::{
    EXPORT_BEGIN, EXPORT_END, export_lines, no_match_hint,
};
use paxos_ssh_interface::recipes::{KvClient, PendingResponse};
use paxos_ssh_interface::wire::client_request::Request;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::ClusterId;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

/// A client for commands that retry through outages. It prints a message when an outage starts and
/// when it ends.
struct RetryingClient {
    client: Client,
    /// Whether an outage has been reported, and has not ended yet.
    is_waiting: AtomicBool,
    /// Whether the client had rejected every node's host key as of the last retry. Unlike an
    /// outage, this needs action by the user. A message is therefore printed when the flag becomes
    /// true, even if an outage has already been reported.
    is_untrusted: AtomicBool,
}

impl KvClient for RetryingClient {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let response = self.client.send(&mut request.into(), timeout).await;
            if response.is_ok() && self.is_waiting.swap(false, Ordering::Relaxed) {
                output::stderr(b"paxos: the cluster is responding again\n");
            }
            response
        })
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.client.cluster_id()
    }

    fn timeout(&self) -> Duration {
        KvClient::timeout(&self.client)
    }

    fn notify<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            output::stderr(format!("paxos: {text}\n").as_bytes());
        })
    }

    fn on_retry(&self, failure: &Failure) {
        let is_untrusted = self.client.untrusted_for().is_some();
        let was_untrusted = self.is_untrusted.swap(is_untrusted, Ordering::Relaxed);
        if !self.is_waiting.swap(true, Ordering::Relaxed) || (is_untrusted && !was_untrusted) {
            let note = format!("paxos: waiting for the cluster: {}\n", failure.message);
            output::stderr(note.as_bytes());
        }
    }
}

/// The standard streams and signals of this process.
struct Terminal {
    /// Chunks of standard input. The reader thread starts on first use.
    stdin: Mutex<Option<Chunks>>,
    signals: Mutex<Signals>,
    /// The status that the process should exit with because it received a signal or could not write
    /// to standard output. It is 0 if neither has happened.
    exit: AtomicU8,
}

impl Console for Terminal {
    fn import_bytes_max(&self) -> usize {
        1 << 30
    }

    /// Limits the memory for input from a pipe, which may be endless. The byte limit is not enough,
    /// because small keys need several times their size in memory.
    fn import_memory_max(&self) -> Option<usize> {
        (!stdin::is_file()).then_some(512 << 20)
    }

    /// `watch --prefix PREFIX -- paxos import` passes no input while there are no keys.
    fn expects_empty_import(&self) -> bool {
        environment::variable("PAXOS_WATCH_REVISION").is_some()
    }

    fn reads_file(&self) -> bool {
        stdin::is_named_file()
    }

    fn print(&self, bytes: Bytes) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // Write on another thread, so that a slow reader does not delay lease renewals or
            // signal handling.
            let written = tokio::task::spawn_blocking(move || output::stdout(&bytes)).await;
            let written = written.unwrap_or(Written::Failed);
            if written == Written::Failed {
                self.exit.store(Code::Internal.exit(), Ordering::Relaxed);
            }
            written == Written::Done
        })
    }

    fn read(&self) -> BoxFuture<'_, Result<Option<Bytes>, Failure>> {
        Box::pin(async move {
            self.stdin.lock().await.get_or_insert_with(stdin::bytes).recv().await.transpose()
        })
    }

    fn save<'a>(&'a self, to: &'a Path, text: Vec<u8>) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            save_once(to, &text).map_err(|error| {
                let message = format!("nothing was written: cannot save {}: {error}", to.display());
                Failure::usage(message, "choose another file with --save")
            })
        })
    }

    fn note(&self) -> String {
        note_of_this_program()
    }

    fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let signal = self.signals.lock().await.next().await;
            self.exit.store(exit::by_signal(signal.as_raw()), Ordering::Relaxed);
        })
    }
}

/// Creates a file atomically, readable only by its owner. Never overwrites an existing file, which
/// may be the only copy of the data saved by an earlier run. An existing file is an error unless it
/// already contains exactly `text`.
fn save_once(path: &Path, text: &[u8]) -> io::Result<()> {
    if std::fs::metadata(path).is_ok_and(|it| it.is_file() && it.len() == text.len() as u64)
        && std::fs::read(path)? == text
    {
        return Ok(());
    }
    let folder = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    file.write_all(text)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    std::fs::File::open(folder)?.sync_all()
}

/// Runs a recipe and returns the exit status.
pub(super) fn run(
    client: Client,
    recipe: &Recipe,
    timeout: Duration,
    format: Format,
) -> Result<u8, Failure> {
    let runtime = super::relay::runtime()?;
    let client = client.with_timeout(timeout);
    let client = RetryingClient { client, is_waiting: false.into(), is_untrusted: false.into() };
    let ended = runtime.block_on(async {
        match recipe {
            Recipe::Hold(plan) if !plan.command.is_empty() => {
                return lock::run(&client, plan).await;
            }
            Recipe::Register(plan) => return Box::pin(super::register::run(&client, plan)).await,
            Recipe::Follow(plan) => return Box::pin(super::follow::run(&client, plan)).await,
            Recipe::FromEtcd(etcd) => {
                let tracked = &Tracked::new(&client);
                return migrate(tracked, Box::pin(from_etcd::import(tracked, etcd)), format).await;
            }
            Recipe::ToEtcd(etcd) => {
                let tracked = &Tracked::new(&client);
                return migrate(tracked, Box::pin(from_etcd::export(tracked, etcd)), format).await;
            }
            _ => {}
        }
        let signals = Mutex::new(Signals::terminating()?);
        let terminal = Terminal { stdin: Mutex::default(), signals, exit: AtomicU8::new(0) };
        let only_reads = matches!(recipe, Recipe::Watch(_) | Recipe::Observe { .. });
        let exit = tokio::select! {
            exit = command::run(&client, recipe, Style::Lines(format), &terminal) => exit?,
            () = output::stdout_closed(), if only_reads => exit::DONE,
        };
        // A signal or a failed write overrides the recipe's own exit status.
        let terminal_exit = terminal.exit.into_inner();
        Ok(if terminal_exit > 0 { terminal_exit } else { exit })
    });
    // Do not wait for blocking tasks, because a write to standard output may never complete.
    runtime.shutdown_background();
    ended.or_else(|failure| {
        let ExitBehavior { exit, is_quiet } = recipe.exit_behavior(&failure);
        if !is_quiet {
            output::print_failure(&failure, format);
        }
        Ok(exit)
    })
}

/// Runs a copy from or to etcd, whose requests go through `tracked`, and returns the exit status.
async fn migrate(
    tracked: &Tracked<'_>,
    copying: impl Future<Output = Result<CommandResult, Failure>>,
    format: Format,
) -> Result<u8, Failure> {
    let mut signals = Signals::terminating()?;
    let shown = tokio::select! {
        biased;
        signal = signals.next() => {
            tracked.interrupted("repeat the command; it reports what must be deleted first")?;
            return Ok(exit::by_signal(signal.as_raw()));
        }
        copied = copying => copied.map_err(|it| tracked.report(it, |it| it.hint.clone()))?,
    };
    Ok(output::print_response(&shown, format))
}

/// Runs `export --from FILE`, which needs no cluster.
pub(super) fn export_file(file: &Path, prefix: &[u8]) -> Result<u8, Failure> {
    let mut written = output::stdout(EXPORT_BEGIN);
    let mut is_empty = true;
    each_page(file, prefix, |items| {
        let lines = export_lines(items);
        is_empty &= lines.is_empty();
        if written == Written::Done {
            written = output::stdout(&lines);
        }
        written == Written::Done
    })?;
    if written == Written::Done {
        written = output::stdout(EXPORT_END);
    }
    if is_empty && let Some(hint) = no_match_hint(prefix) {
        output::stderr(format!("paxos: {hint}\n").as_bytes());
    }
    Ok(if written == Written::Failed { Code::Internal.exit() } else { 0 })
}

//! `paxos snapshot`: reports the node's latest snapshot, or streams a backup of the whole store to
//! the client.
//!
//! A backup is encoded from memory as it is sent. It does not block writes or use the node's disk.

use super::access::Access;
use super::command::CommandError;
use super::executor::{Attempt, BACKUPS_MAX, Executor, failure, with_deadline};
use super::node::{Backend, Reads};
use super::{send, status};
use crate::network::server::session::{Gone, Output};
use crate::node::observe::node_status::NodeStatus;
use crate::node::runtime::handle::{OldView, SnapshotStream, VIEW_REVOKED};
use crate::node::state::events::RequestError;
use crate::tenants::revocable::RevocablePermit;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::verb::{Consistency, SnapshotCommand};
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::{Instant, SystemTime};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// How many chunks of a backup, of about 1 MiB each, may be queued for sending.
const QUEUED_CHUNKS_MAX: usize = 1;

/// Returns the error for a backup requested with a pseudo-terminal, which would corrupt the file by
/// translating line endings.
pub(super) fn terminal_error() -> Failure {
    let message = "cannot send a backup through the terminal that ssh has allocated";
    Failure::usage(message, "run ssh without -t, or with -T")
}

/// Returns the error for `ssh NODE paxos snapshot save FILE`. That command runs on the node, which
/// cannot write a file on the client's machine.
fn not_local() -> Failure {
    let message = "snapshot save FILE writes a local file, so it cannot run remotely";
    Failure::usage(message, "run it without ssh, or redirect: ssh NODE paxos snapshot save > FILE")
}

/// Runs the `snapshot` subcommands that do not stream.
pub(super) fn run(status: &NodeStatus, verb: &SnapshotCommand) -> Result<CommandResult, Failure> {
    match verb {
        SnapshotCommand::Newest => {}
        SnapshotCommand::SaveTo(_) => return Err(not_local()),
        SnapshotCommand::Confirm => unreachable!("the executor handles confirmations"),
        SnapshotCommand::Check { .. } => {
            let message = "snapshot info FILE reads a local file, so it cannot run remotely";
            let hint = "run it without ssh: paxos snapshot info FILE";
            return Err(Failure::usage(message, hint));
        }
        SnapshotCommand::Save { .. } => {
            let message = "cannot take a backup inside a batch";
            return Err(Failure::usage(
                message,
                "run it alone: ssh NODE paxos snapshot save > FILE",
            ));
        }
    }
    status::snapshot(&status.snapshots).map(CommandResult::Snapshot).ok_or_else(|| {
        let message = format!("{} has no snapshot yet", status.node);
        let hint = "the node takes one automatically once its log has grown; \"paxos snapshot \
            save\" works without one";
        Failure::new(Code::NotFound, message, hint)
    })
}

/// Streams a backup, only as fast as the client reads it.
pub(super) async fn save<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    consistency: Consistency,
    deadline: Instant,
    output: &Output,
) -> Result<(), CommandError> {
    let (stream, permit) = begin(executor, access, consistency, deadline).await?;
    let lost = permit.lost.clone();
    let (sender, mut chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);

    // Use a blocking thread, because two steps are too slow for the async runtime. Encoding a chunk
    // takes a millisecond. Dropping the snapshot takes much longer, because it frees the old values
    // of all keys that were overwritten during the backup.
    let encoding = tokio::task::spawn_blocking(move || {
        // `with` returns `None` if the node has revoked the snapshot, and the thread then returns
        // false. The thread owns the permit, so that the backup counts against `BACKUPS_MAX` until
        // the thread is done.
        while let Some(chunk) = stream.with(Iterator::next) {
            if chunk.is_none_or(|chunk| sender.blocking_send(chunk).is_err()) {
                return (true, permit);
            }
        }
        (false, permit)
    });
    let sending = async move {
        while let Some(chunk) = chunks.recv().await {
            send(output, chunk).await?;
        }
        Ok::<_, Gone>(())
    };

    let Some(sent) = lost.run_until_cancelled(sending).await else {
        let message = "the backup is incomplete: it was cancelled for another user's backup, \
            because you were running as many as this node allows";
        let hint = "delete the incomplete file, and retry later or on another node";
        return Err(Failure::new(Code::Busy, message, hint).into());
    };
    sent?;
    if encoding.await.is_ok_and(|(is_whole, _permit)| is_whole) {
        return Ok(());
    }
    let hint = "delete the incomplete file, and save again over a faster connection";
    Err(Failure::new(Code::Busy, format!("the backup is incomplete: {VIEW_REVOKED}"), hint).into())
}

async fn begin<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(OldView<SnapshotStream>, RevocablePermit), Failure> {
    access.check_backup()?;
    let permit =
        executor.backups.take(access.tenant(), CancellationToken::new()).ok_or_else(|| {
            let message = format!("{BACKUPS_MAX} backups are already in progress on this node");
            Failure::new(Code::Busy, message, "try again later, or use another node")
        })?;
    let backend = executor.backend();
    let overdue = || RequestError::NoQuorum("the node did not respond to a read".to_owned());
    let taken =
        with_deadline(deadline, backend.take_snapshot(consistency, deadline), overdue).await;
    let stream = taken.map_err(|error| failure(error, Attempt::Read))?.ok_or_else(|| {
        let status = backend.status();
        let message = format!("{} stores no data, so it cannot take a backup", status.node);
        Failure::new(Code::NotFound, message, "connect to a learner: \"paxos members\" lists them")
    })?;
    info!(principal = access.name(), "sending a backup");
    // The snapshot keeps old values in memory while clients overwrite them. `OldView` lets the node
    // abort the backup if those values use too much memory. The node estimates that memory from the
    // writes since `origin`. Use the store's current state as `origin`, because the snapshot was
    // taken only a moment ago.
    //
    // `view` fails on a node whose history differs from the majority's. Continue anyway, because
    // that node's store no longer changes, and the backup is the only way to save its data.
    let origin = executor.view(Consistency::Local, deadline).await.ok().and_then(|it| it.origin());
    Ok((OldView::new(stream.taken_at(SystemTime::now()), origin), permit))
}

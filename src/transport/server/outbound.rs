//! Writes a session's output to its SSH channel.

use super::session::{EXIT_UNFINISHED, Life, OutputEvent};
use super::window_reserve::WindowReserve;
use crate::tenants::holdings::ConnectionBudget;
use crate::transport::shortcut::{Shortcut, next_queued};
use bytes::{Bytes, BytesMut};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use tokio::sync::mpsc;
use tracing::debug;

/// The target size for batching queued output into one write.
const WRITE_BYTES: usize = 64 << 10;

/// The exit status when the client has stopped reading. It matches that of a process killed by
/// SIGPIPE.
const EXIT_UNREAD: u32 = 141;

/// The SSH extended data type for standard error.
const STDERR: u32 = 1;

/// Creates a `Shortcut`, which writes small messages directly instead of through [`write_output`].
/// If `has_reserve` is set, the shortcut leaves the last part of the SSH window unused. A
/// [`WindowReserve`] needs that part to test whether the client is still reading.
pub(super) fn shortcut_to(write: &Arc<ChannelWriteHalf<Msg>>, has_reserve: bool) -> Arc<Shortcut> {
    Arc::new(if has_reserve { Shortcut::within_window(write) } else { Shortcut::to(write) })
}

/// Writes a session's queued output to its channel. Apart from `shortcut`, this task is the
/// channel's only writer, and it is never cancelled while the channel is open. `show` converts the
/// output for a terminal, if there is one.
pub(super) async fn write_output(
    write: Arc<ChannelWriteHalf<Msg>>,
    shortcut: Option<Arc<Shortcut>>,
    mut reserve: Option<WindowReserve>,
    mut queue: mpsc::Receiver<OutputEvent>,
    life: Life,
    show: fn(Bytes) -> Bytes,
) {
    let shortcut = shortcut.as_deref();
    let writing = async {
        let mut next = next_queued(&mut queue, shortcut).await;
        let mut written = 0;
        let exit = loop {
            if let Some(shortcut) = shortcut {
                shortcut.finish().await;
            }
            let (stderr, first) = match next {
                None => break EXIT_UNFINISHED,
                Some(OutputEvent::Exit(exit)) => break exit,
                Some(OutputEvent::Stdout(bytes)) => (false, bytes),
                Some(OutputEvent::Stderr(bytes)) => (true, bytes),
            };
            let (bytes, after) = gather(first, stderr, &mut queue, &life.holder);
            let (length, bytes) = (bytes.len(), show(bytes));
            if !send(&write, reserve.as_mut(), stderr, bytes).await? {
                break EXIT_UNREAD;
            }
            written += length;
            let is_probing = reserve.as_ref().is_some_and(WindowReserve::is_probing);
            if let Some(shortcut) = shortcut.filter(|_| !is_probing) {
                shortcut.release(std::mem::take(&mut written));
            }
            next = match after {
                Some(event) => Some(event),
                None => next_queued(&mut queue, shortcut).await,
            };
        };
        write.exit_status(exit).await?;
        write.eof().await
    };
    // russh does not wake a writer that is waiting for window space when the channel closes, so
    // watch `life` as well.
    let written = tokio::select! {
        written = writing => written,
        () = life.closed() => return,
    };
    // Mark the session as closed before notifying the client. The client may open its next channel
    // immediately, and this session must not count towards the channel limit by then.
    life.close();
    if let Err(error) = written.and(write.close().await) {
        debug!(%error, "a connection ended before its answer was sent");
    }
}

/// Writes `bytes` to the channel. Returns `false` if the client has stopped reading its output.
async fn send(
    write: &ChannelWriteHalf<Msg>,
    mut reserve: Option<&mut WindowReserve>,
    stderr: bool,
    mut bytes: Bytes,
) -> Result<bool, russh::Error> {
    while !bytes.is_empty() {
        let room = match &mut reserve {
            Some(reserve) => reserve.room(write).await,
            None => Some(bytes.len()),
        };
        let Some(room) = room else { return Ok(false) };
        let piece = bytes.split_to(room.min(bytes.len()));
        if stderr {
            write.extended_data_bytes(STDERR, piece).await?;
        } else {
            write.data_bytes(piece).await?;
        }
    }
    Ok(true)
}

/// Appends queued output for the same stream (stdout or stderr) to `first`. Also returns the event
/// that ended the batch, if one was taken from the queue.
fn gather(
    first: Bytes,
    stderr: bool,
    queue: &mut mpsc::Receiver<OutputEvent>,
    holder: &ConnectionBudget,
) -> (Bytes, Option<OutputEvent>) {
    let mut gathered = BytesMut::new();
    loop {
        let more = match queue.try_recv() {
            Ok(OutputEvent::Stdout(bytes)) if !stderr => bytes,
            Ok(OutputEvent::Stderr(bytes)) if stderr => bytes,
            other => {
                let bytes =
                    if gathered.is_empty() { first } else { holder.count(gathered.freeze()) };
                return (bytes, other.ok());
            }
        };
        if gathered.is_empty() {
            gathered.extend_from_slice(&first);
        }
        gathered.extend_from_slice(&more);
        if gathered.len() >= WRITE_BYTES {
            return (holder.count(gathered.freeze()), None);
        }
    }
}

//! Writes a session's output to its SSH channel.

use super::session::{EXIT_UNFINISHED, Lifecycle, OutputEvent};
use super::window_reserve::WindowReserve;
use crate::tenants::buffers::ConnectionBudget;
use bytes::{Bytes, BytesMut};
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::shortcut::{Shortcut, next_queued};
use russh::ChannelWriteHalf;
use russh::server::Msg;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The target size for batching queued output into one write.
const WRITE_BYTES: usize = 64 << 10;

/// The exit status when the client has stopped reading. It matches that of a process killed by
/// SIGPIPE.
const EXIT_UNREAD: u32 = 141;

/// The SSH extended data type for standard error.
const STDERR: u32 = 1;

/// Creates a `Shortcut`, which writes small messages directly to the channel, bypassing the queue
/// of [`write_output`].
///
/// Set `has_reserve` if the channel has a [`WindowReserve`], which sends single bytes to test
/// whether the client is still reading. The shortcut then leaves room for those bytes in the
/// channel's SSH flow-control window.
pub(super) fn shortcut_to(write: &Arc<ChannelWriteHalf<Msg>>, has_reserve: bool) -> Arc<Shortcut> {
    Arc::new(if has_reserve { Shortcut::within_window(write) } else { Shortcut::to(write) })
}

/// Writes a session's queued output to its channel. Only this task and `shortcut` write to the
/// channel. The task is never cancelled while the channel is open.
///
/// `show` is applied to all output before it is sent. If the session has a terminal, `show`
/// converts the output for display on that terminal.
pub(super) async fn write_output(
    write: Arc<ChannelWriteHalf<Msg>>,
    shortcut: Option<Arc<Shortcut>>,
    mut reserve: Option<WindowReserve>,
    mut queue: mpsc::Receiver<OutputEvent>,
    life: Lifecycle,
    show: fn(Bytes) -> Bytes,
) {
    let shortcut = shortcut.as_deref();
    let writing = async {
        let mut next = next_queued(&mut queue, shortcut).await;
        // The bytes that have been written, but not yet released with `Shortcut::release`.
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
            let length = bytes.len();
            let bytes = show(bytes);
            if !send(&write, reserve.as_mut(), stderr, bytes).await? {
                break EXIT_UNREAD;
            }
            written += length;
            // Keep the shortcut blocked while `reserve` is testing whether the client still reads.
            // No other writer may use the SSH window during that test.
            let is_probing = reserve.as_ref().is_some_and(WindowReserve::is_probing);
            if !is_probing && let Some(shortcut) = shortcut {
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
    // Also stop when the session closes. If `writing` is blocked on a full SSH window at that
    // moment, russh never wakes it, so it would wait forever.
    let written = tokio::select! {
        written = writing => written,
        () = life.closed() => return,
    };
    // Mark the session as closed before closing the channel. The client may react by opening a new
    // channel immediately. If this session still counted as open, the new channel could exceed the
    // connection's channel limit.
    life.close();
    if let Err(error) = written.and(write.close().await) {
        debug!(%error, "a connection closed before its response was sent");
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
        let capacity = match &mut reserve {
            Some(reserve) => reserve.capacity(write).await,
            None => Some(bytes.len()),
        };
        let Some(capacity) = capacity else { return Ok(false) };
        let chunk = bytes.split_to(capacity.min(bytes.len()));
        if stderr {
            write.extended_data_bytes(STDERR, chunk).await?;
        } else {
            write.data_bytes(chunk).await?;
        }
    }
    Ok(true)
}

/// Combines `first` with the queued output that follows it on the same stream (stdout or stderr),
/// and returns the combined bytes. If this takes an event of another kind from the queue, that
/// event is returned too, and the caller must process it next.
fn gather(
    first: Bytes,
    stderr: bool,
    queue: &mut mpsc::Receiver<OutputEvent>,
    holder: &ConnectionBudget,
) -> (Bytes, Option<OutputEvent>) {
    // `gathered` stays empty until there is a second chunk, so that a single chunk is not copied.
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

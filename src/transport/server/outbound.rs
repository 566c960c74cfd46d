//! Moves what a session says to its channel.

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

/// Output gathered into one write.
const WRITE_BYTES: usize = 64 << 10;

/// The exit status when the output is not read any more: that of a command that SIGPIPE ended.
const EXIT_UNREAD: u32 = 141;

/// SSH's number for standard error among the kinds of extended data.
const STDERR: u32 = 1;

/// The way past [`write_output`], which leaves a [`WindowReserve`] untouched.
pub(super) fn shortcut_to(write: &Arc<ChannelWriteHalf<Msg>>, has_reserve: bool) -> Arc<Shortcut> {
    Arc::new(if has_reserve { Shortcut::within_window(write) } else { Shortcut::to(write) })
}

/// Moves a session's output to its channel. Beside the shortcut it is the only writer of that
/// channel, and is never cancelled while the channel lives. `show` is what a terminal needs done to
/// it.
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
    // A writer that waits for the window of a closed channel is not woken; `life` reports the end.
    let written = tokio::select! {
        written = writing => written,
        () = life.closed() => return,
    };
    // Before the client learns of the end: it may open its next channel at once.
    life.close();
    if let Err(error) = written.and(write.close().await) {
        debug!(%error, "a connection ended before its answer was sent");
    }
}

/// False if the client does not read its output any more.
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

/// Adds what waits behind `first` and goes the same way. Also answers what was taken but does not.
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

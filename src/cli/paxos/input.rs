//! Reads standard input, and sends it to a command that runs on a node.

use crate::output;
use bytes::Bytes;
use paxos_ssh_client::endpoint::StreamInput;
use paxos_ssh_interface::files::encoding::line_feed;
use rustix::fs::{FileType, fstat};
use std::io::Read;
use tokio::sync::{Notify, mpsc};

/// The chunk size for reading standard input.
const STDIN_BYTES: usize = 32 << 10;

/// The maximum number of chunks queued for sending.
const STDIN_CHUNKS: usize = 4;

/// The standard input of the remote command.
pub(super) enum Input {
    Nothing,
    Value(Bytes),
    Stream(mpsc::Receiver<Bytes>),
}

/// Sends the command's input, and forwards an interrupt if one occurs. A failure to send is
/// ignored, because `relay_streams` detects a lost connection when it reads the command's output.
pub(super) async fn feed(mut input: StreamInput, given: Input, interrupted: &Notify) {
    let sending = async {
        match given {
            Input::Nothing => {}
            Input::Value(value) => input.send(value).await?,
            Input::Stream(mut chunks) => {
                while let Some(chunk) = chunks.recv().await {
                    input.send(chunk).await?;
                }
            }
        }
        input.end().await
    };
    let sent = tokio::select! {
        sent = sending => sent,
        () = interrupted.notified() => {
            let _may_be_closed = input.interrupt().await;
            return;
        }
    };
    if sent.is_ok() {
        interrupted.notified().await;
        let _may_be_closed = input.interrupt().await;
    }
}

/// Returns whether standard input is a regular file. Unlike a pipe, a file is neither endless nor
/// cut off by the failure of the program that writes it.
pub(super) fn is_stdin_a_file() -> bool {
    fstat(std::io::stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file())
}

/// Reads the input of a batch. If the last line has no line feed, it may have been cut off, so a
/// node does not let that line delete anything. A regular file is complete, so a line feed is
/// appended to it.
pub(super) fn batch_chunks() -> mpsc::Receiver<Bytes> {
    read_chunks(is_stdin_a_file())
}

pub(crate) fn stdin_chunks() -> mpsc::Receiver<Bytes> {
    read_chunks(false)
}

/// Reads standard input in chunks on a detached thread. A blocking read cannot be cancelled, and
/// must not prevent the process from exiting.
fn read_chunks(adds_line_feed: bool) -> mpsc::Receiver<Bytes> {
    let (chunks, receiver) = mpsc::channel(STDIN_CHUNKS);
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; STDIN_BYTES];
        let mut ending = None;
        loop {
            let chunk = match stdin.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => Bytes::copy_from_slice(&buffer[..read]),
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    let message = format!("paxos: cannot read standard input: {error}\n");
                    return output::stderr(message.as_bytes());
                }
            };
            if adds_line_feed {
                // The input may be UTF-16, in which a line feed takes two bytes. A byte-order mark
                // in the first chunk reveals that.
                ending.get_or_insert_with(|| line_feed(&chunk));
            }
            if chunks.blocking_send(chunk).is_err() {
                return;
            }
        }
        if let Some(ending) = ending {
            let _may_be_closed = chunks.blocking_send(Bytes::from_static(ending));
        }
    });
    receiver
}

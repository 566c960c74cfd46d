//! Reads standard input for every command that takes piped input.
//!
//! The input has ended only when a read returns no bytes. A read error is a failure, because the
//! rest of the input is unknown.

use bytes::Bytes;
use paxos_ssh_interface::files::encoding::line_feed;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{Errno, retry_on_intr};
use rustix::stdio::stdin;
use tokio::sync::mpsc;

/// The most bytes that are read at once.
const CHUNK_BYTES: usize = 32 << 10;

/// The maximum number of chunks that are read ahead.
const CHUNKS_MAX: usize = 4;

/// The chunks of standard input. The channel closes at the end of the input, or after an error.
pub(crate) type Chunks = mpsc::Receiver<Result<Bytes, Failure>>;

/// Returns whether standard input is a regular file. Unlike a pipe, a file is neither endless nor
/// cut off by the failure of the program that writes it.
pub(super) fn is_file() -> bool {
    fstat(stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file())
}

/// Like [`is_file`], but false for the temporary file in which a shell passes `<<< "$(COMMAND)"`.
pub(super) fn is_named_file() -> bool {
    is_file() && fstat(stdin()).is_ok_and(|stat| stat.st_nlink > 0)
}

/// Reads the input byte for byte.
pub(crate) fn bytes() -> Chunks {
    read_chunks(false)
}

/// Reads the input of a batch or a transaction. If the last line has no line feed, it may have been
/// cut off, so it is not allowed to delete anything. A regular file is complete, so a line feed is
/// appended to it.
pub(super) fn lines() -> Chunks {
    read_chunks(is_file())
}

/// Joins the chunks, and stops once there are more than `bytes_max` bytes. Blocks the thread.
pub(super) fn collect(mut chunks: Chunks, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    let mut input = Vec::new();
    while input.len() <= bytes_max
        && let Some(chunk) = chunks.blocking_recv()
    {
        input.extend_from_slice(&chunk?);
    }
    Ok(input)
}

/// Reads standard input in chunks on a detached thread. A blocking read cannot be cancelled, and
/// must not prevent the process from exiting.
fn read_chunks(adds_line_feed: bool) -> Chunks {
    let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut ending = None;
        let last = loop {
            let chunk = match read(&mut buffer) {
                Ok(0) => break ending.map(|ending| Ok(Bytes::from_static(ending))),
                Ok(length) => Bytes::copy_from_slice(&buffer[..length]),
                Err(error) => break Some(Err(unreadable(error))),
            };
            if adds_line_feed {
                // The input may be UTF-16, in which a line feed takes two bytes. A byte-order mark
                // in the first chunk reveals that.
                ending.get_or_insert_with(|| line_feed(&chunk));
            }
            if chunks.blocking_send(Ok(chunk)).is_err() {
                return;
            }
        };
        if let Some(last) = last {
            let _may_be_closed = chunks.blocking_send(last);
        }
    });
    receiver
}

/// Waits for input, even if the parent process has left it in non-blocking mode.
///
/// `std::io::Stdin` is not used, because it reports a descriptor that is not open for reading as
/// empty input.
fn read(buffer: &mut [u8]) -> Result<usize, Errno> {
    loop {
        match retry_on_intr(|| rustix::io::read(stdin(), &mut *buffer)) {
            Err(Errno::AGAIN) => {
                let mut watched = [PollFd::from_borrowed_fd(stdin(), PollFlags::IN)];
                retry_on_intr(|| poll(&mut watched, None))?;
            }
            result => return result,
        }
    }
}

fn unreadable(error: Errno) -> Failure {
    let message = format!("cannot read standard input: {error}");
    Failure::new(Code::Internal, message, "check what is redirected to it")
}

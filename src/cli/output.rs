//! Writes the local program's own answers and failures, in the requested format.
//!
//! The reader may be gone (`paxos list | head`); that is not an error.

use super::{exit, progress_view};
use crate::wire::error::{Code, Failure};
use crate::wire::show::answer::{Answer, render_failure};
use crate::wire::words::request::Format;
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, fstat};
use std::io::{self, Write};
use std::sync::LazyLock;
use tokio_util::sync::CancellationToken;

#[doc(hidden)]
pub use crate::released::cli_output::*;

/// Writes an answer to standard output and says how to exit.
pub(crate) fn print_answer(answer: &Answer, format: Format) -> u8 {
    match stdout(&answer.render(format)) {
        Written::Done => answer.exit(),
        Written::Unread => exit::DONE,
        Written::Failed => Code::Internal.exit(),
    }
}

/// Writes a failure (JSON to standard output, text to standard error) and says how to exit.
pub(crate) fn print_failure(failure: &Failure, format: Format) -> u8 {
    let text = render_failure(failure, format);
    match format {
        Format::Json => _ = stdout(&text),
        Format::Table => stderr(&text),
    }
    failure.code.exit()
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// It is written.
    Done,
    /// The reader is gone, as in `paxos list | head`.
    Unread,
    /// It cannot be written, say to a full disk; standard error says so.
    Failed,
}

/// Writes to standard output, at once and whole. Blocks while its reader is slow.
pub fn stdout(bytes: &[u8]) -> Written {
    let write = || {
        let mut out = io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush())
    };
    match progress_view::beside(write) {
        Ok(()) => Written::Done,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Written::Unread,
        Err(error) => {
            stderr(format!("paxos: cannot write to standard output: {error}\n").as_bytes());
            Written::Failed
        }
    }
}

/// Resolves when standard output is a pipe whose reader is gone. A stream that has nothing to write
/// would not notice that otherwise.
pub(super) async fn unread() {
    static IS_UNREAD: LazyLock<CancellationToken> = LazyLock::new(|| {
        let is_unread = CancellationToken::new();
        let found = is_unread.clone();
        // Without the thread the next write notices it.
        let _may_fail = std::thread::Builder::new().spawn(move || {
            if has_reader_left() {
                found.cancel();
            }
        });
        is_unread
    });
    IS_UNREAD.cancelled().await;
}

/// Blocks as long as standard output is a pipe with a reader.
fn has_reader_left() -> bool {
    let out = io::stdout();
    let kind = fstat(&out).map(|stat| FileType::from_raw_mode(stat.st_mode));
    // poll(2) reports errors and hang-ups whichever events are asked for.
    let mut watched = [PollFd::new(&out, PollFlags::empty())];
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
        && rustix::io::retry_on_intr(|| poll(&mut watched, None)).is_ok()
        && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Writes to standard error; an error of that cannot be reported anywhere.
pub fn stderr(bytes: &[u8]) {
    progress_view::beside(|| {
        let mut err = io::stderr().lock();
        // Under `stty tostop`, a program in the background that catches it would try for ever.
        let before = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK);
        let _nobody_left = err.write_all(bytes).and_then(|()| err.flush());
        let _is_valid = before.and_then(|mask| mask.thread_set_mask());
    });
}

/// Writes each warning as a line to standard error.
pub(super) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| stderr(format!("warning: {warning}\n").as_bytes()));
}

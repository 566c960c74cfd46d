//! Prints results and errors in the requested format.
//!
//! A closed pipe, as in `paxos list | head`, is not treated as an error.

use super::{exit, progress_view};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use paxos_ssh_interface::command::show::answer::{CommandResult, render_failure};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, Mode, fchmod, fstat};
use std::io::{self, Write};
use std::sync::LazyLock;
use tokio_util::sync::CancellationToken;

/// Prints a result to standard output and returns the exit status.
pub(crate) fn print_response(response: &CommandResult, format: Format) -> u8 {
    match stdout(&response.render(format)) {
        Written::Done => response.exit(),
        Written::Unread => exit::DONE,
        Written::Failed => Code::Internal.exit(),
    }
}

/// Prints an error (JSON to standard output, text to standard error) and returns the exit status.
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
    /// All bytes were written.
    Done,
    /// The reader closed the pipe, as in `paxos list | head`.
    Unread,
    /// The write failed, for example on a full disk. The error has been printed to standard error.
    Failed,
}

/// Writes all of `bytes` to standard output and flushes it. Blocks if the reader is slow.
pub fn stdout(bytes: &[u8]) -> Written {
    let write = || {
        let mut out = io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush())
    };
    match progress_view::suspend(write) {
        Ok(()) => Written::Done,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Written::Unread,
        Err(error) => {
            stderr(format!("paxos: cannot write to standard output: {error}\n").as_bytes());
            Written::Failed
        }
    }
}

/// Prepares standard output for secrets. If it is a file, makes it accessible only to its owner.
///
/// Fails if every account could still read the file, as when it belongs to another user.
pub(crate) fn make_stdout_private() -> Result<(), Failure> {
    let out = io::stdout();
    let file_mode = || {
        let mode = fstat(&out).ok()?.st_mode;
        FileType::from_raw_mode(mode).is_file().then(|| Mode::from_raw_mode(mode))
    };
    let Some(mode) = file_mode() else { return Ok(()) };
    // Some file systems ignore the change without an error, so check the result instead.
    let _checked_below = fchmod(&out, mode & Mode::RWXU);
    if file_mode().is_some_and(|mode| mode.contains(Mode::ROTH)) {
        return Err(Failure::new(
            Code::Denied,
            "standard output is a file that everybody can read, and its mode cannot be changed",
            "remove the file, run `umask 077`, and repeat the command; if the file system has no \
             modes, write through a pipe: | cat > FILE",
        ));
    }
    Ok(())
}

/// Completes when the reader of standard output closes the pipe. Without this, an idle command such
/// as a watch would only notice at its next write.
pub(super) async fn stdout_closed() {
    static IS_CLOSED: LazyLock<CancellationToken> = LazyLock::new(|| {
        let is_closed = CancellationToken::new();
        let in_thread = is_closed.clone();
        // If the thread cannot be started, the next write still detects the closed pipe.
        let _may_fail = std::thread::Builder::new().spawn(move || {
            if has_reader_left() {
                in_thread.cancel();
            }
        });
        is_closed
    });
    IS_CLOSED.cancelled().await;
}

/// Blocks until the reader of standard output closes its end, then returns true. Returns false
/// immediately if standard output is not a pipe or socket.
fn has_reader_left() -> bool {
    let out = io::stdout();
    let kind = fstat(&out).map(|stat| FileType::from_raw_mode(stat.st_mode));
    // poll(2) reports errors and hang-ups even if no events are requested.
    let mut watched = [PollFd::new(&out, PollFlags::empty())];
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
        && rustix::io::retry_on_intr(|| poll(&mut watched, None)).is_ok()
        && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Writes to standard error. Write errors are ignored, because there is nowhere to report them.
pub fn stderr(bytes: &[u8]) {
    progress_view::suspend(|| {
        let mut err = io::stderr().lock();
        // Block SIGTTOU, so that the write succeeds even in a background process under
        // `stty tostop`. The write would otherwise raise that signal. If the process has a handler
        // for it, the write would be restarted and raise the signal again, forever.
        let previous_mask = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK);
        let _ = err.write_all(bytes).and_then(|()| err.flush());
        let _ = previous_mask.and_then(|mask| mask.thread_set_mask());
    });
}

/// Writes each warning as a line to standard error.
pub(super) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| stderr(format!("warning: {warning}\n").as_bytes()));
}

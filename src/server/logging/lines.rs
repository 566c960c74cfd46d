//! A queue of log lines, which a dedicated thread writes to standard error.
//!
//! Standard error is often a file in the node's data directory, so writing to it blocks if that
//! disk hangs. Other threads must not block on logging, because the protocol has to keep running
//! during a disk hang. The queue is bounded: when it is full, new lines are dropped and counted.

use crate::telemetry::log_file::LogFile;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// The capacity of the queue. A full queue uses about one megabyte. Even during repeated elections,
/// a node logs fewer lines than this in a minute.
const LINES_MAX: usize = 4096;

/// How often the idle writer thread checks whether another process has rotated the log file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

enum Item {
    Line(Vec<u8>),
    /// A flush marker. The writer thread signals the channel once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// A non-blocking writer that queues log lines. Clones write to the same queue.
#[derive(Debug, Clone)]
pub(super) struct LogLines {
    queue: SyncSender<Item>,
    dropped: Arc<AtomicU64>,
}

/// The queue of this process.
static LINES: OnceLock<LogLines> = OnceLock::new();

/// The log file of this process, if it has one. Only the writing thread changes it.
static FILE: OnceLock<Mutex<LogFile>> = OnceLock::new();

/// The size at which the log file is rotated.
static FILE_BYTES_MAX: AtomicU64 = AtomicU64::new(u64::MAX);

/// Enables rotation of the file at `path` whenever it reaches `bytes_max`. Has no effect unless
/// standard error is redirected to that file.
pub(crate) fn rotate(path: &Path, bytes_max: u64) {
    set_file_bytes_max(bytes_max);
    if let Some(file) = LogFile::at(path) {
        let _ = FILE.set(Mutex::new(file));
    }
}

/// Changes the size at which the log file is rotated.
pub(crate) fn set_file_bytes_max(bytes_max: u64) {
    FILE_BYTES_MAX.store(bytes_max, Ordering::Relaxed);
}

/// Rotates the log file if appending `bytes` bytes would exceed its size limit. Does nothing if the
/// process has no log file.
fn rotate_if_needed(bytes: usize) {
    if let Some(file) = FILE.get() {
        let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
        file.rotate_if_needed(bytes as u64, FILE_BYTES_MAX.load(Ordering::Relaxed));
    }
}

impl LogLines {
    /// Returns the process-wide queue for standard error, starting its writer thread on first use.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub(super) fn of_process() -> io::Result<LogLines> {
        if let Some(lines) = LINES.get() {
            return Ok(lines.clone());
        }
        let lines = LogLines::start(io::stderr())?;
        Ok(LINES.get_or_init(|| lines).clone())
    }

    fn start(to: impl Write + Send + 'static) -> io::Result<LogLines> {
        let (queue, items) = sync_channel(LINES_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&dropped);
        std::thread::Builder::new()
            .name("log-lines".to_owned())
            .spawn(move || write_all(&items, &count, to))?;
        Ok(LogLines { queue, dropped })
    }

    /// Waits up to `limit` for all previously queued lines to be written.
    fn flush(&self, limit: Duration) {
        let (written, done) = sync_channel(1);
        // If the queue is full, the flush marker cannot be added. Return without waiting, because
        // writing a full queue would take too long anyway.
        if self.queue.try_send(Item::Flush(written)).is_ok() {
            let _ = done.recv_timeout(limit);
        }
    }
}

/// Queues the bytes of each `write` call as one line. This is correct because the `tracing`
/// formatter passes exactly one complete line per call.
impl Write for LogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Item::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(items: &Receiver<Item>, dropped: &AtomicU64, mut to: impl Write) {
    // Write errors are ignored: if standard error is closed, there is nowhere to report them.
    loop {
        match items.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => rotate_if_needed(0),
            Ok(Item::Line(line)) => {
                rotate_if_needed(line.len());
                let _ = to.write_all(&line);
            }
            Ok(Item::Flush(written)) => {
                // The caller of `flush` may have stopped waiting.
                let _ = written.try_send(());
            }
        }
        match dropped.swap(0, Ordering::Relaxed) {
            0 => {}
            lines => {
                let _ = writeln!(to, "{lines} log lines were dropped: the log is too slow");
            }
        }
    }
}

/// Waits up to `limit` for the queued log lines to be written. Call this before the process exits.
pub fn flush(limit: Duration) {
    if let Some(lines) = LINES.get() {
        lines.flush(limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Mutex, MutexGuard};

    /// A fake file whose writes block while the test holds its mutex.
    #[derive(Clone, Default)]
    struct Disk(Arc<Mutex<Vec<u8>>>);

    impl Disk {
        fn hang(&self) -> MutexGuard<'_, Vec<u8>> {
            self.0.lock().unwrap()
        }
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.hang().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_never_wait_for_the_disk_and_those_that_are_dropped_are_counted() {
        let disk = Disk::default();
        let mut lines = LogLines::start(disk.clone()).unwrap();
        let hangs = disk.hang();
        for number in 0..2 * LINES_MAX {
            // Write each line in a single call, as the formatter does.
            lines.write_all(format!("{number}\n").as_bytes()).unwrap();
        }
        lines.flush(Duration::ZERO);
        assert!(hangs.is_empty());
        drop(hangs);
        let limit = Duration::from_secs(30);
        let until = std::time::Instant::now() + limit;
        let text = loop {
            lines.flush(limit);
            let text = String::from_utf8(disk.hang().clone()).unwrap();
            if text.contains(&format!("\n{}\n", LINES_MAX - 1)) {
                break text;
            }
            assert!(std::time::Instant::now() < until, "received {} bytes", text.len());
        };
        assert!(text.starts_with("0\n"), "the oldest lines are kept");
        assert!(text.contains(" log lines were dropped: the log is too slow\n"), "{text}");
    }
}

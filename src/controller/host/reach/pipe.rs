//! Reads the output of another process with a timeout.
//!
//! A blocking read from a pipe has no timeout. So a background thread reads the pipe and sends the
//! data through a channel that buffers up to [`CHUNKS_MAX`] chunks. The thread exits when the pipe
//! closes.

use paxos_ssh_interface::command::show::redact::without_private_keys;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The maximum size of one chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// The maximum number of buffered chunks.
const CHUNKS_MAX: usize = 16;

/// The maximum length of a line that `read_line` accepts. No valid response from the other process
/// has a longer line.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The number of bytes to keep from the end of a process's standard error.
const STDERR_BYTES_MAX: usize = 16 << 10;

/// How long to wait for the rest of a process's standard error after it has exited.
pub(crate) const STDERR_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls `take` with each chunk as soon as it is read, until end of file or the first error.
pub(super) fn each_chunk(
    mut from: impl Read,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(read) => take(&buffer[..read])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// A reader for a process's standard output that supports deadlines.
pub(crate) struct TimedReader {
    chunks: Receiver<Vec<u8>>,
    /// The current chunk, of which the first `at` bytes have been consumed.
    rest: Vec<u8>,
    at: usize,
}

impl TimedReader {
    pub(crate) fn new(from: impl Read + Send + 'static) -> TimedReader {
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        std::thread::spawn(move || {
            let _gone =
                each_chunk(from, |chunk| sender.send(chunk.to_vec()).map_err(io::Error::other));
        });
        TimedReader { chunks, rest: Vec::new(), at: 0 }
    }

    /// Waits until at least one byte is buffered. Fails at the deadline or at end of file.
    fn fill(&mut self, deadline: Instant) -> io::Result<()> {
        if self.at < self.rest.len() {
            return Ok(());
        }
        let left = deadline.saturating_duration_since(Instant::now());
        match self.chunks.recv_timeout(left) {
            Ok(chunk) => {
                self.rest = chunk;
                self.at = 0;
                Ok(())
            }
            Err(RecvTimeoutError::Timeout) => Err(io::ErrorKind::TimedOut.into()),
            Err(RecvTimeoutError::Disconnected) => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    pub(crate) fn read_exact(&mut self, into: &mut [u8], deadline: Instant) -> io::Result<()> {
        let mut done = 0;
        while done < into.len() {
            self.fill(deadline)?;
            let length = (self.rest.len() - self.at).min(into.len() - done);
            into[done..done + length].copy_from_slice(&self.rest[self.at..self.at + length]);
            self.at += length;
            done += length;
        }
        Ok(())
    }

    /// Copies the remaining output to `to`. Fails if there are more than `bytes_max` bytes.
    pub(crate) fn copy_to(
        &mut self,
        to: &mut impl io::Write,
        mut bytes_max: usize,
        deadline: Instant,
    ) -> io::Result<()> {
        loop {
            match self.fill(deadline) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                filled => filled?,
            }
            let chunk = &self.rest[self.at..];
            bytes_max = bytes_max.checked_sub(chunk.len()).ok_or(io::ErrorKind::FileTooLarge)?;
            to.write_all(chunk)?;
            self.at = self.rest.len();
        }
    }

    /// Reads a line and returns it without the newline.
    pub(crate) fn read_line(&mut self, deadline: Instant) -> io::Result<String> {
        let mut line = Vec::new();
        loop {
            self.fill(deadline)?;
            let rest = &self.rest[self.at..];
            let end = rest.iter().position(|byte| *byte == b'\n');
            line.extend_from_slice(&rest[..end.unwrap_or(rest.len())]);
            self.at += end.map_or(rest.len(), |end| end + 1);
            if line.len() > LINE_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "line too long"));
            }
            if end.is_some() {
                return Ok(String::from_utf8_lossy(&line).into_owned());
            }
        }
    }

    /// Reads to end of file and returns at most the last `bytes_max` bytes.
    pub(crate) fn read_tail(
        &mut self,
        bytes_max: usize,
        deadline: Instant,
    ) -> io::Result<VecDeque<u8>> {
        let mut tail: VecDeque<u8> = VecDeque::new();
        loop {
            match self.fill(deadline) {
                Ok(()) => tail.extend(&self.rest[self.at..]),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(tail),
                Err(error) => return Err(error),
            }
            self.at = self.rest.len();
            tail.drain(..tail.len().saturating_sub(bytes_max));
        }
    }
}

/// Collects the tail of a process's standard error in the background.
pub(crate) struct StderrCollector {
    text: Arc<Mutex<Vec<u8>>>,
    /// A channel that disconnects when the reader thread reaches end of file. It carries no
    /// messages.
    end: Receiver<()>,
}

impl StderrCollector {
    pub(crate) fn new(mut from: impl Read + Send + 'static) -> StderrCollector {
        let (end_sender, end) = sync_channel::<()>(0);
        let stderr = StderrCollector { text: Arc::default(), end };
        let text = Arc::clone(&stderr.text);
        std::thread::spawn(move || {
            // Dropping the sender when the thread exits disconnects `end`.
            let _end_sender = end_sender;
            let mut buffer = [0; 4096];
            while let Ok(read @ 1..) = from.read(&mut buffer) {
                let mut text = text.lock().expect("the lock is not poisoned");
                text.extend_from_slice(&buffer[..read]);
                let over = text.len().saturating_sub(STDERR_BYTES_MAX);
                text.drain(..over);
            }
        });
        stderr
    }

    pub(crate) fn text(&self) -> String {
        let text = self.text.lock().expect("the lock is not poisoned");
        without_private_keys(String::from_utf8_lossy(&text).trim()).into_owned()
    }

    /// Waits briefly for the rest of the standard error of a process that has exited.
    ///
    /// The wait needs a timeout because a child of that process may keep the pipe open. For
    /// example, `ssh` starts a second `ssh` for a jump host. If the target is unreachable, the
    /// second process can outlive the first, especially under `nohup`, where it ignores SIGHUP.
    pub(crate) fn finish(&self) {
        let _ended_or_too_late = self.end.recv_timeout(STDERR_DRAIN_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn test_deadline() -> Instant {
        Instant::now() + Duration::from_secs(10)
    }

    #[test]
    fn lines_and_bytes_are_told_apart_and_the_end_is_seen() {
        let mut input = TimedReader::new(&b"one\ntwo\n\x00\x01rest"[..]);
        assert_eq!(input.read_line(test_deadline()).unwrap(), "one");
        assert_eq!(input.read_line(test_deadline()).unwrap(), "two");
        let mut bytes = [9; 2];
        input.read_exact(&mut bytes, test_deadline()).unwrap();
        assert_eq!(bytes, [0, 1]);
        assert_eq!(
            input.read_line(test_deadline()).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }

    #[test]
    fn the_end_of_an_output_is_kept_however_long_its_lines_are() {
        let text = [vec![b'x'; 3 * CHUNK_BYTES], b"\nlast".to_vec()].concat();
        let read = |bytes_max| {
            let mut input = TimedReader::new(io::Cursor::new(text.clone()));
            Vec::from(input.read_tail(bytes_max, test_deadline()).unwrap())
        };
        assert!(read(usize::MAX) == text);
        assert_eq!(read(6), b"x\nlast");
    }

    #[test]
    fn a_read_from_a_silent_pipe_times_out() {
        let (reader, _writer) = io::pipe().unwrap();
        let mut input = TimedReader::new(reader);
        let now = Instant::now();
        assert_eq!(input.read_line(now).unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn final_output_is_read_even_if_another_process_keeps_the_pipe_open() {
        let (reader, mut writer) = io::pipe().unwrap();
        let stderr = StderrCollector::new(reader);
        writer.write_all(b"it timed out\n").unwrap();
        stderr.finish();
        assert_eq!(stderr.text(), "it timed out");
        drop(writer);
    }

    #[test]
    fn a_line_without_an_end_is_refused() {
        let mut input = TimedReader::new(io::repeat(b'x'));
        assert_eq!(
            input.read_line(test_deadline()).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}

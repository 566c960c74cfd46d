//! `paxos logs`: shows the end of the node's log file or its recent Paxos protocol events, and
//! optionally follows new entries.
//!
//! When following, the source is polled several times per second, and output is sent at the
//! client's pace. Nothing is buffered for a slow client: log lines stay in the file, and events
//! stay in the node's ring buffer. If the ring buffer overwrites unread events, the client is told
//! how many it missed.

use super::access::Access;
use super::command::CommandError;
use super::executor::Executor;
use super::node::Backend;
use super::protocol::{EventFormatter, EventReader};
use super::{send, send_stderr};
use crate::network::server::session::{Gone, Output};
use crate::node::observe::recorder::Recorded;
use crate::telemetry::log_file::{self, newest_first};
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::command::words::logs::LogQuery;
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum number of bytes read from the end of the log, regardless of how many lines were
/// requested.
const LOG_BYTES_MAX: u64 = 4 << 20;

/// The maximum size of one read when following the log. Longer lines are split.
const FOLLOW_BYTES_MAX: u64 = 256 << 10;

/// The polling interval when following the log. It is short enough that a person notices no delay.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout for fetching events from the node when following. A node that takes longer is
/// considered stuck.
const FOLLOW_WAIT_MAX: Duration = Duration::from_secs(10);

/// Lines are combined into writes of about this many bytes.
const OUTPUT_BYTES: usize = 64 << 10;

/// Sends the requested lines. With `--follow`, continues until the client disconnects.
pub(super) async fn serve<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    query: &LogQuery,
    format: Format,
    deadline: Instant,
    output: &Output,
) -> Result<(), CommandError> {
    executor.may_read_logs(access, query)?;
    if query.protocol {
        serve_events(executor.backend(), query, format, deadline, output).await
    } else {
        serve_file(executor.log_file(), query, format, output).await
    }
}

async fn serve_events<B: Backend>(
    backend: &B,
    query: &LogQuery,
    format: Format,
    deadline: Instant,
    output: &Output,
) -> Result<(), CommandError> {
    let formatter = EventFormatter::new(format, backend.status());
    let mut reader = EventReader::new(backend);
    let wanted = |recorded: &(u64, Recorded)| formatter.wants(query, recorded);
    let last = reader.last(query.lines, wanted, deadline).await?;
    let mut lines = Lines::new(output);
    for recorded in last {
        lines.add(&formatter.line(&recorded)).await?;
    }
    lines.flush().await?;
    if !query.follow {
        return Ok(());
    }
    loop {
        let page = reader.read(Instant::now() + FOLLOW_WAIT_MAX).await?;
        if page.lost > 0 {
            let text = format!(
                "paxos: {} events were lost because the output was read too slowly\n",
                page.lost
            );
            send_stderr(output, text.into()).await?;
        }
        // Refresh the member names, because members may have been added.
        let formatter = EventFormatter::new(format, backend.status());
        for recorded in page.events.iter().filter(|recorded| formatter.wants(query, recorded)) {
            lines.add(&formatter.line(recorded)).await?;
        }
        lines.flush().await?;
        if !page.has_more() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn serve_file(
    file: LogFile,
    query: &LogQuery,
    format: Format,
    output: &Output,
) -> Result<(), CommandError> {
    let (last, mut position) = file.last(query).await?;
    if !query.follow {
        send(output, CommandResult::Lines(last).render(format)).await?;
        return Ok(());
    }
    let shown = |line: &str| match format {
        Format::Table => format!("{line}\n"),
        Format::Json => format!("{}\n", serde_json::json!({ "line": line })),
    };
    let mut lines = Lines::new(output);
    for line in &last {
        lines.add(&shown(line)).await?;
    }
    lines.flush().await?;
    loop {
        let (new, next) = file.new_lines(position).await?;
        for line in new.iter().filter(|line| query.wants(line)) {
            lines.add(&shown(line)).await?;
        }
        lines.flush().await?;
        if next == position {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        position = next;
    }
}

/// Buffers output lines so that several are sent in one write.
struct Lines<'a> {
    output: &'a Output,
    waiting: Vec<u8>,
}

impl Lines<'_> {
    fn new(output: &Output) -> Lines<'_> {
        Lines { output, waiting: Vec::new() }
    }

    async fn add(&mut self, line: &str) -> Result<(), Gone> {
        self.waiting.extend_from_slice(line.as_bytes());
        if self.waiting.len() >= OUTPUT_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), Gone> {
        if self.waiting.is_empty() {
            Ok(())
        } else {
            send(self.output, std::mem::take(&mut self.waiting).into()).await
        }
    }
}

/// A position in the log: the file's inode number and a byte offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadPosition {
    file: u64,
    offset: u64,
}

/// A reader of the node's log file. The `telemetry` module writes and rotates the file.
pub(super) struct LogFile {
    path: PathBuf,
}

impl LogFile {
    pub(super) fn new(path: PathBuf) -> LogFile {
        LogFile { path }
    }

    /// Returns the last lines that match `query`, and the position at which `--follow` continues
    /// reading. With `--follow`, a final line that has no newline yet is left for a later read.
    pub(super) async fn last(
        &self,
        query: &LogQuery,
    ) -> Result<(Vec<String>, ReadPosition), Failure> {
        let path = self.path.clone();
        let query = query.clone();
        blocking(move || tail(&path, &query)).await
    }

    /// Returns the complete lines after `position`, and the new position.
    async fn new_lines(
        &self,
        position: ReadPosition,
    ) -> Result<(Vec<String>, ReadPosition), Failure> {
        let path = self.path.clone();
        blocking(move || read_from(&path, position).map_err(|error| unreadable(&path, &error)))
            .await
    }
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(read).await.map_err(|error| {
        let message = format!("cannot read the node's log: {error}");
        Failure::new(Code::Internal, message, REPORT_DEFECT)
    })?
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let message = format!("cannot read the node's log {}: {error}", path.display());
    match error.kind() {
        std::io::ErrorKind::NotFound => Failure::new(
            Code::NotFound,
            message,
            "the log may be in the systemd journal: try journalctl -u 'paxos@*' on the host",
        ),
        _ => Failure::new(Code::Internal, message, "check the file's owner and mode"),
    }
}

/// Returns the last lines that match `query`, from the current log file and its rotated
/// predecessors.
///
/// # Errors
/// `not_found` if the file does not exist, and `internal` if it cannot be read.
fn tail(path: &Path, query: &LogQuery) -> Result<(Vec<String>, ReadPosition), Failure> {
    let read = read_end(path).map_err(|error| unreadable(path, &error));
    let (mut bytes, mut position) = read?;
    if query.follow {
        let whole = whole_lines(&bytes);
        position.offset -= (bytes.len() - whole) as u64;
        bytes.truncate(whole);
    }
    let text = String::from_utf8_lossy(&bytes);
    let wanted = text.lines().rev().filter(|line| query.wants(line));
    let mut last: Vec<String> = wanted.take(query.lines).map(str::to_owned).collect();
    last.reverse();
    Ok((last, position))
}

/// Returns the length of `bytes` up to and including the last newline.
fn whole_lines(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1)
}

/// Reads the last `LOG_BYTES_MAX` bytes of the log, including rotated files if necessary.
fn read_end(path: &Path) -> std::io::Result<(Vec<u8>, ReadPosition)> {
    let current = File::open(path)?;
    let file = current.metadata()?.ino();
    let rotated = newest_first(path).into_iter().skip(1).map_while(|path| File::open(path).ok());
    let (bytes, offset) = log_file::read_end([current].into_iter().chain(rotated), LOG_BYTES_MAX)?;
    Ok((bytes, ReadPosition { file, offset }))
}

/// Returns the file and offset at which reading continues after `position`. If the log has been
/// rotated in the meantime, the old file is read to its end before the next file is started.
/// Returns `None` during a rotation, when the new file does not exist yet.
fn continuation(path: &Path, position: ReadPosition) -> std::io::Result<Option<(File, u64)>> {
    let current = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let metadata = current.metadata()?;
    if metadata.ino() == position.file {
        let was_truncated = metadata.len() < position.offset;
        return Ok(Some((current, if was_truncated { 0 } else { position.offset })));
    }
    // The log has been rotated. Find the old file by its inode. `newer` is the file after it.
    let mut newer = None;
    for file in newest_first(path).iter().skip(1).filter_map(|path| File::open(path).ok()) {
        let metadata = file.metadata()?;
        if metadata.ino() == position.file {
            let is_read = metadata.len() <= position.offset;
            return Ok(Some(if is_read {
                (newer.unwrap_or(current), 0)
            } else {
                (file, position.offset)
            }));
        }
        newer = Some(file);
    }
    // The old file has been deleted.
    Ok(Some((current, 0)))
}

fn read_from(path: &Path, position: ReadPosition) -> std::io::Result<(Vec<String>, ReadPosition)> {
    let Some((mut file, start)) = continuation(path, position)? else {
        return Ok((Vec::new(), position));
    };
    let metadata = file.metadata()?;
    let is_rotated = path.metadata().is_ok_and(|current| current.ino() != metadata.ino());
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(FOLLOW_BYTES_MAX).read_to_end(&mut bytes)?;
    let is_full = bytes.len() as u64 == FOLLOW_BYTES_MAX;
    let whole = match whole_lines(&bytes) {
        // Output an unterminated line if it fills the buffer or ends a rotated file. Otherwise it
        // would never be shown.
        0 if is_full || is_rotated => bytes.len(),
        whole => whole,
    };
    let text = String::from_utf8_lossy(&bytes[..whole]);
    let position = ReadPosition { file: metadata.ino(), offset: start + whole as u64 };
    Ok((text.lines().map(str::to_owned).collect(), position))
}

impl<B: Backend> Executor<B> {
    pub(super) fn may_read_logs(&self, access: &Access, query: &LogQuery) -> Result<(), Failure> {
        access.check_admin("read the node's log")?;
        let here = &self.backend().status().node;
        match &query.node {
            Some(node) if node != here => {
                let node = printable(node.as_bytes());
                let message = format!("cannot read the log of \"{node}\" from {here}");
                Err(Failure::usage(message, format!("connect to that node with --to {node}")))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn log_file(&self) -> LogFile {
        LogFile::new(self.log_path.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last(path: &Path, lines: usize, grep: Option<&str>) -> Vec<String> {
        let grep = grep.map(str::to_owned);
        tail(path, &LogQuery { lines, grep, ..LogQuery::default() }).unwrap().0
    }

    #[test]
    fn the_last_lines_come_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.log");
        std::fs::write(&path, "one\ntwo\nthree\n").unwrap();
        assert_eq!(last(&path, 2, None), ["two", "three"]);
        assert_eq!(last(&path, 9, None), ["one", "two", "three"]);
        assert_eq!(last(&path, 1, Some("O")), ["two"]);
        assert_eq!(last(&path, 9, Some("four")), [""; 0]);
    }

    #[test]
    fn a_huge_file_gives_whole_lines_of_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.log");
        let line = "x".repeat(99);
        std::fs::write(&path, format!("{line}\n").repeat(60_000)).unwrap();
        let last = last(&path, usize::MAX, None);
        assert!(last.len() > 40_000 && last.iter().all(|shown| *shown == line));
    }

    #[test]
    fn a_missing_file_is_not_found() {
        let query = LogQuery::default();
        let failure = tail(Path::new("/nonexistent/paxos.log"), &query).unwrap_err();
        assert_eq!(failure.code, Code::NotFound);
    }

    #[test]
    fn what_is_followed_comes_in_whole_lines_and_from_the_new_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.log");
        std::fs::write(&path, "one\ntw").unwrap();
        let query = LogQuery { follow: true, ..LogQuery::default() };
        let (shown, position) = tail(&path, &query).unwrap();
        assert_eq!(shown, ["one"]);
        assert_eq!(read_from(&path, position).unwrap(), (vec![], position));
        std::fs::write(&path, "one\ntwo\nthree\nfo").unwrap();
        let (shown, position) = read_from(&path, position).unwrap();
        assert_eq!(shown, ["two", "three"]);
        std::fs::rename(&path, directory.path().join("old")).unwrap();
        assert_eq!(read_from(&path, position).unwrap(), (vec![], position));
        std::fs::write(&path, "a new file, longer than the one before\n").unwrap();
        let (shown, position) = read_from(&path, position).unwrap();
        assert_eq!(shown, ["a new file, longer than the one before"]);
        std::fs::write(&path, "cut\n").unwrap();
        assert_eq!(read_from(&path, position).unwrap().0, ["cut"]);
    }

    #[test]
    fn a_line_without_an_end_is_shown_in_pieces() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.log");
        let length = usize::try_from(FOLLOW_BYTES_MAX).unwrap();
        std::fs::write(&path, "x".repeat(length + 1)).unwrap();
        let position = ReadPosition { file: 0, offset: 0 };
        let (shown, position) = read_from(&path, position).unwrap();
        assert_eq!((shown.len(), shown[0].len()), (1, length));
        assert_eq!(read_from(&path, position).unwrap(), (vec![], position));
    }

    #[test]
    fn no_line_is_lost_to_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.log");
        let paths = newest_first(&path);
        std::fs::write(&path, "1\n").unwrap();
        let (_, mut position) = tail(&path, &LogQuery::default()).unwrap();
        std::fs::write(&path, "1\n2\n3").unwrap();
        std::fs::rename(&path, &paths[2]).unwrap();
        std::fs::write(&paths[1], "4\n").unwrap();
        std::fs::write(&path, "5\n").unwrap();
        assert_eq!(last(&path, 4, None), ["2", "3", "4", "5"]);
        let mut followed = Vec::new();
        for _ in 0..9 {
            let (lines, next) = read_from(&path, position).unwrap();
            followed.extend(lines);
            position = next;
        }
        assert_eq!(followed, ["2", "3", "4", "5"]);
    }
}

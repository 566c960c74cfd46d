//! Reports a node's state to systemd with the sd_notify(3) protocol. Each state change is one
//! datagram, sent to the socket in `NOTIFY_SOCKET`. If that variable is unset, nothing is sent. If
//! the supervisor does not read the socket, the send times out and logs a warning.
//!
//! A node reports that it is ready as soon as it is listening, without waiting for a quorum.
//! Otherwise, starting a stopped cluster one node at a time would block forever on the first node.
//!
//! Reading the write-ahead log may take longer than the unit's `TimeoutStartSec=`, so
//! [`LogProgress`] keeps extending the timeout with `EXTEND_TIMEOUT_USEC=` messages (sd_notify(3),
//! systemd.service(5); systemd 236 or later). Each message must arrive before the current deadline.
//! systemd then measures the new timeout from the message's arrival, but never moves the deadline
//! earlier. A message is sent only after a successful read from disk, so startup still times out if
//! the disk hangs.
//!
//! The crate `sd-notify` is not used, because it supports neither abstract sockets nor a timeout.
//!
//! Daemons often unset `NOTIFY_SOCKET` so that their children cannot use it. That is unnecessary
//! here: the node starts no child processes, and systemd accepts messages only from the main
//! process (`NotifyAccess=main`).

use crate::disk::files::{Handle, RenameError, Storage};
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::wire::start_lines::STEPS;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The environment variable that names the socket.
const VARIABLE: &str = "NOTIFY_SOCKET";

/// The send timeout, which applies when the supervisor's socket buffer is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// How long systemd waits for a starting node to accept connections.
///
/// While the node replays its write-ahead log, it asks systemd to extend this timeout whenever it
/// makes progress. So a large log does not cause a timeout, but a hung disk does.
pub const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The longest interval between progress reports. Each report restarts the much longer
/// [`START_TIMEOUT`], so losing several reports is harmless. At this interval, a startup of one
/// hour adds only a few hundred lines to `paxos.log`.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The delay before the first progress message is written to `paxos.log`. `paxos-ctl status` reads
/// the progress from that file. The interval between reports then doubles until it reaches
/// [`REPORT_INTERVAL`].
const FIRST_REPORT: Duration = Duration::from_secs(1);

/// The supervisor's socket, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    to: Option<(UnixDatagram, SocketAddr)>,
}

impl Notifier {
    /// Creates a notifier for `NOTIFY_SOCKET`. The notifier does nothing if the variable is unset.
    pub(super) fn from_environment() -> Notifier {
        let Some(address) = environment::variable(VARIABLE) else { return Notifier::default() };
        Notifier::new(&address).unwrap_or_else(|error| {
            let address = address.display();
            warn!(%address, %error, "cannot send messages to the supervisor at {VARIABLE}");
            Notifier::default()
        })
    }

    /// Creates a notifier for `address`, which is a path, or `@` followed by an abstract socket
    /// name. An empty address disables notifications.
    fn new(address: &OsStr) -> io::Result<Notifier> {
        let to = match address.as_bytes() {
            [] => return Ok(Notifier::default()),
            #[cfg(target_os = "linux")]
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            [b'/', ..] => SocketAddr::from_pathname(address)?,
            _ => return Err(io::Error::other("the address must be a path or begin with @")),
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Notifier { to: Some((socket, to)) })
    }

    /// Sends a human-readable status.
    pub(crate) fn status(&self, text: &str) {
        self.send(&format!("STATUS={}", single_line(text)));
    }

    /// Reports startup progress and extends the startup timeout.
    fn progress(&self, text: &str) {
        let micros = START_TIMEOUT.as_micros();
        self.send(&format!("EXTEND_TIMEOUT_USEC={micros}\nSTATUS={}", single_line(text)));
    }

    /// Reports that the node is listening.
    pub(crate) fn ready(&self, text: &str) {
        self.send(&format!("READY=1\nSTATUS={}", single_line(text)));
    }

    /// Reports that the node is stopping on request.
    pub(crate) fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=stopping");
    }

    fn send(&self, state: &str) {
        let Some((socket, to)) = &self.to else { return };
        if let Err(error) = socket.send_to_addr(state.as_bytes(), to) {
            warn!(state, %error, "cannot send the state to the supervisor at {VARIABLE}");
        }
    }
}

/// Makes the text one line: a second line would be parsed as another protocol field.
fn single_line(text: &str) -> String {
    text.replace(['\n', '\r'], " ")
}

/// The progress of a starting node, which goes through three steps: it reads the whole log, loads
/// the newest snapshot, and applies the committed log entries that follow the snapshot.
pub(crate) struct LogProgress {
    notifier: Arc<Notifier>,
    every: Duration,
    has_ended: AtomicBool,
    /// The current step, as an index into [`STEPS`]. `step` and `percent` are outside the `pass`
    /// mutex, so they can be read while a report holds that mutex.
    step: AtomicUsize,
    percent: AtomicU64,
    pass: Mutex<Pass>,
}

/// The state of reading through the log's files.
struct Pass {
    /// The offset at which each segment would start if all segments were concatenated.
    begins: BTreeMap<OsString, u64>,
    /// The total size of all segments.
    bytes: u64,
    /// The times of the first read and of the most recent report.
    reported: Option<(Instant, Instant)>,
}

impl LogProgress {
    /// Creates a tracker that reports to `notifier` and to the node's log file. The interval
    /// between reports grows up to `every`.
    pub(crate) fn new(notifier: Arc<Notifier>, every: Duration) -> Arc<LogProgress> {
        let pass = Pass { begins: BTreeMap::new(), bytes: 0, reported: None };
        let has_ended = AtomicBool::new(false);
        let step = AtomicUsize::new(0);
        let percent = AtomicU64::new(0);
        let pass = Mutex::new(pass);
        Arc::new(LogProgress { notifier, every, has_ended, step, percent, pass })
    }

    /// Advances to the second step: loading the newest snapshot.
    pub(super) fn begin_loading(&self) {
        self.begin(1);
    }

    /// Advances to the third step: applying the log entries after the snapshot.
    pub(super) fn begin_applying(&self) {
        self.begin(2);
    }

    fn begin(&self, step: usize) {
        self.percent.store(0, Ordering::Relaxed);
        self.step.store(step, Ordering::Relaxed);
    }

    /// Marks startup as finished. Later reads do not count as progress.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Describes the progress. Never blocks.
    pub(crate) fn describe(&self) -> String {
        let step = STEPS[self.step.load(Ordering::Relaxed)];
        format!("{step}, {} %", self.percent.load(Ordering::Relaxed))
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    fn pass(&self) -> MutexGuard<'_, Pass> {
        self.pass.lock().expect("no holder of this lock panics")
    }

    /// Records that reading has reached offset `byte` out of `bytes`, and sends a report if one is
    /// due.
    fn advance_to(&self, byte: u64, bytes: u64) {
        if self.has_ended() {
            return;
        }
        let mut pass = self.pass();
        let percent = byte.min(bytes) * 100 / bytes.max(1);
        self.percent.store(percent, Ordering::Relaxed);
        let now = Instant::now();
        let (begun, last) = pass.reported.unwrap_or((now, now));
        let is_first = pass.reported.is_none();
        if !is_first && now - last < pause(last - begun).min(self.every) {
            return;
        }
        let text = self.describe();
        pass.reported = Some((begun, now));
        // The first report goes only to systemd. Most startups finish before the second report, so
        // they add no progress messages to `paxos.log`.
        if !is_first {
            info!("{text}");
        }
        self.notifier.progress(&text);
    }
}

/// Returns the delay until the next report. `since` is the time from the first read to the latest
/// report. The delay equals `since` (but is at least `FIRST_REPORT`), so reports are sent 1, 2, 4,
/// ... seconds after the first read. The caller caps the delay.
fn pause(since: Duration) -> Duration {
    since.max(FIRST_REPORT)
}

/// A storage wrapper that reports reads to [`LogProgress`] during startup.
pub(crate) struct ObservedDisk {
    pub(crate) disk: Arc<dyn Storage>,
    pub(crate) progress: Arc<LogProgress>,
}

impl Storage for ObservedDisk {
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let names = self.disk.list(directory)?;
        if !self.progress.has_ended() {
            let is_segment = |name: &&OsString| Path::new(name).extension() == Some("log".as_ref());
            let mut segments: Vec<&OsString> = names.iter().filter(is_segment).collect();
            if segments.is_empty() {
                return Ok(names);
            }
            // Segment names sort in numeric order.
            segments.sort_unstable();
            let mut pass = self.progress.pass();
            pass.begins = BTreeMap::new();
            pass.bytes = 0;
            for name in segments {
                let begins = pass.bytes;
                pass.begins.insert(name.clone(), begins);
                // Ignore errors here. The log reports them when it opens the segment.
                let length = self.disk.open(&directory.join(name)).and_then(|file| file.length());
                pass.bytes += length.unwrap_or(0);
            }
        }
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let file = self.disk.open(path)?;
        if self.progress.has_ended() {
            return Ok(file);
        }
        let (begins, log_bytes) = {
            let pass = self.progress.pass();
            let begins = path.file_name().and_then(|name| pass.begins.get(name).copied());
            begins.map_or((0, None), |begins| (begins, Some(pass.bytes)))
        };
        // Progress in a log segment is relative to the total size of all segments. Progress in any
        // other file, such as a snapshot, is relative to the size of that file.
        let bytes = log_bytes.map_or_else(|| file.length(), Ok)?;
        Ok(Box::new(ObservedFile { file, begins, bytes, progress: Arc::clone(&self.progress) }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.disk.create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.disk.sync_directory(directory)
    }

    fn rename_durably(&self, directory: &Path, from: &Path, to: &Path) -> Result<(), RenameError> {
        self.disk.rename_durably(directory, from, to)
    }

    fn free_bytes(&self, directory: &Path) -> Option<u64> {
        self.disk.free_bytes(directory)
    }

    fn seed(&self) -> u64 {
        self.disk.seed()
    }
}

struct ObservedFile {
    file: Box<dyn Handle>,
    /// A read at `offset` in this file is reported as progress `begins + offset` out of `bytes`.
    /// For a log segment, `begins` is the size of the earlier segments, and `bytes` is the size of
    /// all segments.
    begins: u64,
    bytes: u64,
    progress: Arc<LogProgress>,
}

#[deny(clippy::missing_trait_methods, reason = "a wrapper must forward every method")]
impl Handle for ObservedFile {
    fn identity(&self) -> Option<(u64, u64)> {
        self.file.identity()
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.file.allocate(bytes)
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read(buffer, offset)?;
        self.progress.advance_to(self.begins + offset + buffer.len() as u64, self.bytes);
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn drop_cache(&self) {
        self.file.drop_cache();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::Kernel;

    fn received(socket: &UnixDatagram) -> String {
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    }

    #[test]
    fn each_change_is_a_datagram_to_a_path() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let notifier = Notifier::new(path.as_os_str()).unwrap();
        notifier.status("reads\nREADY=1");
        notifier.ready("listens");
        notifier.stopping();
        assert_eq!(received(&socket), "STATUS=reads READY=1");
        assert_eq!(received(&socket), "READY=1\nSTATUS=listens");
        assert_eq!(received(&socket), "STOPPING=1\nSTATUS=stopping");
    }

    #[test]
    fn an_at_sign_names_an_abstract_socket() {
        let name = format!("paxos-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let socket = UnixDatagram::bind_addr(&address).unwrap();
        Notifier::new(OsStr::new(&format!("@{name}"))).unwrap().ready("listens");
        assert_eq!(received(&socket), "READY=1\nSTATUS=listens");
    }

    /// A fixture with two log segments of 100 and 300 bytes, and a socket that receives the
    /// progress reports.
    struct Fixture {
        folder: tempfile::TempDir,
        socket: UnixDatagram,
        disk: ObservedDisk,
    }

    impl Fixture {
        fn new(every: Duration) -> Fixture {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("notify");
            let socket = UnixDatagram::bind(&path).unwrap();
            let notifier = Arc::new(Notifier::new(path.as_os_str()).unwrap());
            for (name, bytes) in [("2.log", 300), ("1.log", 100), ("spare", 5_000)] {
                std::fs::write(folder.path().join(name), vec![0; bytes]).unwrap();
            }
            let progress = LogProgress::new(notifier, every);
            let disk = ObservedDisk { disk: Arc::new(Kernel), progress };
            disk.list(folder.path()).unwrap();
            Fixture { folder, socket, disk }
        }

        /// Reads `bytes` bytes at `offset`, and returns whether the read succeeded.
        fn read(&self, name: &str, bytes: usize, offset: u64) -> bool {
            let file = self.disk.open(&self.folder.path().join(name)).unwrap();
            file.read(&mut vec![0; bytes], offset).is_ok()
        }

        fn received(&self) -> Option<String> {
            self.socket.set_nonblocking(true).unwrap();
            let mut buffer = [0; 256];
            let length = self.socket.recv(&mut buffer).ok()?;
            Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
        }
    }

    #[test]
    fn a_start_is_extended_when_the_disk_returned_data_and_only_then() {
        let report = |text: &str| Some(format!("EXTEND_TIMEOUT_USEC=600000000\nSTATUS={text}"));
        let fixture = Fixture::new(Duration::ZERO);
        assert_eq!(fixture.received(), None, "nothing was read");
        assert!(fixture.read("1.log", 40, 0));
        assert_eq!(fixture.received(), report("reading the log, 10 %"));
        assert_eq!(fixture.disk.progress.describe(), "reading the log, 10 %");
        assert!(!fixture.read("2.log", 40, 290), "the disk does not return that");
        assert_eq!(fixture.received(), None, "no progress, and no more time");
        assert!(fixture.read("2.log", 100, 0));
        assert_eq!(fixture.received(), report("reading the log, 50 %"));
        fixture.disk.progress.begin_loading();
        std::fs::write(fixture.folder.path().join("7.snapshot"), [0; 50]).unwrap();
        assert!(fixture.read("7.snapshot", 10, 0));
        assert_eq!(fixture.received(), report("reading the snapshot, 20 %"));
        fixture.disk.progress.begin_applying();
        assert!(fixture.read("2.log", 300, 0));
        assert_eq!(fixture.received(), report("applying the log, 100 %"));
        let open = fixture.disk.open(&fixture.folder.path().join("1.log")).unwrap();
        fixture.disk.progress.end();
        assert!(fixture.read("1.log", 40, 0) && open.read(&mut [0; 9], 0).is_ok());
        assert_eq!(fixture.received(), None, "the node has started");
    }

    #[test]
    fn progress_is_reported_once_in_each_interval() {
        let fixture = Fixture::new(Duration::from_secs(3_600));
        assert!(fixture.read("1.log", 40, 0) && fixture.read("1.log", 60, 40));
        assert!(fixture.received().is_some());
        assert_eq!(fixture.received(), None);
        // The timeout extension must be much longer than the report interval.
        assert!(10 * REPORT_INTERVAL <= START_TIMEOUT);
    }

    #[test]
    fn a_start_is_reported_soon_and_then_less_often() {
        let mut at = Duration::ZERO;
        let reports = std::iter::from_fn(|| {
            at += pause(at).min(REPORT_INTERVAL);
            Some(at.as_secs())
        });
        assert_eq!(reports.take(7).collect::<Vec<_>>(), [1, 2, 4, 8, 16, 26, 36]);
    }

    #[test]
    fn a_missing_or_blocked_supervisor_is_not_an_error() {
        Notifier::new(OsStr::new("")).unwrap().ready("listens");
        Notifier::new(OsStr::new("/nowhere/notify")).unwrap().ready("listens");
        for odd in ["vsock:2:1234", "notify"] {
            assert!(Notifier::new(OsStr::new(odd)).is_err(), "{odd}");
        }
    }
}

//! The thread that writes the log. It calls `Writer::step` in a loop, measures how long each step
//! takes, and sleeps when there is nothing to write.
//!
//! If the disk is full or no segment can be added, the thread reports that, and retries until it
//! succeeds or the node stops. Any other write or sync error aborts the process, and so does a
//! panic on this thread. A node that kept running without this thread would appear alive, but could
//! never promise or vote again.

use super::queue::SharedLog;
use super::writer::{Failure, Spare, Step, Writer};
use crate::disk::LogEvent;
use crate::disk::files::{advice, is_damage, is_out_of_space};
use crate::telemetry::throttle::throttled;
use crate::telemetry::watchdog::Work;
use paxos_ssh_interface::log::{error, warn};
use paxos_ssh_interface::wire::error::REPORT_DEFECT;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The retry interval while the disk is full. Retries are cheap, and writes resume promptly once an
/// operator frees space.
const DISK_FULL_RETRY: Duration = Duration::from_millis(500);

/// The first and the longest pause before an operation is retried after an obstacle, such as a lack
/// of file descriptors. The longest pause is below the watchdog's limit for the writer.
const OBSTACLE_PAUSE_MIN: Duration = Duration::from_millis(10);
const OBSTACLE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The retry interval for preparing the next segment file on a full disk. It is long because each
/// attempt briefly uses all remaining space.
const SPARE_RETRY: Duration = Duration::from_secs(5);

/// The pause after each deletion of a segment file. A deletion can delay a concurrent sync of the
/// log, and the pause keeps one sync from being delayed by several deletions. Up to 20 segments can
/// still be deleted per second.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);

/// Writes until the log is dropped.
pub(crate) fn run(shared: &Arc<SharedLog>, mut writer: Writer, mut on_event: impl FnMut(LogEvent)) {
    let _guard = AbortOnPanic;
    let mut spare: Option<Preparation> = None;
    let mut deleting: Option<JoinHandle<()>> = None;
    let mut pause = OBSTACLE_PAUSE_MIN;
    while !writer.is_at_rest() || shared.wait_for_work() {
        let start = Instant::now();
        let step = writer.step().unwrap_or_else(|failure| die(shared, &writer, &failure));
        writer.report(step, start.elapsed(), &mut on_event);
        match step {
            Step::Durable(_) if spare.is_none() => spare = prepare(shared, &writer),
            Step::SegmentFull => {
                shared.beat.busy(Work::NewSegment);
                // The background thread may have failed to prepare the next segment, most likely
                // because the disk is full. The writer then tries to create the segment itself, and
                // reports an error if that fails too.
                if let Some(spare) = spare.take().and_then(Preparation::join) {
                    writer.provide(spare);
                }
            }
            Step::NoRoom => {
                shared.check_inodes(writer.directory());
                shared.beat.busy(Work::NoRoom);
                if shared.wait_to_retry(DISK_FULL_RETRY) {
                    break;
                }
            }
            Step::Blocked => {
                if shared.wait_to_retry(pause) {
                    break;
                }
                pause = OBSTACLE_PAUSE_MAX.min(2 * pause);
            }
            Step::Rotated => pause = OBSTACLE_PAUSE_MIN,
            Step::Idle | Step::Written | Step::Durable(_) => {}
        }
        if deleting.as_ref().is_none_or(JoinHandle::is_finished) {
            deleting = delete(shared, &mut writer);
        }
    }
    // Wait for the helper threads to exit. The lock on the log directory is about to be released,
    // and they must not change any files after that.
    let _ = spare.map(Preparation::join);
    let _ = deleting.map(JoinHandle::join);
}

/// A background thread that prepares the next segment.
struct Preparation {
    thread: JoinHandle<Option<Spare>>,
    /// Dropping this sender tells the thread to stop retrying.
    cancel: SyncSender<()>,
}

impl Preparation {
    /// Waits for the thread, and returns the segment if it could be created.
    fn join(self) -> Option<Spare> {
        drop(self.cancel);
        self.thread.join().ok().flatten()
    }
}

/// Starts a thread that creates the next segment file in advance, if it is time to do so.
///
/// While the disk is full, the thread retries every `SPARE_RETRY`. It cannot rely on a later log
/// write to trigger the retry, because a node with a full disk rejects new data.
fn prepare(shared: &Arc<SharedLog>, writer: &Writer) -> Option<Preparation> {
    let make = writer.preparation()?;
    let shared = Arc::clone(shared);
    let directory = writer.directory().to_owned();
    let (cancel, dropped) = sync_channel::<()>(0);
    let work = move || {
        loop {
            match make().inspect_err(|_| shared.check_inodes(&directory)) {
                Ok(spare) => return Some(spare),
                Err(error) if !is_out_of_space(&error) => return None,
                // The disk is full. Wait and retry, unless `cancel` is dropped during the wait.
                Err(_) if dropped.recv_timeout(SPARE_RETRY) == Err(RecvTimeoutError::Timeout) => {}
                Err(_) => return None,
            }
        }
    };
    // If the thread cannot be started, the writer creates the segment when it needs it.
    let thread = std::thread::Builder::new().name("log-spare".into()).spawn(work).ok()?;
    Some(Preparation { thread, cancel })
}

/// Starts deleting obsolete segments, if there are any.
#[expect(clippy::disallowed_methods, reason = "sleeps to leave disk bandwidth for the writer")]
fn delete(shared: &Arc<SharedLog>, writer: &mut Writer) -> Option<JoinHandle<()>> {
    let mut removal = writer.removal()?;
    let shared = Arc::clone(shared);
    let delete = move || {
        let mut pause = OBSTACLE_PAUSE_MIN;
        while !shared.is_stopping() {
            match removal.step() {
                Ok(true) => std::thread::sleep(DELETE_INTERVAL),
                Ok(false) => return,
                Err(error) if !is_damage(&error) => {
                    throttled!(warn, %error, "cannot delete an old log file; retrying");
                    std::thread::sleep(pause);
                    pause = OBSTACLE_PAUSE_MAX.min(2 * pause);
                }
                Err(error) => {
                    warn!(
                        %error,
                        "could not delete old log files; they use disk space until the node \
                         restarts; check the disk"
                    );
                    return;
                }
            }
        }
    };
    // If the thread cannot be started, the segments are deleted after the next restart.
    std::thread::Builder::new().name("log-delete".into()).spawn(delete).ok()
}

/// Aborts the process after an I/O error. The state on disk is unknown, so a retry would be unsafe.
fn die(shared: &SharedLog, writer: &Writer, failure: &Failure) -> ! {
    let Failure { action, path, error } = failure;
    let remedy = advice(error, path, "check the disk");
    let then = if shared.damage().is_some() || !super::exists(writer.directory()) {
        "replace the node, because its log is damaged or gone: `paxos-ctl deploy --replace NODE`"
    } else {
        "start the node again"
    };
    let path = path.display();
    // Also print to standard error, because the tracing output may be redirected or already closed.
    eprintln!(
        "fatal: could not {action} {path}: {error}; aborting because the log may have lost \
         writes; {remedy}, then {then}"
    );
    error!(%path, %error, "could not {action} the log; aborting");
    std::process::abort();
}

/// A guard that aborts the process if its thread panics. Every thread that shares the log's state
/// holds one.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("fatal: a disk I/O thread panicked; aborting; {REPORT_DEFECT}");
            std::process::abort();
        }
    }
}

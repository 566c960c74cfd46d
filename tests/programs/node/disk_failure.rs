//! Tests that the process aborts immediately, without retrying, when a write or sync of the Paxos
//! log fails. The abort would also stop the other tests, so the log runs in a child process.

use paxos_ssh_core::paxos::ballot::Ballot;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_server::disk::files::{Handle, Kernel};
use paxos_ssh_server::disk::log::open_with;
use paxos_ssh_server::disk::{Log, LogEvent};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use support::disk::{Faults, SMALL, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};
use support::skip::skip;

const SIGABRT: i32 = 6;

const EIO: i32 = 5;

/// A disk on which one kind of operation fails with `EIO` once `is_broken` is set.
struct FailingDisk {
    /// "write" or "sync".
    failing_operation: String,
    is_broken: AtomicBool,
}

impl FailingDisk {
    fn check(&self, operation: &str) -> io::Result<()> {
        match self.is_broken.load(Ordering::SeqCst) && self.failing_operation == operation {
            true => Err(io::Error::from_raw_os_error(EIO)),
            false => Ok(()),
        }
    }
}

impl Faults for FailingDisk {
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check("write").and_then(|()| file.write(bytes, offset))
    }

    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        self.check("sync").and_then(|()| file.sync())
    }
}

/// Passes `OPERATION:DIRECTORY` to the child process.
const CHILD_VARIABLE: &str = "PAXOS_TEST_BROKEN_DISK";

/// If this is set, the child process deletes its log before the disk breaks.
const DELETES_LOG_VARIABLE: &str = "PAXOS_TEST_DELETES_LOG";

#[test]
#[ignore = "run by the next tests, as their child process"]
fn broken_disk_child() {
    let Ok(argument) = std::env::var(CHILD_VARIABLE) else {
        return skip("only its parent test runs it");
    };
    let (operation, directory) = argument.split_once(':').unwrap();
    let disk = Arc::new(FailingDisk {
        failing_operation: operation.to_owned(),
        is_broken: AtomicBool::new(false),
    });
    let (sender, events) = channel();
    let on_event = move |event| sender.send(event).unwrap();
    let metrics = LogMetrics::default();
    let directory = Path::new(directory);
    let (mut log, _) = open_with(
        directory,
        owner(),
        SMALL,
        faulty(disk.clone()),
        metrics,
        beat_of(&Watchdog::default(), WAIT_TIMEOUT),
        on_event,
    )
    .unwrap();
    log.append(vec![genesis()]);
    assert!(matches!(events.recv_timeout(WAIT_TIMEOUT), Ok(LogEvent::Durable { .. })));
    if std::env::var_os(DELETES_LOG_VARIABLE).is_some() {
        std::fs::remove_dir_all(directory).unwrap();
    }
    disk.is_broken.store(true, Ordering::SeqCst);
    log.append(vec![Record::Promised(Ballot::ZERO)]);
    // The process should abort before it prints either line.
    match events.recv_timeout(WAIT_TIMEOUT) {
        Ok(event) => println!("reported {event:?}"),
        Err(error) => println!("survived: {error}"),
    }
}

fn child_command(operation: &str, directory: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", "node::disk_failure::broken_disk_child", "--ignored", "--nocapture"])
        .env(CHILD_VARIABLE, format!("{operation}:{}", directory.display()));
    command
}

#[test]
fn a_node_that_aborts_without_its_log_is_not_told_to_start_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = child_command("sync", &directory.path().join("log"));
    let child = command.env(DELETES_LOG_VARIABLE, "1").output().unwrap();
    let stderr = String::from_utf8_lossy(&child.stderr);
    assert_eq!(child.status.signal(), Some(SIGABRT), "{stderr}");
    assert!(stderr.contains("--replace") && !stderr.contains("start the node"), "{stderr}");
}

#[test]
fn a_failed_sync_or_write_aborts_the_process() {
    for (operation, expected) in [("sync", "could not sync"), ("write", "could not write to")] {
        let directory = tempfile::tempdir().unwrap();
        let child = child_command(operation, directory.path()).output().unwrap();
        let (stdout, stderr) =
            (String::from_utf8_lossy(&child.stdout), String::from_utf8_lossy(&child.stderr));
        assert_eq!(child.status.signal(), Some(SIGABRT), "{operation}: {stdout} {stderr}");
        assert!(stderr.contains(expected) && stderr.contains("start the node again"), "{stderr}");
        assert!(!stdout.contains("reported") && !stdout.contains("survived"), "{stdout}");
        // After a failed sync the new record may or may not exist, but the initial genesis record
        // must.
        let (files, metrics) = (Arc::new(Kernel), LogMetrics::default());
        let (_, recovered) = open_with(
            directory.path(),
            owner(),
            SMALL,
            files,
            metrics,
            beat_of(&Watchdog::default(), WAIT_TIMEOUT),
            |_| {},
        )
        .unwrap();
        assert!(recovered.genesis.is_some());
    }
}

//! A minimal supervisor for hosts without a service manager. It restarts a node that exits
//! unexpectedly.
//!
//! Restarts use exponential backoff, so that a crash loop does not overload the host. The backoff
//! is reset after the node has run for a minute. A node that exits because of corrupt data or
//! invalid settings is not restarted, because an operator must fix those problems.
//!
//! Stop signals and SIGHUP (reload keys) are forwarded to the node. On Linux, the node also asks
//! the kernel to kill it if the supervisor dies.

use crate::output;
use paxos_ssh_controller::host::process::{self, SUPERVISED};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::wire::error::Code;
use paxos_ssh_server::telemetry::log_file::{self, LogFile};
use std::ffi::OsString;
use std::process::ExitStatus;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// The initial restart delay, which is long enough for the node's port to be released.
const WAIT_MIN: Duration = Duration::from_millis(200);

/// The maximum restart delay, which is comparable to the limits that systemd uses. Unlike systemd,
/// this supervisor does not limit the number of restarts.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// After a node has run for this long, the restart delay is reset.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// How often the supervisor checks whether the log file has been rotated, and if so opens the new
/// file. The old file's disk space cannot be freed while the supervisor has it open.
const LOG_REOPEN_INTERVAL: Duration = Duration::from_secs(60);

/// Runs and restarts the command until a stop signal arrives or the command fails permanently.
/// Returns the exit status.
pub fn run(args: &[OsString]) -> u8 {
    let Some((program, args)) = args.split_first() else {
        output::stderr(b"paxos: become-supervisor needs a command\n");
        return Code::Usage.exit();
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = runtime.and_then(|runtime| runtime.block_on(watch(program, args)));
    outcome.unwrap_or_else(|error| {
        log_line(&format!("cannot supervise the node: {error}"));
        Code::Internal.exit()
    })
}

fn log_line(text: &str) {
    let now = humantime::format_rfc3339_micros(std::time::SystemTime::now());
    output::stderr(format!("{now} supervisor: {text}\n").as_bytes());
}

async fn watch(program: &OsString, args: &[OsString]) -> std::io::Result<u8> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut wait = WAIT_MIN;
    // The supervisor's standard output and error go to the same log file as the child's. When the
    // child rotates that file, the supervisor must switch to the new file too. Otherwise a
    // restarted child would inherit descriptors for the old file.
    let names = [log_file::NODE_LOG, log_file::SIDECAR_LOG];
    let mut log = names.into_iter().find_map(|name| LogFile::at(name.as_ref()));
    let mut follow_log = || log.iter_mut().for_each(LogFile::reopen_if_moved);
    loop {
        follow_log();
        let started = Instant::now();
        let ended = match Command::new(program).args(args).arg(SUPERVISED).spawn() {
            // Retry, because a shortage of memory or processes may be temporary.
            Err(error) => format!("cannot be started: {error}"),
            Ok(mut child) => {
                let status = loop {
                    tokio::select! {
                        status = child.wait() => break status?,
                        _ = terminate.recv() => return stop_child(&mut child).await,
                        _ = interrupt.recv() => return stop_child(&mut child).await,
                        _ = hangup.recv() => forward_sighup(&child),
                        () = tokio::time::sleep(LOG_REOPEN_INTERVAL) => follow_log(),
                    }
                };
                follow_log();
                if let Some(exit) = final_exit_status(status) {
                    log_line(&format!("the node exited with {status}; not restarting it"));
                    return Ok(exit);
                }
                format!("exited with {status}")
            }
        };
        if started.elapsed() >= BACKOFF_RESET_AFTER {
            wait = WAIT_MIN;
        }
        log_line(&format!("the node {ended}; restarting it in {}", rounded(wait)));
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            // `paxos-ctl` sends SIGHUP after it delivers new keys or settings. They may fix the
            // cause of the crash, so restart now.
            _ = hangup.recv() => {}
            _ = terminate.recv() => return Ok(0),
            _ = interrupt.recv() => return Ok(0),
        }
        wait = (wait * 2).min(WAIT_MAX);
    }
}

/// Returns the exit status if the node must not be restarted, because it exited cleanly or failed
/// permanently.
fn final_exit_status(status: ExitStatus) -> Option<u8> {
    let exit = status.code().and_then(|code| u8::try_from(code).ok())?;
    let last = [0, Code::Corrupt.exit(), Code::BadSettings.exit()];
    last.contains(&exit).then_some(exit)
}

/// Forwards SIGHUP, which tells the node to reload its keys.
///
/// The signal is dropped if the node has not installed its handler yet, because it would kill the
/// node. Nothing is lost: the node is still starting, and will read the new keys anyway.
fn forward_sighup(child: &Child) {
    if let Some(pid) = child.id().filter(|pid| process::catches_hangup(*pid))
        && let Some(pid) = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw)
    {
        // The node may have just exited.
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::HUP);
    }
}

/// Sends SIGTERM to the node and waits for it to exit. The node enforces its own shutdown timeout.
async fn stop_child(child: &mut Child) -> std::io::Result<u8> {
    let number = child.id().and_then(|pid| i32::try_from(pid).ok());
    if let Some(pid) = number.and_then(rustix::process::Pid::from_raw) {
        // The node may have just exited.
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
    let status = child.wait().await?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(0))
}

/// Asks the kernel to kill this process when its parent exits. macOS does not support this. On
/// macOS, a node whose supervisor was killed keeps running until `paxos-ctl` stops it.
///
/// # Errors
/// Fails if the kernel rejects the request or the supervisor has already exited.
pub fn die_with_supervisor() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // If the supervisor died before the call above, the kernel will never send the signal. Detect
    // that case by checking whether init has become our parent.
    match rustix::process::getppid() {
        Some(parent) if parent.is_init() => {
            Err(std::io::Error::other("the supervisor has already exited"))
        }
        _ => Ok(()),
    }
}

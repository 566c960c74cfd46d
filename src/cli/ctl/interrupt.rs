//! Signal handling for `paxos-ctl`.
//!
//! A *run* is an operation that consists of steps, such as a deployment. During a run, signals have
//! these effects:
//!
//! * The first SIGINT, SIGTERM or SIGHUP normally lets the current step finish. The run stops when
//!   it calls [`RunGuard::may_begin`] for the next step. It then releases its locks, and records
//!   the interruption in its journal.
//! * The exception is a step that is waiting for nodes. [`wait`] cancels such a step on the first
//!   signal, and the step is repeated when the run is resumed.
//! * A second signal, or SIGQUIT, terminates the process immediately, as SIGKILL would.
//!
//! In all three cases, `paxos-ctl resume` can continue the run. If no run is in progress, the first
//! signal terminates the process and its children.
//!
//! A second signal must take effect even if the rest of the process hangs, so signals are handled
//! on a dedicated thread that lives as long as the process.
//!
//! `verify`, `logs`, `top` and `exec` do not use this module. They install their own handlers or
//! keep the default behaviour.

use super::progress;
use super::reply::fail;
use crate::keys::passphrase;
use crate::{output, progress_view};
use futures::FutureExt;
use futures::future::select_all;
use paxos_ssh_controller::host::reach::{child, login};
use paxos_ssh_controller::host::{process, wait};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::io;
use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The timeout for printing the final message. The write blocks if the user has paused the
/// terminal's output.
const FINAL_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of the run in progress. It holds the hint that tells the user how to resume the run,
/// and the name of the first signal, if one has arrived.
struct ActiveRun {
    resume_hint: String,
    stop_signal: Option<&'static str>,
}

static ACTIVE_RUN: Mutex<Option<ActiveRun>> = Mutex::new(None);

fn work() -> MutexGuard<'static, Option<ActiveRun>> {
    ACTIVE_RUN.lock().expect("no holder of this lock panics")
}

/// A guard that marks a run as in progress. While it exists, the first signal does not terminate
/// the process.
pub(crate) struct RunGuard {
    /// The current step.
    step: Option<String>,
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        *work() = None;
    }
}

impl RunGuard {
    /// Begins a run; `resume_hint` is the hint on how to continue it.
    pub(crate) fn begin(resume_hint: String) -> RunGuard {
        wait::set_stop(None);
        *work() = Some(ActiveRun { resume_hint, stop_signal: None });
        RunGuard { step: None }
    }

    /// Records that `step` is about to begin. Fails instead if a signal has asked the run to stop.
    pub(super) fn may_begin(&mut self, step: &str) -> Result<(), Failure> {
        let stop_signal =
            work().as_ref().and_then(|work| Some((work.stop_signal?, work.resume_hint.clone())));
        let Some((signal, resume_hint)) = stop_signal else {
            self.step = Some(step.to_owned());
            return Ok(());
        };
        let message = match &self.step {
            Some(done) => format!("stopped by {signal} after this step: {done}"),
            None => format!("stopped by {signal} before the first step; nothing was changed"),
        };
        Err(Failure::new(Code::Interrupted, message, resume_hint))
    }

    /// Returns the error to report for a failed run. If the run failed only because a signal
    /// cancelled a waiting step, the error describes the signal. Otherwise it is `failure`.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let stop_signal =
            work().as_ref().and_then(|work| Some((work.stop_signal?, work.resume_hint.clone())));
        let Some((signal, resume_hint)) = stop_signal else { return failure };
        let Some(step) = &self.step else { return failure };
        if !wait::was_cut_short() {
            return failure;
        }
        let message = format!("stopped by {signal} while waiting in this step: {step}");
        Failure::new(Code::Interrupted, message, resume_hint)
    }
}

/// Returns whether a signal has asked the current run to stop.
pub(crate) fn stop_requested() -> bool {
    work().as_ref().is_some_and(|work| work.stop_signal.is_some())
}

/// Installs the signal handlers, and must be called only once. `format` is the output format of the
/// final message. Fails if the handlers or their thread cannot be created.
pub(crate) fn listen(format: Format) -> Result<(), Failure> {
    start_listening(format).map_err(|error| {
        let message = format!("cannot listen for signals: {error}; nothing was changed");
        let hint = "check the limits on open files and threads (ulimit -a)";
        Failure::new(Code::Internal, message, hint)
    })
}

fn start_listening(format: Format) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let entered = runtime.enter();
    let mut signals = vec![
        ("SIGINT", signal(SignalKind::interrupt())?),
        ("SIGTERM", signal(SignalKind::terminate())?),
        ("SIGQUIT", signal(SignalKind::quit())?),
    ];
    // Under `nohup`, keep ignoring SIGHUP so that the process outlives the terminal.
    if !process::is_ignored(rustix::process::Signal::HUP) {
        signals.push(("SIGHUP", signal(SignalKind::hangup())?));
    }
    drop(entered);
    paxos_ssh_controller::ctrl_c::listen();
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            loop {
                handle_signal(next(&mut signals).await, format);
            }
        });
    })?;
    Ok(())
}

async fn next(signals: &mut [(&'static str, Signal)]) -> &'static str {
    let signals = signals.iter_mut().map(|(name, signal)| Box::pin(signal.recv().map(|_| *name)));
    select_all(signals).await.0
}

fn handle_signal(signal: &'static str, format: Format) {
    let mut active = work();
    let failure = match active.as_mut() {
        Some(work) if work.stop_signal.is_none() && signal != "SIGQUIT" => {
            work.stop_signal = Some(signal);
            wait::set_stop(Some(signal));
            drop(active);
            // Print on another thread, so that a blocked terminal cannot delay the handling of a
            // second signal.
            std::thread::spawn(move || acknowledge(signal));
            return;
        }
        Some(work) => {
            let message = format!("aborted by {signal} in the middle of a step");
            Failure::new(Code::Interrupted, message, work.resume_hint.clone())
        }
        None => {
            let message = format!("interrupted by {signal}");
            Failure::new(Code::Interrupted, message, "run the same command again")
        }
    };
    drop(active);
    exit_now(failure, format);
}

fn acknowledge(signal: &str) {
    progress::interrupted(signal);
    let what = "finishing the current step; press again to stop at once";
    output::stderr(format!("paxos-ctl: {signal}: {what}\n").as_bytes());
}

/// Terminates the process immediately, even in the middle of a step.
#[expect(
    clippy::exit,
    clippy::disallowed_methods,
    reason = "the user asked to stop immediately, and the current step may take minutes"
)]
fn exit_now(failure: Failure, format: Format) -> ! {
    let was_prompting = passphrase::restore_terminal_on_exit();
    child::end_all();
    login::forget_shared();
    // Print on another thread and with a timeout, because a thread that is blocked writing to a
    // paused terminal may hold the output lock indefinitely.
    let (sender, printed) = sync_channel::<()>(1);
    std::thread::spawn(move || {
        if was_prompting {
            output::stderr(b"\n");
        }
        progress_view::remove();
        fail(&failure, format);
        let _ = sender.send(());
    });
    let _ = printed.recv_timeout(FINAL_MESSAGE_TIMEOUT);
    paxos_ssh_controller::ctrl_c::die_if_pressed();
    std::process::exit(Code::Interrupted.exit().into())
}

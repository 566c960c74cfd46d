//! Terminates the process after Ctrl-C in the way that a shell expects.
//!
//! On Ctrl-C, a shell aborts a script only if the running command was killed by SIGINT. If the
//! command exits normally, even with status 130, the script continues. A process that catches
//! SIGINT in order to clean up must therefore raise the signal again when it has finished.
//!
//! A SIGINT counts as Ctrl-C if it comes from the terminal, or is forwarded by the `paxos lock`
//! that this process runs under. After any other SIGINT, such as one from `kill`, this process
//! exits normally.

use paxos_ssh_interface::files::environment;
use rustix::process::{Pid, Signal, getpid, kill_current_process_group};
use signal_hook::consts::SIGINT;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// The received SIGINT signals, each with its sender.
pub type Interrupts = SignalsInfo<WithOrigin>;

/// The environment variable in which `paxos lock` passes its process id to the command it runs.
pub const LOCK_PID: &str = "PAXOS_LOCK_PID";

static INTERRUPTS: Mutex<Option<Interrupts>> = Mutex::new(None);

static WAS_MISSED: AtomicBool = AtomicBool::new(false);

/// Returns the process id of the `paxos lock` that this process runs under, directly or indirectly.
pub fn enclosing_lock() -> Option<Pid> {
    Pid::from_raw(environment::text(LOCK_PID)?.parse().ok().filter(|pid| *pid > 0)?)
}

/// Starts recording SIGINT signals and their senders.
///
/// Call this function if and only if you also install a SIGINT handler. Recording disables the
/// default action of SIGINT, so without a handler, Ctrl-C would not stop the process.
pub fn listen() {
    let mut interrupts = INTERRUPTS.lock().unwrap_or_else(PoisonError::into_inner);
    if interrupts.is_none() {
        // If the handler cannot be installed, the process just exits normally after Ctrl-C.
        *interrupts = Interrupts::new([SIGINT]).ok();
    }
}

/// Records that the user pressed Ctrl-C while a child's process group was in the foreground. The
/// terminal signals only the foreground group, so this process did not receive that SIGINT.
pub fn record_missed() {
    WAS_MISSED.store(true, Ordering::Relaxed);
}

/// Kills this process with SIGINT if Ctrl-C was pressed, and otherwise returns. Call this just
/// before exiting.
pub fn die_if_pressed() {
    let Some(mut interrupts) = INTERRUPTS.lock().unwrap_or_else(PoisonError::into_inner).take()
    else {
        return;
    };
    let was_missed = WAS_MISSED.load(Ordering::Relaxed);
    // The terminal did not signal our process group, which may include the calling shell.
    if was_missed {
        let _we_are_in_it = kill_current_process_group(Signal::INT);
    }
    let lock = enclosing_lock().map(Pid::as_raw_pid);
    let mut senders = interrupts.pending().map(|origin| origin.process.map(|from| from.pid));
    let was_pressed = was_missed || senders.any(|sender| sender.is_none() || sender == lock);
    // Skip this step if this process is PID 1, as it may be in a container. The kernel does not let
    // PID 1 kill itself with a signal.
    if was_pressed && !getpid().is_init() {
        let _does_not_return = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
}

//! Ends the program as a shell expects it after Ctrl-C.
//!
//! A shell stops its script only if the command died of SIGINT; after any exit status, 130 too, it
//! runs the next step. So a program that catches the signal, to clean up, dies of it at the end. A
//! SIGINT that a process sent is no Ctrl-C, and leads to an exit status, unless an enclosing
//! `paxos lock` passes it on.

use rustix::process::{Pid, Signal, getpid, kill_current_process_group};
use signal_hook::consts::SIGINT;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// The SIGINTs that came, with their senders.
pub(crate) type Interrupts = SignalsInfo<WithOrigin>;

/// In the environment of a command under a lock: the process id of `paxos lock`.
pub(crate) const LOCK_PID: &str = "PAXOS_LOCK_PID";

static INTERRUPTS: Mutex<Option<Interrupts>> = Mutex::new(None);

static WENT_ELSEWHERE: AtomicBool = AtomicBool::new(false);

/// The `paxos lock` whose command this program is, or is a part of.
pub(crate) fn enclosing_lock() -> Option<Pid> {
    Pid::from_raw(std::env::var(LOCK_PID).ok()?.parse().ok().filter(|pid| *pid > 0)?)
}

/// Call it wherever SIGINT is caught, and nowhere else: it catches the signal too.
pub(crate) fn listen() {
    let mut interrupts = INTERRUPTS.lock().unwrap_or_else(PoisonError::into_inner);
    if interrupts.is_none() {
        // Without it the program still ends, with an exit status.
        *interrupts = Interrupts::new([SIGINT]).ok();
    }
}

/// Notes a Ctrl-C that this process group has missed, because it had lent the terminal to another.
pub(crate) fn went_elsewhere() {
    WENT_ELSEWHERE.store(true, Ordering::Relaxed);
}

/// The last step of a program. Returns unless Ctrl-C was pressed.
pub(crate) fn die_if_pressed() {
    let Some(mut interrupts) = INTERRUPTS.lock().unwrap_or_else(PoisonError::into_inner).take()
    else {
        return;
    };
    let was_missed = WENT_ELSEWHERE.load(Ordering::Relaxed);
    if was_missed {
        let _we_are_in_it = kill_current_process_group(Signal::INT);
    }
    let lock = enclosing_lock().map(Pid::as_raw_pid);
    let mut senders = interrupts.pending().map(|origin| origin.process.map(|from| from.pid));
    let was_pressed = was_missed || senders.any(|sender| sender.is_none() || sender == lock);
    // The first process of a container cannot die of its own signal.
    if was_pressed && !getpid().is_init() {
        let _does_not_return = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
}

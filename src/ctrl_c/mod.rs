//! Ends the program as a shell expects it after Ctrl-C.
//!
//! A shell stops its script only if the command died of SIGINT; after any exit status, 130 too, it
//! runs the next step. So a program that catches the signal, to clean up, dies of it at the end. A
//! SIGINT that a process sent is no Ctrl-C, and leads to an exit status.

use rustix::process::{Signal, getpid, kill_current_process_group};
use signal_hook::consts::SIGINT;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// The SIGINTs that came, with their senders.
pub(crate) type Interrupts = SignalsInfo<WithOrigin>;

static INTERRUPTS: Mutex<Option<Interrupts>> = Mutex::new(None);

static WENT_ELSEWHERE: AtomicBool = AtomicBool::new(false);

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
    let was_pressed = was_missed || interrupts.pending().any(|origin| origin.process.is_none());
    // The first process of a container cannot die of its own signal.
    if was_pressed && !getpid().is_init() {
        let _does_not_return = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
}

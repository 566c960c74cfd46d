//! Signal handling for long-running `paxos` commands, such as `watch` and `lock`.

use paxos_ssh_controller::ctrl_c::{Interrupts, enclosing_lock};
use paxos_ssh_controller::host::process::is_ignored;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use tokio::signal::unix::{self, SignalKind};

/// The signals that ask a process to terminate.
pub(crate) const TERMINATING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// The signals other than SIGHUP that services commonly use for reloading.
pub(crate) const RELOADING: [Signal; 2] = [Signal::USR1, Signal::USR2];

/// Job control signals to which some servers, such as gunicorn, give their own meaning. `paxos`
/// catches these signals and forwards them to the command that it runs. If they were not caught,
/// they would suspend `paxos`, which would then stop renewing its lease.
pub(crate) const SUSPENDING: [Signal; 2] = [Signal::TTIN, Signal::TTOU];

/// The signals that a terminal can send to a whole process group.
const OF_TERMINAL: [Signal; 6] =
    [Signal::INT, Signal::QUIT, Signal::HUP, Signal::WINCH, Signal::TTIN, Signal::TTOU];

/// Where a signal came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Terminal,
    /// The `paxos lock` process that started this process, directly or indirectly.
    EnclosingLock,
    Process,
}

/// Whether SIGTERM ends this process, because no command has asked to handle it.
static EXITS_ON_SIGTERM: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Makes SIGTERM end this process even if it is process 1 of a container. The kernel discards
/// signals to process 1 unless it has a handler.
pub(super) fn exit_on_sigterm_as_init() {
    if std::process::id() == 1 {
        let signal = Signal::TERM.as_raw();
        let flag = Arc::clone(&EXITS_ON_SIGTERM);
        let status = crate::exit::by_signal(signal).into();
        let _stays_ignored = signal_hook::flag::register_conditional_shutdown(signal, status, flag);
    }
}

/// A set of signals for which handlers are installed.
pub(crate) struct Signals(Vec<Handler>);

struct Handler {
    signal: Signal,
    stream: unix::Signal,
    /// Records who sent the signal. It is set only for signals that a terminal can send.
    senders: Option<Interrupts>,
}

impl Signals {
    pub(crate) fn terminating() -> Result<Signals, Failure> {
        Signals::of(&TERMINATING)
    }

    /// Installs handlers for all signals that `paxos` forwards to a command that it runs.
    pub(crate) fn forwarded() -> Result<Signals, Failure> {
        Signals::of(&[&TERMINATING[..], &RELOADING, &SUSPENDING, &[Signal::WINCH]].concat())
    }

    /// Installs handlers for `signals`. Skips signals that are already ignored, such as SIGHUP
    /// under `nohup`.
    pub(crate) fn of(signals: &[Signal]) -> Result<Signals, Failure> {
        // Always catch SIGCHLD, because `wait` does not work while SIGCHLD is ignored.
        let is_wanted = |signal: &&Signal| **signal == Signal::CHILD || !is_ignored(**signal);
        let catch = |signal: &Signal| {
            // `Interrupts` installs a handler that records who sent the signal. Install it before
            // tokio's handler, so that the sender is already recorded when tokio wakes the task.
            let senders = OF_TERMINAL.contains(signal).then(|| Interrupts::new([signal.as_raw()]));
            let stream = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            if *signal == Signal::INT {
                paxos_ssh_controller::ctrl_c::listen();
            } else if *signal == Signal::TERM {
                EXITS_ON_SIGTERM.store(false, Ordering::SeqCst);
            }
            Ok(Handler { signal: *signal, stream, senders: senders.transpose()? })
        };
        let caught: std::io::Result<_> = signals.iter().filter(is_wanted).map(catch).collect();
        caught.map(Signals).map_err(|error| {
            let message = format!("cannot listen for signals: {error}");
            Failure::new(Code::Internal, message, "check the limit on open files")
        })
    }

    pub(crate) fn and(mut self, more: Signals) -> Signals {
        self.0.extend(more.0);
        self
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        self.next_with_sender().await.0
    }

    pub(crate) async fn next_with_sender(&mut self) -> (Signal, Sender) {
        let index = std::future::poll_fn(|context| {
            let ready =
                self.0.iter_mut().position(|handler| handler.stream.poll_recv(context).is_ready());
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        let Handler { signal, senders, .. } = &mut self.0[index];
        let last = senders.as_mut().and_then(|it| it.pending().last());
        let sender = match last.map(|origin| origin.process) {
            // A signal without a sending process comes from the kernel, on behalf of the terminal.
            Some(None) => Sender::Terminal,
            Some(Some(from)) if enclosing_lock().is_some_and(|it| it.as_raw_pid() == from.pid) => {
                Sender::EnclosingLock
            }
            _ => Sender::Process,
        };
        (*signal, sender)
    }
}

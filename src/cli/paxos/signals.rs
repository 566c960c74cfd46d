//! The signals that the local program takes while it waits or holds a lock.

use crate::ctrl_c::{Interrupts, enclosing_lock};
use crate::wire::error::{Code, Failure};
use rustix::process::Signal;
use std::task::Poll;
use tokio::signal::unix::{self, SignalKind};

/// Those that end a program.
pub(crate) const ENDING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// Those with which a service is told to reload, beside SIGHUP.
pub(crate) const RELOADING: [Signal; 2] = [Signal::USR1, Signal::USR2];

/// They would stop this program, and so its renewals. gunicorn takes them as commands.
pub(crate) const STOPPING: [Signal; 2] = [Signal::TTIN, Signal::TTOU];

/// Those that a terminal sends too, to a whole process group.
const OF_TERMINAL: [Signal; 6] =
    [Signal::INT, Signal::QUIT, Signal::HUP, Signal::WINCH, Signal::TTIN, Signal::TTOU];

/// Where a signal came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Terminal,
    /// The `paxos lock` whose command this program is, or is a part of.
    EnclosingLock,
    Process,
}

/// False also where `/proc` does not tell.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    ignored >> (signal.as_raw() - 1) & 1 == 1
}

/// Signals that are caught.
pub(crate) struct Signals(Vec<(Signal, unix::Signal, Option<Interrupts>)>);

impl Signals {
    pub(crate) fn ending() -> Result<Signals, Failure> {
        Signals::of(&ENDING)
    }

    /// Leaves out those that the program was started to ignore, as under `nohup`.
    pub(crate) fn of(signals: &[Signal]) -> Result<Signals, Failure> {
        // Children cannot be waited for while their signal is ignored.
        let is_wanted = |signal: &&Signal| **signal == Signal::CHILD || !is_ignored(**signal);
        let catch = |signal: &Signal| {
            // First, so that the sender is noted before the runtime is woken.
            let senders = OF_TERMINAL.contains(signal).then(|| Interrupts::new([signal.as_raw()]));
            let caught = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            if *signal == Signal::INT {
                crate::ctrl_c::listen();
            }
            Ok((*signal, caught, senders.transpose()?))
        };
        let caught: std::io::Result<_> = signals.iter().filter(is_wanted).map(catch).collect();
        caught.map(Signals).map_err(|error| {
            let message = format!("cannot take signals: {error}");
            Failure::new(Code::Internal, message, "check the limit on open files")
        })
    }

    pub(crate) fn and(mut self, more: Signals) -> Signals {
        self.0.extend(more.0);
        self
    }

    /// Cancelling is safe.
    pub(crate) async fn next(&mut self) -> Signal {
        self.next_with_sender().await.0
    }

    pub(crate) async fn next_with_sender(&mut self) -> (Signal, Sender) {
        let at = std::future::poll_fn(|context| {
            let came =
                self.0.iter_mut().position(|(_, from, _)| from.poll_recv(context).is_ready());
            came.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        let (signal, _, senders) = &mut self.0[at];
        let last = senders.as_mut().and_then(|it| it.pending().last());
        let sender = match last.map(|origin| origin.process) {
            Some(None) => Sender::Terminal,
            Some(Some(from)) if enclosing_lock().is_some_and(|it| it.as_raw_pid() == from.pid) => {
                Sender::EnclosingLock
            }
            _ => Sender::Process,
        };
        (*signal, sender)
    }
}

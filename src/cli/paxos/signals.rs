//! The signals that the local program takes while it waits or holds a lock.

use crate::wire::error::{Code, Failure};
use rustix::process::Signal;
use std::task::Poll;
use tokio::signal::unix::{self, SignalKind};

/// Those that end a program.
pub(crate) const ENDING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// False also where `/proc` does not tell.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    ignored >> (signal.as_raw() - 1) & 1 == 1
}

/// Signals that are caught.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(crate) fn ending() -> Result<Signals, Failure> {
        Signals::of(&ENDING)
    }

    /// Leaves out those that the program was started to ignore, as under `nohup`.
    pub(crate) fn of(signals: &[Signal]) -> Result<Signals, Failure> {
        // Children cannot be waited for while their signal is ignored.
        let is_wanted = |signal: &&Signal| **signal == Signal::CHILD || !is_ignored(**signal);
        let catch = |signal: &Signal| {
            let caught = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            if *signal == Signal::INT {
                crate::ctrl_c::listen();
            }
            Ok((*signal, caught))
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
        std::future::poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let came = all
                .find_map(|(signal, from)| from.poll_recv(context).is_ready().then_some(*signal));
            came.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

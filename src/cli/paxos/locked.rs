//! `paxos lock NAME -- COMMAND`: runs a command under a lock, and ends its whole process group
//! before the lock can pass on.

use super::guard::{GATE, Guard, LOOK_EVERY, Orders, helper};
use super::signals::Signals;
use crate::cli::output;
use crate::cli::process_group::own_group;
use crate::recipes::Ask;
use crate::recipes::clock::Moment;
use crate::recipes::lease::{Tenure, lost, own_note};
use crate::recipes::lock::Holder;
use crate::wire::error::{Code, Failure};
use crate::wire::words::recipe::HoldPlan;
use nix::sys::signal::{self as masks, SigSet};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, waitpid};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

/// SIGKILL goes out this long before the lease can end, for the kernel to act on it.
const KILL_TIME: Duration = Duration::from_millis(100);

/// How long a killed group is waited for: a process may hang in the kernel, or be left unreaped.
const KILLED_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often a command that waits for the terminal is offered it.
const TERMINAL_EVERY: Duration = Duration::from_millis(200);

/// As a shell reports it.
pub(super) fn exit_by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(Code::Internal.exit())
}

/// Waits for the lock, runs the command, and answers its exit status.
pub(super) async fn run(client: &impl Ask, plan: &HoldPlan) -> Result<u8, Failure> {
    let (mut signals, mut exit) = (Signals::ending()?, 0);
    let stop = async { exit = exit_by_signal(signals.next().await.as_raw()) };
    let note = plan.note.clone().unwrap_or_else(|| own_note(OsStr::from_bytes(&plan.command[0])));
    let acquired = Holder::acquire(client, &plan.lock, plan.ttl_seconds, &note, stop).await?;
    let Some(mut holder) = acquired else { return Ok(exit) };
    let (ended, at_least) = match Job::start(&holder, plan, signals) {
        Ok(mut job) => {
            let ended = supervise(client, &mut holder, &mut job).await;
            if !job.finish() {
                let note = "paxos: the command's process group has outlived SIGKILL; the lock ends \
                            by its TTL\n";
                output::stderr(note.as_bytes());
                return ended;
            }
            (ended, plan.at_least)
        }
        Err(failure) => (Err(failure), Duration::ZERO),
    };
    match holder.release(client, at_least).await {
        Err(failure) if ended.is_ok() => {
            let note = format!("paxos: the lock ends by its TTL, for {}\n", failure.message);
            output::stderr(note.as_bytes());
        }
        _ => {}
    }
    ended
}

/// Returns when the whole group is gone, or has been killed.
async fn supervise(client: &impl Ask, holder: &mut Holder, job: &mut Job) -> Result<u8, Failure> {
    let mut keeping = std::pin::pin!(holder.keep(client));
    let ended = tokio::select! {
        biased;
        failure = &mut keeping => Err(failure),
        exit = job.wait() => exit,
    };
    // What the command has left running would go on without the lock.
    job.stop().await;
    ended.map_err(|failure| Failure {
        message: format!("{}; the command was stopped", failure.message),
        ..failure
    })
}

/// The command, its process group and its guard.
struct Job {
    group: Pid,
    guard: Guard,
    tenure: Arc<Tenure>,
    signals: Signals,
    exit: Option<u8>,
    /// The controlling terminal, if there is one.
    terminal: Option<File>,
    wants_terminal: bool,
}

impl Job {
    fn start(holder: &Holder, plan: &HoldPlan, signals: Signals) -> Result<Job, Failure> {
        let more = [Signal::CHILD, Signal::USR1, Signal::USR2, Signal::TSTP, Signal::WINCH];
        let signals = signals.and(Signals::of(&more)?);
        Job::spawn(holder, plan, signals).map_err(|error| {
            let message = format!("cannot start the command: {error}");
            Failure::new(Code::Internal, message, "check the limits on open files and processes")
        })
    }

    fn spawn(holder: &Holder, plan: &HoldPlan, signals: Signals) -> io::Result<Job> {
        let guard = Guard::start()?;
        let mut gate = helper(GATE)?;
        gate.args(plan.command.iter().map(|word| OsStr::from_bytes(word)));
        gate.env("PAXOS_LOCK_TOKEN", holder.place.token.to_string());
        gate.env("PAXOS_LOCK_KEY", OsStr::from_bytes(holder.place.key()));
        gate.env("PAXOS_LOCK_LEASE", holder.tenure.id.to_string());
        let group = Pid::from_child(&gate.spawn()?);
        let mut job = Job {
            group,
            guard,
            tenure: Arc::clone(&holder.tenure),
            signals,
            exit: None,
            terminal: File::open("/dev/tty").ok(),
            // In a pipeline another program may need it; the command gets it when it asks.
            wants_terminal: io::stdin().is_terminal() && io::stdout().is_terminal(),
        };
        let status = waitpid(Some(group), WaitOptions::UNTRACED)?;
        let told = match status {
            Some((_, status)) if status.stopped() => job.guard.tell(job.orders()),
            _ => return Err(io::Error::other("its process ended before it began")),
        };
        // Stopped, it has done nothing yet.
        told.inspect_err(|_| job.orders().kill())?;
        if !job.tenure.stops().left().is_zero() {
            job.offer_terminal();
            job.signal(Signal::CONT);
        }
        Ok(job)
    }

    fn orders(&self) -> Orders {
        let deadline = Moment(self.tenure.ends().0.map(|time| time.saturating_sub(KILL_TIME)));
        Orders { group: self.group, deadline, grace: self.tenure.stop_time() }
    }

    fn signal(&self, signal: Signal) {
        let _may_be_gone = kill_process_group(self.group, signal);
    }

    /// Gives the terminal to the command, if it wants it and we are in the foreground.
    fn offer_terminal(&self) {
        if self.wants_terminal && own_group().is_some_and(|own| self.pass_terminal(own, self.group))
        {
            self.signal(Signal::CONT);
        }
    }

    fn pass_terminal(&self, from: Pid, to: Pid) -> bool {
        let Some(terminal) = self.terminal.as_ref().filter(|it| tcgetpgrp(it) == Ok(from)) else {
            return false;
        };
        // A process in the background is stopped by this call, unless it blocks the signal.
        let mask = SigSet::from(masks::Signal::SIGTTOU);
        let has_passed = mask.thread_block().is_ok() && tcsetpgrp(terminal, to).is_ok();
        let _was_blocked = mask.thread_unblock();
        has_passed
    }

    /// Takes in what has become of the command.
    fn reap(&mut self) {
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED;
        while self.exit.is_none()
            && let Ok(Some((_, status))) = waitpid(Some(self.group), options)
        {
            let by_exit = status.exit_status().and_then(|exit| u8::try_from(exit).ok());
            self.exit = by_exit.or(status.terminating_signal().map(exit_by_signal));
            match status.stopping_signal().and_then(Signal::from_named_raw) {
                Some(Signal::TTIN | Signal::TTOU) => self.wants_terminal = true,
                // Suspended, it would hold the lock and the terminal for ever.
                Some(Signal::TSTP) => self.signal(Signal::CONT),
                _ => {}
            }
        }
    }

    /// Passes signals and deadlines on, until the command has ended.
    async fn wait(&mut self) -> Result<u8, Failure> {
        let mut renewals = self.tenure.renewals();
        loop {
            self.reap();
            if let Some(exit) = self.exit {
                return Ok(exit);
            }
            self.offer_terminal();
            tokio::select! {
                signal = self.signals.next() => match signal {
                    Signal::CHILD | Signal::TSTP => {}
                    other => self.signal(other),
                },
                _ = renewals.changed() => {
                    let told = self.guard.tell(self.orders());
                    told.map_err(|error| lost(&format!("its guard process has ended ({error})")))?;
                }
                () = tokio::time::sleep(TERMINAL_EVERY), if self.terminal.is_some() => {}
            }
        }
    }

    /// Ends what is left of the group: by SIGTERM, and then by SIGKILL.
    async fn stop(&mut self) {
        let orders = self.orders();
        if !self.is_gone_by(orders.terminate()).await {
            orders.kill();
            self.is_gone_by(Moment::now().plus(KILLED_WAIT_MAX)).await;
        }
    }

    async fn is_gone_by(&mut self, until: Moment) -> bool {
        loop {
            self.reap();
            if self.orders().is_group_gone() {
                return true;
            } else if until.left().is_zero() {
                return false;
            }
            tokio::time::sleep(until.left().min(LOOK_EVERY)).await;
        }
    }

    /// Answers whether the group is gone.
    fn finish(self) -> bool {
        if let Some(own) = own_group() {
            self.pass_terminal(self.group, own);
        }
        let is_gone = self.orders().is_group_gone();
        self.guard.dismiss();
        is_gone
    }
}

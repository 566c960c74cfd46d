//! Supervises the command of `paxos lock NAME -- COMMAND` until its whole process group has exited.
//!
//! Three helper processes take part. The *gate* waits until supervision is set up, then executes
//! the command. The *guard* kills the group before the lock's lease expires, even if `paxos` dies.
//! The *signal monitor* observes the signals that the terminal sends to the group.

use super::gate::GATE;
use super::guard::{Guard, KILLED_WAIT_MAX, Orders, POLL_INTERVAL};
use super::monitor::SignalMonitor;
use super::terminal::{FOREGROUND_REQUEST, Terminal};
use super::{leftovers, nesting, spawn};
use crate::cli::output;
use crate::cli::paxos::child::{Child, Reaper};
use crate::cli::paxos::signals::{SUSPENDING, Sender, Signals, TERMINATING};
use crate::cli::process_group::is_gone;
use crate::recipes::clock::Moment;
use crate::recipes::lease::{HeldLease, lost};
use crate::recipes::lock::HeldLock;
use crate::wire::error::{Code, Failure};
use crate::wire::words::recipe::HoldPlan;
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, waitpid};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// SIGKILL is sent this long before the lease can expire, to give the kernel time to deliver it.
const KILL_TIME: Duration = Duration::from_millis(100);

/// How long other processes in the command's group may keep running after the command exits. For
/// example, in `tee >(gzip)`, `gzip` is still writing when `tee` exits.
const LINGER: Duration = Duration::from_secs(5);

/// If the command needs the terminal, `paxos` tries at this interval to make the command's process
/// group the foreground group.
const TERMINAL_RETRY: Duration = Duration::from_millis(200);

/// The command, its process group and its helpers.
pub(super) struct Job {
    command: Child,
    reaper: Reaper,
    group: Pid,
    guard: Guard,
    lease: Arc<HeldLease>,
    /// Changes whenever the lease is renewed.
    renewals: watch::Receiver<Moment>,
    signals: Signals,
    /// Whether to forward every signal to the whole group instead of only to the command.
    signals_group: bool,
    /// Whether SIGTERM or SIGINT has already been forwarded to the command.
    stop_forwarded: bool,
    /// Whether the command's process group has exited. Its ID must then not be signalled.
    has_group_gone: bool,
    terminal: Option<Terminal>,
    monitor: Option<SignalMonitor>,
}

impl Job {
    pub(super) async fn start(
        holder: &HeldLock,
        plan: &HoldPlan,
        reaper: Reaper,
        signals: Signals,
    ) -> Result<Job, Failure> {
        let signals = signals.and(Signals::of(&[Signal::CHILD, Signal::TSTP, FOREGROUND_REQUEST])?);
        Job::spawn(holder, plan, reaper, signals).await.map_err(|error| {
            let message = format!("cannot start the command: {error}");
            Failure::new(Code::Internal, message, "check the limits on open files and processes")
        })
    }

    async fn spawn(
        holder: &HeldLock,
        plan: &HoldPlan,
        reaper: Reaper,
        signals: Signals,
    ) -> io::Result<Job> {
        // Make this process adopt the command's orphaned descendants, so that it can reap them. A
        // container's PID 1 might never reap them. Their zombies would then stay in the process
        // group, and `paxos` would wait for the group forever.
        #[cfg(target_os = "linux")]
        let _may_be_refused = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
        let guard = Guard::start().await?;
        let mut gate = spawn::command(GATE)?;
        gate.args(plan.command.iter().map(|word| OsStr::from_bytes(word)));
        gate.env("PAXOS_LOCK_TOKEN", holder.entry.token.to_string());
        gate.env("PAXOS_LOCK_KEY", OsStr::from_bytes(holder.entry.key()));
        gate.env("PAXOS_LOCK_LEASE", holder.lease.id.to_string());
        gate.env(nesting::VARIABLE, &guard.name);
        gate.env(crate::ctrl_c::LOCK_PID, std::process::id().to_string());
        let command = reaper.spawn(&mut gate)?;
        let group = command.pid;
        // Wait until the gate has suspended itself.
        if !waitpid(Some(group), WaitOptions::UNTRACED)?.is_some_and(|(_, it)| it.stopped()) {
            return Err(io::Error::other("its process exited during startup"));
        }
        let mut job = Job {
            command,
            reaper,
            group,
            guard,
            lease: Arc::clone(&holder.lease),
            renewals: holder.lease.renewals(),
            signals,
            signals_group: plan.signals_group,
            stop_forwarded: false,
            has_group_gone: false,
            terminal: Terminal::open(),
            monitor: None,
        };
        // On failure, the gate can safely be killed, because it has not executed the command yet.
        job.begin().await.inspect_err(|_| job.orders().kill())?;
        Ok(job)
    }

    /// Starts the monitor, gives the guard its orders, and then lets the gate execute the command.
    async fn begin(&mut self) -> io::Result<()> {
        if self.terminal.is_some() {
            self.monitor = Some(SignalMonitor::start(self.group).await?);
        }
        self.guard.send_orders(self.orders())?;
        // If the lease is about to expire, leave the gate suspended, so the command never starts.
        if !self.lease.stop_at().left().is_zero() {
            self.offer_terminal();
            self.signal(Signal::CONT);
        }
        Ok(())
    }

    fn orders(&self) -> Orders {
        let deadline = Moment(self.lease.expires_at().0.map(|time| time.saturating_sub(KILL_TIME)));
        Orders { group: self.group, deadline, grace: self.lease.stop_time() }
    }

    fn signal(&self, signal: Signal) {
        if !self.has_group_gone {
            let _may_be_gone = kill_process_group(self.group, signal);
        }
    }

    fn offer_terminal(&mut self) {
        if self.terminal.as_mut().is_some_and(|terminal| terminal.offer(self.group)) {
            self.signal(Signal::CONT);
        }
    }

    /// Stops the monitor, and records whether the user pressed Ctrl-C while the command had the
    /// terminal.
    async fn check_ctrl_c(&mut self) {
        let was_lent = self.terminal.as_ref().is_some_and(|terminal| terminal.was_lent);
        if let Some(monitor) = self.monitor.take().filter(|_| was_lent)
            && monitor.saw_ctrl_c().await
        {
            crate::ctrl_c::record_missed();
        }
    }

    fn take_terminal_back(&self) {
        self.terminal.iter().for_each(|terminal| terminal.take_back(self.group));
    }

    /// Reaps all exited children, including adopted orphans. Records whether the command's group
    /// has exited.
    fn reap(&mut self) {
        self.reaper.reap();
        if self.command.status().is_some() && !self.has_group_gone && is_gone(self.group) {
            self.has_group_gone = true;
            self.guard.report_gone();
        }
    }

    /// Returns whether both the group and the guard have exited. If the command ran a nested
    /// `paxos lock`, the guard exits only after that lock's command has exited too.
    fn is_over(&mut self) -> bool {
        self.reap();
        self.has_group_gone && self.guard.all_exited.is_some()
    }

    /// Waits for the command to exit, and then up to `LINGER` for the rest of its group.
    pub(super) async fn wait(&mut self) -> Result<u8, Failure> {
        let exit = loop {
            self.reap();
            if let Some(exit) = self.command.status() {
                break exit;
            }
            self.offer_terminal();
            let pause = if self.terminal.is_some() { TERMINAL_RETRY } else { Duration::MAX };
            self.handle_event(pause).await?;
        };
        self.take_terminal_back();
        self.check_ctrl_c().await;
        let until = Moment::now().plus(LINGER);
        while !self.is_over() {
            let signal = self.handle_event(POLL_INTERVAL).await?;
            if until.left().is_zero() || signal.is_some_and(|signal| TERMINATING.contains(&signal))
            {
                self.report_leftovers();
                break;
            }
        }
        Ok(exit)
    }

    /// Waits up to `timeout` for one event, and handles it. A signal is forwarded to the command,
    /// and also returned. After a lease renewal, the guard is sent the new deadline for killing the
    /// group.
    async fn handle_event(&mut self, timeout: Duration) -> Result<Option<Signal>, Failure> {
        tokio::select! {
            (signal, sender) = self.signals.next_with_sender() => {
                self.forward(signal, sender);
                return Ok(Some(signal));
            }
            _ = self.renewals.changed() => {
                if self.guard.send_orders(self.orders()).is_err() && !self.has_group_gone {
                    return Err(lost("its guard process is not running"));
                }
            }
            () = self.guard.ended() => {
                if !self.has_group_gone {
                    return Err(lost("its guard process has exited"));
                }
            }
            () = tokio::time::sleep(timeout) => {}
        }
        Ok(None)
    }

    fn forward(&mut self, signal: Signal, sender: Sender) {
        // A second SIGTERM or SIGINT goes to the whole group, and not only to the command.
        let is_second = matches!(signal, Signal::TERM | Signal::INT)
            && std::mem::replace(&mut self.stop_forwarded, true);
        let is_of_terminal = sender == Sender::Terminal
            || (sender == Sender::EnclosingLock && signal == Signal::INT);
        match signal {
            Signal::CHILD | Signal::TSTP => {}
            FOREGROUND_REQUEST => {
                self.terminal.iter_mut().for_each(|terminal| terminal.is_wanted = true)
            }
            // The terminal sent SIGTTIN or SIGTTOU because a process in the same group as `paxos`,
            // such as another pipeline stage, accessed the terminal. The command is in a different
            // group, so do not forward the signal.
            _ if is_of_terminal && SUSPENDING.contains(&signal) => {}
            _ if self.signals_group || is_of_terminal || is_second => self.signal(signal),
            _ => self.command.signal(signal),
        }
        // The command may be suspended while it waits for the terminal. Resume it, so that it can
        // handle the termination signal.
        if TERMINATING.contains(&signal) {
            self.signal(Signal::CONT);
        }
    }

    fn report_leftovers(&mut self) {
        if self.is_over() {
            return;
        }
        let unnamed =
            if self.has_group_gone { "the command of an inner lock" } else { "processes" };
        let names = leftovers::describe(self.group).unwrap_or_else(|| unnamed.to_owned());
        let note = format!(
            "paxos: the command has exited; stopping what it left running: {names}; make the \
             command wait for them, or start them with setsid to run without the lock\n"
        );
        output::stderr(note.as_bytes());
    }

    /// Terminates the remaining processes with SIGTERM and then SIGKILL. Returns whether all of
    /// them have exited.
    pub(super) async fn stop(mut self) -> bool {
        // Stop the monitor first. It is a member of the command's process group, and the code below
        // waits for that group to become empty.
        self.monitor = None;
        let orders = self.orders().ending();
        if !self.is_over() {
            let _may_have_ended = self.guard.send_orders(orders);
            self.signal(Signal::TERM);
            self.signal(Signal::CONT);
            if !self.is_over_by(orders.deadline).await {
                self.signal(Signal::KILL);
                self.is_over_by(Moment::now().plus(KILLED_WAIT_MAX)).await;
            }
        }
        self.take_terminal_back();
        self.has_group_gone && self.guard.all_exited == Some(true)
    }

    async fn is_over_by(&mut self, until: Moment) -> bool {
        while !self.is_over() {
            if until.left().is_zero() {
                return false;
            }
            let _not_yet =
                tokio::time::timeout(until.left().min(POLL_INTERVAL), self.guard.ended()).await;
        }
        true
    }
}

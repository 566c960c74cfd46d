//! Supervises the command of `paxos lock NAME -- COMMAND` until its descendants have exited too.
//!
//! Three helper processes take part. The *gate* waits until supervision is set up, then executes
//! the command. The *guard* stops the descendants, and does so before the lock's lease expires even
//! if `paxos` dies. The *signal monitor* observes the signals that the terminal sends to the
//! command's process group.

use super::descendants::{self, Descendants, POLL_INTERVAL, Scope};
use super::guard::{Guard, Orders, Stage};
use super::monitor::SignalMonitor;
use super::terminal::{FOREGROUND_REQUEST, Terminal};
use crate::output;
use crate::paxos::child::Reaper;
use crate::paxos::signals::{SUSPENDING, Sender, Signals, TERMINATING};
use paxos_ssh_interface::command::words::recipe::HoldPlan;
use paxos_ssh_interface::recipes::clock::Moment;
use paxos_ssh_interface::recipes::lease::{HeldLease, lost};
use paxos_ssh_interface::recipes::lock::HeldLock;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::process::{Signal, kill_process};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// SIGKILL is sent this long before the lease can expire, to give the kernel time to deliver it.
const KILL_TIME: Duration = Duration::from_millis(100);

/// How long the command's descendants may keep running after the command exits. For example,
/// in `tee >(gzip)`, `gzip` is still writing when `tee` exits.
const LINGER: Duration = Duration::from_secs(5);

/// If the command needs the terminal, `paxos` tries at this interval to make the command's process
/// group the foreground group.
const TERMINAL_RETRY: Duration = Duration::from_millis(200);

/// Returns whether a signal tells `paxos` to stop. With `ignores_reload`, SIGHUP counts as a
/// request to reload instead, unless the terminal has hung up.
pub(super) fn asks_to_stop(signal: Signal, sender: Sender, ignores_reload: bool) -> bool {
    let is_reload = signal == Signal::HUP && ignores_reload && sender != Sender::Terminal;
    TERMINATING.contains(&signal) && !is_reload
}

/// The command, its descendants and its helpers.
pub(super) struct Job {
    reaper: Reaper,
    descendants: Descendants,
    /// The descendants that must exit. It widens to all of them when the command fails, or when
    /// `paxos` is told to stop.
    scope: Scope,
    guard: Guard,
    lease: Arc<HeldLease>,
    /// Changes whenever the lease is renewed.
    renewals: watch::Receiver<Moment>,
    signals: Signals,
    /// Whether to forward every signal to the whole group instead of only to the command.
    signals_group: bool,
    ignores_reload: bool,
    /// Whether SIGTERM or SIGINT has already been forwarded to the command.
    stop_forwarded: bool,
    /// Whether the user has been told about processes that cannot be stopped.
    has_reported_survivors: bool,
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
        // If the guard is killed, this process must adopt the command and its descendants.
        descendants::adopt_orphans();
        let token = holder.entry.token.to_string();
        let lease = holder.lease.id.to_string();
        let pid = std::process::id().to_string();
        let variables = [
            ("PAXOS_LOCK_TOKEN", OsStr::new(&token)),
            ("PAXOS_LOCK_KEY", OsStr::from_bytes(holder.entry.key())),
            ("PAXOS_LOCK_LEASE", OsStr::new(&lease)),
            (paxos_ssh_controller::ctrl_c::LOCK_PID, OsStr::new(&pid)),
        ];
        let (guard, descendants) = Guard::start(&plan.command, &variables, &reaper).await?;
        let mut job = Job {
            reaper,
            descendants,
            scope: Scope::Session,
            guard,
            lease: Arc::clone(&holder.lease),
            renewals: holder.lease.renewals(),
            signals,
            signals_group: plan.signals_group,
            ignores_reload: plan.ignores_reload,
            stop_forwarded: false,
            has_reported_survivors: false,
            terminal: Terminal::open(),
            monitor: None,
        };
        // On failure, the gate can safely be killed, because it has not executed the command yet.
        job.begin().await.inspect_err(|_| job.descendants.signal_group(Signal::KILL))?;
        Ok(job)
    }

    /// Starts the monitor, gives the guard its orders, and then lets the gate execute the command.
    async fn begin(&mut self) -> io::Result<()> {
        if self.terminal.is_some() {
            self.monitor = Some(SignalMonitor::start(self.descendants.group, &self.reaper).await?);
        }
        self.guard.send(self.orders(Stage::Running))?;
        // If the lease is about to expire, leave the gate suspended, so the command never starts.
        if !self.lease.stop_at().left().is_zero() {
            self.offer_terminal();
            self.descendants.signal_group(Signal::CONT);
        }
        Ok(())
    }

    fn orders(&self, stage: Stage) -> Orders {
        let margin = match stage {
            Stage::Stopping(_) => KILL_TIME,
            // This deadline passes only if `paxos` has failed to start the grace period. Waiting
            // longer would not help the command, and on a busy machine the guard needs the time.
            Stage::Running | Stage::Lingering(_) => self.lease.stop_time() / 2,
        };
        let deadline = Moment(self.lease.expires_at().0.map(|time| time.saturating_sub(margin)));
        Orders { stage, deadline, grace: self.lease.stop_time() }
    }

    /// A guard that misses its orders keeps the earlier deadline, so a failure is safe to ignore.
    fn send_orders(&mut self, orders: Orders) {
        let _may_have_exited = self.guard.send(orders);
    }

    fn offer_terminal(&mut self) {
        let group = self.descendants.group;
        if self.terminal.as_mut().is_some_and(|terminal| terminal.offer(group)) {
            self.descendants.signal_group(Signal::CONT);
        }
    }

    /// Stops the monitor, and records whether the user pressed Ctrl-C while the command had the
    /// terminal.
    async fn check_ctrl_c(&mut self) {
        let was_lent = self.terminal.as_ref().is_some_and(|terminal| terminal.was_lent);
        if let Some(monitor) = self.monitor.take()
            && was_lent
            && monitor.saw_ctrl_c().await
        {
            paxos_ssh_controller::ctrl_c::record_missed();
            self.scope = Scope::All;
        }
    }

    fn take_terminal_back(&self) {
        if let Some(terminal) = &self.terminal {
            terminal.take_back(self.descendants.group);
        }
    }

    /// Waits for the command to exit, and then up to `LINGER` for its descendants.
    pub(super) async fn wait(&mut self) -> Result<u8, Failure> {
        let status = loop {
            if let Some(status) = self.guard.command_status {
                break status;
            }
            self.offer_terminal();
            let pause = if self.terminal.is_some() { TERMINAL_RETRY } else { Duration::MAX };
            self.handle_event(Stage::Running, pause).await?;
        };
        self.take_terminal_back();
        self.check_ctrl_c().await;
        // After any failure, a process in another session may be a worker that has lost its parent.
        // The status cannot rule that out: `timeout` and `make` turn a signal into an exit code.
        if status != 0 {
            self.scope = Scope::All;
        }

        let until = Moment::now().plus(LINGER);
        let stage = Stage::Lingering(self.scope);
        self.send_orders(self.orders(stage));
        while self.guard.all_exited.is_none() {
            let signal = self.handle_event(stage, POLL_INTERVAL).await?;
            if until.left().is_zero() || signal.is_some_and(|signal| TERMINATING.contains(&signal))
            {
                self.report_leftovers();
                break;
            }
        }
        Ok(status)
    }

    /// Waits up to `timeout` for one event, and handles it. A signal is forwarded to the command,
    /// and also returned. After a lease renewal, the guard is sent the new deadline.
    async fn handle_event(
        &mut self,
        stage: Stage,
        timeout: Duration,
    ) -> Result<Option<Signal>, Failure> {
        tokio::select! {
            // The guard comes first, so that no signal goes to the PID of a command that it reaped.
            biased;
            () = self.guard.changed() => {
                // `Some(false)` means that the guard has exited without confirming that the
                // command's processes are gone, for example because it was killed.
                if self.guard.all_exited == Some(false) {
                    return Err(lost("its guard process has exited"));
                }
            }
            _ = self.renewals.changed() => self.send_orders(self.orders(stage)),
            (signal, sender) = self.signals.next_with_sender() => {
                self.forward(signal, sender);
                return Ok(Some(signal));
            }
            () = tokio::time::sleep(timeout) => {}
        }
        Ok(None)
    }

    fn forward(&mut self, signal: Signal, sender: Sender) {
        // A second SIGTERM or SIGINT goes to the whole group, and not only to the command.
        let is_second = matches!(signal, Signal::TERM | Signal::INT)
            && std::mem::replace(&mut self.stop_forwarded, true);
        let is_from_terminal = sender == Sender::Terminal
            || (sender == Sender::EnclosingLock && signal == Signal::INT);
        match signal {
            // SIGCHLD may mean that the guard was suspended. Resume it, because it has to enforce
            // the deadline.
            Signal::CHILD => self.guard.resume(),
            // Ignore SIGTSTP. A suspended `paxos` could not renew the lease, and a suspended
            // command would keep holding the lock.
            Signal::TSTP => {}
            FOREGROUND_REQUEST => {
                if let Some(terminal) = &mut self.terminal {
                    terminal.is_wanted = true;
                }
            }
            // The terminal sent SIGTTIN or SIGTTOU because a process in the same group as `paxos`,
            // such as another pipeline stage, accessed the terminal. The command is in a different
            // group, so do not forward the signal.
            _ if is_from_terminal && SUSPENDING.contains(&signal) => {}
            _ if self.signals_group || is_from_terminal || is_second => {
                self.descendants.signal_group(signal)
            }
            // The command leads its group, so the group's ID is the command's PID.
            _ if self.guard.command_status.is_none() => {
                let _may_have_exited = kill_process(self.descendants.group, signal);
            }
            _ => {}
        }
        // The command may be suspended while it waits for the terminal. Resume it, so that it can
        // handle the termination signal.
        if TERMINATING.contains(&signal) {
            self.descendants.signal_group(Signal::CONT);
        }
        if asks_to_stop(signal, sender, self.ignores_reload) {
            self.scope = Scope::All;
            self.report_forbidden();
        }
    }

    fn report_leftovers(&self) {
        if self.guard.all_exited.is_some() {
            return;
        }
        let names = self.descendants.describe(self.scope);
        let advice = match self.scope {
            Scope::Session => {
                "; make the command wait for them, or start them with setsid to run without \
                 the lock"
            }
            Scope::All if self.guard.command_status != Some(0) => {
                "; daemons keep running only if the command exits with 0"
            }
            Scope::All => "",
        };
        let note = format!(
            "paxos: the command has exited; stopping what it left running: {names}{advice}
"
        );
        output::stderr(note.as_bytes());
    }

    fn report_forbidden(&mut self) {
        if !self.has_reported_survivors
            && let Some(names) = self.descendants.describe_forbidden(self.scope)
        {
            self.report_survivors(&names, "this user may not signal them");
        }
    }

    fn report_survivors(&mut self, names: &str, cause: &str) {
        self.has_reported_survivors = true;
        let note = format!(
            "paxos: cannot stop {names}: {cause}; renewing the lock's lease until they have \
             exited; wait for them, or stop them as root\n"
        );
        output::stderr(note.as_bytes());
    }

    /// Terminates the remaining processes with SIGTERM and then SIGKILL, and waits until all of
    /// them have exited. The wait has no limit, because the lock must not be released before.
    pub(super) async fn stop(mut self, is_lost: bool) {
        // Stop the monitor first. It is a member of the command's process group, which must become
        // empty.
        self.monitor = None;
        if is_lost {
            self.scope = Scope::All;
        }
        let deadline = self.orders(Stage::Stopping(self.scope)).stopping(self.scope).deadline;
        // If this process was paused, the deadline may have passed long ago.
        let killed_at = Moment::now().plus(deadline.left());
        let mut is_first = true;
        while !self.advance_stop(deadline) {
            if is_first {
                is_first = false;
                self.report_forbidden();
            } else if !self.has_reported_survivors && descendants::is_overdue(killed_at) {
                self.report_survivors(
                    &self.descendants.describe(self.scope),
                    "SIGKILL has no effect",
                );
            }
            tokio::select! {
                biased;
                () = self.guard.changed() => {}
                (signal, sender) = self.signals.next_with_sender() => {
                    if asks_to_stop(signal, sender, self.ignores_reload) {
                        self.scope = Scope::All;
                    }
                }
                () = tokio::time::sleep(descendants::stop_interval(killed_at)) => {}
            }
        }
        self.take_terminal_back();
    }

    /// Has the guard stop the processes, or does so itself if the guard was killed. Returns whether
    /// they have all exited.
    fn advance_stop(&mut self, deadline: Moment) -> bool {
        match self.guard.all_exited {
            Some(true) => true,
            Some(false) => {
                self.descendants.stop(self.scope, deadline);
                self.reaper.reap();
                self.descendants.are_gone(self.scope)
            }
            None => {
                self.guard.resume();
                self.send_orders(Orders { deadline, ..self.orders(Stage::Stopping(self.scope)) });
                false
            }
        }
    }
}

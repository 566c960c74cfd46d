//! The two helper processes of `paxos lock NAME -- COMMAND`.
//!
//! The *guard* outlives `paxos`. It is told the command's process group, and each new deadline. It
//! kills the group at the deadline, and stops it at once when `paxos` is gone.
//!
//! The *gate* becomes the command. It first stops itself, so that nothing runs before the guard
//! knows the group.

use crate::cli::output;
use crate::recipes::clock::Moment;
use crate::wire::show::escape::printable;
use nix::sys::signal::SigSet;
use rustix::process::{
    Pid, Signal, getpid, kill_process, kill_process_group, test_kill_process_group,
};
use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The hidden words that start them.
pub(crate) const GUARD: &str = "__lock-guard";
pub(crate) const GATE: &str = "__lock-gate";

/// How often the guard looks at its clocks, and at a group that is ending.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(20);

/// What the guard is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Orders {
    pub(super) group: Pid,
    /// When the group is killed.
    pub(super) deadline: Moment,
    /// The most that it gets between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
}

impl Orders {
    fn to_line(self) -> String {
        let [raw, boot] = self.deadline.0;
        let [raw, boot, grace] = [raw, boot, self.grace].map(|time| time.as_micros());
        format!("{} {raw} {boot} {grace}\n", self.group.as_raw_nonzero())
    }

    fn parse(line: &str) -> Option<Orders> {
        let mut numbers = line.split(' ').map(|word| word.parse::<u64>().ok());
        let group = i32::try_from(numbers.next()??).ok().filter(|group| *group > 1)?;
        let mut time = || numbers.next()?.map(Duration::from_micros);
        let (deadline, grace) = (Moment([time()?, time()?]), time()?);
        Some(Orders { group: Pid::from_raw(group)?, deadline, grace })
    }

    /// Asks the group to end, and answers when it must be killed.
    pub(super) fn terminate(self) -> Moment {
        for signal in [Signal::TERM, Signal::CONT] {
            let _may_be_gone = kill_process_group(self.group, signal);
        }
        Moment::now().plus(self.grace.min(self.deadline.left()))
    }

    pub(super) fn kill(self) {
        let _may_be_gone = kill_process_group(self.group, Signal::KILL);
    }

    pub(super) fn is_group_gone(self) -> bool {
        test_kill_process_group(self.group) == Err(rustix::io::Errno::SRCH)
    }
}

/// This program once more, with a hidden word.
pub(super) fn helper(word: &str) -> io::Result<Command> {
    // The link still leads to the program after an upgrade has replaced its file.
    let link = std::path::Path::new("/proc/self/exe");
    let mut command =
        Command::new(if link.exists() { link.into() } else { std::env::current_exe()? });
    command.arg0("paxos").arg(word).process_group(0);
    Ok(command)
}

/// The guard, as `paxos` sees it.
pub(super) struct Guard(Child);

impl Guard {
    /// Returns once it has blocked its signals.
    pub(super) fn start() -> io::Result<Guard> {
        let mut command = helper(GUARD)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut guard = Guard(command.spawn()?);
        let ready = guard.0.stdout.take().map(|mut from| io::Read::read_exact(&mut from, &mut [0]));
        ready.transpose()?;
        guard.0.stdin.iter().try_for_each(|to| rustix::io::ioctl_fionbio(to, true))?;
        Ok(guard)
    }

    pub(super) fn tell(&mut self, orders: Orders) -> io::Result<()> {
        self.0.stdin.iter_mut().try_for_each(|to| to.write_all(orders.to_line().as_bytes()))
    }

    /// For when the group is gone. Dropped without this, the guard stops the group.
    pub(super) fn dismiss(mut self) {
        let _may_be_gone = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Is the guard.
#[expect(clippy::disallowed_methods, reason = "it has no runtime, and waits until a deadline")]
pub(crate) fn guard() -> u8 {
    // What ends `paxos` and the command together must not end it before them.
    if SigSet::all().thread_block().is_err() || output::stdout(b"\n") != output::Written::Done {
        return 1;
    }
    let (tell, told) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let lines = io::stdin().lock().lines().map_while(|line| Orders::parse(&line.ok()?));
        lines.into_iter().try_for_each(|orders| tell.send(orders))
    });
    let Ok(mut orders) = told.recv() else { return 0 };
    while !orders.deadline.left().is_zero() {
        match told.recv_timeout(orders.deadline.left().min(LOOK_EVERY * 5)) {
            Ok(newer) => orders = newer,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                let until = orders.terminate();
                while !orders.is_group_gone() && !until.left().is_zero() {
                    std::thread::sleep(until.left().min(LOOK_EVERY));
                }
                break;
            }
        }
    }
    orders.kill();
    0
}

/// Is the gate. Returns only if the command cannot be run, with the status that a shell has then.
pub(crate) fn gate(command: &[OsString]) -> u8 {
    const NOT_FOUND: u8 = 127;
    const NOT_RUNNABLE: u8 = 126;
    let Some((program, arguments)) = command.split_first() else { return NOT_FOUND };
    // If `paxos` dies meanwhile, the kernel ends this orphaned, stopped group by SIGHUP.
    let parent = rustix::process::getppid();
    if kill_process(getpid(), Signal::STOP).is_err() || rustix::process::getppid() != parent {
        return NOT_RUNNABLE;
    }
    let error = Command::new(program).args(arguments).exec();
    let program = printable(program.as_bytes());
    output::stderr(format!("paxos: cannot run \"{program}\": {error}\n").as_bytes());
    if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_come_back_and_never_name_every_process() {
        let deadline = Moment([Duration::from_secs(7), Duration::from_secs(9)]);
        let orders = Orders { group: Pid::from_raw(42).unwrap(), deadline, grace: LOOK_EVERY };
        assert_eq!(Orders::parse(orders.to_line().trim_end()), Some(orders));
        for line in ["1 7 9 1", "0 7 9 1", "-1 7 9 1", "42 7 9"] {
            assert_eq!(Orders::parse(line), None, "{line}");
        }
    }
}

//! Inspects processes on macOS, which has no `/proc`. Only local clusters need this.
//!
//! The library that it uses also supports Linux, so this module can be tested there.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use sysinfo::{Pid, ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System, UpdateKind};

/// Whether this platform lacks `/proc`.
pub(crate) const IS_NEEDED: bool = !cfg!(target_os = "linux");

/// A running process.
pub(crate) struct Process {
    pub(crate) user: u32,
    /// The time since the process started, in whole seconds.
    pub(crate) age: Duration,
    /// The process's arguments, separated by NUL as in `/proc/PID/cmdline`.
    pub(crate) args: Vec<u8>,
}

impl Process {
    pub(crate) fn program(&self) -> &[u8] {
        self.args.split(|byte| *byte == 0).next().unwrap_or_default()
    }
}

/// Looks up process `pid`. Returns `None` if it has exited.
pub(crate) fn find(pid: u32) -> Option<Process> {
    let pid = Pid::from_u32(pid);
    let details = ProcessRefreshKind::nothing();
    let details = details.with_cmd(UpdateKind::Always).with_user(UpdateKind::Always);
    let system = load(ProcessesToUpdate::Some(&[pid]), details)?;
    let process = system.process(pid).filter(|it| it.status() != ProcessStatus::Zombie)?;
    let args = Vec::from_iter(process.cmd().iter().map(|arg| arg.as_bytes()));
    Some(Process {
        user: **process.user_id()?,
        age: Duration::from_secs(process.run_time()),
        args: args.join(&0),
    })
}

/// Returns the pids of all processes.
pub(crate) fn pids() -> Option<Vec<u32>> {
    let system = load(ProcessesToUpdate::All, ProcessRefreshKind::nothing())?;
    Some(system.processes().keys().map(|pid| pid.as_u32()).collect())
}

fn load(processes: ProcessesToUpdate<'_>, details: ProcessRefreshKind) -> Option<System> {
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(processes, true, details);
    Some(system)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::wait::becomes_true;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn a_process_is_found_with_its_arguments_until_it_exits() {
        let mut child = Command::new("sleep").arg0("/opt/A B/sleep").arg("30").spawn().unwrap();
        let pid = child.id();
        let soon = |condition: &dyn Fn() -> bool| {
            becomes_true(Duration::from_secs(10), Duration::from_millis(10), condition)
        };
        let has_args = soon(&|| find(pid).is_some_and(|it| it.args == b"/opt/A B/sleep\x0030"));
        let found = find(pid);
        let is_listed = pids().unwrap().contains(&pid);
        child.kill().unwrap();
        assert!(soon(&|| find(pid).is_none()), "a zombie does not count");
        child.wait().unwrap();
        assert!(has_args && is_listed);
        assert_eq!(found.unwrap().user, rustix::process::getuid().as_raw());
    }
}

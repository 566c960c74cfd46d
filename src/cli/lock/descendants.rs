//! Finds and stops the processes that a lock covers: the command and its descendants.
//!
//! The command's parent is a helper process, the [guard](super::guard). On Linux, the guard adopts
//! every orphaned descendant, so the covered processes are exactly the guard's descendants. If the
//! guard is killed, `paxos` becomes their *adopter* instead. On other systems, only the command's
//! process group can be found.

use super::processes::{Birth, Namespace, Process};
use crate::process_group::is_gone;
use paxos_ssh_interface::recipes::clock::Moment;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The polling interval while waiting for processes to exit.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A process that still exists this long after SIGKILL is reported to the user.
const KILLED_WAIT: Duration = Duration::from_secs(1);

/// The polling interval for processes that still exist after `KILLED_WAIT`.
const SURVIVOR_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of walks over the process tree in one call of [`suspend_own_descendants`].
const WALKS_MAX: usize = 100;

/// The maximum number of processes listed in a message, to keep it readable.
const LISTED_MAX: usize = 10;

/// Which descendants must exit before the lock is released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Scope {
    /// Those in the Unix session of `paxos`, which excludes daemons.
    Session,
    All,
}

/// The command and its descendants.
pub(super) struct Descendants {
    /// The command's process group.
    pub(super) group: Pid,
    /// The guard's pid and start time. `None` on a system without `/proc`.
    guard: Option<Birth>,
    /// Whether the group has exited. Its ID must then not be signalled, because it may be reused.
    has_group_gone: bool,
    /// The widest scope that has been sent SIGTERM so far.
    terminated: Option<Scope>,
}

/// Makes this process the parent of its orphaned descendants. Returns whether the system allows it.
pub(super) fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    return rustix::process::set_child_subreaper(Some(rustix::process::getpid())).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

/// Kills every descendant of this process.
///
/// A process that keeps forking and exiting can evade [`Descendants::stop`], because on a busy
/// machine the process table is out of date by the time it has been read. This function therefore
/// does not use the table. It suspends all descendants before it kills any, so that none of them
/// takes the death of another for the end of its input.
pub(super) fn kill_own_descendants() {
    // Kill children first, because the kernel resumes a process group that becomes orphaned.
    for pid in suspend_own_descendants().into_iter().rev() {
        let _may_be_gone = kill_process(pid, Signal::KILL);
    }
}

/// Suspends each descendant as soon as it is found, parents first, and returns their PIDs. The
/// walk is repeated to find the orphans that this process has adopted in the meantime, and the
/// children whose `fork` was in progress. A child that appears even later needs another call.
fn suspend_own_descendants() -> Vec<Pid> {
    let Some(current) = Process::current() else { return Vec::new() };
    let namespace = Namespace::current();
    let mut seen = BTreeSet::new();
    let mut suspended = Vec::new();
    for _walk in 0..WALKS_MAX {
        let seen_before = seen.len();
        let mut pending = current.children();
        while let Some(process) = pending.pop() {
            if seen.insert(process.birth)
                && let Some(pid) = namespace.pid_of(&process)
                && kill_process(pid, Signal::STOP).is_ok()
            {
                suspended.push(pid);
            }
            pending.extend(process.children());
        }
        if seen.len() == seen_before {
            break;
        }
    }
    suspended
}

/// Returns whether processes that were to be killed at `deadline` should be gone by now.
pub(super) fn is_overdue(deadline: Moment) -> bool {
    deadline.plus(KILLED_WAIT).left().is_zero()
}

/// Returns the pause before the next call of [`Descendants::stop`].
pub(super) fn stop_interval(deadline: Moment) -> Duration {
    if is_overdue(deadline) { SURVIVOR_POLL_INTERVAL } else { POLL_INTERVAL }
}

impl Descendants {
    pub(super) fn new(group: Pid, guard: Option<Birth>) -> Descendants {
        Descendants { group, guard, has_group_gone: false, terminated: None }
    }

    pub(super) fn has_group_gone(&mut self) -> bool {
        self.has_group_gone = self.has_group_gone || is_gone(self.group);
        self.has_group_gone
    }

    pub(super) fn signal_group(&mut self, signal: Signal) {
        if !self.has_group_gone() {
            let _may_be_gone = kill_process_group(self.group, signal);
        }
    }

    /// Returns whether all processes of `scope` have exited. Only their adopter may call this.
    ///
    /// If a process forks and exits while the process table is read, its child may be missed. The
    /// result is still correct in the adopter, which reaps no process during this call. The exited
    /// parent is therefore found as a zombie, and the function returns false.
    pub(super) fn are_gone(&mut self, scope: Scope) -> bool {
        self.has_group_gone() && self.find(scope, &Process::all()).is_empty()
    }

    /// Sends SIGTERM once, or SIGKILL if `deadline` has passed. Call this repeatedly until the
    /// processes have exited, because they may fork in the meantime.
    pub(super) fn stop(&mut self, scope: Scope, deadline: Moment) {
        if deadline.left().is_zero() {
            self.signal_group(Signal::KILL);
            self.signal_others(scope, &[Signal::KILL]);
        } else if self.terminated < Some(scope) {
            self.terminated = Some(scope);
            self.signal_group(Signal::TERM);
            self.signal_group(Signal::CONT);
            self.signal_others(scope, &[Signal::TERM, Signal::CONT]);
        }
    }

    /// Signals the processes outside the command's group, once each.
    ///
    /// A group that contains no unrelated process is signalled as a whole, which also reaches the
    /// children that its members have forked since the table was read.
    fn signal_others(&self, scope: Scope, signals: &[Signal]) {
        let namespace = Namespace::current();
        let table = Process::all();
        let covered = self.find(scope, &table);
        let births: BTreeSet<Birth> = covered.iter().map(|it| it.birth).collect();
        let unrelated = table.iter().filter(|it| !births.contains(&it.birth));
        let shared_groups: BTreeSet<i32> = unrelated.map(|it| it.group).collect();
        let mut signalled_groups = BTreeSet::new();
        for process in covered {
            let group = namespace.group_of(process);
            if group == Some(self.group) && !self.has_group_gone {
                continue;
            }
            if let Some(group) = group
                && !shared_groups.contains(&process.group)
            {
                if signalled_groups.insert(process.group) {
                    signals.iter().for_each(|signal| _ = kill_process_group(group, *signal));
                }
            } else if let Some(pid) = namespace.pid_of(process) {
                signals.iter().for_each(|signal| _ = kill_process(pid, *signal));
            }
        }
    }

    /// Lists the live processes, as in `gzip (pid 7), sleep (pid 9)`.
    pub(super) fn describe(&self, scope: Scope) -> String {
        self.list(scope, |_| true).unwrap_or_else(|| "processes".to_owned())
    }

    /// Lists the live processes that this user may not signal, if there are any.
    pub(super) fn describe_forbidden(&self, scope: Scope) -> Option<String> {
        self.list(scope, |pid| test_kill_process(pid) == Err(Errno::PERM))
    }

    fn list(&self, scope: Scope, is_wanted: impl Fn(Pid) -> bool) -> Option<String> {
        let namespace = Namespace::current();
        let table = Process::all();
        let running = self.find(scope, &table).into_iter().filter(|it| !it.is_zombie);
        let mut names: Vec<String> = running
            .filter_map(|process| Some((process, namespace.pid_of(process)?)))
            .filter(|(_, pid)| is_wanted(*pid))
            .map(|(process, pid)| format!("{} (pid {})", process.name, pid.as_raw_pid()))
            .collect();
        let more = names.len().saturating_sub(LISTED_MAX);
        names.truncate(LISTED_MAX);
        if more > 0 {
            names.push(format!("and {more} more"));
        }
        (!names.is_empty()).then(|| names.join(", "))
    }

    fn find<'a>(&self, scope: Scope, table: &'a [Process]) -> Vec<&'a Process> {
        match (self.guard, Process::current()) {
            (Some(guard), Some(current)) => covered(table, guard, &current, scope),
            _ => Vec::new(),
        }
    }
}

/// Selects the processes of `scope` from `table`. `current` is the guard or `paxos`.
fn covered<'a>(
    table: &'a [Process],
    guard: Birth,
    current: &Process,
    scope: Scope,
) -> Vec<&'a Process> {
    let mut children: BTreeMap<i32, Vec<&Process>> = BTreeMap::new();
    for process in table {
        children.entry(process.parent).or_default().push(process);
    }
    let has_guard = table.iter().any(|it| it.birth == guard && !it.is_zombie);
    let adopter = if has_guard { guard.pid } else { current.birth.pid };
    let mut found = children.remove(&adopter).unwrap_or_default();
    if !has_guard {
        // `paxos` has other children too: those that it inherited, and proxy commands.
        found.retain(|child| child.birth > guard && child.group != current.group);
    }

    // Add the descendants of these children, breadth-first.
    let mut visited = 0;
    while let Some(process) = found.get(visited) {
        found.extend(children.remove(&process.birth.pid).unwrap_or_default());
        visited += 1;
    }

    // Ignore zombies that the adopter cannot reap. A daemon may never reap a child that it started
    // before it left the session.
    found.retain(|process| !process.is_zombie || process.parent == adopter);
    found.retain(|process| scope == Scope::All || process.session == current.session);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent: i32, group: i32, session: i32) -> Process {
        let birth = Birth { ticks: 0, pid };
        Process { birth, name: String::new(), is_zombie: false, parent, group, session }
    }

    #[test]
    fn only_descendants_of_the_command_are_covered() {
        let paxos = process(10, 2, 10, 2);
        let guard = process(20, 10, 20, 2);
        let inherited = process(11, 10, 11, 2);
        let proxy = process(40, 10, 10, 2);
        for has_guard in [true, false] {
            let adopter = if has_guard { 20 } else { 10 };
            let command = process(21, adopter, 21, 2);
            let step = process(22, 21, 22, 2);
            let daemon = process(23, adopter, 23, 23);
            let forked_before_setsid = process(24, 23, 21, 2);
            let unreaped = Process { is_zombie: true, ..process(25, 23, 21, 2) };
            let mut table = vec![paxos.clone(), inherited.clone(), proxy.clone()];
            table.push(Process { is_zombie: !has_guard, ..guard.clone() });
            table.extend([command, step, daemon, forked_before_setsid, unreaped]);
            let pids = |scope| -> BTreeSet<i32> {
                covered(&table, guard.birth, &paxos, scope).iter().map(|it| it.birth.pid).collect()
            };
            assert_eq!(pids(Scope::All), [21, 22, 23, 24].into());
            assert_eq!(pids(Scope::Session), [21, 22, 24].into());
        }
    }
}

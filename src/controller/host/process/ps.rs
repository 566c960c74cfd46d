//! Inspects processes with `ps` on macOS, which has no `/proc`. Only local clusters need this.
//!
//! It uses only output columns that both macOS and Linux's procps support, so that it can be tested
//! on Linux.

use crate::host::reach::child::ignoring_sigint;
use std::process::Stdio;
use std::time::Duration;

/// Whether this platform must use `ps` instead of `/proc`.
pub(crate) const IS_NEEDED: bool = !cfg!(target_os = "linux");

/// A running process.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PsEntry {
    pub(crate) pid: u32,
    pub(crate) user: u32,
    /// The time since the process started, in whole seconds.
    pub(crate) age: Duration,
    /// The process's arguments, each terminated by NUL as in `/proc/PID/cmdline`.
    pub(crate) args: Vec<u8>,
}

impl PsEntry {
    pub(crate) fn program(&self) -> &[u8] {
        self.args.split(|byte| *byte == 0).next().unwrap_or_default()
    }
}

/// Looks up process `pid`. Returns `None` if it has exited.
pub(crate) fn find(pid: u32) -> Option<PsEntry> {
    list(&["-p", &pid.to_string()])?.pop()
}

/// Returns the pids of processes that may be nodes or sidecars, because the name of their program
/// ends in `paxos`. Returning all pids would be slow, because the caller runs `ps` again for each
/// pid.
pub(crate) fn paxos_pids() -> Option<Vec<u32>> {
    let mut all = list(&["-A"])?;
    all.retain(|process| process.program().ends_with(b"paxos"));
    Some(all.iter().map(|process| process.pid).collect())
}

fn list(which: &[&str]) -> Option<Vec<PsEntry>> {
    let columns = ["pid=", "uid=", "state=", "etime=", "args="].map(|column| ["-o", column]);
    // Shield `ps` from Ctrl-C. An interrupted `ps` prints nothing, so the caller would wrongly
    // conclude that the process it is looking for has exited.
    let mut ps = ignoring_sigint("ps");
    let output = ps.arg("-ww").args(which).args(columns.concat()).stdin(Stdio::null()).output();
    Some(String::from_utf8_lossy(&output.ok()?.stdout).lines().filter_map(parse).collect())
}

fn parse(mut line: &str) -> Option<PsEntry> {
    let mut field = || {
        let (first, rest) = line.trim_start().split_once(' ')?;
        line = rest;
        Some(first)
    };
    let pid = field()?.parse().ok()?;
    let user = field()?.parse().ok()?;
    let is_zombie = field()?.starts_with('Z');
    let age = age(field()?)?;
    (!is_zombie).then(|| PsEntry { pid, user, age, args: args(line.trim_start()) })
}

/// Parses `[[DAYS-]HOURS:]MINUTES:SECONDS`.
fn age(text: &str) -> Option<Duration> {
    let parts = text.rsplit([':', '-']).zip([1, 60, 3600, 86_400]);
    let seconds = parts.map(|(part, unit)| Some(u64::from(part.parse::<u32>().ok()?) * unit));
    seconds.sum::<Option<u64>>().map(Duration::from_secs)
}

/// Splits a command line printed by `ps` into NUL-terminated arguments.
///
/// `ps` joins arguments with spaces, which is ambiguous if a path contains spaces. This function
/// relies on a node's arguments being only absolute paths, flags and subcommands:
///
/// 1. The line is split into groups of words. Each word that starts with `/` or `--` begins a new
///    group.
/// 2. A group that starts with `/` begins with a path. The path extends through the group's last
///    word that contains a slash.
/// 3. Each word outside a path is a separate argument.
///
/// For example, `/opt/A B/paxos node` becomes `/opt/A B/paxos` and `node`.
fn args(line: &str) -> Vec<u8> {
    let parts: Vec<&str> = line.split(' ').collect();
    let mut args = Vec::new();
    for group in parts.chunk_by(|_, next| !next.starts_with('/') && !next.starts_with("--")) {
        let (path, verbs) = match group.iter().rposition(|part| part.contains('/')) {
            Some(last) if group[0].starts_with('/') => group.split_at(last + 1),
            _ => group.split_at(1),
        };
        args.push(path.join(" "));
        args.extend(verbs.iter().map(|verb| verb.to_string()));
    }
    args.iter().flat_map(|word| word.bytes().chain([0])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn paths_with_blanks_stay_whole_and_zombies_are_left_out() {
        let line = "  7  501 Ss   01:02 /opt/A B c/paxos node --config /A B/n.yaml --supervised";
        let args = b"/opt/A B c/paxos\0node\0--config\0/A B/n.yaml\0--supervised\0".to_vec();
        assert_eq!(
            parse(line),
            Some(PsEntry { pid: 7, user: 501, age: Duration::from_secs(62), args })
        );
        assert_eq!(parse("  8  501 Z    00:00 (paxos)"), None);
    }

    #[test]
    fn a_process_is_listed_until_it_ends() {
        if Command::new("ps").output().is_err() {
            return eprintln!("SKIPPED: there is no ps");
        }
        let mut child = Command::new("sleep").arg("30").spawn().unwrap();
        let listed = find(child.id());
        child.kill().unwrap();
        child.wait().unwrap();
        let listed = listed.unwrap();
        assert_eq!(listed.user, rustix::process::geteuid().as_raw());
        assert_eq!((listed.pid, find(child.id())), (child.id(), None));
    }
}

//! Liveness, readiness and startup probes, and their results. The probes are the same over HTTP,
//! SSH and the node's Unix socket.

use super::escape::one_line;
use crate::wire::error::Code;
use serde::{Deserialize, Serialize};

/// A kind of probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// Are the process's event loops making progress? If not, a restart may help.
    Live,
    /// Does the node serve requests?
    Ready,
    /// Has the node read its log?
    Startup,
}

impl Probe {
    /// All probes.
    pub const ALL: [Probe; 3] = [Probe::Live, Probe::Ready, Probe::Startup];

    /// Returns the flag of `paxos health` that selects this probe.
    pub fn flag(self) -> &'static str {
        match self {
            Probe::Live => "--live",
            Probe::Ready => "--ready",
            Probe::Startup => "--startup",
        }
    }
}

/// One condition that a probe checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The name of the check, such as `disk`.
    pub name: String,
    /// Whether the check passed.
    pub passed: bool,
    /// Why the check failed, or a remark on a check that passed. Usually empty.
    pub why: String,
}

impl Check {
    /// Creates a failed check if `problem` is set, and a passed check otherwise.
    pub fn new(name: &str, problem: Option<String>) -> Check {
        let passed = problem.is_none();
        Check { name: name.to_owned(), passed, why: problem.unwrap_or_default() }
    }
}

/// The result of a probe. The probe succeeds if all its checks passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeReport {
    /// The checks, in display order.
    pub checks: Vec<Check>,
}

impl ProbeReport {
    /// Returns whether all checks passed.
    pub fn passed(&self) -> bool {
        self.checks.iter().all(|check| check.passed)
    }

    /// Returns `ok` or `failed`.
    pub fn word(&self) -> &'static str {
        if self.passed() { "ok" } else { "failed" }
    }

    /// Returns the exit status of `paxos health` for this probe.
    pub fn exit(&self) -> u8 {
        if self.passed() { 0 } else { Code::NoQuorum.exit() }
    }

    /// Formats one line for each check, followed by a line with `ok` or `failed`.
    pub fn lines(&self) -> String {
        let line = |check: &Check| {
            let name = &check.name;
            let why = one_line(&check.why);
            match (check.passed, why.is_empty()) {
                (true, true) => format!("[+]{name} ok\n"),
                (true, false) => format!("[+]{name} ok: {why}\n"),
                (false, _) => format!("[-]{name}: {why}\n"),
            }
        };
        let lines: String = self.checks.iter().map(line).collect();
        format!("{lines}{}\n", self.word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_check_fails_the_probe() {
        let disk = |problem: Option<&str>| Check::new("disk", problem.map(str::to_owned));
        let well = ProbeReport { checks: vec![disk(None)] };
        assert_eq!((well.exit(), well.lines().as_str()), (0, "[+]disk ok\nok\n"));
        let leader = Check { why: "node2".to_owned(), ..Check::new("leader", None) };
        let ill = ProbeReport { checks: vec![leader, disk(Some("it\nhangs"))] };
        assert_eq!(ill.exit(), 69);
        assert_eq!(ill.lines().lines().count(), 3, "each check is one line: {}", ill.lines());
        assert!(ill.lines().starts_with("[+]leader ok: node2\n[-]disk: it"), "{}", ill.lines());
        assert!(ill.lines().ends_with("hangs\nfailed\n"), "{}", ill.lines());
    }
}

//! The health probes that supervisors send to a node, and their answers: the same over HTTP, over
//! ssh and over the node's own socket.

use super::escape::one_line;
use crate::wire::error::Code;
use serde::{Deserialize, Serialize};

/// A kind of probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// Are the process's loops running? If not, a restart may help.
    Live,
    /// Does the node serve requests?
    Ready,
    /// Has the node read its log?
    Startup,
}

impl Probe {
    /// All probes.
    pub const ALL: [Probe; 3] = [Probe::Live, Probe::Ready, Probe::Startup];

    /// The flag of `paxos health` that selects the probe.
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
    /// Its name: `disk`.
    pub name: String,
    /// Whether the check passed.
    pub passed: bool,
    /// Why the check failed, or a remark on a check that passed. Usually empty.
    pub why: String,
}

impl Check {
    /// A check that fails with this reason, or passes if there is none.
    pub fn new(name: &str, problem: Option<String>) -> Check {
        let passed = problem.is_none();
        Check { name: name.to_owned(), passed, why: problem.unwrap_or_default() }
    }
}

/// The answer: yes if every check passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeReport {
    /// In the order in which they are shown.
    pub checks: Vec<Check>,
}

impl ProbeReport {
    /// Whether all checks passed.
    pub fn passed(&self) -> bool {
        self.checks.iter().all(|check| check.passed)
    }

    /// The result as one word.
    pub fn word(&self) -> &'static str {
        if self.passed() { "ok" } else { "failed" }
    }

    /// The exit status of `paxos health` with one of the flags.
    pub fn exit(&self) -> u8 {
        if self.passed() { 0 } else { Code::NoQuorum.exit() }
    }

    /// A line for each check, and the word at the end.
    pub fn lines(&self) -> String {
        let line = |check: &Check| {
            let (name, why) = (&check.name, one_line(&check.why));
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

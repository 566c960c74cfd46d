//! The output of `paxos-ctl check`, as a table or as JSON.

use crate::host::error::HostError;
use paxos_ssh_interface::command::show::report::table;
use serde::Serialize;
use std::cmp::Reverse;

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Grade {
    /// The requirement is met.
    Pass,
    /// A node can run, but the problem should be fixed.
    Warn,
    /// A node cannot run properly.
    Fail,
}

impl Grade {
    /// Grades a value that should be small.
    pub(super) fn at_most<T: PartialOrd>(value: T, warn: T, fail: T) -> Grade {
        if value > fail {
            Grade::Fail
        } else if value > warn {
            Grade::Warn
        } else {
            Grade::Pass
        }
    }

    /// Grades a value that should be large.
    pub(super) fn at_least(value: u64, warn: u64, fail: u64) -> Grade {
        Grade::at_most(Reverse(value), Reverse(warn), Reverse(fail))
    }

    /// Returns the name shown in the report.
    pub fn name(self) -> &'static str {
        match self {
            Grade::Pass => "pass",
            Grade::Warn => "warn",
            Grade::Fail => "fail",
        }
    }
}

/// The result of one check on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    /// The node whose host was checked.
    pub node: String,
    /// The name of the check.
    pub check: &'static str,
    /// The outcome.
    pub verdict: Grade,
    /// A description of what the check found, such as the measured value.
    pub detail: String,
    /// The suggested fix, or `None` if the check passed.
    pub remedy: Option<String>,
}

impl Row {
    pub(super) fn pass(node: &str, check: &'static str, detail: impl Into<String>) -> Row {
        Row::new(Grade::Pass, node, check, detail, "")
    }

    pub(super) fn new(
        verdict: Grade,
        node: &str,
        check: &'static str,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Row {
        let node = node.to_owned();
        let detail = detail.into();
        // A passed check needs no remedy.
        let remedy = (verdict != Grade::Pass).then(|| remedy.into());
        Row { node, check, verdict, detail, remedy }
    }

    pub(super) fn failed(node: &str, check: &'static str, error: &HostError) -> Row {
        let detail = format!("cannot {}: {}", error.what, error.reason);
        Row::new(Grade::Fail, node, check, detail, &error.hint)
    }
}

/// A host's measurements, for the JSON output.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HostReport {
    /// The node's name.
    pub node: String,
    /// The address at which other nodes will reach it.
    pub address: String,
    /// Whether the host could be examined. If not, the following fields are `None`.
    pub examined: bool,
    /// The CPU architecture, such as `x86_64`.
    pub architecture: Option<String>,
    /// The C library, such as `glibc 2.36`.
    pub libc: Option<String>,
    /// How far the host's clock is ahead of the controller's clock.
    pub clock_offset_seconds: Option<f64>,
    /// The error bound of the clock offset.
    pub clock_uncertainty_seconds: Option<f64>,
    /// The 99th percentile of fsync latency.
    pub sync_p99_seconds: Option<f64>,
    /// Bytes free for the node's data.
    pub free_bytes: Option<u64>,
    /// Available memory in bytes.
    pub memory_bytes: Option<u64>,
    /// The open file limit.
    pub open_files: Option<u64>,
    /// The node's process ID, if it is running.
    pub pid: Option<u32>,
}

/// The complete result of `paxos-ctl check`, for all hosts.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// Whether nothing failed.
    pub ok: bool,
    /// The cluster's name.
    pub cluster: String,
    /// Every host, in the inventory's order.
    pub hosts: Vec<HostReport>,
    /// The results of all checks, grouped by host.
    pub rows: Vec<Row>,
}

impl Report {
    /// Builds a report, which is `ok` if no row failed.
    pub fn new(cluster: &str, hosts: Vec<HostReport>, rows: Vec<Row>) -> Report {
        let ok = rows.iter().all(|row| row.verdict != Grade::Fail);
        Report { ok, cluster: cluster.to_owned(), hosts, rows }
    }

    /// Formats the report as a table, followed by the suggested fixes.
    pub fn to_text(&self) -> String {
        let cells = |row: &Row| {
            [
                row.node.clone(),
                row.check.to_owned(),
                row.verdict.name().to_owned(),
                flat(&row.detail),
            ]
        };
        let mut text = table(["NODE", "CHECK", "VERDICT", "DETAIL"], self.rows.iter().map(cells));
        for (at, (check, nodes, remedy)) in self.to_do().iter().enumerate() {
            if at == 0 {
                text.push_str("\nwhat to do:\n");
            }
            text.push_str(&format!("- {} {check}: {remedy}\n", nodes.join(", ")));
        }
        let count = |grade| self.rows.iter().filter(|row| row.verdict == grade).count();
        let pass = count(Grade::Pass);
        let warn = count(Grade::Warn);
        let fail = count(Grade::Fail);
        text.push_str(&format!("\n{pass} pass, {warn} warn, {fail} fail\n"));
        text
    }

    /// Groups the rows that suggest the same fix. Each element holds the name of the check, the
    /// affected nodes, and the fix.
    fn to_do(&self) -> Vec<(&'static str, Vec<&str>, String)> {
        let mut all: Vec<(&'static str, Vec<&str>, String)> = Vec::new();
        for row in &self.rows {
            let Some(remedy) = row.remedy.as_deref().map(flat) else { continue };
            let same =
                all.iter_mut().find(|(check, _, known)| *check == row.check && *known == remedy);
            match same {
                Some((_, nodes, _)) if nodes.contains(&row.node.as_str()) => {}
                Some((_, nodes, _)) => nodes.push(&row.node),
                None => all.push((row.check, vec![&row.node], remedy)),
            }
        }
        all
    }
}

/// Collapses whitespace so that the text fits on one table row.
fn flat(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Formats a duration with a suitable unit.
pub(super) fn span(micros: u64) -> String {
    let seconds = micros as f64 / 1e6;
    match micros {
        0..1_000 => format!("{micros} us"),
        1_000..1_000_000 => format!("{:.1} ms", seconds * 1e3),
        1_000_000..120_000_000 => format!("{seconds:.1} s"),
        _ => format!("{:.1} min", seconds / 60.0),
    }
}

/// Formats a byte count in MiB or GiB.
pub(super) fn size(bytes: u64) -> String {
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    match mebibytes {
        small if small < 1024.0 => format!("{small:.0} MiB"),
        large => format!("{:.1} GiB", large / 1024.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_a_table_with_what_to_do_below() {
        let rows = vec![
            Row::pass("n1", "reach", "this machine"),
            Row::new(Grade::Fail, "n2", "port", "in use\nby nginx", "stop nginx"),
            Row::new(Grade::Warn, "n1", "files", "7 may be open", "raise nofile"),
            Row::new(Grade::Warn, "n2", "files", "8 may be open", "raise nofile"),
        ];
        let report = Report::new("c", Vec::new(), rows);
        assert!(!report.ok);
        let text = report.to_text();
        assert!(text.contains("n2    port   fail     in use by nginx\n"), "{text}");
        assert!(text.contains("- n2 port: stop nginx\n"), "{text}");
        assert!(text.contains("- n1, n2 files: raise nofile\n"), "{text}");
        assert!(text.ends_with("\n1 pass, 2 warn, 1 fail\n"), "{text}");
        assert!(Report::new("c", Vec::new(), Vec::new()).ok);
    }

    #[test]
    fn figures_are_formatted_for_people() {
        assert_eq!(span(999), "999 us");
        assert_eq!(span(1_500), "1.5 ms");
        assert_eq!(span(2_000_000), "2.0 s");
        assert_eq!(span(300_000_000), "5.0 min");
        assert_eq!((size(5 << 20), size(3 << 30)), ("5 MiB".to_owned(), "3.0 GiB".to_owned()));
    }
}
